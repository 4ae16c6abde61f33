use tidegate_base::common::{BootId, KeyHash, LimitId, NodeId, time};

use super::claim::RESERVE_RETURN_DELAY;
use super::reporting::MIN_RETRY_INTERVAL;
use super::*;
use crate::permits::RECALL_TIMEOUT;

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
    permit_usage: PermitUsage,
) -> Option<HolderReport> {
    let owners = [Some(OWNER), None];
    let report = borrower.build_reports(now, key, &permit_usage, owners, Duration::ZERO, |_| false);
    report[0].map(|(_, report)| report)
}

/// Builds the owner's reply to `report`, with `granted` cumulative permits.
fn grant(report: &HolderReport, granted: u32) -> Grant {
    Grant { epoch: report.epoch, seq: report.seq, granted, ..Grant::default() }
}

#[test]
fn permit_goes_to_first_waiter_and_duplicate_grant_adds_nothing() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    assert!(
        borrower.enqueue_request(now, key(1), 9, RequestId(1))
            && borrower.enqueue_request(now, key(1), 9, RequestId(2))
    );
    let report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    assert_eq!((report.needed, report.held), (2, 0));
    let result = borrower.receive(now, key(1), OWNER, &grant(&report, 1), &usage(0, 0)).unwrap();
    assert_eq!((result.permits, result.granted), (1, vec![RequestId(1)]));
    let result = borrower.receive(now, key(1), OWNER, &grant(&report, 1), &usage(0, 1)).unwrap();
    assert_eq!((result.permits, result.granted), (0, vec![]));
    let full = Grant { full: true, ..grant(&report, 1) };
    let result = borrower.receive(now, key(1), OWNER, &full, &usage(1, 1)).unwrap();
    assert_eq!(result.rejected, [RequestId(2)]);
}

#[test]
fn owner_change_starts_new_epoch_and_ignores_old_grants() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.enqueue_request(now, key(1), 9, RequestId(1));
    let old = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    let new_primary = Actor { node: NodeId(2), boot: BootId::new(1) };
    let owners = [Some(new_primary), Some(OWNER)];
    let permit_usage = usage(0, 0);
    let report =
        borrower.build_reports(now, key(1), &permit_usage, owners, Duration::ZERO, |_| false);
    assert!(report[0].unwrap().1.epoch > old.epoch);
    let result = borrower.receive(now, key(1), OWNER, &grant(&old, 5), &permit_usage).unwrap();
    assert_eq!(result.permits, 0);
    let non_owner = Actor { node: NodeId(3), boot: BootId::new(1) };
    assert_eq!(borrower.receive(now, key(1), non_owner, &grant(&old, 5), &permit_usage), None);
}

/// A grant that acknowledges a report this node never sent adds no permits. The next report
/// uses higher numbers, so that the owner does not discard it as stale.
#[test]
fn grant_for_forged_report_starts_later_epoch() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.enqueue_request(now, key(1), 9, RequestId(1));
    let report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    for (epoch, seq) in [(report.epoch, report.seq + 1000), (report.epoch + 5000, 1)] {
        let forged = Grant { epoch, seq, ..grant(&report, 7) };
        let result = borrower.receive(now, key(1), OWNER, &forged, &usage(0, 0)).unwrap();
        assert_eq!(result.permits, 0);
        let next_report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
        assert!(next_report.epoch > epoch && next_report.seq > seq, "{next_report:?}");
    }
    let out_of_range = Grant { epoch: u64::MAX, seq: u64::MAX, ..grant(&report, 7) };
    borrower.receive(now, key(1), OWNER, &out_of_range, &usage(0, 0)).unwrap();
    assert!(borrower.seq < MAX_SEQ);
}

#[test]
fn idle_permits_are_returned_after_delay_or_on_contention() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.mark_changed(key(1), Some(usage(1, 9)), false);
    let report = report_to_owner(&mut borrower, now, key(1), usage(1, 9)).unwrap();
    let permits_to_keep = |borrower: &mut Borrower, now| {
        borrower.permits_to_keep(now, key(1), &usage(1, 9), |_| true)
    };
    assert_eq!(permits_to_keep(&mut borrower, now), None);
    assert_eq!(permits_to_keep(&mut borrower, now + IDLE_RETURN_DELAY), Some(2));
    let contended = Grant { contended: true, ..grant(&report, 0) };
    borrower.receive(now, key(1), OWNER, &contended, &usage(1, 9)).unwrap();
    assert_eq!(permits_to_keep(&mut borrower, now), Some(1));
}

#[test]
fn claim_is_removed_after_final_report_is_acknowledged() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    for n in 0..1000 {
        borrower.enqueue_request(now, key(n), 9, RequestId(n));
        let report = report_to_owner(&mut borrower, now, key(n), usage(0, 0)).unwrap();
        let result = borrower.receive(now, key(n), OWNER, &grant(&report, 1), &usage(0, 0));
        assert_eq!(result.unwrap().granted.len(), 1);
        let later = now + RESERVATION_TIMEOUT;
        borrower.permits_to_keep(later, key(n), &usage(0, 0), |_| true);
        // Taken permits are reported even though none are held any more.
        let report = report_to_owner(&mut borrower, later, key(n), usage(0, 0)).unwrap();
        assert_eq!((report.held, report.taken), (0, 1));
        assert!(borrower.has_claim(key(n)), "the owner has not acknowledged the report");
        borrower.receive(later, key(n), OWNER, &grant(&report, 1), &usage(0, 0)).unwrap();
        assert_eq!(report_to_owner(&mut borrower, later, key(n), usage(0, 0)), None);
    }
    assert!(borrower.is_empty(), "{}", borrower.len());
    for _ in 0..2000 {
        borrower.schedule_refreshes(REFRESH_INTERVAL / 100);
    }
    assert!(borrower.refreshes.is_empty(), "{}", borrower.refreshes.len());
}

/// Request 2 arrives after the report was sent, so the owner's "limit reached" reply rejects
/// only request 1.
#[test]
fn full_grant_rejects_only_reported_requests() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.enqueue_request(now, key(1), 9, RequestId(1));
    let report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    borrower.enqueue_request(now, key(1), 9, RequestId(2));
    let full = Grant { full: true, ..grant(&report, 0) };
    let result = borrower.receive(now, key(1), OWNER, &full, &usage(0, 0)).unwrap();
    assert_eq!(result.rejected, [RequestId(1)]);
    assert_eq!(
        report_to_owner(&mut borrower, now + MIN_RETRY_INTERVAL, key(1), usage(0, 0))
            .unwrap()
            .needed,
        1
    );
    assert_eq!(borrower.take_waiters(key(1)), [RequestId(2)]);
}

/// A waiting request is rejected only if it has waited long enough and the owner also reports
/// that nodes are competing for the key's permits.
#[test]
fn waiter_times_out_only_while_key_is_contended() {
    let (mut borrower, start) = (Borrower::default(), time::now());
    borrower.enqueue_request(start, key(1), 9, RequestId(1));
    let report = report_to_owner(&mut borrower, start, key(1), usage(0, 0)).unwrap();
    let rejected_after = |borrower: &mut Borrower, delay, contended| {
        let grant = Grant { contended, ..grant(&report, 0) };
        borrower.receive(start + delay, key(1), OWNER, &grant, &usage(0, 0)).unwrap().rejected
    };
    assert_eq!(rejected_after(&mut borrower, MIN_RETRY_INTERVAL, true), []);
    assert_eq!(rejected_after(&mut borrower, IDLE_RETURN_DELAY, false), []);
    assert_eq!(rejected_after(&mut borrower, RECALL_TIMEOUT, true), [RequestId(1)]);
}

#[test]
fn long_wait_backs_off_reports_and_fails_over_to_backup() {
    let (mut borrower, start) = (Borrower::default(), time::now());
    let backup = Actor { node: NodeId(2), boot: BootId::new(1) };
    borrower.enqueue_request(start, key(1), 9, RequestId(1));
    let reports: Vec<HolderReport> = (0..1000)
        .filter_map(|ms| {
            let (now, owners) = (start + Duration::from_millis(ms), [Some(OWNER), Some(backup)]);
            let report =
                borrower
                    .build_reports(now, key(1), &usage(0, 0), owners, Duration::ZERO, |_| false);
            report[1].map(|(_, report)| report)
        })
        .collect();
    assert!((15..30).contains(&reports.len()), "{}", reports.len());
    assert!(!reports[0].failover && reports[1..].iter().all(|report| report.failover));
}

/// Five spare permits are kept while connections keep arriving, and are returned once the key
/// is idle.
#[test]
fn reserve_is_kept_while_connections_arrive() {
    let (mut borrower, start) = (Borrower::default(), time::now());
    let usage_with_arrival = |arrived| PermitUsage { reserve: 5, arrived, ..usage(0, 5) };
    borrower.mark_changed(key(1), Some(usage_with_arrival(true)), false);
    for round in 0..5 {
        let now = start + IDLE_RETURN_DELAY / 2 * round;
        assert_eq!(
            borrower.permits_to_keep(now, key(1), &usage_with_arrival(true), |_| true),
            None
        );
    }
    assert_eq!(
        borrower.permits_to_keep(
            start + IDLE_RETURN_DELAY * 3,
            key(1),
            &usage_with_arrival(false),
            |_| true
        ),
        Some(0)
    );
}

#[test]
fn long_lived_key_keeps_its_reserve_between_rare_connections() {
    let (mut borrower, start) = (Borrower::default(), time::now());
    let idle = PermitUsage { reserve: 2, ..usage(0, 2) };
    borrower.mark_changed(key(1), Some(idle), false);
    borrower.set_queue(key(1), true, None);
    borrower.permits_to_keep(start, key(1), &PermitUsage { arrived: true, ..idle }, |_| true);
    for (delay, keep) in [(RESERVE_RETURN_DELAY / 2, None), (RESERVE_RETURN_DELAY, Some(0))] {
        assert_eq!(borrower.permits_to_keep(start + delay, key(1), &idle, |_| true), keep);
    }
}

#[test]
fn better_rank_is_reported_immediately_and_worse_rank_only_on_recall() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.mark_changed(key(1), Some(usage(0, 0)), true);
    let report_class = |borrower: &mut Borrower, class| {
        borrower.set_queue(
            key(1),
            true,
            Some(Waiters { count: 3, best: Rank { class, since: now } }),
        );
        report_to_owner(borrower, now, key(1), usage(0, 0))
    };
    assert_eq!(report_class(&mut borrower, 5).unwrap().needed, 3);
    let report = report_class(&mut borrower, 4).unwrap();
    assert_eq!(report_class(&mut borrower, 6), None);
    let recall = Grant { recall: Some(7), ..grant(&report, 0) };
    borrower.receive(now, key(1), OWNER, &recall, &usage(0, 0));
    let report = report_class(&mut borrower, 6).unwrap();
    assert_eq!((report.queue.unwrap().best.class, report.recall_number), (6, Some(7)));
}

#[test]
fn uncontended_permit_waits_for_a_busy_worker() {
    let (mut borrower, now) = (Borrower::default(), time::now());
    borrower.enqueue_request(now, key(1), 9, RequestId(1));
    let report = report_to_owner(&mut borrower, now, key(1), usage(0, 0)).unwrap();
    borrower.receive(now, key(1), OWNER, &grant(&report, 1), &usage(0, 0));
    let later = now + 5 * RESERVATION_TIMEOUT;
    assert_eq!(borrower.permits_to_keep(later, key(1), &usage(0, 1), |_| true), None);
}
