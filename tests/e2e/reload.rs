//! Configuration reloads with open connections.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, binary, free_port, run, wait_until};

fn free_loopback_addr() -> SocketAddr {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    SocketAddr::new(ip, free_port(ip))
}

/// Formats a `rules` section from each rule's name, listen address and only backend.
fn rules(rules: &[(&str, SocketAddr, &Backend)]) -> String {
    let rule = |(name, listen, backend): &(&str, SocketAddr, &Backend)| {
        format!(
            "  - {{ name: {name}, listen: \"{listen}\", backends: [\"{}\"] }}\n",
            backend.address()
        )
    };
    format!("rules:\n{}", rules.iter().map(rule).collect::<String>())
}

fn config_digest(node: &Node) -> String {
    node.api_view("status")["config"]["digest"].as_str().unwrap_or_default().to_owned()
}

/// Waits until a new connection to `address` reaches the backend named `backend`.
#[track_caller]
fn wait_for_backend(address: SocketAddr, backend: &str) {
    let description = format!("{address} leads to {backend}");
    wait_until(&description, DEFAULT_TIMEOUT, || {
        (EchoConnection::open(address).ok()?.backend == backend).then_some(())
    });
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn sighup_applies_rule_changes_and_keeps_connections() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (old, new) = (Backend::echo("old"), Backend::echo("new"));
    let [kept, changed, removed, added] = [(); 4].map(|()| free_loopback_addr());
    let initial_config =
        rules(&[("kept", kept, &old), ("changed", changed, &old), ("removed", removed, &old)]);
    let mut node = Node::start(Host::local(), "n", &initial_config);
    let mut connections =
        [kept, changed, removed].map(|address| EchoConnection::open(address).unwrap());

    node.rewrite_config(&rules(&[
        ("kept", kept, &old),
        ("changed", changed, &new),
        ("added", added, &new),
    ]));
    node.signal(libc::SIGHUP);
    wait_for_backend(changed, "new");
    wait_for_backend(added, "new");
    wait_for_backend(kept, "old");
    wait_until("the removed rule accepts no more", DEFAULT_TIMEOUT, || {
        EchoConnection::open(removed).is_err().then_some(())
    });
    for connection in &mut connections {
        assert_eq!(connection.check_alive(), Ok(()), "a live connection to {}", connection.backend);
    }
    assert_eq!(node.api_view("status")["config"]["ok"], true);
    wait_until("only the three live connections are left", DEFAULT_TIMEOUT, || {
        (node.api_view("status")["connections"] == 3).then_some(())
    });
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn file_replaced_by_rename_is_reloaded_automatically() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (old, new) = (Backend::echo("old"), Backend::echo("new"));
    let web = free_loopback_addr();
    let mut node = Node::start(Host::local(), "n", &rules(&[("web", web, &old)]));
    let mut connection = EchoConnection::open(web).unwrap();
    for backend in [&new, &old, &new] {
        node.replace_config(&rules(&[("web", web, backend)]));
        let description = format!("the file that names {} is loaded", backend.name());
        wait_until(&description, DEFAULT_TIMEOUT, || {
            (EchoConnection::open(web).ok()?.backend == backend.name()).then_some(())
        });
    }
    assert_eq!(connection.check_alive(), Ok(()));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn symlink_swap_is_reloaded_automatically() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (old, new) = (Backend::echo("old"), Backend::echo("new"));
    let web = free_loopback_addr();
    let node = Node::start(Host::local(), "n", &rules(&[("web", web, &old)]));
    // Mimic a ConfigMap mount: the file is a symlink into a directory that is itself a symlink.
    let directory = node.config_path().parent().unwrap().to_owned();
    let text = fs::read_to_string(node.config_path()).unwrap();
    for (version, backend) in [("v1", &old), ("v2", &new)] {
        let text = text.replace(&old.address().to_string(), &backend.address().to_string());
        fs::create_dir(directory.join(version)).unwrap();
        fs::write(directory.join(version).join("lb.yaml"), text).unwrap();
        std::os::unix::fs::symlink(version, directory.join("data.new")).unwrap();
        fs::rename(directory.join("data.new"), directory.join("data")).unwrap();
        if version == "v1" {
            std::os::unix::fs::symlink("data/lb.yaml", directory.join("lb.new")).unwrap();
            fs::rename(directory.join("lb.new"), node.config_path()).unwrap();
        }
        wait_for_backend(web, backend.name());
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn invalid_config_is_rejected_and_reported_until_fixed() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (old, new) = (Backend::echo("old"), Backend::echo("new"));
    let web = free_loopback_addr();
    let mut node = Node::start(Host::local(), "n", &rules(&[("web", web, &old)]));
    let valid_config = node.config_text().to_owned();
    let active_digest = config_digest(&node);
    let mut connection = EchoConnection::open(web).unwrap();

    // Both errors must be reported.
    node.rewrite_config(
        &valid_config.replace("name: web", "name: web, balance: luck, connect_timeout: fast"),
    );
    node.signal(libc::SIGHUP);
    let (error, _) = wait_until("status shows the errors", DEFAULT_TIMEOUT, || {
        let status = node.api_view("status");
        (status["config"]["ok"] == false).then(|| status["config"]["error"].to_string())
    });
    for expected in ["balance", "luck", "connect_timeout", "fast"] {
        assert!(error.contains(expected), "{expected} is not in {error}");
    }
    assert_eq!(node.metric("tidegate_config_ok", &[]), Some(0.0));
    assert_eq!(config_digest(&node), active_digest, "the running configuration is unchanged");
    assert_eq!(
        node.api_view("status")["ready"],
        true,
        "a bad file does not take a node out of service"
    );
    wait_for_backend(web, "old");
    node.wait_for_log("luck");

    // The file is valid but cannot be applied, because the new listener's port is in use.
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let extra = occupied.local_addr().unwrap();
    node.replace_config(&rules(&[("web", web, &new), ("extra", extra, &new)]));
    wait_until("status shows the port", DEFAULT_TIMEOUT, || {
        let error = node.api_view("status")["config"]["error"].to_string();
        error.contains(&extra.port().to_string()).then_some(())
    });
    wait_for_backend(web, "old");

    node.replace_config(&rules(&[("web", web, &new)]));
    wait_for_backend(web, "new");
    wait_until("the error is cleared", DEFAULT_TIMEOUT, || {
        let status = node.api_view("status");
        (status["config"]["ok"] == true && status["config"]["error"].is_null()).then_some(())
    });
    assert_eq!(node.metric("tidegate_config_ok", &[]), Some(1.0));
    assert_eq!(connection.check_alive(), Ok(()));
}

#[test]
#[ignore = "needs strace: run with cargo test --test e2e -- --ignored"]
fn ready_node_accepts_a_reload_while_it_saves_the_last_good_configuration() {
    const SLOW_DISK: &str = r#"exec strace -D -f -P "$PWD/saved/last-good.json.new" -e fsync -e inject=fsync:delay_enter=2s:when=1 "$0" "$@" --last-good saved"#;
    let Some(_permit) = acquire_permit(&[Requirement::Tool("strace", "strace")]) else { return };
    let backend = Backend::echo("b1");
    let mut node =
        Node::launch(Host::local(), "n", &rules(&[("web", free_loopback_addr(), &backend)]));
    let mut slow = Command::new("sh");
    slow.args(["-c", SLOW_DISK]).arg(binary());
    node.relaunch_with(slow);
    node.wait_ready();
    let admin = node.admin.to_string();
    run(Command::new(binary()).args(["reload", "--admin", &admin]), DEFAULT_TIMEOUT);
    node.wait_for_log("(DELAYED)");
}
