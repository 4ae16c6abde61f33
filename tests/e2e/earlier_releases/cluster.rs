//! Three nodes with encrypted gossip, shared configuration, a last good configuration and a CA.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::{cli, cli_json, wait_for_value};
use crate::acme::{Ca, CaOptions, Site};
use crate::upgrade::{UpgradableNode, stop_together};

const NAMES: [&str; 3] = ["lb1", "lb2", "lb3"];

/// Unlike a `TestCluster`, the nodes run on the hosts of a [`Site`] and require an admin token. They
/// are set up and queried only with the CLI of their installed release.
pub(super) struct Cluster {
    pub(super) nodes: [UpgradableNode; 3],
    pub(super) keys_file: String,
    pub(super) ca: Ca,
    pub(super) site: Site,
}

impl Cluster {
    /// Starts the nodes without rules. `program` also generates the keys.
    pub(super) fn start(program: &Path) -> Cluster {
        let (site, ca) = (Site::new(NAMES.len()), Ca::start(&CaOptions::default()));
        let nodes = [0, 1, 2].map(|index| {
            let node = UpgradableNode::stopped(site.host(index), NAMES[index], program);
            let admin = format!("admin: {{ listen: '{}', token_file: token }}", node.admin);
            let config = format!("{admin}\n{}  shared_config: true\n", site.config(index, ""));
            fs::write(node.config_path(), config).unwrap();
            fs::write(node.path("token"), "secret\n").unwrap();
            node
        });
        cli(&nodes[0], "keys generate --file cluster.keys");
        let keys = fs::read_to_string(nodes[0].path("cluster.keys")).unwrap();
        let mut cluster = Cluster { nodes, keys_file: site.write("cluster.keys", &keys), ca, site };
        cluster.spawn(program);
        cluster
    }

    /// Stops all nodes together, so that only their files preserve the state.
    pub(super) fn stop(&self) {
        stop_together(&self.nodes, |node| cli_json(node, "status")["pid"].as_u64().unwrap() as u32);
    }

    /// Starts the stopped nodes. The node at `invalid_index` has an invalid file while it starts, so
    /// it must use its last good configuration.
    pub(super) fn start_from_disk(&mut self, program: &Path, invalid_index: usize) {
        println!("cold start of {}", program.display());
        let path = self.nodes[invalid_index].config_path();
        let valid = path.with_extension("valid");
        fs::rename(&path, &valid).unwrap();
        fs::write(&path, "rules: none").unwrap();
        self.spawn(program);
        let node = &self.nodes[invalid_index];
        let status = cli_json(node, "status");
        assert!(status["config"]["last_good"].is_string(), "{status:#}");
        fs::rename(valid, path).unwrap();
        cli(node, "reload");
    }

    pub(super) fn wait_converged(&self) {
        for node in &self.nodes {
            node.wait_ready();
            wait_for_value(node, &json!({ "alive": NAMES.len(), "confirmed": true }), || {
                let status = cli_json(node, "status");
                let confirmed = &status["shared_config"]["confirmed"];
                json!({ "alive": status["gossip"]["alive"], "confirmed": confirmed })
            });
        }
    }

    pub(super) fn wait_for_voters(&self) {
        for node in &self.nodes {
            let voters = || cli_json(node, "status")["shared_config"]["voters"].clone();
            wait_for_value(node, &json!(NAMES), voters);
        }
    }

    fn spawn(&mut self, program: &Path) {
        for node in &mut self.nodes {
            node.install(program);
            node.spawn(|link| {
                let mut shell = Command::new("sh");
                shell.args(["-c", r#"exec "$0" "$@" --last-good last-good"#]).arg(link);
                shell
            });
        }
        self.wait_converged();
    }
}
