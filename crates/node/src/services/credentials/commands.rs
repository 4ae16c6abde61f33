//! Runs the admin operations of the credential store.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::credentials::{
    ApiKeyList, ApiKeyQuery, Page, StoreChange, StoreReceipt, TokenList,
};
use tidegate_admin::api_types::MissingNode;
use tidegate_base::auth::jwt::KeyRow;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_credentials::{Command, KeyCommand, Outcome, Rejection, Replica};
use tidegate_proxy::plan::jwt_plan::ApiKeySource;

use super::access_warnings::side_effects;
use super::peers::{Peer, within};
use super::service::CredentialService;
use super::store::DISK_TIMEOUT;
use super::uses::warnings;
use crate::services::readiness::FirstChange;

/// How long a command waits for the state of a peer. It then continues without that peer.
const PULL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a command waits for a responding peer to save the change.
const PUSH_TIMEOUT: Duration = Duration::from_secs(10);

impl CredentialService {
    pub(crate) async fn list_keys(&self, query: ApiKeyQuery) -> Result<ApiKeyList, CommandError> {
        self.check_settings()?;
        let revocations = Arc::clone(&self.store.file_revocations);
        let list = self
            .store
            .with_replica(move |replica| Ok(query.select(&replica.state(), &revocations)));
        list.await.map_err(unavailable)
    }

    /// Returns the user and the claims of the unexpired keys in `source` whose `claim` has `value`.
    /// Without a `claim`, `value` is the user. An unreadable store has no keys.
    pub(crate) async fn find_keys(
        &self,
        source: &ApiKeySource,
        claim: Option<&str>,
        value: &str,
    ) -> Vec<Arc<KeyRow>> {
        let (claim, value) = (claim.map(str::to_owned), value.to_owned());
        let user = claim.is_none().then(|| value.clone());
        let now_ms = tidegate_base::common::time::unix_ms();
        let select = move |(row, expires_ms): (Arc<KeyRow>, u64)| {
            let actual = claim.as_deref().map_or(Some(row.user()), |claim| row.get(claim));
            (actual == Some(value.as_str()) && now_ms < expires_ms).then_some(row)
        };
        match source.clone() {
            ApiKeySource::File(file) => {
                let search = move || {
                    let rows = file.keys.key_rows();
                    Vec::from_iter(rows.filter_map(|(row, expiry)| select((row.into(), expiry))))
                };
                tokio::task::spawn_blocking(search).await.unwrap_or_default()
            }
            ApiKeySource::Store(name) => {
                let search = self.store.with_replica(move |replica| {
                    let state = replica.state();
                    let Some(store) = state.stores.get(&name) else { return Ok(Vec::new()) };
                    let keys = store.keys(user.as_deref(), None);
                    Ok(keys.filter_map(|(_, key)| select((key.row, key.expires_ms))).collect())
                });
                search.await.unwrap_or_default()
            }
        }
    }

    pub(crate) fn list_tokens(&self, page: &Page) -> Result<TokenList, CommandError> {
        self.check_settings()?;
        Ok(TokenList::select(&self.store.tokens, page))
    }

    /// Makes a change, and returns once it is on the disk of every member that responds.
    pub(crate) async fn change(&self, change: StoreChange) -> Result<StoreReceipt, CommandError> {
        self.check_settings()?;
        let StoreChange { mut command, min_copies } = change;
        // The imported file may be older than a revocation or a reinstatement that the node has seen.
        if let Command::Keys(_, KeyCommand::Import(keys, marks)) = &mut command {
            keys.retain(|key| !self.store.file_revocations.is_marked(key.hash));
            let latest = self.store.file_revocations.current().with(marks);
            marks.retain(|mark| latest.is_revoked(mark.hash));
        }
        // `min_copies=1` forces the change, and neither a token nor a revocation ends the wait.
        let may_start_store = min_copies.is_none_or(|copies| copies > 1)
            && !command.is_revocation()
            && !matches!(command, Command::CreateToken(..));
        if may_start_store && !self.store.is_filled() {
            self.join_gate.delay_first_change().await;
        }
        let peers = self.live_peers();
        let mut missing = self.absent_nodes(&peers);

        // The command must see the earlier changes, to revoke all keys of a user or replace a claim.
        let pulls = join_all(peers.iter().map(|peer| within(PULL_TIMEOUT, peer.pull()))).await;
        let responding = succeeded(&peers, pulls, &mut missing);
        if may_start_store && let FirstChange::Rejected(reason) = self.join_gate.check_first_key() {
            return Err(CommandError::Unavailable(format!(
                "{reason}; `--min-copies 1` (API: `min_copies`) starts the store on this node"
            )));
        }
        let min_copies = min_copies.unwrap_or(if self.expects_peers() { 2 } else { 1 });
        let accepts_single_copy = min_copies <= 1 && !command.is_revocation();
        let has_too_few = responding.len() + 1 < min_copies;
        if has_too_few && !command.is_revocation() {
            return Err(too_few_copies("the change was not made", min_copies, &missing));
        }

        let mut warnings = warnings(&command, &self.node.config.snapshot());
        let is_revocation = command.is_revocation();
        let is_token = matches!(command, Command::CreateToken(..));
        let outcome = match self.execute(command).await {
            // An unreachable node may have the credential, so the caller must try again.
            Err(CommandError::NotFound(_)) if has_too_few => {
                return Err(too_few_copies("the change was not made", min_copies, &missing));
            }
            result => result?,
        };
        let pushes = join_all(responding.iter().map(|peer| within(PUSH_TIMEOUT, peer.push())));
        // A slow local disk gets more time if the command cannot succeed without it.
        let disk_timeout = if responding.len() < min_copies { PUSH_TIMEOUT } else { DISK_TIMEOUT };
        // The pushes start first, so that all nodes wait for their disks at the same time.
        let (pushes, saved) = join(pushes, self.store.with_file(disk_timeout, Replica::save)).await;
        self.old_processes.update_credentials().await;
        let mut copies = succeeded(&responding, pushes, &mut missing).len();
        match saved {
            Ok(()) => copies += 1,
            Err(why) => missing.push(MissingNode { node: self.node.name.to_string(), why }),
        }
        missing.sort_by(|a, b| a.node.cmp(&b.node));
        if copies >= min_copies {
            // A token does not replace the API keys that a new node is waiting for.
            let keeps_waiting = is_token && self.is_partial();
            if !is_revocation && !keeps_waiting {
                self.store.mark_filled();
                // Otherwise, a restart right after the response would resume the wait.
                self.join_gate.end_wait_if_due().await;
            }
            // This is how an operator starts a store without the absent nodes.
            if accepts_single_copy && !keeps_waiting && !self.has_copy.swap(true, Relaxed) {
                self.wake.notify_one();
            }
            warnings.extend(side_effects(&outcome));
            return Ok(StoreReceipt { count: outcome.count, copies, missing, warnings });
        }
        let effects = side_effects(&outcome);
        let summary = match outcome.withdrawal {
            // The caller never receives the secret, so it must not stay in the lists.
            Some(withdrawal) => {
                self.execute(withdrawal).await?;
                "the new credential was revoked again".to_owned()
            }
            None => {
                // A retry finds the change already made, so it cannot report the side effects.
                let mut parts = effects;
                parts
                    .push("the change is in effect on this node, but can still be lost".to_owned());
                parts.join("; ")
            }
        };
        Err(too_few_copies(&summary, min_copies, &missing))
    }

    /// Applies `command` in memory, and emits its event.
    async fn execute(&self, command: Command) -> Result<Outcome, CommandError> {
        let (kind, subject, text) = describe(&command);
        let result =
            self.store.with_replica(|replica| Ok(replica.execute(command, time::unix_ms())));
        let outcome = result.await.map_err(unavailable)?.map_err(rejected)?;
        self.node.events.tell(kind, subject, text);
        Ok(outcome)
    }

    fn check_settings(&self) -> Result<(), CommandError> {
        let Some(setting) = self.store.missing_setting() else { return Ok(()) };
        Err(CommandError::Conflict(format!(
            "the credential store requires {setting}; set it and restart the node"
        )))
    }
}

/// Returns the peers whose result is a success, and adds the other peers to `missing`.
fn succeeded(
    peers: &[Arc<Peer>],
    results: Vec<Result<(), String>>,
    missing: &mut Vec<MissingNode>,
) -> Vec<Arc<Peer>> {
    let mut succeeded = Vec::new();
    for (peer, result) in peers.iter().zip(results) {
        match result {
            Ok(()) => succeeded.push(Arc::clone(peer)),
            Err(why) => missing.push(MissingNode { node: peer.member.name.to_string(), why }),
        }
    }
    succeeded
}

/// The kind, the subject and the text of the event for `command`.
fn describe(command: &Command) -> (EventKind, String, String) {
    let (store, command) = match command {
        Command::Keys(store, command) => (store, command),
        Command::CreateToken(_, token) => {
            let text = format!("token {} was created with the role {}", token.name, token.role);
            return (EventKind::TokenChanged, token.name.clone(), text);
        }
        Command::RevokeToken(name) => {
            return (EventKind::TokenChanged, name.clone(), format!("token {name} was revoked"));
        }
    };
    let text = match command {
        KeyCommand::Add(key) => format!("key {} was added for {}", key.hash.id(), key.user),
        KeyCommand::Import(..) => "keys were imported".to_owned(),
        KeyCommand::Set { user, .. } => format!("the keys of {user} were changed"),
        KeyCommand::SetExpiry { id, .. } => format!("key {id} was changed"),
        KeyCommand::Withdraw(key) => format!("key {} was revoked", key.hash.id()),
        KeyCommand::RemoveUser(user) => format!("the keys and claims of {user} were removed"),
        KeyCommand::RevokeUser(user) => format!("the keys of {user} were revoked"),
        KeyCommand::RevokeKey(id, _) => format!("key {id} was revoked"),
    };
    (EventKind::ApiKeyChanged, store.clone(), format!("store {store}: {text}"))
}

fn too_few_copies(outcome: &str, min_copies: usize, missing: &[MissingNode]) -> CommandError {
    let mut message =
        format!("{outcome}, because too few nodes can save it (required: {min_copies})");
    for MissingNode { node, why } in missing {
        message += &format!("; {node} {why}");
    }
    if min_copies > 1 {
        message += "; retry later, run `tidegate forget` for nodes that are gone for good, or \
                    allow fewer with `--min-copies` (API: `min_copies`)";
    }
    CommandError::Unavailable(message)
}

fn rejected(rejection: Rejection) -> CommandError {
    let message = rejection.to_string();
    match rejection {
        Rejection::UnknownUser | Rejection::UnknownKey | Rejection::UnknownToken => {
            CommandError::NotFound(message)
        }
        Rejection::AmbiguousId | Rejection::TokenExists => CommandError::Conflict(message),
        Rejection::ClaimsTooLarge | Rejection::ClaimsDiffer => CommandError::Invalid(message),
    }
}

fn unavailable(error: String) -> CommandError {
    CommandError::Unavailable(format!("this node {error}"))
}
