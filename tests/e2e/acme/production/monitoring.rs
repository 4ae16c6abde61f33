//! Continues the walkthrough with the Prometheus steps of docs/monitoring.md.

use std::fs;
use std::process::Command;

use super::machine::Machine;
use crate::acme::site::TIMEOUT;
use crate::harness::node::http_get;
use crate::harness::server::{Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{paced, repo_root, wait_until_with_message};
use crate::pages::fenced_blocks;

/// Checks that the shipped Prometheus configuration scrapes all `nodes` with the first node's token.
pub(super) fn check_scrapes(nodes: &[impl Machine]) {
    let blocks = fenced_blocks(&repo_root().join("docs/monitoring.md"), "yaml");
    let (_, _, admin) = blocks.iter().find(|(_, _, text)| text.contains("admin:")).unwrap();
    for node in nodes {
        node.shell(&format!(
            "cd /etc/tidegate; sed -i '/^admin:/,/^$/d' lb.yaml; echo '{admin}' >> lb.yaml"
        ));
        node.shell("systemctl restart tidegate");
    }

    let (address, directory) = (free_loopback_addr(), temp_dir());
    let (path, shipped) = (path_string(directory.path()), repo_root().join("deploy/prometheus"));
    let config = fs::read_to_string(shipped.join("prometheus.yaml")).unwrap();
    let config = config.replace("/etc/prometheus", &path).replace("15s", "1s");
    fs::write(format!("{path}/prometheus.yaml"), config).unwrap();
    fs::copy(shipped.join("rules.yaml"), format!("{path}/rules.yaml")).unwrap();
    let token = nodes[0].shell("cat /etc/tidegate/read-token");
    fs::write(format!("{path}/tidegate.token"), token).unwrap();
    let mut command = Command::new("prometheus");
    command.arg(format!("--config.file={path}/prometheus.yaml"));
    command.arg(format!("--storage.tsdb.path={path}/data"));
    command.arg(format!("--web.listen-address={address}"));
    let _prometheus = Server::launch(command, address, directory);

    let targets = || http_get(address, "/api/v1/targets").unwrap_or_default().1;
    let are_up = || (targets().matches(r#""health":"up""#).count() == 3).then_some(());
    wait_until_with_message(TIMEOUT, paced(are_up), targets);
}
