//! The processes of a node share its memory limit.

use std::net::Ipv4Addr;

use tempfile::NamedTempFile;

use super::*;
use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::load::start_upload;
use crate::harness::{acquire_permit, free_port, paced};

const MIB: u64 = 1 << 20;
/// Enough API keys that a process uses a good part of the lowest `max_memory`.
const KEYS: usize = 50_000;

/// A node with an HTTP rule that buffers requests, and a TCP rule.
struct Fixture {
    node: UpgradableNode,
    web: SocketAddr,
    tcp: SocketAddr,
    _backend: Backend,
    _keys_file: NamedTempFile,
}

impl Fixture {
    /// `keys` enlarge the configuration, which each process has in memory.
    fn start(keys: usize) -> Fixture {
        let address = || (Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())).into();
        let (web, tcp, backend): (SocketAddr, SocketAddr, _) =
            (address(), address(), Backend::echo("echo"));
        let target = format!("health_check: {{ type: none }}, backends: ['{}']", backend.address());
        let rows = String::from_iter((0..=keys).map(|index| format!("u{index},{index:064x}\n")));
        let keys_file = NamedTempFile::new().unwrap();
        fs::write(&keys_file, format!("user,sha256\n{rows}")).unwrap();
        let route = format!(
            "match: {{ path: /api }}, auth: {{ api_keys: {{ file: {:?} }} }}",
            keys_file.path()
        );
        let config = format!(
            "max_memory: 1024MiB\nworkers: 1\nrules:\n  - {{ name: web, listen: '{web}', \
             protocol: http, http: {{ request_buffer: 8MiB }}, routes: [{{ {route}, respond: {{ body: ok }} }}], {target} }}\n  \
             - {{ name: tcp, listen: '{tcp}', {target} }}\n"
        );
        Fixture {
            node: UpgradableNode::start("shared", &config),
            web,
            tcp,
            _backend: backend,
            _keys_file: keys_file,
        }
    }

    fn metric(&self, name: &str) -> u64 {
        self.node.metric(&format!("tidegate_memory_{name}"), &[]).unwrap_or_default() as u64
    }

    fn set_limit(&mut self, mib: u64) {
        let rest = self.node.config_text().split_once('\n').unwrap().1.to_owned();
        self.node.replace_config(&format!("max_memory: {mib}MiB\n{rest}"));
        self.node.command("reload").unwrap();
        let is_set = || (self.metric("limit_bytes") == mib * MIB).then_some(());
        wait_until("the limit applies", TIMEOUT, is_set);
    }

    /// Starts uploads that make the process hold about `mib`.
    fn start_uploads(&self, mib: u64) -> Vec<TcpStream> {
        (0..mib / 8).map(|_| start_upload(self.web, 8_000_000)).collect()
    }
}

/// The resident memory of a process without the files that it maps, or 0 if it has exited.
fn resident_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    tidegate_net::cgroup::entry(&status, "RssAnon:").unwrap_or(0) / 1024
}

#[test]
fn transfers_of_both_processes_count_against_one_limit() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut fixture = Fixture::start(0);
    let mut quiet = EchoConnection::open(fixture.tcp).unwrap();
    let _earlier = fixture.start_uploads(80);
    let old = fixture.node.upgrade();
    let new = fixture.node.pid();
    fixture.set_limit(160);

    // Neither process reaches 80% of the limit on its own.
    let _later = fixture.start_uploads(56);
    let usage = || resident_mib(old) + resident_mib(new);
    let has_reset = || (fixture.metric("closed_connections_total") > 0).then_some(());
    wait_until_with_message(TIMEOUT, paced(has_reset), || format!("{} MiB", usage()));
    wait_until("both fit into the limit", TIMEOUT, || (usage() <= 128).then_some(()));
    quiet.check_alive().unwrap();
}

#[test]
fn processes_that_cannot_fit_together_do_not_lock_out_clients() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut fixture = Fixture::start(KEYS);
    // A quiet TCP session is never reset for its memory, so it keeps an old process running.
    let mut quiet = EchoConnection::open(fixture.tcp).unwrap();
    let old = fixture.node.pid();
    let tight = (resident_mib(old) * 8 / 5).max(16);
    fixture.set_limit(tight);
    let error = fixture.node.command("upgrade").unwrap_err();
    assert!(error.contains("raise `max_memory`"), "{error}");
    quiet.check_alive().unwrap();

    fixture.set_limit(1024);
    fixture.node.upgrade();
    fixture.node.wait_for_old_processes(&[old]);
    fixture.set_limit(tight);
    fixture.node.wait_for_old_processes(&[]);
    wait_until("the node serves", TIMEOUT, || EchoConnection::open(fixture.tcp).ok());
}
