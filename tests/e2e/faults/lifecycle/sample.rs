//! Samples a node's view of the cluster. The calling thread must be in the node's network namespace.

use std::net::UdpSocket;

use serde_json::Value;

use super::record::Sample;
use super::{STANDBY_RULE_PORT, credentials};
use crate::faults::clients::{admin_view, connect_locally, exchange};
use crate::faults::rules::FLOATING_IP;
use crate::faults::testbed::Testbed;

/// Returns a task that records one sample per call, and probes some of the credentials.
pub(in crate::faults) fn sampler(bed: &Testbed, node: usize) -> impl FnMut() + Send {
    let mut turn = 0;
    move || {
        if let (span, Some(sample)) = bed.timed(sample) {
            bed.history.lock().lifecycle.samples.push(Sample { span, node, ..sample });
            credentials::probe_some(bed, node, turn);
            turn += 1;
        }
    }
}

/// The fingerprints of the gossip keys of the node that has returned the list of `members`.
pub(super) fn local_keys(members: &Value) -> Vec<String> {
    let local = items(&members["members"]).find(|member| member["self"] == true);
    local.map_or_else(Vec::new, |member| texts(&member["key_fingerprints"]))
}

pub(super) fn has_override(status: &Value) -> bool {
    items(&status["overlay"]).any(|row| row["rule"] == "edited")
}

/// The elements of an array. The API omits some arrays if they are empty.
pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn sample() -> Option<Sample> {
    let (status, members) = (admin_view("status")?, admin_view("members")?);
    let has_floating_ip = UdpSocket::bind((FLOATING_IP, 0)).is_ok();
    let response =
        connect_locally(STANDBY_RULE_PORT).and_then(|stream| exchange(stream, "GET /", "", ""));
    let mut voters = texts(&status["shared_config"]["voters"]);
    voters.sort();
    Some(Sample {
        is_ready: status["ready"] == true,
        is_in_maintenance: status["maintenance"] == true,
        has_floating_ip,
        members: describe_members(&members),
        voters,
        keys: local_keys(&members),
        has_override: has_override(&status),
        active_port: response.and_then(|(_, body)| body.parse().ok()),
        ..Sample::default()
    })
}

fn describe_members(members: &Value) -> Vec<String> {
    let mut names = Vec::new();
    for member in items(&members["members"]) {
        let name = text(&member["name"]);
        match text(&member["state"]).as_str() {
            // Such a node stays listed for ten minutes. If it is expected, it is also absent.
            "left" => {}
            "alive" if member["maintenance"] == true => names.push(format!("{name} maintenance")),
            "alive" => names.push(name),
            state => names.push(format!("{name} {state}")),
        }
    }
    names.extend(items(&members["absent"]).map(|node| format!("{} absent", text(&node["name"]))));
    names.sort();
    names
}

fn texts(array: &Value) -> Vec<String> {
    items(array).map(text).collect()
}
