use tidegate_base::common::{BootId, NodeId, time};

use super::*;

const ROW: RecallRow = RecallRow { limit: 1, key: [0; 8], ttl_secs: 60 };
const A: Actor = actor(1);
const B: Actor = actor(2);

const fn actor(node: u64) -> Actor {
    Actor { node: NodeId(node), boot: BootId::new(1) }
}

/// Sends the next message to `node`, which accepts it and confirms all but `unreported` entries.
fn exchange(log: &mut RecallLog, now: Instant, node: Actor, unreported: u32) -> Recalls {
    let sent = log.take_message(node, true).unwrap();
    let received = sent.after + sent.rows.len() as u32;
    let progress =
        RecallProgress { received: Some(received), confirmed: received.checked_sub(unreported) };
    assert!(!log.record_response(now, node, &sent, Some(progress)));
    sent
}

fn granted_log(now: Instant) -> RecallLog {
    let mut log = RecallLog::default();
    log.set_readers(now, [A, B].into_iter());
    log.start_term(now);
    log.grant();
    for node in [A, B] {
        assert!(exchange(&mut log, now, node, 0).grants_leases);
    }
    assert_eq!(log.next_deadline(now, true, |_| true), None);
    log
}

#[test]
fn lease_is_set_aside_until_its_node_confirms_or_falls_silent() {
    let now = time::now();
    let mut log = granted_log(now);
    let position = log.append(now, ROW);
    exchange(&mut log, now, A, 0);
    exchange(&mut log, now, B, 1);
    assert_eq!(log.unconfirmed(now, position, |_| true), 1);
    assert_eq!(log.unconfirmed(now, position, |node| node != B), 0);
    assert_eq!(log.unconfirmed(now + CONFIRMATION_TIMEOUT, position, |_| true), 0);
    // The owner's own stall does not count.
    log.postpone(CONFIRMATION_TIMEOUT);
    assert_eq!(log.unconfirmed(now + CONFIRMATION_TIMEOUT, position, |_| true), 1);
    assert_eq!(log.unconfirmed(now + 2 * CONFIRMATION_TIMEOUT, position, |_| true), 0);
    assert_eq!(log.due(now, now, true, |_| true), [B]);
    exchange(&mut log, now, B, 0);
    assert_eq!((log.unconfirmed(now, position, |_| true), log.backlog()), (0, 0));
}

#[test]
fn grant_follows_the_last_entry_that_precedes_it() {
    let now = time::now();
    let mut log = granted_log(now);
    log.start_term(now);
    (0..=MAX_RECALLS).for_each(|_| _ = log.append(now, ROW));
    log.grant();
    let grants = [(); 2].map(|()| exchange(&mut log, now, A, 0).grants_leases);
    assert_eq!(grants, [false, true]);
}

#[test]
fn only_a_term_after_a_grant_needs_another_confirmation() {
    let now = time::now();
    let mut log = granted_log(now);
    let delayed = log.take_message(A, true).unwrap();
    log.start_term(now);
    let progress = RecallProgress { received: Some(0), confirmed: Some(0) };
    log.record_response(now, A, &delayed, Some(progress));
    assert_eq!(log.unconfirmed_term(now, |_| true), 2);
    [A, B].into_iter().for_each(|node| _ = exchange(&mut log, now, node, 0));
    log.start_term(now);
    assert!(log.is_term_confirmed());
    let announce_at = now + Duration::from_secs(1);
    assert_eq!(log.next_deadline(announce_at, true, |_| true), Some(announce_at));
}

#[test]
fn silent_node_has_missed_recalls_until_it_receives_them() {
    let now = time::now();
    let mut log = granted_log(now);
    log.append(now, ROW);
    log.record_silence(|node| node == B);
    let later = now + Duration::from_secs(1);
    assert_eq!([A, B].map(|node| log.has_missed_recalls(node)), [false, true]);
    assert_eq!([A, B].map(|node| log.lag(later, node)), [later - now, Duration::ZERO]);
    exchange(&mut log, later, B, 0);
    assert!(!log.has_missed_recalls(B));
}

#[test]
fn node_that_has_forgotten_the_term_is_detected() {
    let now = time::now();
    let mut log = granted_log(now);
    log.append(now, ROW);
    let sent = log.take_message(A, true).unwrap();
    assert!(log.record_response(now, A, &sent, Some(RecallProgress::default())));
}
