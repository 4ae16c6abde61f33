//! A fixed schedule on nine nodes in three zones. Each zone in turn is killed and replaced with
//! empty hosts, and no key may lose its usage.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use super::clients::{admin_view, quota_status};
use super::machine::{Machine, mount_tmpfs};
use super::testbed::{ADMIN_PORT, TOKEN, shell};
use crate::acme::{Site, TIMEOUT};
use crate::harness::host::Host;
use crate::harness::{paced, wait_until};

const NODES: usize = 9;
const ZONES: usize = 3;
const KEYS: usize = 90;
const QUOTA: usize = 20;
/// Each key keeps one request for the time before each loss, and one for the time after it.
const FIRST_USAGE: usize = QUOTA - 2 * ZONES;

/// The calling thread must have its own network and mount namespaces.
pub(super) fn run() {
    let dir = tempfile::Builder::new().prefix("tidegate-zones-").tempdir().unwrap().keep();
    println!("logs are in {}", dir.display());
    // libfaketime leaves shared memory behind when its process is killed.
    mount_tmpfs(Path::new("/dev/shm"));
    let site = Site::new(NODES);
    let token_file = site.write("token", TOKEN);
    shell(&Host::local(), &format!("chmod 600 {token_file}"));
    let create = |node| {
        let config = config(node, Path::new(&token_file));
        Machine::new(site.host(node), dir.join(format!("n{node}")), &config)
    };
    let machines: Vec<Machine> = (0..NODES).map(create).collect();
    let all: Vec<&Machine> = machines.iter().collect();
    all.iter().for_each(|machine| machine.start());
    wait_for_cluster(&all);
    for round in 0..FIRST_USAGE {
        assert_eq!(count_admitted(&all, round), KEYS, "before any fault");
    }
    for zone in 0..ZONES {
        let lost: Vec<&Machine> = machines.iter().skip(zone).step_by(ZONES).collect();
        let others = (0..NODES).filter(|node| node % ZONES != zone);
        let survivors: Vec<&Machine> = others.map(|node| &machines[node]).collect();
        use_and_save(&all);
        lost.iter().for_each(|machine| machine.signal(libc::SIGKILL));
        for machine in &lost {
            machine.kill();
            machine.erase_state();
        }
        wait_for_cluster(&survivors);
        lost.iter().for_each(|machine| machine.start());
        wait_for_cluster(&all);
        // The new hosts have no cached count that could hide a loss.
        assert_eq!(count_admitted(&lost, 0), KEYS, "after the loss of zone {zone}");
    }
    assert_eq!(count_admitted(&all, 0), 0, "keys have regained a part of their quota");
    assert!(machines.iter().all(|machine| !machine.log().contains("panicked")));
    drop(machines);
    fs::remove_dir_all(dir).unwrap();
}

/// Sends one request for each key, and returns how many were admitted.
fn count_admitted(machines: &[&Machine], round: usize) -> usize {
    let is_admitted = |key: &usize| {
        let host = &machines[(key + round) % machines.len()].host;
        let status = host.run_inside(|| quota_status(&format!("customer{key}")));
        assert!(matches!(status, Some(200 | 429)), "{status:?}");
        status == Some(200)
    };
    (0..KEYS).filter(is_admitted).count()
}

/// Waits until the `machines` are ready, and are each other's only running members.
fn wait_for_cluster(machines: &[&Machine]) {
    let is_complete = || {
        let view = admin_view("members")?;
        let members = view["members"].as_array()?.iter();
        let running =
            members.filter(|member| member["state"] == "alive" || member["state"] == "suspect");
        let has_zones: Vec<bool> = running.map(|member| member["zone"].is_string()).collect();
        let is_ready = admin_view("status")?["ready"] == true;
        (is_ready && has_zones == vec![true; machines.len()]).then_some(())
    };
    for machine in machines {
        machine.host.run_inside(|| wait_until("the members agree", TIMEOUT, paced(is_complete)));
    }
}

/// Sends one more request for each key, and waits until every node has saved its usage again.
fn use_and_save(machines: &[&Machine]) {
    let since = SystemTime::now();
    assert_eq!(count_admitted(machines, 0), KEYS);
    let is_saved = || machines.iter().all(|machine| machine.usage_saved_at() > Some(since));
    wait_until("the usage is saved", TIMEOUT, paced(|| is_saved().then_some(())));
}

fn config(node: usize, token_file: &Path) -> String {
    let peers: Vec<_> = (1..=NODES).map(|number| format!("10.0.0.{number}:9090")).collect();
    let (address, zone) = (&peers[node], node % ZONES);
    let keys_file = token_file.with_file_name("cluster.keys");
    format!(
        "workers: 1
state_dir: disk/state
admin: {{ listen: '127.0.0.1:{ADMIN_PORT}', token_file: {token_file:?} }}
cluster:
  node_name: n{node}
  zone: z{zone}
  bind_addr: {address}
  peers: {peers:?}
  keys_file: {keys_file:?}
rules:
  - name: web
    listen: 0.0.0.0:80
    protocol: http
    routes:
      - name: quota
        respond: {{ body: admitted }}
        rate_limit: {{ key: 'header:X-Api-Key', limit: {QUOTA}, window: 30d }}
"
    )
}
