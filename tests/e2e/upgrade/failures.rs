//! A failed upgrade changes nothing, and says why.

use std::process::Command;
use std::{fs, thread};

use super::{TIMEOUT, UpgradableNode, get, wait_for_exit};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary, signal, try_run, wait_until};

fn config(backend: &Backend) -> (String, std::net::SocketAddr) {
    let web = free_loopback_addr();
    (
        format!(
            "rules: [{{ listen: '{web}', protocol: http, backends: ['{}'] }}]",
            backend.address()
        ),
        web,
    )
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn node_keeps_running_if_the_new_binary_fails() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::http("b");
    let (config, web) = config(&backend);
    let mut node = UpgradableNode::start("n", &config);
    let pid = node.pid();
    let assert_fails = |node: &UpgradableNode, command: &str, expected: &str| {
        let error = node.command(command).unwrap_err();
        assert!(error.contains("was not upgraded") && error.contains(expected), "{error}");
        assert_eq!((node.pid(), get(web, "/")), (pid, 200));
    };
    for (script, expected) in
        [("exit 3", "exited with status 3"), ("kill -SEGV $$", "killed by signal 11")]
    {
        node.install_script(script);
        assert_fails(&node, "upgrade", expected);
    }
    node.install_script("exec sleep 600");
    assert_fails(&node, "upgrade --timeout 300ms", "not ready within 300ms");
    node.install(&node.path("missing"));
    assert_fails(&node, "upgrade", "No such file");
    node.install(&node.config_path());
    assert_fails(&node, "upgrade", "Permission denied");

    node.install(&binary());
    node.replace_config(&format!("workers: many\n{config}"));
    assert_fails(&node, "upgrade", "workers: ");
    let routes = "routes: [{ match: { path_prefix: /admin }, respond: 403 }, \
                  { match: { path_regex: 'php$' }, backends: ['127.0.0.1:9'] }], backends:";
    node.replace_config(&config.replace("backends:", routes));
    assert_fails(&node, "upgrade", "bypasses the `respond`");
    let in_use = backend.address();
    node.replace_config(&config.replace(
        "rules: [",
        &format!("rules: [{{ name: b, listen: '{in_use}', backends: ['{web}'] }}, "),
    ));
    assert_fails(&node, "upgrade", &format!("cannot listen on {in_use}"));
    wait_until("the event is listed", TIMEOUT, || {
        node.api_view("events").to_string().find("upgrade_failed")
    });
    wait_until("the event names the caller", TIMEOUT, || {
        let events = node.cli("events").ok()?;
        events.lines().find(|line| line.contains("was not upgraded"))?.find("(requested by 127.")
    });

    node.replace_config(&config);
    wait_for_exit(node.upgrade());
    wait_until("the event is listed", TIMEOUT, || {
        node.api_view("events").to_string().find("node_upgraded")
    });
    let events = node.cli("events").unwrap();
    let event = events.lines().find(|line| line.contains("was upgraded")).unwrap();
    assert!(event.contains("(requested by 127."), "{event}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn pending_upgrade_blocks_another_and_is_canceled_by_a_stop() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::http("b");
    let node = UpgradableNode::start("n", &config(&backend).0);
    let pid = node.pid();
    node.install_script("echo $$ > new.pid; exec sleep 600");
    thread::scope(|scope| {
        let pending = scope.spawn(|| node.command("upgrade"));
        let (new, _) = wait_until("the new process starts", TIMEOUT, || {
            fs::read_to_string(node.path("new.pid")).ok()?.trim().parse().ok()
        });
        assert!(node.command("upgrade").unwrap_err().contains("another upgrade is in progress"));
        assert!(node.command("reload").unwrap_err().contains("an upgrade is in progress"));
        signal(pid, libc::SIGTERM);
        [new, pid].into_iter().for_each(wait_for_exit);
        assert!(pending.join().unwrap().is_err());
    });
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn pid_1_of_a_container_is_not_upgraded() {
    let requirements = [Requirement::Root, Requirement::Tool("unshare", "util-linux")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let backend = Backend::http("b");
    let mut node = Node::start(Host::local(), "n", &config(&backend).0);
    let mut unshare = Command::new("unshare");
    unshare.args(["--pid", "--kill-child"]).arg(binary());
    node.relaunch_with(unshare);
    node.wait_ready();
    let mut upgrade = Command::new(binary());
    upgrade.args(["upgrade", "--admin", &format!("http://{}", node.admin)]);
    let output = try_run(&mut upgrade, TIMEOUT).unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("PID 1 of a container"), "{error}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn enabling_shared_configuration_without_rules_keeps_the_listeners() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::http("b");
    let (config, web) = config(&backend);
    let mut node = UpgradableNode::start("n", &config);
    tidegate_cli::setup::keys::generate(&node.path("keys")).unwrap();
    let gossip = free_loopback_addr();
    node.replace_config(&format!(
        "cluster: {{ bind_addr: '{gossip}', keys_file: keys, state_dir: state, shared_config: true }}"
    ));
    for command in ["reload", "upgrade"] {
        let error = node.command(command).unwrap_err();
        assert!(error.contains("no rules"), "{error}");
        assert_eq!(get(web, "/"), 200);
    }
}
