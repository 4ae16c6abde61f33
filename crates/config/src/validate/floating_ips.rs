//! Validates `floating_ips`.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf, absolute};

use tidegate_base::common::redact::redact_path;
use tidegate_cluster::floating_ips::{FloatingIpPlan, MAX_FLOATING_IPS};

use super::Diagnostics;
use super::cluster::has_keys;
use crate::file::{File, FloatingIp};

const SECTION: &str = "floating_ips";

/// Builds the plan of each floating IP. Reports missing cluster keys, and addresses that are
/// duplicated or cannot move between nodes.
pub(super) fn plans(file: &File, diagnostics: &mut Diagnostics<'_>) -> Vec<FloatingIpPlan> {
    let has_keys = file.cluster.as_ref().is_some_and(|cluster| has_keys(cluster, diagnostics));
    if !file.floating_ips.is_empty() && !has_keys {
        let message = "requires `cluster.keys_file` or `cluster.secret`, because a forged heartbeat \
                       could move an address";
        let hint = "create a key with `tidegate keys generate`, and set `cluster.keys_file`";
        diagnostics.error(SECTION, message, hint);
    }
    if file.floating_ips.len() > MAX_FLOATING_IPS {
        let message = format!("has {} addresses", file.floating_ips.len());
        diagnostics.error(SECTION, message, format!("list at most {MAX_FLOATING_IPS}"));
    }
    let mut plans: Vec<FloatingIpPlan> = Vec::new();
    for (index, item) in file.floating_ips.iter().enumerate() {
        let field = format!("{SECTION}[{index}]");
        let Some(plan) = item.as_ref().and_then(|item| plan(item, &field, diagnostics)) else {
            continue;
        };
        let own_addresses = file.cluster.iter().flat_map(|cluster| &cluster.advertise_addr);
        let conflict = if plans.iter().any(|other| other.address == plan.address) {
            Some(("is listed twice", "remove one of the entries"))
        } else if own_addresses.into_iter().any(|advertised| advertised.0.ip() == plan.address) {
            Some(("is also `cluster.advertise_addr`", "choose an address that no host has"))
        } else if !is_assignable(plan.address) {
            Some(("is not a routable unicast address", "choose an unused address of your network"))
        } else {
            None
        };
        if let Some((problem, hint)) = conflict {
            diagnostics.error(
                &format!("{field}.address"),
                format!("{} {problem}", plan.address),
                hint,
            );
        }
        check_group(&plan, &plans, &field, diagnostics);
        plans.push(plan);
    }
    plans
}

/// Reports an entry whose `nodes` leave its group without a node that may hold all addresses.
fn check_group(
    plan: &FloatingIpPlan,
    earlier: &[FloatingIpPlan],
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let Some(group) = &plan.group else { return };
    let mut members: Vec<_> =
        earlier.iter().filter(|other| other.shares_group_with(plan)).collect();
    let was_valid = FloatingIpPlan::have_common_node(&members);
    members.push(plan);
    if was_valid && !FloatingIpPlan::have_common_node(&members) {
        let message = format!("lists no node that may hold the other addresses of group `{group}`");
        let hint = "list the same nodes for each address of the group, or list them only once";
        diagnostics.error(&format!("{field}.nodes"), message, hint);
    }
}

/// Builds the plan of the entry at `field`. Returns `None` if the schema check rejected its
/// address.
fn plan(
    item: &FloatingIp,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<FloatingIpPlan> {
    let nodes: Vec<&String> = item.nodes.iter().flatten().collect();
    if let Some((_, name)) = nodes.iter().enumerate().find(|(i, name)| nodes[..*i].contains(name)) {
        let message = format!("lists `{name}` twice");
        diagnostics.error(&format!("{field}.nodes"), message, "list each node once");
    }
    let on_change = item.on_change.as_ref().map(|path| hook_path(path, field, diagnostics));
    Some(FloatingIpPlan {
        address: item.address.as_ref()?.0,
        group: item.group.clone(),
        interface: item.interface.clone(),
        nodes: nodes.iter().map(|name| name.as_str().into()).collect(),
        preempt: item.preempt,
        on_change,
    })
}

/// Resolves the `on_change` program to an absolute path, so that `PATH` is never searched. A
/// missing program is only a warning, because it must not keep a node from serving its rules.
fn hook_path(path: &Path, field: &str, diagnostics: &mut Diagnostics<'_>) -> PathBuf {
    let path = super::resolve(diagnostics.dir, path);
    let path = absolute(&path).unwrap_or(path);
    if !path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0) {
        let message = format!("{} is not an executable file", redact_path(&path));
        let hint = "write the path of a program without arguments, and run `chmod +x` on it";
        diagnostics.warn(&format!("{field}.on_change"), message, hint);
    }
    path
}

fn is_assignable(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_broadcast() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_special || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}
