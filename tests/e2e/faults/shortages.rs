//! Fixed schedules on three nodes, of which the last runs short of descriptors or loses the use of its
//! disk. The other two must fail no request, and all three must recover without help.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::clients::{admin_view, exchange, get};
use super::machine::{Machine, mount_tmpfs};
use super::origin::{Backends, HTTP_PORT};
use super::testbed::{ADMIN_PORT, TOKEN, shell};
use crate::acme::{Site, TIMEOUT};
use crate::harness::disk::Disk;
use crate::harness::host::Host;
use crate::harness::{binary, paced, run as run_command, wait_until, wait_until_with_message};

const NODES: usize = 3;
/// The node that has the shortage.
const AFFECTED: usize = 2;
const DESCRIPTOR_LIMIT: usize = 1024;
const IDLE_CLIENTS: usize = 1200;
/// The address of the backend, and of the client that gets banned.
const GATEWAY: &str = "10.0.0.254";
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Shortage {
    /// The node has more idle clients than descriptors.
    Descriptors,
    /// The disk is full, and the node restarts meanwhile.
    FullDisk,
    /// Every write to the disk blocks.
    StalledDisk,
}

struct Cluster {
    machines: Vec<Machine>,
    site: Site,
    token_file: String,
}

/// The API keys of two users.
struct Keys {
    valid: String,
    /// Revoked during the shortage.
    leaked: String,
}

/// The calling thread must have its own network and mount namespaces.
pub(super) fn run(shortage: Shortage) {
    let dir = tempfile::Builder::new().prefix("tidegate-shortage-").tempdir().unwrap().keep();
    println!("logs are in {}", dir.display());
    let cluster = Cluster::start(shortage, &dir);
    let _backends = Backends::start(GATEWAY);
    cluster.apply(0, 1, "");
    let keys = Keys { valid: cluster.add_key("valid"), leaked: cluster.add_key("leaked") };
    for node in 0..NODES {
        assert_eq!(cluster.key_status(node, &keys.leaked), Some(200));
        assert!(cluster.admits_gateway(node));
    }

    thread::scope(|scope| {
        let _traffic = [0, 1].map(|node| {
            let ((sender, stop), cluster, keys) = (mpsc::channel::<()>(), &cluster, &keys);
            scope.spawn(move || {
                while stop.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    assert_eq!(cluster.key_status(node, &keys.valid), Some(200), "on n{node}");
                }
            });
            sender
        });
        cluster.go_through(shortage, &keys);
        cluster.wait_for_recovery();
        (0..NODES).for_each(|node| cluster.wait_for_version(node, 2));
        cluster.apply(AFFECTED, 3, "");
    });

    // Without its peers, the node has only the state that it has saved since the shortage.
    cluster.machines.iter().for_each(Machine::kill);
    cluster.machines[AFFECTED].start();
    cluster.wait_for_version(AFFECTED, 3);
    cluster.wait_for_denials(AFFECTED, &keys);
    assert!(cluster.machines.iter().all(|machine| !machine.log().contains("panicked")));
    drop(cluster);
    fs::remove_dir_all(dir).unwrap();
}

impl Cluster {
    fn start(shortage: Shortage, dir: &Path) -> Cluster {
        // libfaketime leaves shared memory behind when its process is killed.
        mount_tmpfs(Path::new("/dev/shm"));
        let site = Site::new(NODES);
        let token_file = site.write("token", TOKEN);
        shell(&Host::local(), &format!("chmod 600 {token_file}"));
        let mut machines = Vec::new();
        for node in 0..NODES {
            let (dir, config) =
                (dir.join(format!("n{node}")), config(node, Path::new(&token_file)));
            let disk = match (node, shortage) {
                (AFFECTED, Shortage::FullDisk | Shortage::StalledDisk) => {
                    Disk::mount_stallable(dir.join("disk"))
                }
                _ => Disk::mount(dir.join("disk")),
            };
            let machine = Machine::with_disk(site.host(node), dir, disk, &config);
            if (node, shortage) == (AFFECTED, Shortage::Descriptors) {
                machine.start_with_descriptor_limit(DESCRIPTOR_LIMIT);
            } else {
                machine.start();
            }
            machines.push(machine);
        }
        let cluster = Cluster { machines, site, token_file };
        cluster.wait_for_recovery();
        cluster
    }

    /// Starts the shortage, makes changes during it, and ends it.
    fn go_through(&self, shortage: Shortage, keys: &Keys) {
        let machine = &self.machines[AFFECTED];
        match shortage {
            Shortage::Descriptors => {
                let _clients = machine.host.run_inside(open_idle_clients);
                self.make_changes(keys);
                self.command(AFFECTED, "reload");
                self.wait_for_denials(AFFECTED, keys);
            }
            Shortage::FullDisk => {
                machine.disk.fill();
                self.make_changes(keys);
                machine.kill();
                machine.disk.fill();
                machine.start();
                self.wait_for_denials(AFFECTED, keys);
                self.wait_for_problem();
                machine.disk.free();
            }
            Shortage::StalledDisk => {
                let _stall = machine.disk.stall();
                self.make_changes(keys);
            }
        }
    }

    /// Revokes a key, bans a client and changes the rules, all through a healthy node.
    fn make_changes(&self, keys: &Keys) {
        self.command(0, "api-keys revoke leaked --store customers");
        self.command(0, &format!("ban {GATEWAY}"));
        self.wait_for_problem();
        (0..NODES).for_each(|node| self.wait_for_denials(node, keys));
        self.apply(0, 2, " --allow-missing");
        (0..AFFECTED).for_each(|node| self.wait_for_version(node, 2));
    }

    fn add_key(&self, user: &str) -> String {
        let output = self.command(0, &format!("api-keys add {user} --store customers"));
        output.split_whitespace().find(|word| word.starts_with("tg_")).unwrap().to_owned()
    }

    fn apply(&self, node: usize, version: u32, options: &str) {
        let file = self.site.write("rules.yaml", &rules(version));
        self.command(node, &format!("apply {file}{options}"));
    }

    /// Runs a command that must succeed, and returns its output.
    fn command(&self, node: usize, line: &str) -> String {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).env("TIDEGATE_TOKEN_FILE", &self.token_file);
        command.env("TIDEGATE_ADMIN", format!("http://127.0.0.1:{ADMIN_PORT}"));
        self.machines[node].host.run_inside(|| run_command(&mut command, TIMEOUT))
    }

    fn key_status(&self, node: usize, key: &str) -> Option<u16> {
        let stream = self.machines[node].host.run_inside(connect)?;
        Some(exchange(stream, "GET /", &format!("X-Api-Key: {key}\r\n"), "")?.0)
    }

    fn admits_gateway(&self, node: usize) -> bool {
        matches!(get(Ipv4Addr::new(10, 0, 0, node as u8 + 1), "/version"), Some((200, _)))
    }

    /// Waits until the node serves the valid key, and rejects the leaked key and the banned client.
    #[track_caller]
    fn wait_for_denials(&self, node: usize, keys: &Keys) {
        let observe = || {
            let statuses = [&keys.valid, &keys.leaked].map(|key| self.key_status(node, key));
            (statuses, self.admits_gateway(node))
        };
        let poll = || (observe() == ([Some(200), Some(401)], false)).then_some(());
        wait_until_with_message(TIMEOUT, paced(poll), || format!("n{node}: {:?}", observe()));
    }

    #[track_caller]
    fn wait_for_version(&self, node: usize, version: u32) {
        let request =
            || self.machines[node].host.run_inside(|| get(Ipv4Addr::LOCALHOST, "/version"));
        let poll = || (request()? == (200, format!("v{version}"))).then_some(());
        wait_until(&format!("n{node} runs version {version}"), TIMEOUT, paced(poll));
    }

    #[track_caller]
    fn wait_for_problem(&self) {
        let poll = || self.status(AFFECTED)["problems"].is_array().then_some(());
        wait_until("the node reports a problem", TIMEOUT, paced(poll));
    }

    /// Waits until every node is ready, sees the others and has no problem.
    #[track_caller]
    fn wait_for_recovery(&self) {
        for node in 0..NODES {
            let poll = || {
                let status = self.status(node);
                let is_complete = status["ready"] == true
                    && status["gossip"]["alive"] == NODES
                    && status["shared_config"]["confirmed"] != false;
                (is_complete && status["problems"].is_null()).then_some(())
            };
            wait_until_with_message(TIMEOUT, paced(poll), || format!("{:#}", self.status(node)));
        }
    }

    fn status(&self, node: usize) -> serde_json::Value {
        self.machines[node].host.run_inside(|| admin_view("status")).unwrap_or_default()
    }
}

fn connect() -> Option<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, 80)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    Some(stream)
}

/// Each client must get a response, and then keeps its connection open.
fn open_idle_clients() -> Vec<TcpStream> {
    tidegate_net::raise_descriptor_limit().unwrap();
    let open = |number| {
        let (mut stream, mut status) = (connect().unwrap(), [0; 12]);
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let result = stream.read_exact(&mut status);
        assert!(&status == b"HTTP/1.1 200", "client {number}: {result:?}");
        stream
    };
    (0..IDLE_CLIENTS).map(open).collect()
}

fn config(node: usize, token_file: &Path) -> String {
    let peers: Vec<_> = (1..=NODES).map(|number| format!("10.0.0.{number}:9090")).collect();
    let (address, keys_file) = (&peers[node], token_file.with_file_name("cluster.keys"));
    format!(
        "workers: 1
state_dir: disk/state
admin: {{ listen: '127.0.0.1:{ADMIN_PORT}', token_file: {token_file:?} }}
cluster:
  node_name: n{node}
  bind_addr: {address}
  peers: {peers:?}
  keys_file: {keys_file:?}
  shared_config: true
"
    )
}

fn rules(version: u32) -> String {
    format!(
        "rules:
  - name: web
    listen: 0.0.0.0:80
    protocol: http
    routes:
      - {{ name: version, match: {{ path: /version }}, respond: {{ body: v{version} }} }}
      - name: api
        backends: ['{GATEWAY}:{HTTP_PORT}']
        auth: {{ api_keys: {{ store: customers, header: X-Api-Key }} }}
        rate_limit: {{ key: 'header:X-Api-Key', limit: 1000000, window: 30d }}
"
    )
}
