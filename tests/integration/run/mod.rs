//! A node as a process: system resources, startup and shutdown.

mod emptied_lists;
mod overdue_crl;
mod saved_copies;
mod state_dir;
mod unsafe_settings;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tidegate_test_support::cluster::SECRET;
use tidegate_test_support::ports;
use tidegate_test_support::wait::becomes_true;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A node process, which is killed when its test ends.
struct Node(Child);

impl Node {
    /// Runs a node from `file` with an initial soft limit of `max_open_files` descriptors.
    fn start(file: &Path, max_open_files: u32) -> Node {
        let binary = env!("CARGO_BIN_EXE_tidegate");
        let line =
            format!("ulimit -Sn {max_open_files}; exec {binary} run --config {}", file.display());
        Node(Command::new("sh").args(["-c", &line]).spawn().unwrap())
    }

    fn send_signal(&self, signal: &str) {
        let result = Command::new("kill").args([signal, &self.0.id().to_string()]).status();
        assert!(result.unwrap().success());
    }

    /// Returns the exit status, or `None` if the process is still running after `timeout`.
    fn wait_for_exit(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let mut status = None;
        becomes_true(timeout, || {
            status = self.0.try_wait().unwrap();
            status.is_some()
        });
        status
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes a configuration with one rule from port `listen` to port `backend`, then `extra_rules`.
fn write_config(file: &Path, listen: u16, backend: u16, extra_rules: &str) {
    let text = format!(
        "shutdown_timeout: 100ms
admin: {{ listen: \"127.0.0.1:0\" }}
rules:
  - {{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:{backend}\"] }}
{extra_rules}"
    );
    fs::File::create(file).unwrap().write_all(text.as_bytes()).unwrap();
}

fn free_port() -> u16 {
    ports::free_port(Ipv4Addr::LOCALHOST.into())
}

fn is_listening(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_ok()
}

/// The soft and hard open file limits of process `pid`.
fn open_file_limits(pid: u32) -> Option<(u64, u64)> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let mut values = line.split_whitespace().map(|word| word.parse().unwrap_or(u64::MAX));
    Some((values.next()?, values.next()?))
}

/// Returns whether process `pid` has installed a SIGHUP handler.
fn handles_sighup(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let signal_mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    u64::from_str_radix(signal_mask.trim(), 16).unwrap() & 1 == 1
}

#[test]
fn raises_open_file_limit_to_the_hard_limit() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = free_port();
    write_config(&file, listen, backend.local_addr().unwrap().port(), "");
    let node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || is_listening(listen)), "the node did not start");
    let (soft, hard) = open_file_limits(node.0.id()).unwrap();
    assert_eq!(soft, hard);
}

#[test]
fn healthy_start_and_status_show_what_the_node_serves() {
    let dir = tempfile::tempdir().unwrap();
    let [file, log] = ["lb.yaml", "log"].map(|name| dir.path().join(name));
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    for level in ["info", "debug"] {
        let (listen, admin) = (free_port(), free_port());
        let text = format!(
            "admin: {{ listen: \"127.0.0.1:{admin}\" }}
log: {{ level: {level} }}
state_dir: none
rules: [{{ name: web, listen: \"127.0.0.1:{listen}\", backends: [\"{}\"] }}]
",
            backend.local_addr().unwrap()
        );
        fs::write(&file, text).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.arg("run").arg(&file).stderr(fs::File::create(&log).unwrap());
        let _node = Node(command.spawn().unwrap());
        let logged = || fs::read_to_string(&log).unwrap();
        assert!(becomes_true(TIMEOUT, || logged().contains(" started node=")), "{}", logged());
        assert!(logged().contains(&format!(" dashboard=http://127.0.0.1:{admin}")), "{}", logged());
        assert_eq!(logged().contains("memory limit"), level == "debug", "{}", logged());
        assert!(becomes_true(TIMEOUT, || status(admin).contains("  1 of 1 up\n")));
        let text = status(admin);
        assert!(text.contains(&format!("  web (tcp) on 127.0.0.1:{listen}\n")), "{text}");
        let mut drain = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        drain.args(["drain", &backend.local_addr().unwrap().to_string(), "--force"]);
        assert!(
            drain.env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}")).status().unwrap().success()
        );
        assert!(becomes_true(TIMEOUT, || status(admin).contains("  0 of 1 up, 1 drained\n")));
    }
}

/// `kill -9` leaves no time to write anything, so the ban must be saved while the node runs.
#[test]
fn ban_persists_across_sigkill() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let (listen, admin) = (free_port(), free_port());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ name: web, listen: \"127.0.0.1:{listen}\", backends: [\"{}\"] }}]
cluster: {{ secret: {SECRET}, bind_addr: \"127.0.0.1:0\", state_dir: ./state }}
",
        backend.local_addr().unwrap()
    );
    fs::write(&file, text).unwrap();
    let tidegate = |args: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(args.split_whitespace()).env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        let output = command.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let mut node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || is_listening(listen)), "the node did not start");
    assert_eq!(tidegate("ban 203.0.113.7 --for 1h"), "203.0.113.7 is banned for 1h\n");
    let state = dir.path().join("state/state.json");
    let ban_is_saved = || fs::read_to_string(&state).is_ok_and(|text| text.contains("203.0.113.7"));
    assert!(becomes_true(TIMEOUT, ban_is_saved), "the ban was not saved");
    node.send_signal("-KILL");
    node.wait_for_exit(TIMEOUT).expect("the node did not exit");

    let _node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || tidegate("bans").contains("203.0.113.7")), "the ban was lost");
    // A second process that uses the same directory reports the conflict and exits.
    let second_file = dir.path().join("other.yaml");
    let text = fs::read_to_string(&file).unwrap();
    let text = text.replace(&admin.to_string(), &free_port().to_string());
    fs::write(&second_file, text.replace(&listen.to_string(), &free_port().to_string())).unwrap();
    let printed = tidegate(&format!("run --config {}", second_file.display()));
    assert!(printed.contains("give each node a directory of its own"), "{printed}");
}

#[test]
fn shutdown_interrupts_reload_blocked_on_health_checks() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let backend = backend.local_addr().unwrap().port();
    let listen = free_port();
    write_config(&file, listen, backend, "");
    let mut node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || is_listening(listen)), "the node did not start");

    // This backend accepts the health check's connection and never responds.
    let silent_backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let extra_rule = format!(
        "  - {{ listen: \"127.0.0.1:{}\", backends: [\"{}\"], health_check: {{ type: http, timeout: 1h }} }}
",
        free_port(),
        silent_backend.local_addr().unwrap()
    );
    write_config(&file, listen, backend, &extra_rule);
    node.send_signal("-HUP");
    let _health_check = silent_backend.accept().unwrap();
    node.send_signal("-TERM");
    let exit_status = node.wait_for_exit(TIMEOUT);
    assert!(exit_status.expect("shutdown waited for the health check").success());
}

#[test]
fn running_node_reloads_changed_cluster_keys() {
    let dir = tempfile::tempdir().unwrap();
    let (file, keys) = (dir.path().join("lb.yaml"), dir.path().join("cluster.keys"));
    let tidegate = |args: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(args.split_whitespace()).arg("--file").arg(&keys);
        assert!(command.status().unwrap().success(), "{args}");
    };
    tidegate("keys generate");
    let (listen, admin) = (free_port(), free_port());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules:
  - {{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}
cluster: {{ bind_addr: \"127.0.0.1:0\", keys_file: ./cluster.keys }}
"
    );
    fs::write(&file, text).unwrap();
    let node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || is_listening(listen)), "the node did not start");
    let has_key_ids = |key_ids: &str| {
        let mut members = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        members.args(["members", "--admin", &format!("http://127.0.0.1:{admin}")]);
        let table = members.output().unwrap().stdout;
        String::from_utf8_lossy(&table).lines().any(|line| line.ends_with(key_ids))
    };
    assert!(becomes_true(TIMEOUT, || has_key_ids("  1")), "the first key was not loaded");
    tidegate("keys install");
    assert!(becomes_true(TIMEOUT, || has_key_ids("  1 2")), "the new key was not loaded");
    tidegate("keys use 2");
    // SIGHUP also reloads the files.
    node.send_signal("-HUP");
    assert!(becomes_true(TIMEOUT, || has_key_ids("  2 1")), "the primary key did not change");
}

/// A mistyped filter must be reported, because an empty result would suggest that all is fine.
#[test]
fn unknown_or_invalid_filter_values_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let (admin, listen) = (free_port(), free_port());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ name: web, listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}]
cluster: {{ secret: {SECRET}, bind_addr: \"127.0.0.1:0\" }}
"
    );
    fs::write(&file, text).unwrap();
    let _node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || is_listening(listen)), "the node did not start");
    for (args, code, expected) in [
        ("connections --rule web", 0, "no connections\n"),
        ("connections --rule wbe", 1, "no node has a rule `wbe`; did you mean `web`?"),
        ("connections --rule wbe --local", 1, "did you mean `web`?"),
        ("connections kill --rule wbe", 1, "did you mean `web`?"),
        ("limits --clients --rule web", 0, "no client was rejected"),
        ("limits --clients --rule wbe", 1, "did you mean `web`?"),
        ("config show --rule wbe", 1, "did you mean `web`?"),
        ("connections --backend 127.0.0.1:2", 0, "no node currently has a backend `127.0.0.1:2`"),
        ("connections --client 10.0.0.300", 1, "neither an address nor a network"),
        ("limits --clients --client 10.0.0.300", 2, "not a valid IP address or network"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(args.split(' ')).env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        let output = command.output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains(expected), "{args}: {printed}");
        assert_eq!(output.status.code(), Some(code), "{args}: {printed}");
    }
}

#[test]
fn events_follow_reconnects_after_node_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let (admin, listen) = (free_port(), free_port());
    write_config(&file, listen, free_port(), "");
    let text =
        fs::read_to_string(&file).unwrap().replace("127.0.0.1:0", &format!("127.0.0.1:{admin}"));
    fs::write(&file, text).unwrap();
    let node = Node::start(&file, 1024);
    assert!(becomes_true(TIMEOUT, || is_listening(listen)));

    let mut follow = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    let admin_url = format!("http://127.0.0.1:{admin}");
    follow.args([
        "events",
        "--follow",
        "--format",
        "json",
        "--kind",
        "node_started",
        "--admin",
        &admin_url,
    ]);
    let stderr_file = dir.path().join("remarks");
    let errors = fs::File::create(&stderr_file).unwrap();
    let mut follower = Node(follow.stdout(Stdio::piped()).stderr(errors).spawn().unwrap());
    let (sender, lines) = std::sync::mpsc::channel();
    let output = BufReader::new(follower.0.stdout.take().unwrap());
    std::thread::spawn(move || {
        output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let first = lines.recv_timeout(TIMEOUT).expect("an event for the first start");
    assert!(first.contains("\"kind\":\"node_started\""), "{first}");

    drop(node);
    let _restarted = Node::start(&file, 1024);
    let second = lines.recv_timeout(TIMEOUT).expect("an event for the restart");
    assert!(second.contains("\"kind\":\"node_started\"") && second != first, "{second}");
    assert!(lines.try_recv().is_err(), "each event is printed once");
    let error_output = fs::read_to_string(&stderr_file).unwrap();
    assert_eq!(error_output.lines().count(), 2, "{error_output}");
    assert!(
        error_output.contains("is not responding") && error_output.contains("reconnected"),
        "{error_output}"
    );
}

/// A self-signed certificate for `localhost`, and its key.
fn self_signed_certificate() -> [String; 2] {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    [generated.cert.pem(), generated.signing_key.serialize_pem()]
}

#[tokio::test(flavor = "multi_thread")]
async fn error_of_an_untrusted_backend_names_the_settings() {
    use crate::support::tls::{self, TLS13, TestCa};

    let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
    let [file, other_ca] = ["lb.yaml", "other.crt"].map(|name| dir.path().join(name));
    fs::write(other_ca, &self_signed_certificate()[0]).unwrap();
    let marked_as_ca = ca.issue_with(&["localhost"], |params| {
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    });
    for cert in [ca.issue(&["localhost"]), marked_as_ca] {
        let backend = tls::backend(ca.server_config(TLS13, &cert), tls::echo).await;
        let (listen, admin) = (free_port(), free_port());
        let text = format!(
            "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"{}\"], backend_tls: {{ ca: other.crt }} }}]
",
            backend.address
        );
        fs::write(&file, text).unwrap();
        let _node = Node::start(&file, 256);
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(["backends", "--admin", &format!("127.0.0.1:{admin}")]);
        let mut table = String::new();
        becomes_true(TIMEOUT, || {
            table = String::from_utf8(command.output().unwrap().stdout).unwrap();
            table.contains("not trusted")
        });
        assert!(
            table.contains("set `ca` to its CA, or `pinned_cert` if it is self-signed"),
            "{table}"
        );
    }
}

/// The output of `tidegate status` for the node with admin port `port`.
fn status(port: u16) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("status").env("TIDEGATE_ADMIN", format!("127.0.0.1:{port}"));
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

#[test]
fn running_node_detects_changed_certificate_files() {
    let dir = tempfile::tempdir().unwrap();
    let [file, cert, key] = ["lb.yaml", "a.crt", "a.key"].map(|name| dir.path().join(name));
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let (listen, admin) = (free_port(), free_port());
    let [first, key_pem] = self_signed_certificate();
    fs::write(&cert, first).unwrap();
    fs::write(&key, key_pem).unwrap();
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"{}\"], tls: {{ cert: a.crt, key: a.key }} }}]
",
        backend.local_addr().unwrap()
    );
    fs::write(&file, text).unwrap();
    let _node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || is_listening(listen)), "the node did not start");
    let status_contains = |expected: &str| status(admin).contains(expected);
    let is_healthy = || status_contains("ready ") && !status_contains("failed to load");
    let [second, key_pem] = self_signed_certificate();
    fs::write(&cert, second).unwrap();
    let reports_mismatch = || status_contains("a.key does not match");
    assert!(
        becomes_true(TIMEOUT, reports_mismatch),
        "the new certificate was not detected:\n{}",
        status(admin)
    );
    fs::write(&key, &key_pem).unwrap();
    assert!(becomes_true(TIMEOUT, is_healthy), "the new key was not loaded:\n{}", status(admin));
    fs::remove_file(&key).unwrap();
    let reports_missing_key = || status_contains("a.key cannot be read");
    assert!(
        becomes_true(TIMEOUT, reports_missing_key),
        "the missing key was not reported:\n{}",
        status(admin)
    );
    fs::write(&key, key_pem).unwrap();
    assert!(
        becomes_true(TIMEOUT, is_healthy),
        "the restored key was not loaded:\n{}",
        status(admin)
    );
}

#[test]
fn rejected_config_is_applied_once_its_missing_files_exist() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let backend = backend.local_addr().unwrap();
    let (plain_port, tls_port, admin) = (free_port(), free_port(), free_port());
    let first = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules:
  - {{ listen: \"127.0.0.1:{plain_port}\", backends: [\"{backend}\"] }}
"
    );
    fs::write(&file, &first).unwrap();
    let _node = Node::start(&file, 256);
    assert!(becomes_true(TIMEOUT, || is_listening(plain_port)), "the node did not start");
    let tls_rule = format!(
        "  - {{ listen: \"127.0.0.1:{tls_port}\", backends: [\"{backend}\"], tls: {{ cert: a.crt, key: a.key }} }}
"
    );
    fs::write(&file, first + &tls_rule).unwrap();
    let reports_missing_cert = || status(admin).contains("a.crt cannot be read");
    assert!(becomes_true(TIMEOUT, reports_missing_cert), "not rejected:\n{}", status(admin));
    let [cert, key] = self_signed_certificate();
    fs::write(dir.path().join("a.crt"), cert).unwrap();
    let reports_only_missing_key =
        || status(admin).contains("a.key cannot be read") && !reports_missing_cert();
    assert!(
        becomes_true(TIMEOUT, reports_only_missing_key),
        "the certificate was not detected:\n{}",
        status(admin)
    );
    fs::write(dir.path().join("a.key"), key).unwrap();
    assert!(becomes_true(TIMEOUT, || is_listening(tls_port)), "not applied:\n{}", status(admin));
}

/// Starts a node with `--last-good`, as the systemd unit does. The node saves each working
/// configuration, and falls back to it if `file` is invalid at startup.
fn start_with_last_good(file: &Path) -> Node {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("run").arg("--config").arg(file);
    Node(command.arg("--last-good").arg(file.with_file_name("last-good")).spawn().unwrap())
}

/// Runs `tidegate reload` for the node with admin port `port`.
fn reload(port: u16) -> std::process::Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("reload").env("TIDEGATE_ADMIN", format!("127.0.0.1:{port}")).output().unwrap()
}

#[test]
fn invalid_config_at_startup_falls_back_to_last_good_until_fixed() {
    let dir = tempfile::tempdir().unwrap();
    let [file, cert, key] = ["lb.yaml", "a.crt", "a.key"].map(|name| dir.path().join(name));
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let (first, second, admin) = (free_port(), free_port(), free_port());
    let [pem, key_pem] = self_signed_certificate();
    fs::write(&cert, pem).unwrap();
    fs::write(&key, key_pem).unwrap();
    let text = |listen: u16| {
        format!(
            "shutdown_timeout: 100ms
admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"{}\"], tls: {{ cert: a.crt, key: a.key }} }}]
",
            backend.local_addr().unwrap()
        )
    };
    fs::write(&file, text(first)).unwrap();
    let mut node = start_with_last_good(&file);
    let saved_file = dir.path().join("last-good/last-good.json");
    assert!(
        becomes_true(TIMEOUT, || is_listening(first) && saved_file.exists()),
        "the node did not start"
    );
    node.send_signal("-TERM");
    node.wait_for_exit(TIMEOUT).expect("the node did not exit");

    // Corrupt the configuration file and the files that it references.
    fs::write(&file, "rules: nonsense").unwrap();
    fs::remove_file(&key).unwrap();
    let mut without_fallback = Node::start(&file, 256);
    assert_eq!(
        without_fallback.wait_for_exit(TIMEOUT).unwrap().code(),
        Some(1),
        "fails without `--last-good`"
    );
    let mut node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || is_listening(first)), "no fallback to the last good config");
    let current_status = || status(admin);
    let reports_fallback = || {
        current_status().contains("LAST GOOD CONFIGURATION")
            && current_status().contains("lb.yaml:1:8: rules")
    };
    assert!(becomes_true(TIMEOUT, reports_fallback), "{}", current_status());

    fs::write(&key, "a broken key").unwrap();
    fs::write(&file, text(second)).unwrap();
    assert!(becomes_true(TIMEOUT, || current_status().contains("a.key")), "{}", current_status());
    let [pem, key_pem] = self_signed_certificate();
    fs::write(&cert, pem).unwrap();
    fs::write(&key, key_pem).unwrap();
    assert!(
        becomes_true(TIMEOUT, || is_listening(second)),
        "the fixed config was not applied:\n{}",
        current_status()
    );
    let replaced = || !is_listening(first) && !current_status().contains("LAST GOOD");
    assert!(becomes_true(TIMEOUT, replaced), "{}", current_status());

    // A running node rejects a configuration whose port is in use, and so does a starting node.
    let new_config_is_saved =
        || fs::read_to_string(&saved_file).unwrap().contains(&format!(":{second}"));
    assert!(becomes_true(TIMEOUT, new_config_is_saved), "the fixed config was not saved");
    let occupant = TcpListener::bind("127.0.0.1:0").unwrap();
    let occupied = occupant.local_addr().unwrap();
    node.send_signal("-TERM");
    node.wait_for_exit(TIMEOUT).expect("the node did not exit");
    fs::write(&file, text(occupied.port())).unwrap();
    let _node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || is_listening(second)), "no fallback to the last good config");
    let reports_port_in_use = || current_status().contains("another process is listening");
    assert!(becomes_true(TIMEOUT, reports_port_in_use), "{}", current_status());
}

#[test]
fn reloaded_setting_that_cannot_start_does_not_replace_the_last_good_config() {
    let dir = tempfile::tempdir().unwrap();
    let (file, saved) = (dir.path().join("lb.yaml"), dir.path().join("last-good/last-good.json"));
    let (listen, admin, busy) =
        (free_port(), free_port(), TcpListener::bind("127.0.0.1:0").unwrap());
    let write = |keys: &str, listen: u16| {
        let text = format!(
            "shutdown_timeout: 100ms
admin: {{ listen: '127.0.0.1:{admin}', {keys} }}
rules: [{{ listen: '127.0.0.1:{listen}', backends: ['127.0.0.1:1'], health_check: {{ type: none }} }}]"
        );
        fs::write(&file, text).unwrap();
    };
    write("", listen);
    let mut node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || saved.exists()), "the node did not start");
    let added = free_port();
    write(&format!("health_endpoint: '{}'", busy.local_addr().unwrap()), added);
    assert!(becomes_true(TIMEOUT, || fs::read_to_string(&saved)
        .unwrap()
        .contains("health_endpoint")));
    node.send_signal("-TERM");
    node.wait_for_exit(TIMEOUT).expect("the node did not exit");
    let _node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || status(admin).contains("LAST GOOD CONFIGURATION")));
    assert!(is_listening(added) && !is_listening(listen), "the node runs outdated rules");
}

#[test]
fn last_good_config_is_saved_once_its_directory_is_writable() {
    let dir = tempfile::tempdir().unwrap();
    let [file, last_good_dir] = ["lb.yaml", "last-good"].map(|name| dir.path().join(name));
    let (listen, admin) = (free_port(), free_port());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}]
"
    );
    fs::write(&file, text).unwrap();
    fs::write(&last_good_dir, "in the way").unwrap();
    let _node = start_with_last_good(&file);
    let reports_not_saved = || status(admin).contains("NOT SAVED");
    assert!(
        becomes_true(TIMEOUT, || is_listening(listen) && reports_not_saved()),
        "{}",
        status(admin)
    );
    fs::remove_file(&last_good_dir).unwrap();
    let is_saved = || last_good_dir.join("last-good.json").exists() && !reports_not_saved();
    assert!(becomes_true(TIMEOUT, is_saved), "{}", status(admin));
}

#[test]
fn admin_token_reloads_and_events_follow_exits_on_closed_stdout() {
    let dir = tempfile::tempdir().unwrap();
    let [file, token] = ["lb.yaml", "token"].map(|name| dir.path().join(name));
    let (listen, admin) = (free_port(), free_port());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\", token_file: ./token }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}]
"
    );
    fs::write(&file, text).unwrap();
    fs::write(&token, "one").unwrap();
    let _node = Node::start(&file, 1024);
    let command = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(args).arg("--token-file").arg(&token);
        command.env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        command
    };
    let status_succeeds = || command(&["status"]).output().unwrap().status.success();
    assert!(becomes_true(TIMEOUT, status_succeeds), "the node did not start");
    fs::write(&token, "two").unwrap();
    assert!(becomes_true(TIMEOUT, status_succeeds), "the new token was not loaded");

    let mut follow = command(&["events", "--follow"]);
    let mut follower = Node(follow.stdout(Stdio::piped()).spawn().unwrap());
    let mut first = String::new();
    BufReader::new(follower.0.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert!(first.contains("Z  node_started"), "{first}");
    // The follower must exit when its reader is gone, even with nothing to write.
    assert!(follower.wait_for_exit(TIMEOUT).expect("the follower did not exit").success());
}

#[test]
fn reload_reports_all_errors_and_always_reopens_access_log() {
    let dir = tempfile::tempdir().unwrap();
    let [file, log, rotated_log] =
        ["lb.yaml", "access.log", "access.log.1"].map(|name| dir.path().join(name));
    let (listen, extra_port, admin) = (free_port(), free_port(), free_port());
    let text = |extra_config: &str| {
        format!(
            "access_log: ./access.log
admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules:
  - {{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}
{extra_config}"
        )
    };
    fs::write(&file, text("")).unwrap();
    let node = Node::start(&file, 256);
    assert!(
        becomes_true(TIMEOUT, || is_listening(listen) && log.exists()),
        "the node did not start"
    );
    assert!(becomes_true(TIMEOUT, || reload(admin).status.success()), "a valid file was rejected");

    for rotate in [None, Some("-HUP"), Some("-USR1"), Some("-USR2")] {
        fs::write(&file, text("workers: many\ndrain_delay: soon\n")).unwrap();
        fs::rename(&log, &rotated_log).unwrap();
        match rotate {
            Some(signal) => node.send_signal(signal),
            None => {
                let rejected = reload(admin);
                assert_eq!(rejected.status.code(), Some(1));
                let error_output = String::from_utf8(rejected.stderr).unwrap();
                assert!(
                    error_output.contains("workers: ") && error_output.contains("drain_delay: "),
                    "{error_output}"
                );
            }
        }
        assert!(becomes_true(TIMEOUT, || log.exists()), "the log was not reopened by {rotate:?}");
    }

    let rule = format!(
        "  - {{ listen: \"127.0.0.1:{extra_port}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}
cluster: {{ secret: {SECRET}, bind_addr: \"127.0.0.1:0\" }}
"
    );
    fs::write(&file, text(&rule)).unwrap();
    let accepted = reload(admin);
    assert!(accepted.status.success(), "{}", String::from_utf8_lossy(&accepted.stderr));
    assert!(is_listening(extra_port), "`reload` returned before the rule was applied");
    let printed = String::from_utf8(accepted.stdout).unwrap();
    assert!(printed.contains("changes to cluster require a restart"), "{printed}");
    assert!(
        printed.contains(&format!("last change: rule 127.0.0.1:{extra_port} added\n")),
        "{printed}"
    );
    let second_reload = String::from_utf8(reload(admin).stdout).unwrap();
    assert!(
        second_reload.contains("nothing has changed\n") && !second_reload.contains("last change"),
        "{second_reload}"
    );

    fs::write(&file, text(&format!("{rule}drain_delay: 1s\n"))).unwrap();
    let concurrent_reloads = [(); 2].map(|()| std::thread::spawn(move || reload(admin)));
    for printed in
        concurrent_reloads.map(|handle| String::from_utf8(handle.join().unwrap().stdout).unwrap())
    {
        assert!(printed.contains(": drain_delay changed\n"), "concurrent reload: {printed}");
    }
}

#[test]
fn unassigned_listen_address_does_not_prevent_startup() {
    let dir = tempfile::tempdir().unwrap();
    let [file, log] = ["lb.yaml", "log"].map(|name| dir.path().join(name));
    let (listen, admin, health) = (free_port(), free_port(), free_port());
    // Use an address reserved for documentation, which no host has.
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\", health_endpoint: \"127.0.0.1:{health}\" }}
rules:
  - {{ listen: [\"127.0.0.1:{listen}\", \"192.0.2.7:{listen}\"], backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}
"
    );
    fs::write(&file, &text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    let command = command.arg("run").arg("-c").arg(&file).stderr(fs::File::create(&log).unwrap());
    let _node = Node(command.spawn().unwrap());
    assert!(becomes_true(TIMEOUT, || is_listening(listen) && reload(admin).status.success()));
    let read_log = || fs::read_to_string(&log).unwrap();
    let warned_once = || read_log().matches("not assigned to this host yet").count() == 1;
    assert!(
        becomes_true(TIMEOUT, warned_once) && read_log().contains("listen=192.0.2.7:"),
        "{}",
        read_log()
    );

    // A load balancer in front can see this state without a token.
    let mut probe = std::net::TcpStream::connect(("127.0.0.1", health)).unwrap();
    probe.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    std::io::Read::read_to_string(&mut probe, &mut response).unwrap();
    assert!(
        response.starts_with("HTTP/1.0 200 OK\r\n") && response.ends_with("\r\nready\n"),
        "{response}"
    );

    // The cluster address must be local, because peers connect to it.
    let text = text.replace(&admin.to_string(), &free_port().to_string())
        + &format!("cluster: {{ secret: {SECRET}, bind_addr: \"192.0.2.7:0\" }}\n");
    fs::write(&file, text.replace(&health.to_string(), &free_port().to_string())).unwrap();
    let rejected =
        Command::new(env!("CARGO_BIN_EXE_tidegate")).arg("-c").arg(&file).output().unwrap();
    assert_eq!(rejected.status.code(), Some(1));
    let error_output = String::from_utf8(rejected.stderr).unwrap();
    assert!(error_output.contains("change `cluster.bind_addr`"), "{error_output}");
}

#[test]
fn check_rejects_access_log_that_cannot_be_opened() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let run_with_access_log = |command: &str, log: &str| {
        let text = format!(
            "access_log: {log}\nadmin: {{ listen: \"127.0.0.1:{}\" }}\n\
             rules: [{{ listen: \"127.0.0.1:{}\", backends: [\"127.0.0.1:1\"] }}]\n",
            free_port(),
            free_port()
        );
        fs::write(&file, text).unwrap();
        let mut binary = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        // Paths are relative to the configuration file, even if it is named without a directory.
        let result = binary.args([command, "lb.yaml"]).current_dir(dir.path()).output().unwrap();
        (result.status.code(), String::from_utf8([result.stdout, result.stderr].concat()).unwrap())
    };
    let logs = dir.path().join("logs");
    let missing_dir_error =
        format!("{0} does not exist; create it with `mkdir -p {0}`", logs.display());
    for (log, expected) in
        [("logs/access.log", &*missing_dir_error), (".", "is a directory; specify a file")]
    {
        let (code, printed) = run_with_access_log("check", log);
        assert!(code == Some(1) && printed.contains(expected), "{printed}");
        assert_eq!(run_with_access_log("run", log).0, Some(1), "`run` must fail too");
    }
    fs::create_dir(&logs).unwrap();
    assert_eq!(run_with_access_log("check", "logs/access.log").0, Some(0));
    assert!(!logs.join("access.log").exists(), "`check` must not create the log");
    // The packaged systemd unit creates this directory.
    assert_eq!(run_with_access_log("check", "/var/log/tidegate/access.log").0, Some(0));
}

/// `check --as USER` tests file access as that user. Only root can switch to another user, so
/// other users test only the error message.
#[test]
fn check_as_user_reports_inaccessible_files() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    let dir = tempfile::tempdir().unwrap();
    let [file, token] = ["lb.yaml", "token"].map(|name| dir.path().join(name));
    let set_mode = |path: &Path, set_mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(set_mode)).unwrap();
    };
    let text = "access_log: ./access.log
admin: { token_file: ./token }
rules: [{ listen: \"127.0.0.1:8001\", backends: [\"127.0.0.1:1\"] }]
";
    fs::write(&file, text).unwrap();
    fs::write(&token, "secret").unwrap();
    set_mode(dir.path(), 0o755);
    set_mode(&token, 0o600);
    let check = |as_user: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        let result = command.arg("check").arg("-c").arg(&file).args(as_user).output().unwrap();
        (
            result.status.success(),
            String::from_utf8([result.stdout, result.stderr].concat()).unwrap(),
        )
    };
    assert!(check(&[]).0);
    let (succeeded, printed) = check(&["--as", "nobody"]);
    assert!(!succeeded);
    if fs::metadata(&file).unwrap().uid() != 0 {
        assert!(printed.contains("requires root"), "{printed}");
        return;
    }
    assert!(printed.contains("token cannot be read: Permission denied"), "{printed}");
    set_mode(&token, 0o644);
    let (succeeded, printed) = check(&["--as", "nobody"]);
    assert!(!succeeded && printed.contains("`nobody` cannot write"), "{printed}");
    set_mode(dir.path(), 0o777);
    assert_eq!(check(&["--as", "nobody"]), check(&[]));
}

/// Sends `GET /` to `address`, and returns the last line of the response.
fn fetch_last_line(address: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text.lines().last().unwrap_or_default().to_owned()
}

#[test]
fn demo_reaches_every_backend_and_exits_cleanly_on_signal() {
    for signal in ["-TERM", "-INT", "-QUIT"] {
        let mut demo = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        demo.arg("demo").stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut demo = Node(demo.spawn().unwrap());
        let guide = BufReader::new(demo.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        let curl_line =
            guide.skip_while(|line| !line.contains("a request to each node")).nth(1).unwrap();
        let mut responses: Vec<String> = curl_line
            .split("http://")
            .skip(1)
            .map(|address| fetch_last_line(address.trim()))
            .collect();
        responses.sort();
        responses.dedup();
        assert_eq!(responses.len(), 3, "{responses:?}");

        demo.send_signal(signal);
        let exit_status = demo.wait_for_exit(TIMEOUT).expect("the demo did not exit");
        assert!(exit_status.success(), "{signal}: {exit_status}");
        let mut log = String::new();
        demo.0.stderr.take().unwrap().read_to_string(&mut log).unwrap();
        assert_eq!(log, "", "{signal}");
    }
}

#[test]
fn init_config_runs_from_stdin_and_cannot_be_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let (listen, admin) = (free_port(), free_port());
    let mut init = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    init.args(["init", "--listen", &format!("127.0.0.1:{listen}")]).current_dir(dir.path());
    assert!(init.output().unwrap().status.success());
    // Other nodes on this host may use the same admin address.
    let text = fs::read_to_string(dir.path().join("lb.yaml")).unwrap();
    let text = format!("{text}\nadmin: {{ listen: \"127.0.0.1:{admin}\" }}\n");
    let mut run = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    run.args(["run", "-c", "-"]).current_dir(dir.path()).stdin(Stdio::piped());
    let mut node = Node(run.spawn().unwrap());
    // Log rotation may send SIGHUP before a node has read its configuration.
    assert!(becomes_true(TIMEOUT, || handles_sighup(node.0.id())), "no SIGHUP handler");
    node.send_signal("-HUP");
    node.0.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    assert!(becomes_true(TIMEOUT, || is_listening(listen)), "the node did not start");
    let works = || fetch_last_line(&format!("127.0.0.1:{listen}")) == "tidegate runs";
    assert!(works(), "unexpected response");
    // A configuration read from a pipe cannot be reloaded.
    let rejected = reload(admin);
    assert_eq!(rejected.status.code(), Some(1));
    let error_output = String::from_utf8(rejected.stderr).unwrap();
    assert!(error_output.contains("cannot reload a configuration"), "{error_output}");
    node.send_signal("-HUP");
    // Signals are handled in order, so a later status request sees the result.
    let is_healthy = || !status(admin).contains("config file") && status(admin).contains("ready");
    assert!(is_healthy() && works(), "{}", status(admin));
}

/// A service manager's end of sd_notify(3).
struct ServiceManager(UnixDatagram);

impl ServiceManager {
    /// Returns the next message that contains `expected_line`. Panics on timeout.
    #[track_caller]
    fn wait_for_message(&self, expected_line: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        let mut message = [0; 4096];
        while Instant::now() < deadline {
            let length = self.0.recv(&mut message).unwrap_or_default();
            let text = String::from_utf8_lossy(&message[..length]);
            if text.lines().any(|line| line == expected_line) {
                return text.into_owned();
            }
        }
        panic!("no {expected_line}")
    }
}

#[test]
fn sd_notify_reports_readiness_reload_watchdog_and_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let [file, socket] = ["lb.yaml", "notify"].map(|name| dir.path().join(name));
    let manager = ServiceManager(UnixDatagram::bind(&socket).unwrap());
    manager.0.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = free_port();
    write_config(&file, listen, backend.local_addr().unwrap().port(), "");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("run").arg(&file).env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", "600000");
    let mut node = Node(command.spawn().unwrap());
    let message = manager.wait_for_message("READY=1");
    assert!(is_listening(listen), "READY=1 was sent before listening");
    assert!(message.contains("STATUS=ready, 1 rule, "), "{message}");
    manager.wait_for_message("WATCHDOG=1");

    fs::write(&file, "rules: nonsense").unwrap();
    node.send_signal("-HUP");
    manager.wait_for_message("RELOADING=1");
    let message = manager.wait_for_message("READY=1");
    assert!(message.contains("rejected: ") && message.contains("lb.yaml:1:8"), "{message}");
    manager.wait_for_message("WATCHDOG=1");

    let _client = TcpStream::connect(("127.0.0.1", listen)).unwrap();
    node.send_signal("-TERM");
    let message = manager.wait_for_message("STOPPING=1");
    assert!(
        message.contains("EXTEND_TIMEOUT_USEC=") && message.contains("STATUS=draining"),
        "{message}"
    );
    assert!(node.wait_for_exit(TIMEOUT).unwrap().success());
}

#[test]
fn port_that_is_not_bound_yet_is_unavailable_to_other_test_processes() {
    let port = free_port();
    assert!(!ports::PortClaims::open().claim(port));
}
