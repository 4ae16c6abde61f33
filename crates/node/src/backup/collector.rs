//! Collects the parts of a backup while the node serves. It blocks no change. Instead, it starts
//! again if the rules, the keys or the members have changed in the meantime.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_admin::generate_token;
use tidegate_base::common::file::source_path::SourcePath;
use tidegate_base::common::{Actor, NodeId, NodeName, time, version};
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::state::{SavedState, State};
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_cluster::{MemberState, MemberView};
use tidegate_credentials::Export;
use tidegate_limits::LimiterRegistry;
use tokio::task::spawn_blocking;

use super::archive::Writer;
use super::manifest::{CREDENTIALS_DIR, Manifest, OVERRIDES, SECRETS_DIR, Secret, USAGE_DIR};
use super::{local_files, usage};
use crate::events::History;
use crate::services::Services;
use crate::services::attendance::Attendance;
use crate::services::credentials::CredentialService;
use crate::shared_config::{SharedConfig, revision_store};
use crate::state::NodeHandles;
use crate::storage::registry::{self, Item};
use crate::storage::state_file::create_dir;

const MAX_ATTEMPTS: usize = 3;
/// The format of the overrides requires a node ID. A restore chooses a new one.
const PLACEHOLDER_NODE: NodeId = NodeId(1);

/// The sources of a backup.
pub(crate) struct Collector {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) limiters: Arc<LimiterRegistry>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) credentials: Arc<CredentialService>,
    pub(crate) history: Arc<History>,
    pub(crate) services: Arc<Services>,
}

/// Describes a finished archive.
#[derive(Clone, Copy)]
pub(super) struct Written {
    pub(super) created_ms: u64,
    pub(super) is_complete: bool,
}

/// The facts that must stay the same for the parts of a backup to fit together.
#[derive(PartialEq)]
struct Baseline {
    settings_digest: String,
    keyring: Option<Arc<Keyring>>,
    /// Usage moves between nodes when the members change, so a scan could miss it.
    members: BTreeSet<Actor>,
}

/// An archive that an async task writes through blocking threads.
struct Output(Arc<Mutex<Writer>>);

impl Collector {
    /// Writes the backup `id` to [`registry::PENDING_BACKUP`].
    pub(super) async fn write(&self, id: &str, state_dir: &Path) -> io::Result<Written> {
        for _ in 0..MAX_ATTEMPTS {
            let baseline = self.baseline();
            let output = Output::create(state_dir, self.manifest(id)).await?;
            self.add_files(&output, state_dir).await?;
            self.add_secrets_and_overrides(&output).await?;
            self.add_credentials(&output).await?;
            self.add_usage(&output).await?;
            self.add_history(&output).await?;
            if self.baseline() == baseline {
                output.write(Writer::finish).await?;
                let manifest = &output.0.lock().manifest;
                let (created_ms, is_complete) = (manifest.created_ms, manifest.missing.is_empty());
                return Ok(Written { created_ms, is_complete });
            }
        }
        Err(io::Error::other("the rules, the gossip keys or the members keep changing; try again"))
    }

    fn members(&self) -> Arc<Vec<MemberView>> {
        self.node.cluster.as_ref().map(|cluster| cluster.members()).unwrap_or_default()
    }

    fn keyring(&self) -> Option<Arc<Keyring>> {
        self.node.cluster.as_ref()?.keyring()
    }

    fn baseline(&self) -> Baseline {
        let members = self.members();
        let active = members.iter().filter(|member| member.state.is_active());
        Baseline {
            settings_digest: self.node.config.plan().settings_digest.clone(),
            keyring: self.keyring(),
            members: active.map(|peer| Actor { node: peer.node_id, boot: peer.boot_id }).collect(),
        }
    }

    fn manifest(&self, id: &str) -> Manifest {
        let plan = self.node.config.plan();
        let mut members: BTreeSet<_> =
            self.members().iter().map(|member| member.sync_address.to_string()).collect();
        members.extend(self.attendance.absent_members().into_iter().map(|absent| absent.address));
        let seeds = plan.cluster.iter().flat_map(|cluster| &cluster.peers);
        members.extend(seeds.map(ToString::to_string));
        let listeners = plan.rules.iter().flat_map(|rule| rule.all_listeners());
        let mut listen_ips: BTreeSet<_> = listeners.map(|address| address.ip()).collect();
        listen_ips.retain(|ip| plan.floating_ips.iter().all(|floating| floating.address != *ip));
        Manifest {
            id: id.to_owned(),
            created_ms: time::unix_ms(),
            version: version::version().to_string(),
            node: self.node.name.to_string(),
            address: self.node.cluster.as_ref().map(|cluster| cluster.address().0),
            members,
            listen_ips,
            has_kernel_rules: plan.rules.iter().any(|rule| rule.forwarding.is_kernel()),
            node_ids: self.members().iter().map(|member| member.node_id).collect(),
            ..Manifest::default()
        }
    }

    async fn add_files(&self, output: &Output, state_dir: &Path) -> io::Result<()> {
        let files = self.services.state_files();
        let flushes: Vec<_> = files.iter().map(|file| file.flush()).collect();
        join_all(flushes).await;
        for file in &files {
            if let Some(problem) = file.problem() {
                output.warn(format!("the backup may have an outdated file: {}", problem.text));
            }
        }
        if let Some(reason) = self.revision_gap(state_dir).await? {
            output.report_missing(&registry::REVISIONS, &reason);
        }
        let (plan, state_dir) = (self.node.config.plan(), state_dir.to_owned());
        output.write(move |archive| local_files::add_settings(archive, &plan)).await?;
        let recovered = self.credentials.is_refilled().then_some(&registry::CREDENTIALS);
        output.write(move |archive| local_files::add_state(archive, &state_dir, recovered)).await
    }

    /// Why `state_dir` lacks the cluster's current revision, if it does.
    async fn revision_gap(&self, state_dir: &Path) -> io::Result<Option<String>> {
        let Some(shared) = &self.shared_config else { return Ok(None) };
        let (has_revision, store) = (!shared.revision_ids().is_empty(), revision_store(state_dir));
        Ok(match spawn_blocking(move || store.load()).await? {
            Err(error) => Some(error.to_string()),
            Ok(None) if has_revision => Some("the revision is not stored".to_owned()),
            Ok(None)
                if shared.lacks_rules()
                    && (!shared.is_confirmed() || self.node.phase.is_awaiting_state()) =>
            {
                Some("no rules: no peer has provided the shared configuration yet".to_owned())
            }
            Ok(_) => shared.not_ready_reason(&self.node.config.plan()),
        })
    }

    async fn add_secrets_and_overrides(&self, output: &Output) -> io::Result<()> {
        let plan = self.node.config.plan();
        let admin = &plan.admin;
        for secret in Secret::ALL {
            let text = match secret {
                Secret::Keys => self.keyring().map(|keyring| keyring.to_text()),
                Secret::Token => token_text(secret, &admin.token_file, &admin.token, output),
                Secret::ReadToken => {
                    token_text(secret, &admin.read_token_file, &admin.read_token, output)
                }
            };
            let Some(text) = text else { continue };
            let name = format!("{SECRETS_DIR}/{}", secret.file_name());
            output.write(move |archive| archive.add(&name, text.as_bytes())).await?;
        }
        let overrides = self.overrides.rows(time::now());
        let saved = SavedState { node: PLACEHOLDER_NODE, state: State::default(), overrides };
        output.write(move |archive| archive.add(OVERRIDES, &saved.encode()?)).await
    }

    async fn add_credentials(&self, output: &Output) -> io::Result<()> {
        if let Some(reason) = self.credentials.export_gap() {
            output.report_missing(&registry::CREDENTIALS, &reason);
        }
        let mut export = Export::default();
        // An error ends the backup, because a part of the log could lack the revocation of a key.
        while let Some(batch) =
            self.credentials.export_batch(&mut export).await.map_err(io::Error::other)?
        {
            output.add_numbered(CREDENTIALS_DIR, batch).await?;
        }
        Ok(())
    }

    async fn add_history(&self, output: &Output) -> io::Result<()> {
        self.history.wait_until_loaded().await;
        if let Some(reason) = self.history.gap() {
            output.report_missing(&registry::HISTORY, &format!("this node {reason}"));
        }
        let records = self.history.read(|records| Vec::from_iter(records.iter().cloned()));
        let add = move |archive: &mut Writer| {
            archive.manifest.history = records.iter().map(|record| record.line().into()).collect();
            Ok(())
        };
        output.write(add).await
    }

    async fn add_usage(&self, output: &Output) -> io::Result<()> {
        let (limiters, is_clustered) = (Arc::clone(&self.limiters), self.node.cluster.is_some());
        let buckets = spawn_blocking(move || usage::local_buckets(&limiters, is_clustered)).await?;
        output.add_numbered(USAGE_DIR, buckets).await?;
        let Some(cluster) = &self.node.cluster else { return Ok(()) };
        let mut start = None;
        loop {
            let stalled = || io::Error::other(format!("this node {}", usage::AGENT_STALLED));
            let (page, next) = cluster.usage_page(start).await.ok_or_else(stalled)?;
            output.add_numbered(USAGE_DIR, page).await?;
            start = next;
            if start.is_none() {
                return self.add_usage_of_peers(output).await;
            }
        }
    }

    async fn add_usage_of_peers(&self, output: &Output) -> io::Result<()> {
        // Peers have usage only for cluster-wide limits.
        if self.limiters.limiters().is_empty() {
            return Ok(());
        }
        let mut errors = BTreeMap::new();
        for absent in self.attendance.absent_members() {
            if self.attendance.may_be_running(&absent) {
                errors.insert(absent.name, "is absent".to_owned());
            }
        }
        let mut members = self.members().to_vec();
        // A running node supersedes an earlier node of the same name.
        members.sort_by_key(|member| member.state.is_active());
        for member in members {
            let name = member.name.to_string();
            errors.remove(&name);
            let error = match member.state {
                _ if member.is_local => None,
                // A node hands its usage over before it leaves.
                MemberState::Left => None,
                MemberState::Failed => Some("has failed".to_owned()),
                MemberState::Alive | MemberState::Suspect => {
                    self.add_usage_of_peer(output, &member.name).await?
                }
            };
            errors.extend(error.map(|error| (name, error)));
        }
        let errors: Vec<_> = errors.iter().map(|(name, error)| format!("{name} {error}")).collect();
        match &errors[..] {
            [] => {}
            [only] => {
                output.warn(format!("{only}; its usage comes from the copies on other nodes"))
            }
            _ => output.report_missing(&registry::USAGE, &errors.join("; ")),
        }
        Ok(())
    }

    /// Returns the error of `peer` if it has not sent all of its pages.
    async fn add_usage_of_peer(
        &self,
        output: &Output,
        peer: &NodeName,
    ) -> io::Result<Option<String>> {
        let mut cursor = Some(Default::default());
        while let Some(start) = cursor {
            let (page, next) = match usage::fetch_page(&self.node.peers, peer, start).await {
                Ok(fetched) => fetched,
                Err(error) => return Ok(Some(error)),
            };
            output.add_numbered(USAGE_DIR, page).await?;
            cursor = next;
        }
        Ok(None)
    }
}

impl Output {
    async fn create(state_dir: &Path, manifest: Manifest) -> io::Result<Self> {
        let state_dir = state_dir.to_owned();
        let writer = spawn_blocking(move || {
            create_dir(&state_dir)?;
            let path = registry::PENDING_BACKUP.path(&state_dir);
            // A command may still be reading an earlier archive, so that file is not reused.
            let _ = fs::remove_file(&path);
            let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            Writer::new(file, manifest)
        });
        Ok(Output(Arc::new(Mutex::new(writer.await??))))
    }

    async fn write(
        &self,
        operation: impl FnOnce(&mut Writer) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let writer = Arc::clone(&self.0);
        spawn_blocking(move || operation(&mut writer.lock())).await?
    }

    async fn add_numbered(&self, dir: &'static str, bytes: Vec<u8>) -> io::Result<()> {
        self.write(move |archive| archive.add_numbered(dir, &bytes)).await
    }

    fn report_missing(&self, item: &Item, reason: &str) {
        self.0.lock().manifest.missing.push(format!("a part of {}: {reason}", item.contents));
    }

    fn warn(&self, warning: String) {
        self.0.lock().manifest.warnings.push(warning);
    }
}

/// The content of a token file in the backup, or `None` if `file` is not set. An unusable file gets a
/// new token, because a restore without one would drop the setting and let every local user read.
fn token_text(
    secret: Secret,
    file: &SourcePath,
    token: &Option<String>,
    output: &Output,
) -> Option<String> {
    if file.0.is_some() && token.is_none() {
        output.warn(format!("`{}` is unusable, so the backup has a new token", secret.field()));
        return Some(generate_token() + "\n");
    }
    token.as_ref().map(|token| format!("{token}\n"))
}
