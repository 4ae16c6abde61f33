//! The life cycle of a cluster, which `FAULT_ALL_FEATURES=1` adds: credentials, key rotation, new and
//! restored hosts, maintenance, rollbacks, backups, webhooks, leased limits and `active_standby`.

pub(super) mod backups;
pub(super) mod bursts;
pub(super) mod credentials;
pub(super) mod hosts;
pub(super) mod record;
pub(super) mod rollbacks;
pub(super) mod rotation;
pub(super) mod sample;
pub(super) mod webhooks;

use std::thread;
use std::time::Duration;

use super::check::Violation;
use super::features::STANDBY_PORTS;
use super::operator::Operator;
use super::origin::ECHO_PORT;
use super::step::Operation;
use super::testbed::Testbed;
use crate::acme::TIMEOUT;
use crate::harness::wait_until_with_message;

const KEYS_PORT: u16 = 8002;
const STANDBY_RULE_PORT: u16 = 8003;
const EDITED_PORT: u16 = 8004;
const FAST_PORT: u16 = 8005;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Continues the list of shared rules. `ip` is the address of the backends.
pub(super) fn rules(ip: &str, version: u32) -> String {
    let backends = STANDBY_PORTS.map(|port| format!("{ip}:{port}"));
    let (rate, burst, weight) = (bursts::RATE, bursts::BURST, version % 50 + 1);
    format!(
        "  - name: keys
    listen: 0.0.0.0:{KEYS_PORT}
    protocol: http
    auth: {{ api_keys: {{ store: customers }} }}
    routes: [{{ respond: {{ body: admitted }} }}]
  - name: fast
    listen: 0.0.0.0:{FAST_PORT}
    protocol: http
    rate_limit: {{ key: 'header:X-Burst', requests_per_second: {rate}, burst: {burst} }}
    routes: [{{ respond: {{ body: admitted }} }}]
  - name: standby
    listen: 0.0.0.0:{STANDBY_RULE_PORT}
    protocol: http
    backends: {backends:?}
    balance: active_standby
    health_check: {{ interval: 1s, fall: 2, rise: 1 }}
  - name: edited
    listen: 0.0.0.0:{EDITED_PORT}
    backends: [{{ name: edited, address: '{ip}:{ECHO_PORT}', weight: {weight} }}]
    health_check: {{ interval: 1s, fall: 2, rise: 1 }}
"
    )
}

/// Runs each command without faults, so that no checker passes only because its command never works.
pub(super) fn rehearse(bed: &Testbed, round: usize) {
    let first = Operator { bed, node: 0, round };
    credentials::restock(&first);
    hosts::rehearse_maintenance(bed);
    rollbacks::rehearse_override(&first);
    for (index, operation) in Operation::LIFECYCLE.into_iter().enumerate() {
        let operator = Operator { bed, node: index % bed.machines.len(), round };
        retry(bed, || operator.run(operation));
    }
}

/// Makes the observations that need a recovered cluster, and prepares the next round. Returns a
/// violation if the cluster cannot complete a key rotation.
pub(super) fn audit(bed: &Testbed, round: usize) -> Option<Violation> {
    thread::scope(|scope| {
        scope.spawn(|| credentials::probe_all(bed));
        scope.spawn(|| bursts::send(bed));
        scope.spawn(|| backups::restore_all(bed));
    });
    bed.machines.iter().for_each(|machine| machine.ensure_snapshot());
    let operator = Operator { bed, node: 0, round };
    credentials::restock(&operator);
    rotation::finish(&operator)
}

/// Repeats a command until it succeeds.
///
/// # Panics
/// If it keeps failing for much longer than the faults of a round last.
fn retry(bed: &Testbed, mut command: impl FnMut() -> bool) {
    let attempt = || {
        if command() {
            return Some(());
        }
        thread::sleep(RETRY_INTERVAL);
        None
    };
    wait_until_with_message(TIMEOUT, attempt, || format!("{:?}", bed.history.lock().notes.last()));
}
