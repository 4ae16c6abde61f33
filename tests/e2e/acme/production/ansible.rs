//! Runs deploy/vm/ansible.yaml with ansible-core against simulated hosts.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::machine::Machine as _;
use super::simulated::SimulatedMachine;
use super::{HOSTS, wait_for_json};
use crate::acme::{Site, scenario};
use crate::harness::{Requirement, repo_root, try_run};

const TOOLS: [Requirement; 3] = [
    Requirement::Tool("ansible-playbook", "ansible-core"),
    Requirement::Tool("nsenter", "util-linux"),
    Requirement::Tool("setpriv", "util-linux"),
];
const PLAY_TIMEOUT: Duration = Duration::from_secs(240);

#[test]
#[ignore = "release: needs root, Pebble and Ansible"]
fn playbook_is_idempotent_and_a_rebuilt_first_host_joins() {
    scenario(&TOOLS, || {
        let site = Site::new(3);
        let mut hosts: Vec<_> = (0..3).map(|index| install(&site, index)).collect();
        play(&site, "all").unwrap();
        check_cluster(&hosts);
        let repeated = play(&site, "all").unwrap();
        assert_eq!(repeated.matches("changed=0").count(), 3, "{repeated}");
        let output = hosts[1].shell("tidegate join --if-needed 10.0.0.1 used-token");
        assert!(output.contains("nothing changed"), "{output}");

        hosts[1].shell("systemctl stop tidegate; systemctl disable tidegate");
        play(&site, "lb2").unwrap();
        check_cluster(&hosts);

        hosts[0] = install(&site, 0);
        for name in &HOSTS[1..3] {
            write_ssh(&site, name, "#!/bin/sh\nexit 255\n");
        }
        play(&site, "all").expect_err("the members are unreachable");
        hosts[0].shell("test ! -e /etc/tidegate/cluster.keys");

        for (name, host) in HOSTS.iter().zip(&hosts) {
            write_ssh(&site, name, &host.ssh_script());
        }
        play(&site, "lb1").unwrap();
        check_cluster(&hosts);
    });
}

/// Boots a new host with the package.
fn install(site: &Site, index: usize) -> SimulatedMachine {
    let host = SimulatedMachine::boot(HOSTS[index], site.host(index), "");
    host.shell("apt install ./tidegate.deb");
    write_ssh(site, HOSTS[index], &host.ssh_script());
    host
}

fn write_ssh(site: &Site, name: &str, script: &str) {
    let path = site.write(&format!("ssh-{name}"), script);
    fs::set_permissions(path, Permissions::from_mode(0o700)).unwrap();
}

/// Runs the playbook on the hosts that match `limit`, and returns its output.
fn play(site: &Site, limit: &str) -> Result<String, String> {
    let config = site.write("ansible.cfg", "[ssh_connection]\npipelining = true\n");
    let dir = Path::new(&config).parent().unwrap();
    let mut inventory = "[tidegate]\n".to_owned();
    for number in 1..=3 {
        inventory += &format!(
            "lb{number} cluster_ip=10.0.0.{number} ansible_ssh_executable={}/ssh-lb{number} \
             ansible_connection=ssh ansible_become=false ansible_python_interpreter=python3\n",
            dir.display()
        );
    }
    let mut command = Command::new("ansible-playbook");
    command.env("ANSIBLE_CONFIG", &config).env("HOME", dir).env("LC_ALL", "C.UTF-8");
    command.args(["--limit", limit, "--inventory"]).arg(site.write("inventory", &inventory));
    command.arg(repo_root().join("deploy/vm/ansible.yaml"));
    let output = try_run(&mut command, PLAY_TIMEOUT).expect("the playbook timed out");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn check_cluster(hosts: &[SimulatedMachine]) {
    for host in hosts {
        wait_for_json(host, "status", |status| status["gossip"]["alive"] == 3);
        host.shell("systemctl is-enabled tidegate");
    }
}
