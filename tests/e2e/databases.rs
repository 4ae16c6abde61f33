//! Protocol health checks against real database servers: the results are correct, and the servers
//! see no errors from the checks.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::server::{Server, directory, loopback, text};
use crate::harness::{Need, run, signal, turn, until};
use crate::tls::rule;

const MARIADB: [Need; 2] = [
    Need::Tool("mariadb-install-db", "mariadb-server-core"),
    Need::Tool("mariadb", "mariadb-client-core"),
];
const REDIS: Need = Need::Tool("redis-server", "redis-server");
/// Debian's `nobody` user, for servers that do not run as root.
const NOBODY: u32 = 65_534;

/// Starts a node with one rule for each named health check of `server`.
fn node(server: SocketAddr, checks: &[(&str, &str)]) -> Node {
    let rule = |(name, check): &(&str, &str)| {
        let check = format!("health_check: {{ interval: 50ms, {check} }}");
        rule(name, loopback(), &[server], &[&check])
    };
    let rules: String = checks.iter().map(rule).collect();
    Node::start(Host::here(), "n", &format!("rules:\n{rules}"))
}

/// State and last check of the only backend of a rule.
fn found(node: &Node, rule: &str) -> (String, String) {
    let view = node.view("backends");
    let backends = view["backends"].as_array().into_iter().flatten();
    let backend = backends.into_iter().find(|backend| backend["rule"] == rule);
    let field = |name: &str| Some(backend?[name].as_str()?.to_owned());
    (field("state").unwrap_or_default(), field("last_check").unwrap_or_default())
}

#[track_caller]
fn wait_found(node: &Node, rule: &str, state: &str, says: &str) {
    let mut last = None;
    let reached = || {
        let found = found(node, rule);
        let reached = found.0 == state && found.1.contains(says);
        last = Some(found);
        reached.then_some(())
    };
    let what = format!("{rule} is {state}: {says}");
    let _guard = Shown(&what);
    until(&what, SOON, reached);
}

/// Prints the awaited condition if the wait fails.
struct Shown<'a>(&'a str);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("waited for: {}", self.0);
        }
    }
}

#[test]
#[ignore = "needs MariaDB: run with cargo test --test e2e -- --ignored"]
fn mariadb_is_logged_in_to_and_counts_no_error() {
    let Some(_turn) = turn(&MARIADB) else { return };
    let (directory, address) = (directory(), loopback());
    let at = |name: &str| text(&directory.path().join(name));
    let users = "CREATE USER tidegate@'%';\nCREATE USER other@'%' IDENTIFIED BY 'secret';\n";
    fs::write(at("users.sql"), users).unwrap();
    let data = format!("--datadir={}", at("data"));
    let mut install = Command::new("mariadb-install-db");
    install.args(["--no-defaults", "--user=root", &data, "--skip-test-db"]);
    install.args(["--auth-root-authentication-method=normal", "--innodb-log-file-size=4M"]);
    run(&mut install, Duration::from_secs(60));
    let mut mariadbd = Command::new("mariadbd");
    mariadbd.args(["--no-defaults", "--user=root", &data, "--bind-address=127.0.0.1"]);
    mariadbd.args([format!("--port={}", address.port()), format!("--socket={}", at("socket"))]);
    mariadbd.args([format!("--init-file={}", at("users.sql")), "--max-connections=10".into()]);
    mariadbd.args(["--innodb-log-file-size=4M", "--innodb-buffer-pool-size=8M"]);
    let server = Server::launch(mariadbd, address, directory);

    let good = node(server.address, &[("good", "type: mysql, user: tidegate")]);
    wait_found(&good, "good", "up", "logged in, 5.5.5-10");
    let status = |name: &str| -> u64 {
        let (port, query) =
            (address.port().to_string(), format!("SHOW GLOBAL STATUS LIKE '{name}'"));
        let mut client = Command::new("mariadb");
        client.args([
            "--no-defaults",
            "-h127.0.0.1",
            "-utidegate",
            "-N",
            "-P",
            &port,
            "-e",
            &query,
        ]);
        let answer = run(&mut client, SOON);
        answer.split_whitespace().last().unwrap().parse().unwrap()
    };
    let aborted = || status("Aborted_clients") + status("Aborted_connects");
    // Polling for the server's startup has already left some aborted connections.
    let (before, others) = (status("Connections"), aborted());
    until("it was checked ten times more", SOON, || {
        (status("Connections") > before + 20).then_some(())
    });
    // A session that ends without COM_QUIT, or a failed login, would increase this counter.
    assert_eq!(aborted(), others);

    let refused = [("nobody", "type: mysql, user: nobody"), ("other", "type: mysql, user: other")];
    let node = node(server.address, &refused);
    wait_found(&node, "nobody", "down", "error 1045: Access denied for user 'nobody'@");
    wait_found(&node, "other", "down", "error 1045: Access denied for user 'other'@");
    drop(node);

    // Fill all connection slots with unauthenticated sessions.
    let held: Vec<TcpStream> = (0..11).map(|_| TcpStream::connect(address).unwrap()).collect();
    wait_found(&good, "good", "up", "full: error 1040: Too many connections");
    drop(held);
    wait_found(&good, "good", "up", "logged in");
}

/// The binary directory of the newest installed PostgreSQL on Debian.
fn postgresql() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?;
    versions.filter_map(|version| Some(version.ok()?.path().join("bin"))).max()
}

/// Prepares a PostgreSQL command, which cannot run as root, and gives its user `directory`.
fn unprivileged(program: PathBuf, directory: &Path) -> Command {
    let mut command = Command::new(program);
    // SAFETY: geteuid has no preconditions and cannot fail.
    if unsafe { libc::geteuid() } == 0 {
        std::os::unix::fs::chown(directory, Some(NOBODY), Some(NOBODY)).unwrap();
        command.uid(NOBODY).gid(NOBODY);
    }
    command.current_dir(directory);
    command
}

fn start_postgresql(programs: &Path) -> (Server, TempDir) {
    let (data, own, address) = (directory(), directory(), loopback());
    let path = text(data.path());
    let mut initdb = unprivileged(programs.join("initdb"), data.path());
    initdb.args(["-D", &path, "--no-sync", "--auth=trust", "--username=postgres"]);
    run(&mut initdb, Duration::from_secs(60));
    let access = "host all guest 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n";
    fs::write(data.path().join("pg_hba.conf"), access).unwrap();
    let mut postgres = unprivileged(programs.join("postgres"), data.path());
    let port = address.port().to_string();
    postgres.args(["-D", &path, "-p", &port, "-h", "127.0.0.1", "-c", "fsync=off"]);
    postgres.args(["-c", "shared_buffers=1MB", "-c", "unix_socket_directories="]);
    (Server::launch(postgres, address, own), data)
}

#[test]
#[ignore = "needs PostgreSQL: run with cargo test --test e2e -- --ignored"]
fn postgresql_is_asked_in_and_complains_of_nothing() {
    let Some(programs) = postgresql() else {
        let missing = Need::Tool("initdb", "postgresql");
        assert!(turn(&[missing]).is_none());
        return;
    };
    let Some(_turn) = turn(&[]) else { return };
    let (server, _data) = start_postgresql(&programs);
    let checks = [("trusted", "type: postgresql"), ("guest", "type: postgresql, user: guest")];
    let node = node(server.address, &checks);
    wait_found(&node, "trusted", "up", "ready for queries");
    wait_found(&node, "guest", "up", "password requested");
    let said = server.said();
    let complaints = ["ERROR", "FATAL", "could not receive", "startup packet"];
    assert!(complaints.iter().all(|complaint| !said.contains(complaint)), "{said}");

    let strangers =
        [("user", "type: postgres, user: nobody"), ("database", "type: pgsql, database: x")];
    let strangers = self::node(server.address, &strangers);
    wait_found(&strangers, "user", "up", "role \"nobody\" does not exist");
    wait_found(&strangers, "database", "up", "database \"x\" does not exist");
    drop(strangers);

    // During shutdown, the server waits for its last client and rejects new ones.
    let mut client = TcpStream::connect(server.address).unwrap();
    client.write_all(b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0").unwrap();
    let mut answer = [0; 1];
    client.read_exact(&mut answer).unwrap();
    assert_eq!(answer, *b"R");
    signal(server.pid(), libc::SIGTERM);
    wait_found(&node, "trusted", "down", "the database system is shutting down (57P03)");
    wait_found(&node, "guest", "down", "shutting down");
}

#[test]
#[ignore = "needs Redis: run with cargo test --test e2e -- --ignored"]
fn redis_is_pinged_and_asked_for_its_role() {
    let Some(_turn) = turn(&[REDIS]) else { return };
    let server = Server::start("redis-server", |port| {
        let options = ["--port", port, "--save", "", "--requirepass", "a secret"];
        options.map(str::to_owned).into()
    });
    let auth = r"'AUTH \x22a secret\x22\r\nINFO replication\r\n'";
    let primary = format!("type: tcp, send: {auth}, expect: 'role:master'");
    let replica = format!("type: tcp, send: {auth}, expect: 'role:slave', timeout: 200ms");
    let checks = [
        ("pinged", "type: redis, password: a secret"),
        ("silent", "type: redis"),
        ("wrong", "type: redis, password: other"),
        ("primary", &primary),
        ("replica", &replica),
    ];
    let node = node(server.address, &checks);
    wait_found(&node, "pinged", "up", "PONG");
    wait_found(&node, "silent", "down", "set `password`");
    wait_found(&node, "wrong", "down", "WRONGPASS");
    wait_found(&node, "primary", "up", "response matches");
    wait_found(&node, "replica", "down", "timed out after 200 ms");
}
