//! A node as a process: system resources, startup and shutdown.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

#[path = "support/ports.rs"]
mod ports;

const SOON: Duration = Duration::from_secs(30);

/// A node process, which is killed when its test ends.
struct Node(Child);

impl Node {
    /// Runs a node from `file` with an initial open file limit of `files`.
    fn start(file: &Path, files: u32) -> Node {
        let program = env!("CARGO_BIN_EXE_tidegate");
        let line = format!("ulimit -Sn {files}; exec {program} run --config {}", file.display());
        Node(Command::new("sh").args(["-c", &line]).spawn().unwrap())
    }

    fn told(&self, signal: &str) {
        let done = Command::new("kill").args([signal, &self.0.id().to_string()]).status();
        assert!(done.unwrap().success());
    }

    fn ended_within(&mut self, patience: Duration) -> Option<ExitStatus> {
        let mut status = None;
        holds_within(patience, || {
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

fn holds_within(patience: Duration, mut what: impl FnMut() -> bool) -> bool {
    let until = Instant::now() + patience;
    while !what() {
        if Instant::now() > until {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    true
}

/// Writes a configuration with one rule that listens on `listen`, followed by the `more` rules.
fn write(file: &Path, listen: u16, backend: u16, more: &str) {
    let text = format!(
        "shutdown_timeout: 100ms
admin: {{ listen: \"127.0.0.1:0\" }}
rules:
  - {{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:{backend}\"] }}
{more}"
    );
    fs::File::create(file).unwrap().write_all(text.as_bytes()).unwrap();
}

fn free() -> u16 {
    ports::free_port(Ipv4Addr::LOCALHOST.into())
}

fn serves(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_ok()
}

/// Soft and hard limit of open files of process `id`.
fn open_files(id: u32) -> Option<(u64, u64)> {
    let limits = fs::read_to_string(format!("/proc/{id}/limits")).ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let mut words = line.split_whitespace().map(|word| word.parse().unwrap_or(u64::MAX));
    Some((words.next()?, words.next()?))
}

/// Returns whether process `id` handles SIGHUP.
fn catches_hangups(id: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    u64::from_str_radix(caught.trim(), 16).unwrap() & 1 == 1
}

#[test]
fn a_node_takes_all_the_descriptors_that_it_may_have() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = free();
    write(&file, listen, backend.local_addr().unwrap().port(), "");
    let node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(listen)), "it does not come up");
    let (soft, hard) = open_files(node.0.id()).unwrap();
    assert_eq!(soft, hard);
}

/// `kill -9` leaves no time to write anything.
#[test]
fn what_was_ordered_outlives_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let (listen, admin) = (free(), free());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ name: web, listen: \"127.0.0.1:{listen}\", backends: [\"{}\"] }}]
cluster: {{ bind_addr: \"127.0.0.1:0\", state_dir: ./state }}
",
        backend.local_addr().unwrap()
    );
    fs::write(&file, text).unwrap();
    let tidegate = |words: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(words.split_whitespace()).env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        let output = command.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let mut node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(listen)), "it does not come up");
    assert_eq!(tidegate("ban 203.0.113.7 --for 1h"), "203.0.113.7 is banned for 1h\n");
    let state = dir.path().join("state/state.json");
    let kept = || fs::read_to_string(&state).is_ok_and(|text| text.contains("203.0.113.7"));
    assert!(holds_within(SOON, kept), "it is not kept");
    node.told("-KILL");
    node.ended_within(SOON).expect("it lives on");

    let _node = Node::start(&file, 256);
    assert!(holds_within(SOON, || tidegate("bans").contains("203.0.113.7")), "it is forgotten");
    // A second process that uses the same directory reports the conflict and exits.
    let other = dir.path().join("other.yaml");
    let text = fs::read_to_string(&file).unwrap();
    let text = text.replace(&admin.to_string(), &free().to_string());
    fs::write(&other, text.replace(&listen.to_string(), &free().to_string())).unwrap();
    let said = tidegate(&format!("run --config {}", other.display()));
    assert!(said.contains("give each node a directory of its own"), "{said}");
}

#[test]
fn an_end_does_not_wait_for_a_reload_that_waits_for_checks() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let backend = backend.local_addr().unwrap().port();
    let listen = free();
    write(&file, listen, backend, "");
    let mut node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(listen)), "it does not come up");

    // This backend accepts the health check's connection and never responds.
    let dumb = TcpListener::bind("127.0.0.1:0").unwrap();
    let more = format!(
        "  - {{ listen: \"127.0.0.1:{}\", backends: [\"{}\"], health_check: {{ type: http, timeout: 1h }} }}
",
        free(),
        dumb.local_addr().unwrap()
    );
    write(&file, listen, backend, &more);
    node.told("-HUP");
    let _asked = dumb.accept().unwrap();
    node.told("-TERM");
    let ended = node.ended_within(SOON);
    assert!(ended.expect("it still waits for the check").success());
}

#[test]
fn a_running_node_takes_over_changed_keys_by_itself() {
    let dir = tempfile::tempdir().unwrap();
    let (file, keys) = (dir.path().join("lb.yaml"), dir.path().join("cluster.keys"));
    let tidegate = |words: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(words.split_whitespace()).arg("--file").arg(&keys);
        assert!(command.status().unwrap().success(), "{words}");
    };
    tidegate("keys generate");
    let (listen, admin) = (free(), free());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules:
  - {{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}
cluster: {{ bind_addr: \"127.0.0.1:0\", keys_file: ./cluster.keys }}
"
    );
    fs::write(&file, text).unwrap();
    let node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(listen)), "it does not come up");
    let has = |keys: &str| {
        let mut members = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        members.args(["members", "--admin", &format!("http://127.0.0.1:{admin}")]);
        let shown = members.output().unwrap().stdout;
        String::from_utf8_lossy(&shown).lines().any(|line| line.ends_with(keys))
    };
    assert!(holds_within(SOON, || has("  1")), "the first key is not seen");
    tidegate("keys install");
    assert!(holds_within(SOON, || has("  1 2")), "the new key is not seen");
    tidegate("keys use 2");
    // SIGHUP also reloads the files.
    node.told("-HUP");
    assert!(holds_within(SOON, || has("  2 1")), "the key in use is not seen");
}

#[test]
fn a_filter_that_means_nothing_is_no_good_news() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let (admin, listen) = (free(), free());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ name: web, listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}]
cluster: {{ bind_addr: \"127.0.0.1:0\" }}
"
    );
    fs::write(&file, text).unwrap();
    let _node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(listen)), "it does not come up");
    for (words, code, said) in [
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
        command.args(words.split(' ')).env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        let output = command.output().unwrap();
        let told = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(told.contains(said), "{words}: {told}");
        assert_eq!(output.status.code(), Some(code), "{words}: {told}");
    }
}

#[test]
fn who_follows_the_events_of_a_node_goes_on_when_it_is_killed_and_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let (admin, listen) = (free(), free());
    write(&file, listen, free(), "");
    let text =
        fs::read_to_string(&file).unwrap().replace("127.0.0.1:0", &format!("127.0.0.1:{admin}"));
    fs::write(&file, text).unwrap();
    let node = Node::start(&file, 1024);
    assert!(holds_within(SOON, || serves(listen)));

    let mut follow = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    let at = format!("http://127.0.0.1:{admin}");
    follow.args([
        "events",
        "--follow",
        "--format",
        "json",
        "--kind",
        "node_started",
        "--admin",
        &at,
    ]);
    let remarks = dir.path().join("remarks");
    let errors = fs::File::create(&remarks).unwrap();
    let mut follower = Node(follow.stdout(Stdio::piped()).stderr(errors).spawn().unwrap());
    let (sender, lines) = std::sync::mpsc::channel();
    let output = BufReader::new(follower.0.stdout.take().unwrap());
    std::thread::spawn(move || {
        output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let first = lines.recv_timeout(SOON).expect("the start of the node");
    assert!(first.contains("\"kind\":\"node_started\""), "{first}");

    drop(node);
    let _again = Node::start(&file, 1024);
    let second = lines.recv_timeout(SOON).expect("its next start");
    assert!(second.contains("\"kind\":\"node_started\"") && second != first, "{second}");
    assert!(lines.try_recv().is_err(), "each is told once");
    let said = fs::read_to_string(&remarks).unwrap();
    assert_eq!(said.lines().count(), 2, "{said}");
    assert!(said.contains("is not responding") && said.contains("reconnected"), "{said}");
}

/// A self-signed certificate for `localhost`, and its key.
fn certificate() -> [String; 2] {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    [made.cert.pem(), made.signing_key.serialize_pem()]
}

/// The output of `tidegate status` for the node with admin port `port`.
fn status(port: u16) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("status").env("TIDEGATE_ADMIN", format!("127.0.0.1:{port}"));
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

#[test]
fn changed_certificates_are_seen_by_a_running_node() {
    let dir = tempfile::tempdir().unwrap();
    let [file, cert, key] = ["lb.yaml", "a.crt", "a.key"].map(|name| dir.path().join(name));
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let (listen, admin) = (free(), free());
    let [first, its_key] = certificate();
    fs::write(&cert, first).unwrap();
    fs::write(&key, its_key).unwrap();
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"{}\"], tls: {{ cert: a.crt, key: a.key }} }}]
",
        backend.local_addr().unwrap()
    );
    fs::write(&file, text).unwrap();
    let _node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(listen)), "it does not come up");
    let told = |what: &str| status(admin).contains(what);
    let good = || told("ready ") && !told("failed to load");
    let [second, its_key] = certificate();
    fs::write(&cert, second).unwrap();
    let unfit = || told("a.key does not match");
    assert!(holds_within(SOON, unfit), "the new certificate was not seen:\n{}", status(admin));
    fs::write(&key, &its_key).unwrap();
    assert!(holds_within(SOON, good), "its key was not seen:\n{}", status(admin));
    fs::remove_file(&key).unwrap();
    let gone = || told("a.key cannot be read");
    assert!(holds_within(SOON, gone), "nobody noticed that it is gone:\n{}", status(admin));
    fs::write(&key, its_key).unwrap();
    assert!(holds_within(SOON, good), "it is there again:\n{}", status(admin));
}

#[test]
fn a_refused_configuration_is_taken_when_a_file_that_it_names_is_mended() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let backend = backend.local_addr().unwrap();
    let (plain, tls, admin) = (free(), free(), free());
    let first = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules:
  - {{ listen: \"127.0.0.1:{plain}\", backends: [\"{backend}\"] }}
"
    );
    fs::write(&file, &first).unwrap();
    let _node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(plain)), "it does not come up");
    let more = format!(
        "  - {{ listen: \"127.0.0.1:{tls}\", backends: [\"{backend}\"], tls: {{ cert: a.crt, key: a.key }} }}
"
    );
    fs::write(&file, first + &more).unwrap();
    let refused = || status(admin).contains("a.crt cannot be read");
    assert!(holds_within(SOON, refused), "not refused:\n{}", status(admin));
    let [cert, key] = certificate();
    fs::write(dir.path().join("a.crt"), cert).unwrap();
    let still = || status(admin).contains("a.key cannot be read") && !refused();
    assert!(holds_within(SOON, still), "the certificate was not seen:\n{}", status(admin));
    fs::write(dir.path().join("a.key"), key).unwrap();
    assert!(holds_within(SOON, || serves(tls)), "not taken:\n{}", status(admin));
}

/// A node with `--last-good`, as the systemd unit starts it.
fn start_with_last_good(file: &Path) -> Node {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("run").arg("--config").arg(file);
    Node(command.arg("--last-good").arg(file.with_file_name("last-good")).spawn().unwrap())
}

fn reload(port: u16) -> std::process::Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("reload").env("TIDEGATE_ADMIN", format!("127.0.0.1:{port}")).output().unwrap()
}

#[test]
fn a_node_that_starts_with_a_broken_file_runs_the_last_good_one_until_it_is_mended() {
    let dir = tempfile::tempdir().unwrap();
    let [file, cert, key] = ["lb.yaml", "a.crt", "a.key"].map(|name| dir.path().join(name));
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let (first, second, admin) = (free(), free(), free());
    let [pem, its_key] = certificate();
    fs::write(&cert, pem).unwrap();
    fs::write(&key, its_key).unwrap();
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
    let kept = dir.path().join("last-good/last-good.json");
    assert!(holds_within(SOON, || serves(first) && kept.exists()), "it does not come up");
    node.told("-TERM");
    node.ended_within(SOON).expect("it lives on");

    // Corrupt the configuration file and the files that it references.
    fs::write(&file, "rules: nonsense").unwrap();
    fs::remove_file(&key).unwrap();
    let mut plain = Node::start(&file, 256);
    assert_eq!(plain.ended_within(SOON).unwrap().code(), Some(1), "without the flag it refuses");
    let mut node = start_with_last_good(&file);
    assert!(holds_within(SOON, || serves(first)), "the last good one does not run");
    let shown = || status(admin);
    let told =
        || shown().contains("LAST GOOD CONFIGURATION") && shown().contains("lb.yaml:1:8: rules");
    assert!(holds_within(SOON, told), "{}", shown());

    fs::write(&key, "a broken key").unwrap();
    fs::write(&file, text(second)).unwrap();
    assert!(holds_within(SOON, || shown().contains("a.key")), "{}", shown());
    let [pem, its_key] = certificate();
    fs::write(&cert, pem).unwrap();
    fs::write(&key, its_key).unwrap();
    assert!(holds_within(SOON, || serves(second)), "the mended one is not taken:\n{}", shown());
    let replaced = || !serves(first) && !shown().contains("LAST GOOD");
    assert!(holds_within(SOON, replaced), "{}", shown());

    // A running node rejects a configuration whose port is in use, and so does a starting node.
    let now_kept = || fs::read_to_string(&kept).unwrap().contains(&format!(":{second}"));
    assert!(holds_within(SOON, now_kept), "the mended one is not kept");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let _other = TcpListener::bind(taken).unwrap();
    node.told("-TERM");
    node.ended_within(SOON).expect("it lives on");
    fs::write(&file, text(taken.port())).unwrap();
    let _node = start_with_last_good(&file);
    assert!(holds_within(SOON, || serves(second)), "the last good one does not run");
    let told = || shown().contains("another process is listening");
    assert!(holds_within(SOON, told), "{}", shown());
}

#[test]
fn the_last_good_configuration_is_kept_as_soon_as_its_directory_can_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let [file, home] = ["lb.yaml", "last-good"].map(|name| dir.path().join(name));
    let (listen, admin) = (free(), free());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}]
"
    );
    fs::write(&file, text).unwrap();
    fs::write(&home, "in the way").unwrap();
    let _node = start_with_last_good(&file);
    let told = || status(admin).contains("NOT SAVED");
    assert!(holds_within(SOON, || serves(listen) && told()), "{}", status(admin));
    fs::remove_file(&home).unwrap();
    let kept = || home.join("last-good.json").exists() && !told();
    assert!(holds_within(SOON, kept), "{}", status(admin));
}

#[test]
fn a_changed_admin_token_is_taken_and_a_follower_ends_with_its_reader() {
    let dir = tempfile::tempdir().unwrap();
    let [file, token] = ["lb.yaml", "token"].map(|name| dir.path().join(name));
    let (listen, admin) = (free(), free());
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:{admin}\", token_file: ./token }}
rules: [{{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}]
"
    );
    fs::write(&file, text).unwrap();
    fs::write(&token, "one").unwrap();
    let _node = Node::start(&file, 1024);
    let command = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(words).arg("--token-file").arg(&token);
        command.env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        command
    };
    let asked = || command(&["status"]).output().unwrap().status.success();
    assert!(holds_within(SOON, asked), "it does not come up");
    fs::write(&token, "two").unwrap();
    assert!(holds_within(SOON, asked), "the new token is not taken");

    let mut follow = command(&["events", "--follow"]);
    let mut follower = Node(follow.stdout(Stdio::piped()).spawn().unwrap());
    let mut first = String::new();
    BufReader::new(follower.0.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert!(first.contains("Z  node_started"), "{first}");
    // The follower must exit when its reader is gone, even with nothing to write.
    assert!(follower.ended_within(SOON).expect("it follows on").success());
}

#[test]
fn a_reload_says_every_fault_and_opens_the_access_log_anew_whatever_the_file_says() {
    let dir = tempfile::tempdir().unwrap();
    let [file, log, moved] =
        ["lb.yaml", "access.log", "access.log.1"].map(|at| dir.path().join(at));
    let (listen, more, admin) = (free(), free(), free());
    let text = |more: &str| {
        format!(
            "access_log: ./access.log
admin: {{ listen: \"127.0.0.1:{admin}\" }}
rules:
  - {{ listen: \"127.0.0.1:{listen}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}
{more}"
        )
    };
    fs::write(&file, text("")).unwrap();
    let node = Node::start(&file, 256);
    assert!(holds_within(SOON, || serves(listen) && log.exists()), "it does not come up");
    assert!(holds_within(SOON, || reload(admin).status.success()), "a good file is refused");

    for rotate in [None, Some("-HUP"), Some("-USR1"), Some("-USR2")] {
        fs::write(&file, text("workers: many\ndrain_delay: soon\n")).unwrap();
        fs::rename(&log, &moved).unwrap();
        match rotate {
            Some(signal) => node.told(signal),
            None => {
                let refused = reload(admin);
                assert_eq!(refused.status.code(), Some(1));
                let said = String::from_utf8(refused.stderr).unwrap();
                assert!(said.contains("workers: ") && said.contains("drain_delay: "), "{said}");
            }
        }
        assert!(holds_within(SOON, || log.exists()), "the log was not opened anew by {rotate:?}");
    }

    let rule = format!(
        "  - {{ listen: \"127.0.0.1:{more}\", backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}
cluster: {{ bind_addr: \"127.0.0.1:0\" }}
"
    );
    fs::write(&file, text(&rule)).unwrap();
    let taken = reload(admin);
    assert!(taken.status.success(), "{}", String::from_utf8_lossy(&taken.stderr));
    assert!(serves(more), "it did not wait for the outcome");
    let said = String::from_utf8(taken.stdout).unwrap();
    assert!(said.contains("changes to cluster require a restart"), "{said}");
    assert!(said.contains(&format!("last change: rule 127.0.0.1:{more} added\n")), "{said}");
    let again = String::from_utf8(reload(admin).stdout).unwrap();
    assert!(again.contains("nothing has changed\n") && !again.contains("last change"), "{again}");

    fs::write(&file, text(&format!("{rule}drain_delay: 1s\n"))).unwrap();
    let both = [(); 2].map(|()| std::thread::spawn(move || reload(admin)));
    for said in both.map(|one| String::from_utf8(one.join().unwrap().stdout).unwrap()) {
        assert!(said.contains(": drain_delay changed\n"), "who asks beside another: {said}");
    }
}

#[test]
fn an_address_that_the_host_does_not_have_yet_keeps_no_rule_from_starting() {
    let dir = tempfile::tempdir().unwrap();
    let [file, log] = ["lb.yaml", "log"].map(|name| dir.path().join(name));
    let (listen, admin, health) = (free(), free(), free());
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
    assert!(holds_within(SOON, || serves(listen) && reload(admin).status.success()));
    let said = || fs::read_to_string(&log).unwrap();
    let once = || said().matches("not assigned to this host yet").count() == 1;
    assert!(holds_within(SOON, once) && said().contains("listen=192.0.2.7:"), "{}", said());

    // A load balancer in front can see this state without a token.
    let mut front = std::net::TcpStream::connect(("127.0.0.1", health)).unwrap();
    front.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    std::io::Read::read_to_string(&mut front, &mut answer).unwrap();
    assert!(
        answer.starts_with("HTTP/1.0 200 OK\r\n") && answer.ends_with("\r\nready\n"),
        "{answer}"
    );

    // The cluster address must be local, because peers connect to it.
    let text = text.replace(&admin.to_string(), &free().to_string())
        + "cluster: { bind_addr: \"192.0.2.7:0\", insecure: true }\n";
    fs::write(&file, text.replace(&health.to_string(), &free().to_string())).unwrap();
    let refused =
        Command::new(env!("CARGO_BIN_EXE_tidegate")).arg("-c").arg(&file).output().unwrap();
    assert_eq!(refused.status.code(), Some(1));
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("change `cluster.bind_addr`"), "{said}");
}

#[test]
fn a_check_finds_an_access_log_that_no_start_could_open() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let said = |command: &str, log: &str| {
        let text = format!(
            "access_log: {log}\nadmin: {{ listen: \"127.0.0.1:{}\" }}\n\
             rules: [{{ listen: \"127.0.0.1:{}\", backends: [\"127.0.0.1:1\"] }}]\n",
            free(),
            free()
        );
        fs::write(&file, text).unwrap();
        let mut program = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        // Paths are relative to the configuration file, even if it is named without a directory.
        let done = program.args([command, "lb.yaml"]).current_dir(dir.path()).output().unwrap();
        (done.status.code(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
    };
    let logs = dir.path().join("logs");
    let absent = format!("{0} does not exist; create it with `mkdir -p {0}`", logs.display());
    for (log, expected) in [("logs/access.log", &*absent), (".", "is a directory; specify a file")]
    {
        let (code, told) = said("check", log);
        assert!(code == Some(1) && told.contains(expected), "{told}");
        assert_eq!(said("run", log).0, Some(1), "it starts all the same");
    }
    fs::create_dir(&logs).unwrap();
    assert_eq!(said("check", "logs/access.log").0, Some(0));
    assert!(!logs.join("access.log").exists(), "a check leaves nothing behind");
    // The packaged systemd unit creates this directory.
    assert_eq!(said("check", "/var/log/tidegate/access.log").0, Some(0));
}

/// Only root can switch to another user.
#[test]
fn a_check_by_the_rights_of_the_nodes_user_finds_files_that_it_cannot_use() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    let dir = tempfile::tempdir().unwrap();
    let [file, token] = ["lb.yaml", "token"].map(|name| dir.path().join(name));
    let mode = |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    };
    let text = "access_log: ./access.log
admin: { token_file: ./token }
rules: [{ listen: \"127.0.0.1:8001\", backends: [\"127.0.0.1:1\"] }]
";
    fs::write(&file, text).unwrap();
    fs::write(&token, "secret").unwrap();
    mode(dir.path(), 0o755);
    mode(&token, 0o600);
    let check = |as_user: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        let done = command.arg("check").arg("-c").arg(&file).args(as_user).output().unwrap();
        (done.status.success(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
    };
    assert!(check(&[]).0);
    let (good, said) = check(&["--as", "nobody"]);
    assert!(!good);
    if fs::metadata(&file).unwrap().uid() != 0 {
        assert!(said.contains("requires root"), "{said}");
        return;
    }
    assert!(said.contains("token cannot be read: Permission denied"), "{said}");
    mode(&token, 0o644);
    let (good, said) = check(&["--as", "nobody"]);
    assert!(!good && said.contains("`nobody` cannot write"), "{said}");
    mode(dir.path(), 0o777);
    assert_eq!(check(&["--as", "nobody"]), check(&[]));
}

/// Returns the response from `address`, a TCP rule with an HTTP backend.
fn answer(address: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text.lines().last().unwrap_or_default().to_owned()
}

#[test]
fn the_demo_warns_of_nothing_shows_every_backend_and_ends_in_order() {
    for signal in ["-TERM", "-INT", "-QUIT"] {
        let mut demo = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        demo.arg("demo").stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut demo = Node(demo.spawn().unwrap());
        let guide = BufReader::new(demo.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        let ask = guide.skip_while(|line| !line.contains("a request to each node")).nth(1).unwrap();
        let mut answers: Vec<String> =
            ask.split("http://").skip(1).map(|address| answer(address.trim())).collect();
        answers.sort();
        answers.dedup();
        assert_eq!(answers.len(), 3, "{answers:?}");

        demo.told(signal);
        let ended = demo.ended_within(SOON).expect("it does not end");
        assert!(ended.success(), "{signal}: {ended}");
        let mut log = String::new();
        demo.0.stderr.take().unwrap().read_to_string(&mut log).unwrap();
        assert_eq!(log, "", "{signal}");
    }
}

#[test]
fn the_first_file_runs_at_once_also_from_standard_input() {
    let dir = tempfile::tempdir().unwrap();
    let (listen, admin) = (free(), free());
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
    assert!(holds_within(SOON, || catches_hangups(node.0.id())), "it does not wait for SIGHUP");
    node.told("-HUP");
    node.0.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    assert!(holds_within(SOON, || serves(listen)), "it does not come up");
    let works = || answer(&format!("127.0.0.1:{listen}")) == "tidegate runs";
    assert!(works(), "it does not answer");
    // A configuration read from a pipe cannot be reloaded.
    let refused = reload(admin);
    assert_eq!(refused.status.code(), Some(1));
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("cannot reload a configuration"), "{said}");
    node.told("-HUP");
    // Signals are handled in order, so a later status request sees the result.
    let good = || !status(admin).contains("config file") && status(admin).contains("ready");
    assert!(good() && works(), "{}", status(admin));
}

/// A service manager's end of sd_notify(3).
struct Manager(UnixDatagram);

impl Manager {
    /// Returns the next complete message that contains the line `wanted`.
    #[track_caller]
    fn hears(&self, wanted: &str) -> String {
        let until = Instant::now() + SOON;
        let mut message = [0; 4096];
        while Instant::now() < until {
            let length = self.0.recv(&mut message).unwrap_or_default();
            let text = String::from_utf8_lossy(&message[..length]);
            if text.lines().any(|line| line == wanted) {
                return text.into_owned();
            }
        }
        panic!("no {wanted}")
    }
}

#[test]
fn a_service_manager_learns_how_the_node_is_and_that_it_lives() {
    let dir = tempfile::tempdir().unwrap();
    let [file, socket] = ["lb.yaml", "notify"].map(|name| dir.path().join(name));
    let manager = Manager(UnixDatagram::bind(&socket).unwrap());
    manager.0.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = free();
    write(&file, listen, backend.local_addr().unwrap().port(), "");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("run").arg(&file).env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", "600000");
    let mut node = Node(command.spawn().unwrap());
    let told = manager.hears("READY=1");
    assert!(serves(listen), "it is not ready yet");
    assert!(told.contains("STATUS=ready, 1 rule, "), "{told}");
    manager.hears("WATCHDOG=1");

    fs::write(&file, "rules: nonsense").unwrap();
    node.told("-HUP");
    manager.hears("RELOADING=1");
    let told = manager.hears("READY=1");
    assert!(told.contains("rejected: ") && told.contains("lb.yaml:1:8"), "{told}");
    manager.hears("WATCHDOG=1");

    let _client = TcpStream::connect(("127.0.0.1", listen)).unwrap();
    node.told("-TERM");
    let told = manager.hears("STOPPING=1");
    assert!(told.contains("EXTEND_TIMEOUT_USEC=") && told.contains("STATUS=draining"), "{told}");
    assert!(node.ended_within(SOON).unwrap().success());
}
