use tidegate_base::common::{BootId, KeyHash, LimitId, NodeId, time};

use super::*;
use crate::permits::{QueueReport, RelativeRank};

const KEY: CapKey = CapKey { limit: LimitId(1), key: KeyHash(2) };

fn node(id: u64) -> Actor {
    Actor { node: NodeId(id), boot: BootId::new(1) }
}

fn report(seq: u64, used: u32, held: u32, needed: u32, cap: u32) -> HolderReport {
    let (epoch, wanted, taken) = (1, needed, held);
    HolderReport {
        epoch,
        seq,
        used,
        held,
        needed,
        wanted,
        cap,
        taken,
        eager: true,
        ..HolderReport::default()
    }
}

/// Returns the grants to all holders that result from a report by `id`.
fn report_and_lend(
    lender: &mut Lender,
    now: Instant,
    id: u64,
    report: HolderReport,
) -> Vec<(u64, Grant)> {
    lender.receive(now, KEY, node(id), &report).unwrap();
    let grants = lender.lend(now, KEY, 3, LendableFraction::ALL, Some(node(id)));
    grants.into_iter().map(|(to, grant)| (to.node.0, grant)).collect()
}

#[test]
fn loans_never_exceed_cap_and_needs_are_met_once() {
    let (mut lender, now) = (Lender::default(), time::now());
    for id in 1..=3 {
        let grants = report_and_lend(&mut lender, now, id, report(1, 0, 0, 2, 5));
        let (_, grant) = grants.iter().find(|(to, _)| *to == id).unwrap();
        assert_eq!(grant.granted, if id == 3 { 1 } else { 2 });
    }
    // A duplicate report is granted no additional permits.
    report_and_lend(&mut lender, now, 1, report(1, 0, 0, 2, 5));
    report_and_lend(&mut lender, now, 1, report(2, 0, 0, 2, 5));
    assert_eq!(lender.total_lent(), 5);
}

/// A report with an implausibly high epoch or sequence number is rejected, because it would
/// make all later reports appear stale.
#[test]
fn forged_report_does_not_block_genuine_reports() {
    let (mut lender, now) = (Lender::default(), time::now());
    for forged in
        [HolderReport { epoch: u64::MAX, ..report(1, 0, 0, 0, 5) }, report(u64::MAX, 0, 0, 0, 5)]
    {
        assert_eq!(lender.receive(now, KEY, node(1), &forged), None);
    }
    lender.receive(now, KEY, node(1), &report(1, 3, 3, 3, 5)).unwrap();
    assert_eq!(lender.total_lent(), 3);
}

/// The node gets the 1 permit that it needs. Its spares are capped at half of an equal share of
/// the free permits: 60 / (2 * 3 nodes) = 10.
#[test]
fn spare_permits_are_granted_in_small_amounts() {
    let (mut lender, now) = (Lender::default(), time::now());
    let with_spares = HolderReport { wanted: 50, ..report(1, 0, 0, 1, 61) };
    let grants = report_and_lend(&mut lender, now, 1, with_spares);
    assert_eq!(grants, [(1, Grant { epoch: 1, seq: 1, granted: 11, ..Grant::default() })]);
}

/// Returns the holders whose grant satisfies `condition`.
fn recipients(grants: &[(u64, Grant)], condition: impl Fn(&Grant) -> bool) -> Vec<u64> {
    grants.iter().filter(|(_, grant)| condition(grant)).map(|(to, _)| *to).collect()
}

/// The report of a holder without permits that has one queued connection.
fn queue_report(seq: u64, class: u32, age_ms: u32) -> HolderReport {
    let queue = QueueReport { best: RelativeRank { class, age_ms }, has_requests: false };
    HolderReport { queue: Some(queue), ..report(seq, 0, 0, 1, 1) }
}

/// The report of a holder that has returned its only permit.
fn returned(seq: u64) -> HolderReport {
    HolderReport { taken: 1, ..report(seq, 0, 0, 0, 1) }
}

#[test]
fn every_full_reply_needs_a_report_that_is_newer_than_the_request() {
    let (mut lender, now) = (Lender::default(), time::now());
    let busy =
        |seq, number| HolderReport { recall_number: Some(number), ..report(seq, 1, 1, 1, 1) };
    report_and_lend(&mut lender, now, 1, busy(1, 0));
    for number in 1..=3 {
        let seq = 2 * u64::from(number);
        let grants = report_and_lend(&mut lender, now, 2, report(seq, 0, 0, 1, 1));
        assert_eq!(recipients(&grants, |grant| grant.recall == Some(number)), [1]);
        assert!(grants.iter().all(|(_, grant)| !grant.full));
        // This report was already in flight.
        let grants = report_and_lend(&mut lender, now, 1, busy(seq, number - 1));
        assert!(grants.iter().all(|(_, grant)| !grant.full));
        // A request that arrives after the recall is not rejected yet.
        report_and_lend(&mut lender, now, 2, report(seq + 1, 0, 0, 2, 1));
        let grants = report_and_lend(&mut lender, now, 1, busy(seq + 1, number));
        assert_eq!(recipients(&grants, |grant| grant.full && grant.seq == seq), [2]);
    }
    report_and_lend(&mut lender, now, 2, report(9, 0, 0, 1, 1));
    let grants = report_and_lend(&mut lender, now, 1, returned(9));
    assert_eq!(recipients(&grants, |grant| grant.granted == 1 && !grant.full), [1, 2]);
}

#[test]
fn report_without_a_number_counts_as_the_response_to_a_recall() {
    let (mut lender, now) = (Lender::default(), time::now());
    report_and_lend(&mut lender, now, 1, report(1, 1, 1, 1, 1));
    report_and_lend(&mut lender, now, 2, report(1, 0, 0, 1, 1));
    let grants = report_and_lend(&mut lender, now, 1, report(2, 1, 1, 1, 1));
    assert_eq!(recipients(&grants, |grant| grant.full), [2]);
}

#[test]
fn freed_permit_goes_to_the_oldest_waiter_of_the_lowest_class() {
    let (mut lender, now) = (Lender::default(), time::now());
    report_and_lend(&mut lender, now, 1, report(1, 1, 1, 1, 1));
    for (id, class, age_ms) in [(2, 1, 900), (3, 0, 100), (4, 0, 200)] {
        let grants = report_and_lend(&mut lender, now, id, queue_report(1, class, age_ms));
        let rival = Some(RelativeRank { class, age_ms });
        assert_eq!(recipients(&grants, |grant| grant.rival == rival), [1]);
    }
    report_and_lend(&mut lender, now, 1, returned(2));
    assert_eq!(lender.loans(KEY), [(node(4), 1)]);
}

/// Node 2 had the oldest waiter but has died, and the oldest waiter of node 3 has left.
#[test]
fn outdated_ranks_are_refreshed_before_a_permit_is_lent() {
    let (mut lender, start) = (Lender::default(), time::now());
    let at = |ms| start + Duration::from_millis(ms);
    report_and_lend(&mut lender, start, 1, report(1, 1, 1, 1, 1));
    for (id, age_ms) in [(2, 900), (3, 800), (4, 700)] {
        report_and_lend(&mut lender, start, id, queue_report(1, 0, age_ms));
    }
    let grants = report_and_lend(&mut lender, at(100), 1, returned(2));
    assert_eq!(recipients(&grants, |grant| grant.recall.is_some()), [2, 3, 4]);
    report_and_lend(&mut lender, at(101), 3, queue_report(2, 0, 5));
    report_and_lend(&mut lender, at(101), 4, queue_report(2, 0, 801));
    assert!(lender.has_open_offer(KEY) && lender.total_lent() == 0);
    lender.lend(at(300), KEY, 4, LendableFraction::ALL, None);
    assert_eq!(lender.loans(KEY), [(node(4), 1)]);
}

/// Node 1 has the only permit and ignores the recall. Node 2 gets a "full" reply only after the
/// 200 ms recall timeout.
#[test]
fn recall_times_out_if_holder_is_silent() {
    let (mut lender, start) = (Lender::default(), time::now());
    report_and_lend(&mut lender, start, 1, report(1, 0, 0, 1, 1));
    let at = |ms| start + Duration::from_millis(ms);
    let has_full_reply =
        |grants: &[(u64, Grant)]| grants.iter().any(|(to, grant)| *to == 2 && grant.full);
    for ms in (10..210).step_by(5) {
        assert!(
            !has_full_reply(&report_and_lend(&mut lender, at(ms), 2, report(ms, 0, 0, 1, 1))),
            "{ms}"
        );
    }
    assert!(has_full_reply(&report_and_lend(&mut lender, at(215), 2, report(215, 0, 0, 1, 1))));
}

#[test]
fn stale_reports_are_ignored_and_new_epoch_resets_row() {
    let (mut lender, now) = (Lender::default(), time::now());
    report_and_lend(&mut lender, now, 1, report(5, 0, 0, 3, 9));
    report_and_lend(&mut lender, now, 1, report(6, 3, 3, 3, 9));
    report_and_lend(&mut lender, now, 1, report(4, 0, 9, 9, 9));
    assert_eq!(lender.loans(KEY), [(node(1), 3)]);
    let new_epoch_report = HolderReport { epoch: 7, seq: 7, taken: 0, ..report(7, 2, 2, 2, 9) };
    report_and_lend(&mut lender, now, 1, new_epoch_report);
    assert_eq!(lender.loans(KEY), [(node(1), 2)]);
    assert_eq!(
        lender.receive(now, KEY, node(1), &report(99, 9, 9, 9, 9)),
        None,
        "the report belongs to an earlier epoch"
    );
}

#[test]
fn removing_holder_reclaims_its_permits() {
    let (mut lender, now) = (Lender::default(), time::now());
    report_and_lend(&mut lender, now, 1, report(1, 0, 0, 1, 5));
    report_and_lend(&mut lender, now, 2, report(2, 1, 1, 9, 5));
    assert_eq!(lender.remove_holder(node(1)), [KEY], "another holder waits for the key");
    assert_eq!(lender.holders(), [node(2)]);
}

#[test]
fn merged_loans_count_until_holder_reports_again() {
    let (mut lender, now) = (Lender::default(), time::now());
    report_and_lend(&mut lender, now, 1, report(1, 0, 0, 1, 5));
    report_and_lend(&mut lender, now, 3, report(1, 4, 4, 4, 5));
    // This owner may have been stalled while the other node was lending.
    lender.merge_loans(now, KEY, &[(node(2), 3), (node(1), 5), (node(3), 2)]);
    let mut lent = lender.loans(KEY);
    lent.sort_unstable();
    assert_eq!(lent, [(node(1), 5), (node(2), 3), (node(3), 4)]);
    for holder in [1, 2] {
        report_and_lend(&mut lender, now, holder, report(2, 1, 1, 1, 5));
    }
    lent = lender.loans(KEY);
    lent.sort_unstable();
    assert_eq!(lent, [(node(1), 1), (node(2), 1), (node(3), 4)]);
}

#[test]
fn empty_and_unreported_keys_expire() {
    let (mut lender, start) = (Lender::default(), time::now());
    report_and_lend(&mut lender, start, 1, report(1, 0, 0, 0, 5));
    lender.expire(start + EMPTY_ROW_RETENTION / 2);
    assert_eq!(lender.key_count(), 1);
    lender.expire(start + EMPTY_ROW_RETENTION);
    assert_eq!((lender.key_count(), lender.holders().len()), (0, 0));
    report_and_lend(&mut lender, start + EMPTY_ROW_RETENTION, 1, report(2, 1, 1, 1, 5));
    lender.expire(start + EMPTY_ROW_RETENTION + HOLDER_TIMEOUT / 2);
    assert_eq!(lender.key_count(), 1);
    lender.expire(start + EMPTY_ROW_RETENTION + HOLDER_TIMEOUT);
    assert_eq!(lender.key_count(), 0);
}

#[test]
fn lending_is_limited_to_fraction_of_cap_rounded_up() {
    let (mut lender, now) = (Lender::default(), time::now());
    for id in 1..=3 {
        lender.receive(now, KEY, node(id), &report(1, 0, 0, 2, 10)).unwrap();
        lender.lend(now, KEY, 2, LendableFraction { shares: 1, total_shares: 3 }, Some(node(id)));
    }
    assert_eq!(lender.total_lent(), 4);
    lender.lend(now, KEY, 2, LendableFraction::ALL, None);
    assert_eq!(lender.total_lent(), 6);
}

#[test]
fn loans_to_an_earlier_boot_count_until_the_next_boot_reports() {
    let (mut lender, now) = (Lender::default(), time::now());
    let earlier = Actor { boot: BootId::new(2), ..node(1) };
    lender.receive(now, KEY, earlier, &report(1, 3, 3, 3, 5));
    lender.receive(now, KEY, node(2), &report(1, 1, 1, 1, 5));
    lender.remove_replaced_boots(KEY, |holder| holder != earlier);
    assert_eq!(lender.total_lent(), 4);

    lender.receive(now, KEY, node(1), &report(1, 3, 3, 3, 5));
    lender.remove_replaced_boots(KEY, |holder| holder != earlier);
    assert_eq!((lender.total_lent(), lender.holders().len()), (4, 2));
}
