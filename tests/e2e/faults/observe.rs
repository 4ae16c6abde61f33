//! Samples a node's behavior from its own host.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::UNIX_EPOCH;

use serde_json::Value;

use super::clients::{admin_view, client_address, flow_port, get, token_status};
use super::history::{Observation, Resources, State};
use super::rules::DOMAINS;
use super::testbed::Testbed;
use super::tokens::SECRET;
use crate::acme::Connection;

/// Records one observation. The calling thread must be in the node's network namespace.
pub(super) fn observe(bed: &Testbed, node: usize, flow: &UdpSocket) {
    let (span, seen) = bed.timed(|| sample(bed, node, flow).unwrap_or_default());
    bed.history.lock().observations.push(Observation { span, node, ..seen });
}

/// Reads the registers that need no backend. `status` is the node's response from the admin API.
pub(super) fn state(status: &Value) -> State {
    let row = status["overlay"].as_array().into_iter().flatten().find(|row| row["rule"] == "web");
    let weight = row.and_then(|row| row["weight"].as_u64()).unwrap_or(0) as u32;
    State { rules: number("/version"), weight: Some(weight), bans: bans(), page: None }
}

fn sample(bed: &Testbed, node: usize, flow: &UdpSocket) -> Option<Observation> {
    let status = admin_view("status")?;
    let (shared, gossip) = (&status["shared_config"], &status["gossip"]);
    let mut state = state(&status);
    state.page = number("/page");
    let holder = &admin_view("ips")?["ips"][0]["holder"];
    let mut detail = format!("pid={} alive={} holder={holder}", status["pid"], gossip["alive"]);
    let errors = [&status["not_ready"][0], &shared["error"], &gossip["fault"]];
    detail.extend(errors.into_iter().filter_map(Value::as_str).map(|text| format!("; {text}")));
    Some(Observation {
        is_ready: status["ready"] == true,
        is_settled: gossip["alive"] == bed.machines.len()
            && shared["confirmed"] == true
            && shared["on_probation"] != true,
        has_state_files: bed.machines[node].has_state_files(),
        state,
        backend_status: get(Ipv4Addr::LOCALHOST, "/").map(|(status, _)| status),
        // A connection to a local address has that address as its source.
        blocks_client: !matches!(get(client_address(0), "/version"), Some((200, _))),
        certificates_left: certificates_left(bed),
        resources: resources(&status)?,
        detail,
        ..sample_jwt_and_udp(bed, flow)
    })
}

fn sample_jwt_and_udp(bed: &Testbed, flow: &UdpSocket) -> Observation {
    Observation {
        valid_token_status: token_status(SECRET),
        invalid_token_status: token_status("another secret"),
        flow_port: flow_port(flow, bed.now().to_be_bytes()),
        ..Observation::default()
    }
}

fn number(path: &str) -> Option<u32> {
    get(Ipv4Addr::LOCALHOST, path).filter(|(status, _)| *status == 200)?.1.trim().parse().ok()
}

fn bans() -> Option<u128> {
    let bit = |ban: &Value| {
        let address: Ipv4Addr = ban["client"].as_str()?.split('/').next()?.parse().ok()?;
        Some(1_u128 << (address.to_bits() - client_address(0).to_bits()))
    };
    admin_view("bans")?["bans"].as_array()?.iter().map(bit).sum()
}

fn certificates_left(bed: &Testbed) -> Option<f64> {
    let expiry = |name| {
        let connection = Connection::open((Ipv4Addr::LOCALHOST, 443).into(), name, &bed.ca.trust);
        Some(connection.ok()?.certificate().not_after_ms)
    };
    // `None` sorts first.
    let first_expiry = DOMAINS.into_iter().map(expiry).min()??;
    Some(first_expiry as f64 / 1000.0 - UNIX_EPOCH.elapsed().ok()?.as_secs_f64())
}

fn resources(status: &Value) -> Option<Resources> {
    let process = format!("/proc/{}", status["pid"]);
    let fields = fs::read_to_string(format!("{process}/status")).ok()?;
    Some(Resources {
        memory_kib: fields.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()?,
        descriptors: fs::read_dir(format!("{process}/fd")).ok()?.count(),
        old_processes: status["old_processes"].as_array().map_or(0, Vec::len),
    })
}
