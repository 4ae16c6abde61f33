use super::*;
use crate::base::{BootId, KeyHash, LimitId, NodeId, time};

const OWNER: Actor = Actor { node: NodeId(1), boot: BootId::new(1) };

fn key(n: u64) -> CapKey {
    CapKey { limit: LimitId(1), key: KeyHash(n) }
}

fn usage(used: u32, held: u32) -> PermitUsage {
    PermitUsage { used, held, cap: 9, ..PermitUsage::default() }
}

/// Returns the report to the only owner.
fn report_to_owner(
    borrower: &mut Borrower,
    now: Instant,
    key: CapKey,
    at: PermitUsage,
) -> Option<HolderReport> {
    let owners = [Some(OWNER), None];
    let report = borrower.report(now, key, &at, owners, Duration::ZERO, |_| false);
    report[0].map(|(_, report)| report)
}

fn grant(report: &HolderReport, given: u32) -> Grant {
    Grant { life: report.life, seq: report.seq, given, ..Grant::default() }
}

#[test]
fn a_permit_goes_to_the_request_that_waits_and_a_grant_that_comes_twice_brings_nothing_more() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    assert!(
        borrower.wait(now, key(1), 9, RequestId(1)) && borrower.wait(now, key(1), 9, RequestId(2))
    );
    let report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    assert_eq!((report.needed, report.held), (2, 0));
    let result = borrower.receive(now, key(1), OWNER, &grant(&report, 1), &usage(0, 0)).unwrap();
    assert_eq!((result.permits, result.granted), (1, vec![RequestId(1)]));
    let result = borrower.receive(now, key(1), OWNER, &grant(&report, 1), &usage(0, 1)).unwrap();
    assert_eq!((result.permits, result.granted), (0, vec![]));
    let full = Grant { full: true, ..grant(&report, 1) };
    let result = borrower.receive(now, key(1), OWNER, &full, &usage(1, 1)).unwrap();
    assert_eq!(result.refused, [RequestId(2)]);
}

#[test]
fn another_owner_begins_a_new_life_and_what_was_under_way_is_void() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.wait(now, key(1), 9, RequestId(1));
    let old = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    let heir = Actor { node: NodeId(2), boot: BootId::new(1) };
    let owners = [Some(heir), Some(OWNER)];
    let at = usage(0, 0);
    let report = borrower.report(now, key(1), &at, owners, Duration::ZERO, |_| false);
    assert!(report[0].unwrap().1.life > old.life);
    let result = borrower.receive(now, key(1), OWNER, &grant(&old, 5), &at).unwrap();
    assert_eq!(result.permits, 0);
    let stranger = Actor { node: NodeId(3), boot: BootId::new(1) };
    assert_eq!(borrower.receive(now, key(1), stranger, &grant(&old, 5), &at), None);
}

#[test]
fn an_owner_with_a_forged_report_gets_a_new_one_in_a_later_life() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.wait(now, key(1), 9, RequestId(1));
    let report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    for (life, seq) in [(report.life, report.seq + 1000), (report.life + 5000, 1)] {
        let forged = Grant { life, seq, ..grant(&report, 7) };
        let result = borrower.receive(now, key(1), OWNER, &forged, &usage(0, 0)).unwrap();
        assert_eq!(result.permits, 0);
        let anew = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
        assert!(anew.life > life && anew.seq > seq, "{anew:?}");
    }
    let wild = Grant { life: u64::MAX, seq: u64::MAX, ..grant(&report, 7) };
    borrower.receive(now, key(1), OWNER, &wild, &usage(0, 0)).unwrap();
    assert!(borrower.seq < FORGED);
}

#[test]
fn idle_permits_are_given_back_after_a_moment_and_at_once_when_others_wait() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.touch(key(1), Some(usage(1, 9)));
    let report = report_to_owner(&mut borrower, now, key(1), usage(1, 9)).unwrap();
    let settle = |borrower: &mut Borrower, now| {
        borrower.permits_to_keep(now, key(1), &usage(1, 9), |_| true)
    };
    assert_eq!(settle(&mut borrower, now), None);
    assert_eq!(settle(&mut borrower, now + LINGER), Some(2));
    let tight = Grant { tight: true, ..grant(&report, 0) };
    borrower.receive(now, key(1), OWNER, &tight, &usage(1, 9)).unwrap();
    assert_eq!(settle(&mut borrower, now), Some(1));
}

#[test]
fn a_key_is_done_with_when_the_owner_has_answered_and_leaves_nothing_behind() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    for n in 0..1000 {
        borrower.wait(now, key(n), 9, RequestId(n));
        let report = report_to_owner(&mut borrower, now, key(n), usage(0, 0)).unwrap();
        let result = borrower.receive(now, key(n), OWNER, &grant(&report, 1), &usage(0, 0));
        assert_eq!(result.unwrap().granted.len(), 1);
        let later = now + PROMISED_FOR;
        borrower.permits_to_keep(later, key(n), &usage(0, 0), |_| true);
        // Taken permits are reported even though none are held any more.
        let report = report_to_owner(&mut borrower, later, key(n), usage(0, 0)).unwrap();
        assert_eq!((report.held, report.taken), (0, 1));
        assert!(borrower.has(key(n)), "the owner has not answered");
        borrower.receive(later, key(n), OWNER, &grant(&report, 1), &usage(0, 0)).unwrap();
        assert_eq!(report_to_owner(&mut borrower, later, key(n), usage(0, 0)), None);
    }
    assert!(borrower.is_empty(), "{}", borrower.len());
    for _ in 0..2000 {
        borrower.refresh(REFRESH / 100);
    }
    assert!(borrower.refreshes.is_empty(), "{}", borrower.refreshes.len());
}

#[test]
fn full_refuses_the_requests_that_the_owner_knew_of_and_no_others() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.wait(now, key(1), 9, RequestId(1));
    let report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    borrower.wait(now, key(1), 9, RequestId(2));
    let full = Grant { full: true, ..grant(&report, 0) };
    let result = borrower.receive(now, key(1), OWNER, &full, &usage(0, 0)).unwrap();
    assert_eq!(result.refused, [RequestId(1)]);
    assert_eq!(report_to_owner(&mut borrower, now + AGAIN, key(1), usage(0, 0)).unwrap().needed, 1);
    assert_eq!(borrower.give_up(key(1)), [RequestId(2)]);
}

#[test]
fn requests_that_wait_for_permits_of_others_are_refused_in_time_and_those_that_wait_for_an_owner_are_not()
 {
    let (mut borrower, began) = (Borrower::default(), time::now());
    borrower.wait(began, key(1), 9, RequestId(1));
    let report = report_to_owner(&mut borrower, began, key(1), usage(0, 0)).unwrap();
    let take = |borrower: &mut Borrower, after, tight| {
        let grant = Grant { tight, ..grant(&report, 0) };
        borrower.receive(began + after, key(1), OWNER, &grant, &usage(0, 0)).unwrap().refused
    };
    assert_eq!(take(&mut borrower, AGAIN, true), []);
    assert_eq!(take(&mut borrower, LINGER, false), []);
    assert_eq!(take(&mut borrower, AGAIN * CONTESTED, true), [RequestId(1)]);
}

#[test]
fn a_request_that_waits_for_long_is_reported_less_often_and_to_the_backup_as_well() {
    let (mut borrower, began) = (Borrower::default(), time::now());
    let backup = Actor { node: NodeId(2), boot: BootId::new(1) };
    borrower.wait(began, key(1), 9, RequestId(1));
    let report: Vec<HolderReport> = (0..1000)
        .filter_map(|ms| {
            let (now, owners) = (began + Duration::from_millis(ms), [Some(OWNER), Some(backup)]);
            let report =
                borrower.report(now, key(1), &usage(0, 0), owners, Duration::ZERO, |_| false);
            report[1].map(|(_, report)| report)
        })
        .collect();
    assert!((15..30).contains(&report.len()), "{}", report.len());
    assert!(!report[0].instead && report[1..].iter().all(|report| report.instead));
}

#[test]
fn the_reserve_stays_as_long_as_connections_come() {
    let (mut borrower, began) = (Borrower::default(), time::now());
    let comes = |arrived| PermitUsage { reserve: 5, arrived, ..usage(0, 5) };
    borrower.touch(key(1), Some(comes(true)));
    for round in 0..5 {
        let now = began + LINGER / 2 * round;
        assert_eq!(borrower.permits_to_keep(now, key(1), &comes(true), |_| true), None);
    }
    assert_eq!(
        borrower.permits_to_keep(began + LINGER * 3, key(1), &comes(false), |_| true),
        Some(0)
    );
}
