//! Chooses the addresses of a restored node, and finds the settings that do not fit its host.

use std::net::SocketAddr;
use std::num::NonZero;

use tidegate_cluster::route_source_address;
use tidegate_config::node_template::NewHost;
use tidegate_config::{MaxMemory, Plan};
use tidegate_net::has_address;
use tidegate_node::backup::Contents;
use tidegate_node::services::floating_ips::diagnosis::{self, Problem};

use super::RestoreArgs;
use crate::console::{CliError, failed, print_note};
use crate::setup::service;

/// Describes this host. Fails if the saved gossip listener has no safe address on it.
pub(super) fn new_host(
    args: &RestoreArgs,
    backup: &Contents,
) -> Result<NewHost<'static>, CliError> {
    for address in args.bind.into_iter().chain(args.admin_listen) {
        if !has_address(address) {
            return Err(failed(format!("{} is not an address of this host", address.ip())));
        }
    }
    let mut settings = Vec::new();
    settings.extend(args.admin_listen.map(|address| ("admin.listen", address.to_string())));
    let Some(old_address) = backup.manifest.address else {
        if args.node_name.is_some() || args.bind.is_some() || args.advertise.is_some() {
            print_note(format_args!(
                "warning: the backup is from a standalone node, so the cluster options are ignored"
            ));
        }
        return Ok(NewHost { old_ip: None, ip: None, has_address: &has_address, settings });
    };
    let name = args.node_name.clone().map_or_else(service::host_name, Ok)?;
    settings.push(("cluster.node_name", name));
    settings.extend(args.bind.map(|address| ("cluster.bind_addr", address.to_string())));
    let port = args.bind.unwrap_or(old_address).port();
    let advertised = args.advertise.map(|address| address.with_default_port(port));
    settings.extend(advertised.map(|address| ("cluster.advertise_addr", address.to_string())));

    // Behind NAT, the saved node listened on another address than it advertised.
    let old_bind = backup.settings.bind_address();
    let old_address = old_bind.unwrap_or(old_address);
    let is_local = |address: &SocketAddr| !address.ip().is_unspecified() && has_address(*address);
    let local = [args.bind, advertised, Some(old_address)].into_iter().flatten().find(is_local);
    let ip = local.map(|address| address.ip()).or_else(|| route_source_address(old_address));
    let host = NewHost { old_ip: Some(old_address.ip()), ip, has_address: &has_address, settings };
    // Without `cluster.bind_addr`, the node would listen on all interfaces.
    if let Some(bind) = old_bind
        && args.bind.is_none()
        && host.adapt_address(bind).is_none()
    {
        return Err(failed(format!(
            "`cluster.bind_addr` was {bind}, and this host has no known equivalent of that \
             address, so nothing was restored; choose a private address with `--advertise IP`, or \
             any address with `--bind IP:PORT`"
        )));
    }
    Ok(host)
}

/// Describes each setting of `plan` that needs more CPUs or memory than this host has, or another
/// network.
pub(super) fn find_mismatches(plan: &Plan) -> Vec<String> {
    let mut mismatches = Vec::new();
    let cpus = std::thread::available_parallelism().map_or(usize::MAX, NonZero::get);
    if plan.workers > cpus {
        mismatches.push(format!("`workers` is {}, but this host has {cpus} CPUs", plan.workers));
    }
    if let (MaxMemory::Bytes(limit), Some(total)) = (plan.max_memory, total_memory())
        && limit > total
    {
        mismatches.push(format!("`max_memory` exceeds this host's {} MiB", total >> 20));
    }
    for ip in &plan.floating_ips {
        let mut problems = diagnosis::inspect(ip, false);
        problems.extend(plan.cluster.as_ref().and_then(|c| Problem::unlisted(ip, &c.node_name)));
        for Problem { cause, fix } in problems {
            mismatches.push(format!("floating IP {}: {cause}; {fix}", ip.address));
        }
    }
    mismatches
}

/// The size of this host's memory in bytes.
fn total_memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}
