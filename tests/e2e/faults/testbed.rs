//! The hosts and servers of one run, and the history that all its threads record.
//!
//! Node `n{i}` has 10.0.0.`i+1` on the service network, and 10.0.1.`i+1` on the gossip network. The
//! calling thread's namespace contains both bridges, the backends, the DNS server and the CA.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicU32;
use std::time::{Instant, SystemTime};

use parking_lot::Mutex;
use serde_json::json;

use super::features::Features;
use super::history::{History, Span, State};
use super::lifecycle::record::Lifecycle;
use super::machine::{Machine, mount_tmpfs};
use super::origin::Backends;
use super::rules::{BACKEND_NAME, CERTIFICATE_LIFETIME, FLOATING_IP};
use super::schedule::{FIXED_ADDRESS_NODE, Schedule};
use super::tokens::SECRET;
use crate::acme::{Ca, CaOptions, Site, TIMEOUT};
use crate::harness::host::Host;
use crate::harness::{binary, run};

pub(super) const TOKEN: &str = "token-of-the-fault-test";
pub(super) const ADMIN_PORT: u16 = 9900;

pub(super) struct Testbed {
    pub(super) machines: Vec<Machine>,
    pub(super) site: Site,
    pub(super) ca: Ca,
    pub(super) origin: Backends,
    pub(super) features: Option<Features>,
    pub(super) history: Mutex<History>,
    /// Contains a directory for each host.
    pub(super) dir: PathBuf,
    pub(super) token_file: String,
    pub(super) secret_file: String,
    pub(super) round_count: usize,
    /// The number of the network and of the interface that gossip uses.
    pub(super) gossip_network: u8,
    /// The number of applies so far.
    pub(super) applies: AtomicU32,
    /// The number of acknowledgments of each kind of command.
    pub(super) acknowledged: Mutex<BTreeMap<String, usize>>,
    pub(super) started_at: SystemTime,
    started: Instant,
}

impl Testbed {
    /// Starts the nodes, without rules. Their files go to `dir`.
    pub(super) fn start(schedule: &Schedule, dir: &Path) -> Testbed {
        // libfaketime leaves shared memory behind when its process is killed.
        mount_tmpfs(Path::new("/dev/shm"));
        let site = Site::new(schedule.size);
        site.change_dns("set-default-ipv4", &json!({ "ip": FLOATING_IP }));
        let backend = format!("10.0.{}.254", u8::from(schedule.has_gossip_network));
        site.change_dns("add-a", &json!({ "host": BACKEND_NAME, "addresses": [backend] }));
        let ca = Ca::start(&CaOptions { lifetime: CERTIFICATE_LIFETIME, ..CaOptions::default() });
        let token_file = site.write("token", TOKEN);
        let secret_file = site.write("jwt-secret", SECRET);
        shell(&Host::local(), &format!("chmod 600 {token_file} {secret_file}"));
        shell(&Host::local(), "ip link add br1 up type bridge");
        shell(&Host::local(), "ip link set br1 address 02:00:00:00:01:fe");
        shell(&Host::local(), "ip address add 10.0.1.254/24 dev br1");
        let switch = Path::new("/proc").join(fs::read_link("/proc/thread-self").unwrap());
        let features = schedule.has_all_features.then(|| Features::start(&backend, schedule.size));
        let add_machine = |node| {
            let (host, number, switch) = (site.host(node), node + 1, switch.display());
            let setup = format!(
                "echo 0 > /proc/sys/net/ipv4/ip_forward
                 ip link add eth1 up type veth peer name gossip{number} netns {switch}/ns/net
                 ip address add 10.0.1.{number}/24 dev eth1
                 ip address add 192.0.2.1/32 dev lo"
            );
            shell(&host, &setup);
            shell(&Host::local(), &format!("ip link set gossip{number} master br1 up"));
            let mut config = config(schedule, node, &token_file);
            config.extend(features.as_ref().map(|features| features.node_settings(node)));
            let dir = dir.join(format!("n{node}"));
            let machine = Machine::new(host, dir.clone(), &config);
            machine.install(schedule.first_version);
            // `join` keeps the admin token that it finds next to the configuration.
            for name in ["cluster.keys", "token"] {
                fs::copy(Path::new(&token_file).with_file_name(name), dir.join(name)).unwrap();
            }
            machine
        };
        let machines: Vec<_> = (0..schedule.size).map(add_machine).collect();
        machines.iter().for_each(Machine::start);
        let initial = State { rules: None, weight: Some(0), page: Some(0), bans: Some(0) };
        let names = (0..schedule.size).map(|node| format!("n{node}")).collect();
        Testbed {
            machines,
            site,
            ca,
            origin: Backends::start(&backend),
            history: Mutex::new(History {
                size: schedule.size,
                has_all_features: features.is_some(),
                initial,
                lifecycle: Lifecycle { names, ..Lifecycle::default() },
                ..History::default()
            }),
            features,
            dir: dir.to_owned(),
            token_file,
            secret_file,
            round_count: schedule.rounds.len(),
            gossip_network: u8::from(schedule.has_gossip_network),
            applies: AtomicU32::new(0),
            acknowledged: Mutex::default(),
            started_at: SystemTime::now(),
            started: Instant::now(),
        }
    }

    /// A `tidegate` command for the node in whose namespace it is started.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).env("TIDEGATE_TOKEN_FILE", &self.token_file);
        command.env("TIDEGATE_ADMIN", format!("http://127.0.0.1:{ADMIN_PORT}"));
        command
    }

    /// The node's name in the cluster, which changes when its host is replaced.
    pub(super) fn name(&self, node: usize) -> String {
        self.history.lock().lifecycle.names[node].clone()
    }

    pub(super) fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    pub(super) fn timed<T>(&self, task: impl FnOnce() -> T) -> (Span, T) {
        let (start, result) = (self.now(), task());
        (Span { start, end: self.now() }, result)
    }

    pub(super) fn note(&self, at: f64, text: String) {
        self.history.lock().notes.push((at, text));
    }
}

pub(super) fn shell(host: &Host, script: &str) {
    host.run_inside(|| run(Command::new("sh").args(["-ec", script]), TIMEOUT));
}

/// The address to which `node` binds gossip, if gossip uses `network`.
pub(super) fn bind_ip(network: u8, node: usize) -> String {
    if node == FIXED_ADDRESS_NODE {
        format!("10.0.{network}.{}", node + 1)
    } else {
        "0.0.0.0".into()
    }
}

fn config(schedule: &Schedule, node: usize, token_file: &str) -> String {
    let network = u8::from(schedule.has_gossip_network);
    let peers: Vec<_> = (1..=schedule.size).map(|n| format!("10.0.{network}.{n}:9090")).collect();
    let address = bind_ip(network, node);
    format!(
        "workers: 1
shutdown_timeout: 500ms
upgrade_timeout: 10s
state_dir: disk/state
admin: {{ listen: '127.0.0.1:{ADMIN_PORT}', token_file: {token_file:?} }}
floating_ips: [{{ address: {FLOATING_IP} }}]
cluster:
  node_name: n{node}
  bind_addr: {address}:9090
  cache_addr: {address}:9091
  peers: {peers:?}
  keys_file: cluster.keys
  shared_config: true
"
    )
}
