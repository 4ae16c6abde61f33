//! Runs `tidegate keys rotate` on the node that receives the command.
//!
//! Concurrent rotations need no lock. A node accepts new keys only if it still has the keys that it
//! last reported, and each round starts at the node with the lowest ID. A rotation that another one
//! has overtaken therefore stops there, before its next step changes anything.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::TryRng as _;
use rand::rngs::SysRng;
use tidegate_admin::{caller, humanize};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::channel;
use tidegate_cluster::transport::keyring::{Key, KeyId, Keyring};
use tokio::time::sleep;

use super::participant::{KeyReport, Request, Response, RotationParticipant};
use super::steps::{self, Step};
use super::{CONCURRENT_CHANGE, LOG_TARGET};
use crate::state::NodeHandles;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the datagrams and handshakes in flight to arrive before the next step.
const STEP_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of further surveys while the nodes disagree whether any node is away.
const MAX_SURVEY_RETRIES: usize = 6;

/// Takes all members through the steps of a rotation.
pub(crate) struct KeyRotation {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) local: Arc<RotationParticipant>,
}

impl KeyRotation {
    /// Replaces the gossip key on all members, and describes the result. The rotation continues if
    /// the admin client disconnects.
    pub(crate) async fn rotate(self: Arc<Self>) -> Result<String, String> {
        let rotation = Box::pin(async move {
            let result = self.run().await;
            match &result {
                Ok(message) => {
                    tracing::info!(target: LOG_TARGET, "gossip key rotated");
                    self.node.events.tell(EventKind::ConfigReloaded, &self.node.name, message);
                }
                Err(error) => tracing::warn!(target: LOG_TARGET, error, "key rotation failed"),
            }
            result
        });
        let task = tokio::spawn(caller::scope(caller::current(), rotation));
        task.await.map_err(|error| error.to_string())?
    }

    async fn run(&self) -> Result<String, String> {
        let keys = &self.local.keys;
        let (Some(cluster), Some(active)) = (&keys.node.cluster, keys.store.current()) else {
            return Err("this node has no `cluster.keys_file`, so it has no key to rotate".into());
        };
        let mut members = cluster.members().to_vec();
        members.retain(|member| member.is_local || member.state.is_active());
        members.sort_by_key(|member| member.node_id);

        let not_started = |cause: String| format!("no key was changed: {cause}");
        let mut reports = self.survey(&members).await.map_err(not_started)?;
        let primaries = primary_keys(&active.keyring, &members, &reports).map_err(not_started)?;
        let key = generate_key(&active.keyring).map_err(not_started)?;
        // This node may have lost retirements that its peers remember.
        let mut keyring = Keyring::clone(&active.keyring);
        for report in &reports {
            keyring.merge_retirements(&report.retirements);
        }
        let steps = steps::plan(&keyring, &primaries, &key, time::unix_ms() / 1000);
        for step in steps.map_err(|error| not_started(error.to_string()))? {
            reports = self.run_step(&step, &members, &reports).await.map_err(|cause| {
                let stop = format!("the rotation stopped while {}", step.action);
                // The earlier steps have changed the keys.
                self.node.events.tell(EventKind::AdminRequest, &self.node.name, &stop);
                format!("{stop}: {cause}. The nodes can still communicate; run `tidegate keys rotate` again")
            })?;
        }
        members.sort_by(|a, b| humanize::natural_order(&a.name.0, &b.name.0));
        let names = humanize::short_list(members.iter().map(|member| &*member.name.0));
        Ok(format!("rotated to gossip key {} ({}) on {names}", key.id, key.fingerprint()))
    }

    /// Checks that all nodes can take part, and that `members` is the whole cluster.
    async fn survey(&self, members: &[MemberView]) -> Result<Vec<KeyReport>, String> {
        let mut reports = self.send_to_all(members, |_| Request::Report).await?;
        // A `forget` that has just returned may not have reached all nodes yet.
        for _ in 0..MAX_SURVEY_RETRIES {
            if reports.iter().all(|report| report.away.is_empty() == reports[0].away.is_empty()) {
                break;
            }
            sleep(STEP_DELAY).await;
            reports = self.send_to_all(members, |_| Request::Report).await?;
        }
        let away: BTreeSet<_> = reports.iter().flat_map(|report| &report.away).collect();
        if !away.is_empty() {
            let names = humanize::short_list(away.into_iter().map(String::as_str));
            return Err(format!(
                "{names} would miss the new key; start each node that is away or, if it is gone \
                 for good, run `tidegate forget NODE` and remove it from `cluster.peers`"
            ));
        }
        let mut known = reports.iter().flat_map(|report| &report.members);
        if !known.all(|id| members.iter().any(|member| member.node_id == *id)) {
            return Err("a node is joining or leaving the cluster".to_owned());
        }
        Ok(reports)
    }

    /// Gives each member its keyring, and verifies the result by fingerprint.
    async fn run_step(
        &self,
        step: &Step,
        members: &[MemberView],
        previous: &[KeyReport],
    ) -> Result<Vec<KeyReport>, String> {
        let request = |index: usize| Request::Replace {
            expected: previous[index].keys.clone(),
            keyring: step.keyrings[index].to_text(),
        };
        self.send_to_all(members, request).await?;
        sleep(STEP_DELAY).await;
        let reports = self.survey(members).await?;
        for ((member, report), keyring) in members.iter().zip(&reports).zip(&step.keyrings) {
            if report.keys != keyring.summary() {
                return Err(unexpected_keys(member));
            }
        }
        Ok(reports)
    }

    /// Sends a request to the first member and, if that succeeds, to the others concurrently.
    async fn send_to_all(
        &self,
        members: &[MemberView],
        request: impl Fn(usize) -> Request,
    ) -> Result<Vec<KeyReport>, String> {
        let mut responses = vec![self.send(&members[0], request(0)).await];
        if responses[0].is_ok() {
            let mut requests = Vec::new();
            for (index, member) in members.iter().enumerate().skip(1) {
                requests.push(self.send(member, request(index)));
            }
            responses.extend(join_all(requests).await);
        }
        let (mut reports, mut errors) = (Vec::new(), Vec::new());
        for (member, response) in members.iter().zip(responses) {
            match response {
                Ok(report) => reports.push(report),
                Err(error) => errors.push(format!("{} {error}", member.name)),
            }
        }
        if errors.is_empty() { Ok(reports) } else { Err(errors.join("; ")) }
    }

    async fn send(&self, member: &MemberView, request: Request) -> Response {
        if member.is_local {
            return self.local.handle(request).await;
        }
        let channel =
            self.local.keys.store.channel.as_ref().ok_or("is unreachable without keys")?;
        let (node, address) = (Some(member.node_id), member.sync_address);
        let sending =
            channel.request_node::<Response>(node, address, &request, &[], RESPONSE_TIMEOUT);
        match Box::pin(sending).await {
            Ok((response, _)) => response,
            Err(channel::Error::Transfer(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                Err("closed the connection".to_owned())
            }
            Err(channel::Error::Handshake(_)) if member.keys.is_empty() => {
                Err("has no `cluster.keys_file`".to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Finds the primary key of each member in the `local` keyring.
fn primary_keys(
    local: &Keyring,
    members: &[MemberView],
    reports: &[KeyReport],
) -> Result<Vec<KeyId>, String> {
    let mut primaries = Vec::new();
    for (member, report) in members.iter().zip(reports) {
        let key = local.keys().find(|key| report.keys.starts_with(&key.summary()));
        primaries.push(key.ok_or_else(|| unexpected_keys(member))?.id);
    }
    Ok(primaries)
}

fn generate_key(keyring: &Keyring) -> Result<Key, String> {
    let mut secret = [0; 32];
    SysRng
        .try_fill_bytes(&mut secret)
        .map_err(|error| format!("cannot generate a key: {error}"))?;
    Ok(Key::new(keyring.next_free_id().ok_or("no key ID is free")?, secret))
}

fn unexpected_keys(member: &MemberView) -> String {
    format!("{} {CONCURRENT_CHANGE}", member.name)
}
