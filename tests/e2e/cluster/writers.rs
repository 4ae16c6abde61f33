//! Three nodes with an `active_standby` rule, each with its own `/etc/hosts`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use tidegate_cli::setup::keys;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::send_request;
use crate::harness::server::{free_loopback_addr, path_string};
use crate::harness::{Requirement, acquire_permit, binary, paced, wait_until};
use crate::namespace::isolated;
use crate::upgrade::UpgradableNode;

/// Covers the 30 s for which a result from `/etc/hosts` is valid.
const TIMEOUT: Duration = Duration::from_secs(90);
const NAMES: [&str; 3] = ["lb1", "lb2", "lb3"];

/// The nodes balance between `db1:8001` and `db2:8002`. They need a private network namespace.
pub(crate) struct Writers {
    pub(crate) nodes: Vec<UpgradableNode>,
    listeners: Vec<SocketAddr>,
}

impl Writers {
    /// Starts `program` on each node. `hosts` returns the file of the node with this index.
    pub(crate) fn start(program: &Path, hosts: impl Fn(usize) -> String) -> Writers {
        Self::start_with_balance(program, hosts, "active_standby", Ipv4Addr::LOCALHOST)
    }

    fn start_with_balance(
        program: &Path,
        hosts: impl Fn(usize) -> String,
        balance: &str,
        first_node_ip: Ipv4Addr,
    ) -> Writers {
        let stopped = |name| UpgradableNode::stopped(Host::local(), name, program);
        let mut nodes = Vec::from(NAMES.map(stopped));
        let keys_file = nodes[0].path("cluster.keys");
        keys::generate(&keys_file).unwrap();
        let [mut peers, listeners] = [(); 2].map(|()| NAMES.map(|_| free_loopback_addr()));
        peers[0].set_ip(first_node_ip.into());
        for (index, node) in nodes.iter_mut().enumerate() {
            let cluster = json!({
                "node_name": NAMES[index], "bind_addr": peers[index], "peers": peers,
                "keys_file": keys_file, "state_dir": node.path("state"),
            });
            let rule = json!({
                "name": "db", "listen": listeners[index], "backends": ["db1:8001", "db2:8002"],
                "balance": balance, "health_check": { "interval": "200ms", "timeout": "2s" },
            });
            node.rewrite_config(&format!("workers: 1\ncluster: {cluster}\nrules: [{rule}]\n"));
            let file = path_string(&node.path("hosts"));
            fs::write(&file, hosts(index)).unwrap();
            node.spawn(|link| {
                let script = format!(r#"mount --bind {file} /etc/hosts && exec "$0" "$@""#);
                let mut command = Command::new("unshare");
                command.args(["--mount", "sh", "-c", &script]).arg(link);
                command
            });
        }
        for node in &nodes {
            wait_until("the cluster forms", TIMEOUT, || node.sees_alive(&NAMES).then_some(()));
        }
        Writers { nodes, listeners: listeners.into() }
    }

    pub(crate) fn replace_hosts(&self, hosts: &str) {
        for node in &self.nodes {
            fs::write(node.path("hosts"), hosts).unwrap();
        }
    }

    /// Whether every node sends a new client to the server `name`.
    pub(crate) fn all_use(&self, name: &str) -> bool {
        self.listeners.iter().all(|listen| send_request(*listen, "/").as_deref() == Ok(name))
    }

    /// Waits until every node has chosen the server `name`.
    pub(crate) fn wait_for(&self, name: &str) {
        let has_choice =
            |node: &UpgradableNode| node.api_view("status")["active_backends"]["db"].is_string();
        let is_chosen = || (self.nodes.iter().all(has_choice) && self.all_use(name)).then_some(());
        wait_until(&format!("all nodes use {name}"), TIMEOUT, paced(is_chosen));
    }

    /// Kills `active` until the nodes use `successor`, and waits until they see it as a standby.
    pub(crate) fn fail_over(&self, active: &mut Backend, successor: &str) {
        self.wait_for(active.name());
        active.kill();
        self.wait_for(successor);
        active.restart();
        for node in &self.nodes {
            let has_standby = || {
                let view = node.api_view("backends");
                view["backends"]
                    .as_array()?
                    .iter()
                    .any(|row| row["state"] == "standby")
                    .then_some(())
            };
            wait_until("the former server is a standby", TIMEOUT, paced(has_standby));
        }
    }
}

/// Starts a server that responds with its `name`.
pub(crate) fn server(name: &str, listen: &str) -> Backend {
    Backend::start(Host::local(), listen.parse().unwrap(), name, &["--http"])
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn nodes_with_different_addresses_for_each_name_use_one_writer() {
    let requirements = [Requirement::Root, Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    isolated(|| {
        let (mut db1, _db2) = (server("db1", "0.0.0.0:8001"), server("db2", "0.0.0.0:8002"));
        let hosts = |node| format!("127.0.{node}.11 db1\n127.0.{node}.12 db2\n");
        let writers = Writers::start(&binary(), hosts);
        writers.fail_over(&mut db1, "db2");
        assert!(writers.all_use("db2"));

        // Only the first node knows this address, so its peers must receive the name.
        writers.nodes[0].cli("drain 127.0.0.12:8002").unwrap();
        writers.wait_for("db1");
        let has_drain = || writers.nodes[1].cli("status").ok()?.contains("db2:8002").then_some(());
        wait_until("the peer has the drain", TIMEOUT, paced(has_drain));
        writers.nodes[0].cli("undrain 127.0.0.12:8002").unwrap();
    });
}

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn drain_by_address_reaches_nodes_with_another_address_for_the_name() {
    let requirements = [Requirement::Root, Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    isolated(|| {
        let added =
            Command::new("ip").args(["address", "add", "10.9.0.1/24", "dev", "lo"]).status();
        assert!(added.unwrap().success());
        let _servers = [server("db1", "0.0.0.0:8001"), server("db2", "0.0.0.0:8002")];
        let hosts = |node| {
            let db1 = if node == 0 { "127.0.1.1" } else { "10.9.0.1" };
            format!("{db1} db1\n10.9.0.2 db2\n")
        };
        let first_node_ip = Ipv4Addr::new(10, 9, 0, 1);
        let writers = Writers::start_with_balance(&binary(), hosts, "round_robin", first_node_ip);
        let wait_for_drains = |expected: &[&str]| {
            for node in &writers.nodes {
                let has_drains = || {
                    let view = node.api_view("backends");
                    let drained =
                        view["backends"].as_array()?.iter().filter(|row| row["state"] == "drain");
                    let ports =
                        drained.filter_map(|row| row["address"].as_str()?.rsplit(':').next());
                    ports.eq(expected.iter().copied()).then_some(())
                };
                wait_until(&format!("{expected:?} are drained"), TIMEOUT, paced(has_drains));
            }
        };
        for (issuer, address) in [(1, "10.9.0.1:8001"), (0, "127.0.1.1:8001")] {
            let output = writers.nodes[issuer].cli(&format!("drain {address}")).unwrap();
            assert!(output.contains("applies to db1:8001"), "{output}");
            wait_for_drains(&["8001"]);
            assert!((0..3).all(|_| writers.all_use("db2")));
            writers.nodes[2].cli("undrain 10.9.0.1:8001").unwrap();
            wait_for_drains(&[]);
        }

        // This server is not on a node's host, so its replacement is another backend.
        writers.nodes[0].cli("drain 10.9.0.2:8002").unwrap();
        wait_for_drains(&["8002"]);
        writers.replace_hosts("10.9.0.1 db1\n10.9.0.3 db2\n");
        wait_for_drains(&[]);
    });
}
