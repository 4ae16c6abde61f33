use std::time::Duration;

use super::*;
use crate::base::{BootId, KeyHash, LimitId, NodeId, time};

const KEY: CapKey = CapKey { limit: LimitId(1), key: KeyHash(2) };

fn node(id: u64) -> Actor {
    Actor { node: NodeId(id), boot: BootId::new(1) }
}

fn report(seq: u64, used: u32, held: u32, needed: u32, cap: u32) -> HolderReport {
    let (life, wanted, taken) = (1, needed, held);
    HolderReport { life, seq, used, held, needed, wanted, cap, taken, eager: true, instead: false }
}

/// Returns the grants to all holders that result from a report by `id`.
fn reports(lender: &mut Lender, now: Instant, id: u64, report: HolderReport) -> Vec<(u64, Grant)> {
    lender.receive(now, KEY, node(id), &report).unwrap();
    let grants = lender.lend(now, KEY, 3, Part::WHOLE, Some(node(id)));
    grants.into_iter().map(|(to, grant)| (to.node.0, grant)).collect()
}

#[test]
fn what_is_lent_is_never_more_than_the_cap_and_each_need_is_met_once() {
    let (mut lender, now) = (Lender::new(time::now()), time::now());
    for id in 1..=3 {
        let grants = reports(&mut lender, now, id, report(1, 0, 0, 2, 5));
        let (_, grant) = grants.iter().find(|(to, _)| *to == id).unwrap();
        assert_eq!(grant.given, if id == 3 { 1 } else { 2 });
    }
    // A duplicate report is granted no additional permits.
    reports(&mut lender, now, 1, report(1, 0, 0, 2, 5));
    reports(&mut lender, now, 1, report(2, 0, 0, 2, 5));
    assert_eq!(lender.lent_in_all(), 5);
}

#[test]
fn a_report_with_numbers_that_cannot_be_leaves_true_ones_believed() {
    let (mut lender, now) = (Lender::new(time::now()), time::now());
    for forged in
        [HolderReport { life: u64::MAX, ..report(1, 0, 0, 0, 5) }, report(u64::MAX, 0, 0, 0, 5)]
    {
        assert_eq!(lender.receive(now, KEY, node(1), &forged), None);
    }
    lender.receive(now, KEY, node(1), &report(1, 3, 3, 3, 5)).unwrap();
    assert_eq!(lender.lent_in_all(), 3);
}

#[test]
fn what_is_spare_is_given_in_small_parts() {
    let (mut lender, now) = (Lender::new(time::now()), time::now());
    let wants = HolderReport { wanted: 50, ..report(1, 0, 0, 1, 61) };
    let grants = reports(&mut lender, now, 1, wants);
    assert_eq!(grants, [(1, Grant { life: 1, seq: 1, given: 11, ..Grant::default() })]);
}

#[test]
fn holders_that_may_have_permits_to_spare_are_asked_for_them_before_any_is_answered_full() {
    let (mut lender, began) = (Lender::new(time::now()), time::now());
    reports(&mut lender, began, 1, report(1, 0, 0, 1, 1));
    reports(&mut lender, began, 1, report(2, 1, 1, 1, 1));
    let now = began + Duration::from_millis(10);
    let grants = reports(&mut lender, now, 2, report(1, 0, 0, 1, 1));
    let recalled: Vec<u64> =
        grants.iter().filter(|(_, grant)| grant.recall).map(|(to, _)| *to).collect();
    assert_eq!(recalled, [1]);
    assert!(grants.iter().all(|(_, grant)| !grant.full));
    // The holder is using the permit. After waiting for reports in flight, the owner replies full.
    let now = now + Duration::from_millis(1);
    let grants = reports(&mut lender, now, 1, report(3, 1, 1, 1, 1));
    assert!(grants.iter().all(|(_, grant)| !grant.full));
    let grants = reports(&mut lender, now + Duration::from_millis(5), 2, report(2, 0, 0, 1, 1));
    assert!(grants.iter().any(|(to, grant)| *to == 2 && grant.full), "{grants:?}");
    // The holder returns the permit, and the next holder that reports receives it.
    let now = now + Duration::from_millis(6);
    reports(&mut lender, now, 1, HolderReport { taken: 1, ..report(4, 0, 0, 0, 1) });
    let grants = reports(&mut lender, now, 2, report(3, 0, 0, 1, 1));
    assert_eq!(grants[0].1.given, 1);
}

#[test]
fn a_holder_that_does_not_answer_holds_up_the_others_only_for_a_moment() {
    let (mut lender, began) = (Lender::new(time::now()), time::now());
    reports(&mut lender, began, 1, report(1, 0, 0, 1, 1));
    let at = |ms| began + Duration::from_millis(ms);
    let full = |grants: &[(u64, Grant)]| grants.iter().any(|(to, grant)| *to == 2 && grant.full);
    for ms in (10..60).step_by(5) {
        assert!(!full(&reports(&mut lender, at(ms), 2, report(ms, 0, 0, 1, 1))), "{ms}");
    }
    assert!(full(&reports(&mut lender, at(65), 2, report(65, 0, 0, 1, 1))));
}

#[test]
fn late_reports_change_nothing_and_a_new_life_begins_anew() {
    let (mut lender, now) = (Lender::new(time::now()), time::now());
    reports(&mut lender, now, 1, report(5, 0, 0, 3, 9));
    reports(&mut lender, now, 1, report(6, 3, 3, 3, 9));
    reports(&mut lender, now, 1, report(4, 0, 9, 9, 9));
    assert_eq!(lender.lent(KEY), [(node(1), 3)]);
    let life = HolderReport { life: 7, seq: 7, taken: 0, ..report(7, 2, 2, 2, 9) };
    reports(&mut lender, now, 1, life);
    assert_eq!(lender.lent(KEY), [(node(1), 2)]);
    assert_eq!(
        lender.receive(now, KEY, node(1), &report(99, 9, 9, 9, 9)),
        None,
        "of a life before"
    );
}

#[test]
fn a_holder_that_is_gone_gives_back() {
    let (mut lender, now) = (Lender::new(time::now()), time::now());
    reports(&mut lender, now, 1, report(1, 0, 0, 1, 5));
    reports(&mut lender, now, 2, report(2, 1, 1, 9, 5));
    assert_eq!(lender.forget(node(1)), [KEY], "another one waits for it");
    assert_eq!(lender.holders(), [node(2)]);
}

#[test]
fn what_another_owner_lent_counts_until_the_holder_reports_again() {
    let (mut lender, now) = (Lender::new(time::now()), time::now());
    reports(&mut lender, now, 1, report(1, 0, 0, 1, 5));
    reports(&mut lender, now, 3, report(1, 4, 4, 4, 5));
    // This owner may have been stalled while the other node was lending.
    lender.merge_records(now, KEY, &[(node(2), 3), (node(1), 5), (node(3), 2)]);
    let mut lent = lender.lent(KEY);
    lent.sort_unstable();
    assert_eq!(lent, [(node(1), 5), (node(2), 3), (node(3), 4)]);
    for holder in [1, 2] {
        reports(&mut lender, now, holder, report(2, 1, 1, 1, 5));
    }
    lent = lender.lent(KEY);
    lent.sort_unstable();
    assert_eq!(lent, [(node(1), 1), (node(2), 1), (node(3), 4)]);
}

#[test]
fn a_key_without_permits_is_removed_and_so_is_one_without_reports() {
    let (mut lender, began) = (Lender::new(time::now()), time::now());
    reports(&mut lender, began, 1, report(1, 0, 0, 0, 5));
    let ms = |ms| began + Duration::from_millis(ms);
    lender.expire(ms(EMPTY_ROW_KEPT / 2));
    assert_eq!(lender.keys(), 1);
    lender.expire(ms(EMPTY_ROW_KEPT + 10));
    assert_eq!((lender.keys(), lender.holders().len()), (0, 0));
    reports(&mut lender, ms(EMPTY_ROW_KEPT), 1, report(2, 1, 1, 1, 5));
    lender.expire(ms(EMPTY_ROW_KEPT + LOST / 2));
    assert_eq!(lender.keys(), 1);
    lender.expire(ms(EMPTY_ROW_KEPT + LOST + 10));
    assert_eq!(lender.keys(), 0);
}

#[test]
fn of_a_part_of_the_cap_no_more_is_lent_than_that_part_rounded_up() {
    let (mut lender, now) = (Lender::new(time::now()), time::now());
    for id in 1..=3 {
        lender.receive(now, KEY, node(id), &report(1, 0, 0, 2, 10)).unwrap();
        lender.lend(now, KEY, 2, Part { nodes: 1, of: 3 }, Some(node(id)));
    }
    assert_eq!(lender.lent_in_all(), 4);
    lender.lend(now, KEY, 2, Part::WHOLE, None);
    assert_eq!(lender.lent_in_all(), 6);
}
