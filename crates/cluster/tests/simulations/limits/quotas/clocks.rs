//! Daily windows on a node with a wrong clock. The simulation starts at 08:00 UTC.

use super::*;
use crate::size::cases;

const HOUR_MS: i64 = 3_600_000;
const CLIENTS: u32 = 30;

fn exhausted_cluster() -> Harness {
    let mut harness = Harness::new(1, LAN, 3, vec![vec![daily_window(1)]]);
    assert_eq!(request_all(&mut harness, CLIENTS), u64::from(CLIENTS));
    wait(&mut harness, 2);
    harness
}

fn restart_with_clock(harness: &mut Harness, offset_ms: i64) {
    stop(harness, &[2]);
    harness.discard_usage_file(2);
    harness.fabric.hosts[2].clock_offset_ms = offset_ms;
    harness.start(2);
    harness.run_until("the node is back", |harness| harness.is_fully_serving());
    wait(harness, 2);
}

fn wait(harness: &mut Harness, seconds: u32) {
    (0..1000 * seconds).for_each(|_| harness.step());
}

/// Sends all clients to the node with the wrong clock, whose cache a restart has emptied.
fn admitted(harness: &mut Harness) -> u64 {
    let before = harness.totals.admitted;
    (0..CLIENTS).for_each(|client| harness.request(2, (0, client)));
    harness.finish_requests();
    harness.totals.admitted - before
}

#[test]
fn corrected_node_recovers_the_usage_of_its_keys() {
    for hours in cases([-9, 3, 15, 17]) {
        let mut harness = exhausted_cluster();
        restart_with_clock(&mut harness, hours * HOUR_MS);
        harness.fabric.set_clock(2, 0);
        wait(&mut harness, 2);
        assert_eq!(admitted(&mut harness), 0, "{hours} h");
    }
}

#[test]
fn correction_does_not_undo_a_reset() {
    let mut harness = exhausted_cluster();
    restart_with_clock(&mut harness, 15 * HOUR_MS);
    harness.reset(CLIENTS);
    harness.fabric.set_clock(2, 0);
    wait(&mut harness, 2);
    assert_eq!(admitted(&mut harness), u64::from(CLIENTS));
}

#[test]
fn node_that_agrees_with_its_peers_ignores_a_clock_step() {
    let mut harness = exhausted_cluster();
    harness.fabric.set_clock(2, 16 * HOUR_MS - 30_000);
    wait(&mut harness, 32);
    assert_eq!(admitted(&mut harness), 0);
}
