//! What the configuration's file means for the machine.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::base::time;
use crate::config::{self, Plan};
use crate::net::disk_space;
use crate::net::tls::Expiring;
use crate::node::check::unwritable;
use crate::proxy::AccessLogOutput;
use crate::proxy::http_plan::HttpPlan;

/// The file, as far as it can be used.
#[derive(Clone, Debug)]
pub enum FileState {
    /// There is none.
    Missing,
    /// It has faults: its name, and how many.
    Faulty(String, usize),
    /// It is good.
    Good(Configured),
}

/// What a good file asks of the machine.
#[derive(Clone, Debug, Default)]
pub struct Configured {
    /// `tcp.backlog`.
    pub backlog: u64,
    /// Backends that are written by address.
    pub backends: Vec<SocketAddr>,
    /// The port of `cluster.bind_addr`.
    pub gossip_port: Option<u16>,
    /// `cluster.label`, if the cluster has no keys.
    pub plaintext_label: Option<String>,
    /// All ports that the node binds.
    pub ports: BTreeSet<u16>,
    /// Certificates that expire soon, or have: file, what is the matter, what mends it.
    pub expiring: Vec<(PathBuf, String, &'static str)>,
    /// Disks that the node writes to.
    pub disks: Vec<Disk>,
}

/// Room under a directory.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The key of the configuration that names it.
    pub key: &'static str,
    /// The directory, or the nearest above it that is there.
    pub path: PathBuf,
    /// Bytes free, and all.
    pub space: (u64, u64),
}

impl FileState {
    pub(super) fn load(path: &Path) -> FileState {
        let faults = match config::load(path) {
            Ok(loaded) => match unwritable(&loaded.plan, None).len() {
                0 => return FileState::Good(Configured::of(&loaded.plan)),
                faults => faults,
            },
            Err(faults) => faults.len(),
        };
        FileState::Faulty(path.display().to_string(), faults)
    }
}

impl Configured {
    fn of(plan: &Plan) -> Configured {
        let pools = plan.rules.iter().flat_map(|rule| {
            let routes = rule.http.iter().flat_map(HttpPlan::pools);
            std::iter::once(&rule.pool).chain(routes)
        });
        let backends = pools.flat_map(|pool| &pool.backends);
        let literal = backends.filter_map(|backend| backend.address.literal());
        let now = time::unix_ms();
        let trouble = |one: Expiring| Some((one.file.clone(), one.trouble(now)?, one.remedy()));
        let log = match plan.access_log.as_ref().map(|log| &log.output) {
            Some(AccessLogOutput::File(log)) => log.parent(),
            _ => None,
        };
        let state = plan.cluster.as_ref().and_then(|cluster| cluster.state_dir.as_deref());
        let admin = [Some(plan.admin.listen), plan.admin.health];
        let cluster = plan.cluster.iter().flat_map(|cluster| [cluster.bind, cluster.sync]);
        let rules = plan.rules.iter().flat_map(|rule| rule.listen.iter().copied());
        let bound = rules.chain(cluster).chain(admin.into_iter().flatten());
        let disks = [("cluster.state_dir", state), ("access_log.output", log)];
        let plaintext = plan.cluster.as_ref().filter(|cluster| cluster.keys.is_none());
        Configured {
            backlog: plan.tcp.backlog.into(),
            backends: literal.collect(),
            gossip_port: plan.cluster.as_ref().map(|cluster| cluster.bind.port()),
            plaintext_label: plaintext.map(|cluster| cluster.label.clone()),
            ports: bound.map(|address| address.port()).collect(),
            expiring: plan.expiring().into_iter().filter_map(trouble).collect(),
            disks: disks.into_iter().filter_map(|(key, path)| disk(key, path?)).collect(),
        }
    }
}

/// `None`: the system does not tell.
fn disk(key: &'static str, path: &Path) -> Option<Disk> {
    let path = std::path::absolute(path).ok()?;
    let there = path.ancestors().find(|path| path.exists())?;
    Some(Disk { key, path: there.to_owned(), space: disk_space(there).ok()? })
}
