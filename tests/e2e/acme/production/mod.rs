//! Follows docs/production.md on three hosts and a client. The only change to the page's commands
//! is the CA, which is Pebble.

mod ansible;
mod container;
mod machine;
mod monitoring;
mod simulated;

use std::process::Command;

use serde_json::{Value, json};

use self::machine::Machine;
use self::simulated::SimulatedMachine;
use super::ca::{Ca, CaOptions};
use super::site::{Site, TIMEOUT};
use super::{REQUIREMENTS, scenario};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::systemd::{SystemdImage, build_package};
use crate::harness::{Requirement, acquire_permit, paced, repo_root, run, wait_until_with_message};
use crate::namespace::isolated;
use crate::pages::fenced_blocks;

const TOOLS: [Requirement; 4] = [
    Requirement::Tool("prometheus", "prometheus"),
    Requirement::Tool("curl", "curl"),
    Requirement::Tool("nsenter", "util-linux"),
    Requirement::Tool("setpriv", "util-linux"),
];
/// Includes the installation, but not the client's request.
const MAX_COMMANDS: usize = 6;
/// The names by which the page refers to the hosts, in the order of their addresses.
const HOSTS: [&str; 4] = ["lb1", "lb2", "lb3", "client"];
const FLOATING_IP: &str = "10.0.0.100";
const RESPONSE: &str = "Reply from upstream app\n";

/// One command of the page, and the indexes of the hosts that run it.
struct Step {
    hosts: Vec<usize>,
    command: String,
}

#[test]
#[ignore = "needs root and Pebble"]
fn walkthrough_serves_https_on_the_floating_ip_before_and_after_a_failover() {
    scenario(&TOOLS, || {
        walk_through(|site, index, ca| {
            SimulatedMachine::boot(HOSTS[index], site.host(index), &ca.roots_pem)
        });
    });
}

#[test]
#[ignore = "release: needs docker, root, debootstrap and Pebble"]
fn walkthrough_works_with_the_package_under_systemd() {
    let containers = [Requirement::Docker, Requirement::Tool("debootstrap", "debootstrap")];
    let requirements = [&REQUIREMENTS[..], &TOOLS, &containers].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (package, image) = (build_package("deb"), SystemdImage::build());
    isolated(|| {
        walk_through(|site, index, ca| {
            let host = image.boot(HOSTS[index]);
            container::prepare(&host, site, index, &package, &ca.roots_pem);
            host
        });
    });
}

/// Follows the page on the hosts that `boot` creates, and checks the resulting cluster.
fn walk_through<M: Machine>(boot: impl Fn(&Site, usize, &Ca) -> M) {
    let site = Site::new(HOSTS.len());
    site.change_dns("set-default-ipv4", &json!({ "ip": FLOATING_IP }));
    let ca = Ca::start(&CaOptions::default());
    let _backends = ["10.0.0.11", "10.0.0.12"].map(|address| {
        run(Command::new("ip").args(["address", "add", address, "dev", "br0"]), TIMEOUT);
        let listen = format!("{address}:8080").parse().unwrap();
        Backend::start(Host::local(), listen, "app", &["--http"])
    });
    let machines: Vec<_> = (0..HOSTS.len()).map(|index| boot(&site, index, &ca)).collect();
    let (nodes, client) = (&machines[..3], &machines[3]);

    let mut steps = steps();
    let request = steps.pop().unwrap();
    assert_eq!(request.hosts, [3]);
    assert!(steps.len() <= MAX_COMMANDS, "the setup has {} commands", steps.len());
    run_steps(&steps, nodes, &ca);
    wait_for_output(client, &request.command, |output| output.contains(RESPONSE));
    let redirect = client.shell("curl -sw '%{redirect_url}' -o /dev/null http://example.com/a");
    assert_eq!(redirect, "https://example.com/a");
    let repeated = nodes[0].try_shell("tidegate init --start").unwrap_err();
    assert!(repeated.contains("use `--force`"), "{repeated}");
    nodes.iter().for_each(check_node);
    monitoring::check_scrapes(nodes);
    nodes.iter().for_each(check_node);

    let holder = view(&nodes[0], "ips")["ips"][0]["holder"].clone();
    let index = HOSTS.iter().position(|name| holder == *name).unwrap();
    nodes[index].shell("systemctl kill --signal KILL tidegate");
    wait_for_output(client, &request.command, |output| output.contains(RESPONSE));
    wait_for_json(&nodes[(index + 1) % 3], "ips", |view| {
        view["ips"][0]["holder"].as_str().is_some_and(|name| holder != name)
    });
    restore_from_backup(nodes, &nodes[(index + 1) % 3]);
    wait_for_output(client, &request.command, |output| output.contains(RESPONSE));
    assert_eq!(ca.counts()[2], 1, "the nodes and the backup share one certificate");
}

/// Backs up the cluster on `host`, stops all `nodes`, and restores the backup on the emptied host.
/// Like a new installation, that host runs the placeholder, which has locked the state directory.
fn restore_from_backup<M: Machine>(nodes: &[M], host: &M) {
    host.shell("tidegate backup backup.tar.gz");
    for node in nodes {
        node.shell("systemctl stop tidegate");
    }
    host.shell("rm -r /etc/tidegate/* /var/lib/tidegate/*");
    host.shell("rm /etc/systemd/system/tidegate.service.d/floating-ips.conf");
    host.shell("systemctl disable tidegate");
    let placeholder = std::fs::read_to_string(repo_root().join("deploy/system/lb.yaml")).unwrap();
    host.shell(&format!("cat >/etc/tidegate/lb.yaml <<'END'\n{placeholder}END"));
    host.shell("systemctl restart tidegate");
    wait_for_output(host, "ls /var/lib/tidegate", |names| names.contains("state.json"));
    host.shell("tidegate restore backup.tar.gz");
    host.shell("systemctl is-enabled tidegate");
    // The placeholder's files are in `before-restore`, which the node never reads.
    let foreign = "find /var/lib/tidegate -name before-restore -prune -o ! -user tidegate -print";
    assert_eq!(host.shell(foreign), "");
}

/// Reads the page's commands. Each block has a comment that names the hosts, and one command.
fn steps() -> Vec<Step> {
    let blocks = fenced_blocks(&repo_root().join("docs/production.md"), "sh");
    let to_step = |(line, _, block): (usize, String, String)| {
        let (comment, command) = block.split_once('\n').unwrap();
        let hosts: Vec<_> = (0..HOSTS.len()).filter(|i| comment.contains(HOSTS[*i])).collect();
        let command = command.replace("\\\n", "").trim().to_owned();
        let is_one_command = !command.contains(['\n', ';', '&', '|']);
        assert!(comment.starts_with("# On ") && !hosts.is_empty() && is_one_command, "line {line}");
        Step { hosts, command }
    };
    blocks.into_iter().map(to_step).collect()
}

/// Runs the steps without a pause, as a script would.
fn run_steps(steps: &[Step], nodes: &[impl Machine], ca: &Ca) {
    let test_ca = format!("--acme-directory {} --domain", ca.directory());
    for (index, step) in steps.iter().enumerate() {
        for host in &step.hosts {
            let mut command = step.command.replace("--domain", &test_ca);
            if let Some(prefix) = step.command.strip_suffix("TOKEN") {
                // The previous step prints the command, and each host needs its own token.
                let invite = &steps[index - 1];
                let output = nodes[invite.hosts[0]].shell(&invite.command);
                command = output.lines().find(|line| line.starts_with(prefix)).unwrap().to_owned();
            }
            let output = nodes[*host].shell(&command);
            assert!(!output.contains("warning"), "{command}\n{output}");
        }
    }
}

/// Checks the results and the secure defaults that the page promises.
fn check_node(node: &impl Machine) {
    wait_for_json(node, "certificates", |view| view["certificates"][0]["state"] == "valid");
    wait_for_json(node, "ips", |view| {
        view["ips"][0]["standbys"].as_array().is_some_and(|standbys| standbys.len() == 2)
    });
    let status = view(node, "status");
    assert!(status["config"]["last_good"].is_null(), "{status:#}");
    let secrets =
        node.shell("stat --printf '%U %a\\n' /etc/tidegate/{cluster.keys,token,read-token}");
    assert_eq!(secrets, "tidegate 600\n".repeat(3));
    let without_token = "curl -sw '%{http_code}' -o /dev/null 127.0.0.1:9900/api/v1/status";
    assert_eq!(node.shell(without_token), "401");
    node.shell("systemctl is-enabled tidegate");
    node.shell("systemctl reload tidegate");
}

fn view(node: &impl Machine, name: &str) -> Value {
    serde_json::from_str(&node.shell(&format!("tidegate {name} --json"))).unwrap()
}

#[track_caller]
fn wait_for_json(node: &impl Machine, name: &str, condition: impl Fn(&Value) -> bool) {
    wait_for_output(node, &format!("tidegate {name} --json"), |output| {
        serde_json::from_str(output).is_ok_and(|view| condition(&view))
    });
}

/// Repeats `command` until it succeeds with the expected output.
#[track_caller]
fn wait_for_output(machine: &impl Machine, command: &str, condition: impl Fn(&str) -> bool) {
    let poll = || machine.try_shell(command).ok().filter(|output| condition(output));
    let message = || format!("{command}\n{:?}", machine.try_shell(command));
    wait_until_with_message(TIMEOUT, paced(poll), message);
}
