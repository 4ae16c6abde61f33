//! Traces the unit's commands through a node's life, and checks every system call against the unit's
//! restrictions. Unlike running under those restrictions, this also finds denied calls whose failure
//! the node would hide.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use tidegate_test_support::udp::{FlowClient, PathReporter};

use super::trace::read_trace;
use super::unit::Unit;
use super::{IP, Process};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, fetch_api_view, http_get};
use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit, binary, run, wait_until};
use crate::namespace::isolated;
use crate::protocols::http3::{NGTCP2, download};

/// The user `user` with the password `secret`.
const HTPASSWD: &str = "user:$apr1$sandbox$h5BxWcuZ0V/.k4pgM1ohc0\n";
/// The default admin address. Each test has a private network.
const ADMIN: ([u8; 4], u16) = ([127, 0, 0, 1], 9900);

/// Traces a node with strace, and checks that the systemd unit's sandbox allows every system call.
#[test]
#[ignore = "needs root, strace and systemd-analyze: run with cargo test --test e2e -- --ignored"]
fn node_does_nothing_that_the_unit_denies() {
    let tools = [("strace", "strace"), ("systemd-analyze", "systemd"), ("curl", "curl")];
    let tools = tools.map(|(tool, package)| Requirement::Tool(tool, package));
    let Some(_permit) = acquire_permit(&[&tools[..], &[Requirement::Root, IP, NGTCP2]].concat())
    else {
        return;
    };
    let (root, certs) = (temp_dir(), Certs::generate());
    let unit = Unit::read(root.path());
    assert_eq!(unit.commands(), ["ExecStart", "ExecReload"], "trace every command of the unit");
    let trace = isolated(|| trace_commands(&unit, root.path(), &certs));
    for expected in [
        "splice(",
        "recvmmsg(",
        "setpriority(",
        "last-good.json",
        "state.json",
        "htons(53)",
        "READY=1",
    ] {
        assert!(trace.contains(expected), "the workload did not cause {expected}");
    }
    let violations = unit.violations(&trace);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Runs the systemd unit's start and reload commands under strace with a varied workload, and
/// returns both traces. The caller must be in private network and mount namespaces.
fn trace_commands(unit: &Unit, root: &Path, certs: &Certs) -> String {
    // The host has IPv4 connectivity only, but the backend's name also has an IPv6 address.
    run(Command::new("ip").args(["address", "add", "10.0.0.1/32", "dev", "lo"]), DEFAULT_TIMEOUT);
    replace_file(root, "/etc/hosts", "10.0.0.1 app.test\nfd00::1 app.test\n");
    replace_file(
        root,
        "/etc/resolv.conf",
        "nameserver 127.0.0.1\nnameserver fe80::1%lo\noptions timeout:1 attempts:1\n",
    );
    let _backend = Backend::start(Host::local(), ([10, 0, 0, 1], 8081).into(), "b", &["--http"]);
    let udp_backend = PathReporter::start("10.0.0.1");
    let config = write_config(unit, root, certs, udp_backend.address().port());
    let notify = root.join("notify");
    let _manager = UnixDatagram::bind(&notify).unwrap();

    let traced_command = |key: &str| {
        let mut command = Command::new("strace");
        // With -D, the traced program is the direct child.
        command
            .args(["-D", "-f", "-o"])
            .arg(root.join(key))
            .arg(binary())
            .args(unit.arguments(key));
        command.env_clear().envs(unit.environment()).env("PATH", std::env::var_os("PATH").unwrap());
        command.env("NOTIFY_SOCKET", &notify).env("WATCHDOG_USEC", "3000000").current_dir("/");
        command
    };
    let log = fs::File::create(root.join("log")).unwrap();
    let mut node = Process::spawn(traced_command("ExecStart").stderr(log));
    wait_until("the node is ready", DEFAULT_TIMEOUT, || {
        http_get(ADMIN.into(), "/readyz").filter(|(status, _)| *status == 200)
    });

    let backends = fetch_api_view(&Host::local(), ADMIN.into(), "backends");
    let backends = backends["backends"].as_array().unwrap().iter();
    let resolved: Vec<_> = backends
        .filter(|backend| backend["rule"] == "tcp")
        .map(|backend| &backend["address"])
        .collect();
    assert_eq!(resolved, ["10.0.0.1:8081"]);
    for url in ["http://127.0.0.1/bytes/4000000", "https://127.0.0.1/bytes/10000"] {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail", "--insecure", "--compressed", "--noproxy", "*"]);
        run(curl.args(["--user", "user:secret", "--output", "/dev/null", url]), DEFAULT_TIMEOUT);
    }
    assert_eq!(download(([127, 0, 0, 1], 444).into(), "bytes/10000", "").len(), 10_000);
    FlowClient::new(([127, 0, 0, 1], 443).into()).query().unwrap();
    for path in ["/metrics", "/api/v1/status", "/api/v1/members", "/api/v1/events"] {
        assert_eq!(http_get(ADMIN.into(), path).unwrap().0, 200, "{path}");
    }
    fs::write(root.join("etc/tidegate/lb.yaml"), config.replace("0.0.0.0:80", "0.0.0.0:81"))
        .unwrap();
    run(&mut traced_command("ExecReload"), DEFAULT_TIMEOUT);
    node.stop();

    read_trace(&root.join("ExecStart")) + &read_trace(&root.join("ExecReload"))
}

/// Writes a configuration that uses every feature with its own threads, files or system calls.
fn write_config(unit: &Unit, root: &Path, certs: &Certs, udp_port: u16) -> String {
    let etc = root.join("etc/tidegate");
    fs::create_dir_all(&etc).unwrap();
    let [state, logs, _] =
        unit.writable_dirs().map(|dir| fs::create_dir_all(&dir).map(|()| dir).unwrap());
    fs::write(etc.join("htpasswd"), HTPASSWD).unwrap();
    tidegate_cli::setup::keys::generate(&etc.join("cluster.keys")).unwrap();
    let certificate = certs.yaml_pair("server");
    let config = format!(
        r#"workers: 1
access_log: {{ output: {logs}/access.log }}
rules:
  - {{ name: tcp, listen: "0.0.0.0:80", backends: ["app.test:8081"] }}
  - {{ name: udp, listen: "0.0.0.0:443", protocol: udp, backends: ["app.test:{udp_port}"] }}
  - name: https
    listen: "0.0.0.0:443"
    protocol: http
    tls: {{ {certificate} }}
    auth: {{ basic: htpasswd }}
    compression: true
    rate_limit: {{ requests_per_second: 100 }}
    backends: ["app.test:8081"]
  - name: http3
    listen: "0.0.0.0:444"
    protocol: http
    tls: {{ {certificate}, handshake_timeout: 60s }}
    http3: true
    backends: ["app.test:8081"]
cluster:
  bind_addr: "0.0.0.0:9090"
  peers: ["unknown.test:9090"]
  keys_file: cluster.keys
  state_dir: {state}
"#
    );
    fs::write(etc.join("lb.yaml"), &config).unwrap();
    config
}

/// Replaces a system file within the current mount namespace.
fn replace_file(root: &Path, target: &str, content: &str) {
    let source = root.join(Path::new(target).file_name().unwrap());
    fs::write(&source, content).unwrap();
    run(Command::new("mount").arg("--bind").arg(source).arg(target), DEFAULT_TIMEOUT);
}
