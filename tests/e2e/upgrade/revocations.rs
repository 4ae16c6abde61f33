//! Revocations apply to the next request on a connection that an old process holds.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{HttpConnection, TIMEOUT, UpgradableNode};
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::{acquire_permit, signal, wait_until};

/// Both users have the password `secret`.
const ALICE_LINE: &str = "alice:$apr1$7d6wiI0P$bWu92.GOX16JvGhGSnVZi/\n";
const BOB_LINE: &str = "bob:$apr1$7d6wiI0P$bWu92.GOX16JvGhGSnVZi/\n";
const ALICE: &str = "Authorization: Basic YWxpY2U6c2VjcmV0\r\n";
const BOB: &str = "Authorization: Basic Ym9iOnNlY3JldA==\r\n";

fn config(web: SocketAddr, settings: &str) -> String {
    format!(
        "workers: 1\nrules: [{{ listen: '{web}', protocol: http, http: {{ keep_alive: 1h }}, \
         routes: [{{ respond: 200 }}], {settings} }}]"
    )
}

fn open_connection(web: SocketAddr) -> HttpConnection {
    let mut connection = HttpConnection::open(web).unwrap();
    assert_eq!(connection.get_with("/", BOB).unwrap().status, 200);
    connection
}

/// Sends a request on the next of the `connections`, and returns its status.
fn next_status(connections: &mut Vec<HttpConnection>, headers: &str) -> u16 {
    connections.pop().unwrap().get_with("/", headers).unwrap().status
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn users_and_access_lists_apply_to_all_old_processes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (directory, web) = (temp_dir(), free_loopback_addr());
    let users = directory.path().join("users");
    fs::write(&users, [ALICE_LINE, BOB_LINE].concat()).unwrap();
    let auth = format!("auth: {{ basic: {users:?} }}");
    let mut node = UpgradableNode::start("n", &config(web, &auth));
    let mut held = [(); 2].map(|()| {
        let connections: Vec<_> = (0..3).map(|_| open_connection(web)).collect();
        node.upgrade();
        connections
    });

    fs::write(&users, ALICE_LINE).unwrap();
    node.command("reload").unwrap();
    for connections in &mut held {
        assert_eq!(next_status(connections, BOB), 401);
        assert_eq!(next_status(connections, ALICE), 200);
    }

    // This change takes effect through the upgrade itself.
    node.replace_config(&config(web, &format!("{auth}, access: {{ deny: [127.0.0.0/8] }}")));
    node.upgrade();
    held.iter_mut().for_each(|connections| assert_eq!(next_status(connections, ALICE), 403));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn reload_warns_about_an_old_process_that_has_not_applied_the_rules() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let web = free_loopback_addr();
    let mut node = UpgradableNode::start("n", &config(web, ""));
    let mut connections = vec![open_connection(web)];
    let old = node.upgrade();
    signal(old, libc::SIGSTOP);
    node.replace_config(&config(web, "access: { deny: [127.0.0.0/8] }"));
    let output = node.command("reload").unwrap();
    assert!(output.contains(&format!("warning: old process {old} has not applied")), "{output}");
    assert_eq!(node.status()["old_processes"][0]["outdated"], true);

    signal(old, libc::SIGCONT);
    let output = node.command("reload").unwrap();
    assert!(!output.contains("warning"), "{output}");
    assert_eq!(next_status(&mut connections, ""), 403);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn apply_warns_about_an_old_process_that_has_not_applied_the_rules() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (directory, web, gossip) = (temp_dir(), free_loopback_addr(), free_loopback_addr());
    let [keys, state, rules, token] =
        ["keys", "state", "rules", "token"].map(|name| directory.path().join(name));
    tidegate_cli::setup::keys::generate(&keys).unwrap();
    let cluster = format!(
        "cluster: {{ bind_addr: '{gossip}', keys_file: {keys:?}, state_dir: {state:?}, \
         shared_config: true }}"
    );
    let node = UpgradableNode::start("n", &format!("{cluster}\n{}", config(web, "")));
    let (_held, old) = (open_connection(web), node.pid());
    // Only the new process gets a token file.
    fs::write(&token, "t".repeat(32)).unwrap();
    let admin = format!("admin: {{ listen: '{}', token_file: {token:?} }}", node.admin);
    fs::write(node.config_path(), format!("{admin}\n{}", node.config_text())).unwrap();
    node.command("upgrade").unwrap();
    signal(old, libc::SIGSTOP);
    fs::write(&rules, config(web, "").replace("workers: 1\n", "")).unwrap();
    let apply = format!("apply {} --token-file {}", rules.display(), token.display());
    let output = node.command(&apply).unwrap();
    assert!(output.contains(&format!("old process {old} has not applied")), "{output}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn old_process_that_cannot_load_the_rules_serves_no_more_requests() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (directory, web) = (temp_dir(), free_loopback_addr());
    let users = directory.path().join("users");
    fs::write(&users, [ALICE_LINE, BOB_LINE].concat()).unwrap();
    let node = UpgradableNode::start("n", &config(web, &format!("auth: {{ basic: {users:?} }}")));
    let mut idle = open_connection(web);
    node.upgrade();
    // The current process still revokes the users that an invalid file lacks.
    fs::write(&users, [ALICE_LINE, "invalid\n"].concat()).unwrap();
    wait_until("the user is revoked", TIMEOUT, || {
        (HttpConnection::open(web).ok()?.get_with("/", BOB).ok()?.status == 401).then_some(())
    });
    node.wait_for_old_processes(&[]);
    assert!(idle.get_with("/", BOB).is_err());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn acknowledged_ban_applies_in_old_processes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let web = free_loopback_addr();
    let node = UpgradableNode::start("n", &config(web, ""));
    let connections: Vec<_> = (0..20).map(|_| open_connection(web)).collect();
    node.upgrade();
    let commands = [("ban 127.0.0.1", 403), ("unban 127.0.0.1", 200)].into_iter().cycle();
    for (mut connection, (command, expected)) in connections.into_iter().zip(commands) {
        let started = Instant::now();
        node.command(command).unwrap();
        let status = connection.get("/").unwrap().status;
        // A command does not wait for a process that a busy host has stalled.
        if started.elapsed() >= Duration::from_secs(1) {
            break;
        }
        assert_eq!(status, expected, "{command}");
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn new_redaction_applies_in_old_processes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let web = free_loopback_addr();
    let redacting = |name: &str| {
        format!("access_log: {{ output: stderr, redact_query: [{name}] }}\n{}", config(web, ""))
    };
    let mut node = UpgradableNode::start("n", &redacting("other"));
    let mut connections: Vec<_> = (0..3).map(|_| open_connection(web)).collect();
    node.upgrade();
    // The status shows that the old process has reloaded.
    node.replace_config(&redacting("dob").replace("respond: 200", "respond: 202"));
    node.command("reload").unwrap();
    assert_eq!(next_status(&mut connections, ""), 202);
    connections.pop().unwrap().get("/?dob=private&page=last").unwrap();
    node.wait_for_log("page=last");
    assert!(!node.log().contains("dob=private"));
}
