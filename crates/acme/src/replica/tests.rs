use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tidegate_base::common::NodeId;

use super::*;
use crate::order::{Failure, FailureKind};
use crate::record::Renewal;
use crate::schedule::back_off;
use crate::testing::{DAY_MS, DIRECTORY, HOUR_MS, issuer, obtained, registration};

fn plan(names: &[&str]) -> AcmePlan {
    let names = names.iter().map(|name| ((*name).to_owned(), issuer())).collect();
    AcmePlan { names, ..AcmePlan::default() }
}

fn id(name: &str) -> RecordId {
    RecordKey::certificate(DIRECTORY, name).id()
}

fn account_id() -> RecordId {
    RecordKey::account(DIRECTORY).id()
}

fn edit(
    replica: &mut Replica,
    id: RecordId,
    now_ms: u64,
    edit: impl FnOnce(&mut Record),
) -> Record {
    let record = replica.get(id).unwrap().record.edited(1, now_ms, edit);
    assert!(replica.merge(record.clone()).unwrap());
    record
}

fn due(replica: &Replica, now_ms: u64) -> Vec<(Task, RecordId)> {
    let with_task = |(id, _)| (replica.next_task(id, now_ms).unwrap().0, id);
    replica.agenda(now_ms).due.into_iter().map(with_task).collect()
}

fn registered(names: &[&str]) -> Replica {
    let mut replica = Replica::default();
    replica.configure(&plan(names), 0);
    edit(&mut replica, account_id(), 1, |record| record.registration = Some(registration(1)));
    replica
}

fn issue(replica: &mut Replica, name: &str, day: u64) -> Record {
    let (certificate, now_ms) = (obtained(name, day, day + 90), day * DAY_MS);
    edit(replica, id(name), now_ms, |record| record.set_certificate(certificate, now_ms))
}

fn fail(replica: &mut Replica, id: RecordId, now_ms: u64) -> Record {
    let settings = replica.get(id).unwrap().managed.as_ref().unwrap().settings;
    let failure = Failure::new(FailureKind::Validation, "NXDOMAIN");
    edit(replica, id, now_ms, |record| {
        let (previous, mut rng) = (record.backoff.as_ref(), StdRng::seed_from_u64(1));
        record.backoff = Some(back_off(previous, &failure, (None, settings), now_ms, &mut rng));
    })
}

#[test]
fn names_wait_for_one_account_and_report_its_failure() {
    let mut replica = Replica::default();
    assert_eq!(replica.configure(&plan(&["a.test", "b.test"]), 0).len(), 3);
    assert_eq!(due(&replica, 1), [(Task::Register, account_id())]);
    fail(&mut replica, account_id(), 1);
    assert_eq!(due(&replica, 2), []);
    let statuses = replica.statuses(0);
    assert_eq!(statuses.len(), 2);
    assert!(statuses.iter().all(|status| status.failure.as_ref().unwrap().message == "NXDOMAIN"));
}

#[test]
fn failing_name_does_not_block_others_and_removed_name_is_not_renewed() {
    let mut replica = registered(&["a.test", "b.test"]);
    fail(&mut replica, id("a.test"), 1);
    assert_eq!(due(&replica, 2), [(Task::Order, id("b.test"))]);
    issue(&mut replica, "b.test", 1);
    assert_eq!(replica.configure(&plan(&["a.test"]), DAY_MS), []);
    assert_eq!(due(&replica, 100 * DAY_MS), [(Task::Order, id("a.test"))]);
    assert_eq!(replica.expire(DAY_MS + 1), []);
    assert_eq!(replica.expire(DAY_MS + 2 * HOUR_MS), [id("b.test")]);
}

/// Fails every attempt for `count` names for `hours`, with a second challenge type where the budget
/// allows it. Returns the replica, and the lowest level of Let's Encrypt's bucket of orders.
fn fail_for_hours(count: usize, hours: u64) -> (Replica, f64) {
    let names = Vec::from_iter((0..count).map(|index| format!("{index}.test")));
    let mut replica = registered(&Vec::from_iter(names.iter().map(String::as_str)));
    let (mut level, mut lowest) = (300.0_f64, 300.0_f64);
    for now_ms in (2..hours * HOUR_MS).step_by(36_000) {
        for (_, id) in due(&replica, now_ms) {
            edit(&mut replica, id, now_ms, |record| record.count_order(now_ms));
            level -= 1.0;
            if replica.may_fall_back(id, now_ms) {
                edit(&mut replica, id, now_ms, |record| record.count_order(now_ms));
                level -= 1.0;
            }
            fail(&mut replica, id, now_ms);
        }
        lowest = lowest.min(level);
        level = (level + 1.0).min(300.0);
    }
    (replica, lowest)
}

#[test]
fn failing_names_leave_orders_for_new_names_and_all_get_retries() {
    for count in [40, 80, 160] {
        let (replica, lowest) = fail_for_hours(count, 6);
        assert!(lowest >= 30.0, "{count} names leave {lowest} orders");
        let mut backoffs = replica.managed().filter_map(|(_, entry)| entry.record.backoff.as_ref());
        assert!(backoffs.all(|backoff| backoff.count > 1), "{count} names");
    }
}

#[test]
fn retries_with_two_challenge_types_let_the_limit_refill() {
    let (replica, _) = fail_for_hours(160, 4);
    let orders = |entry: &Entry| entry.record.orders_within(3 * HOUR_MS, 4 * HOUR_MS);
    let total: usize = replica.managed().map(|(_, entry)| orders(entry)).sum();
    assert!(total <= 180, "{total} of the 300 orders in three hours");
}

#[test]
fn retries_in_flight_reserve_their_second_order() {
    let (mut replica, _) = fail_for_hours(160, 1);
    let now_ms = 2 * HOUR_MS;
    let retries = due(&replica, now_ms);
    for (_, id) in &retries {
        edit(&mut replica, *id, now_ms, |record| record.count_order(now_ms));
    }
    assert_eq!((retries.len(), due(&replica, now_ms).len()), (3, 3));
}

#[test]
fn few_failing_names_keep_their_schedule() {
    let (replica, _) = fail_for_hours(5, 3);
    // The first attempt, and the retries after 2, 15, 30 and 60 minutes, plus up to 25% of jitter.
    let backoffs = replica.managed().filter_map(|(_, entry)| entry.record.backoff.as_ref());
    assert_eq!(Vec::from_iter(backoffs.map(|backoff| backoff.count)), [5; 5]);
}

#[test]
fn successful_retries_make_room_for_the_next() {
    let (mut replica, _) = fail_for_hours(160, 1);
    let now_ms = 2 * HOUR_MS;
    for _ in 0..160 {
        let (_, id) =
            due(&replica, now_ms).into_iter().find(|(task, _)| *task == Task::Order).unwrap();
        let name = replica.get(id).unwrap().record.key.name.clone().unwrap();
        edit(&mut replica, id, now_ms, |record| {
            record.count_order(now_ms);
            record.set_certificate(obtained(&name, 0, 90), now_ms);
        });
    }
}

#[test]
fn latest_name_precedes_a_backlog() {
    let mut names = vec!["a.test", "b.test", "c.test"];
    let mut replica = registered(&names);
    for (name, now_ms) in [("x.test", 10), ("y.test", 20), ("z.test", 30)] {
        names.push(name);
        replica.configure(&plan(&names), now_ms);
        assert_eq!(due(&replica, now_ms)[0].1, id(name));
    }
}

#[test]
fn certificate_is_checked_then_renewed_and_kept_when_renewal_fails() {
    let mut replica = registered(&["a.test"]);
    issue(&mut replica, "a.test", 1);
    assert_eq!(due(&replica, DAY_MS), [(Task::CheckRenewal, id("a.test"))]);
    let renewal = Renewal { renew_at_ms: None, check_at_ms: 99 * DAY_MS };
    edit(&mut replica, id("a.test"), DAY_MS, |record| record.renewal = Some(renewal));
    assert_eq!(replica.agenda(DAY_MS), Agenda { due: Vec::new(), next_ms: Some(61 * DAY_MS) });
    assert_eq!(due(&replica, 61 * DAY_MS), [(Task::Order, id("a.test"))]);
    fail(&mut replica, id("a.test"), 61 * DAY_MS);
    assert_eq!(due(&replica, 61 * DAY_MS), []);
    let status = replica.statuses(0).remove(0);
    assert_eq!(status.certificate.unwrap().not_after_ms, 91 * DAY_MS);
    assert_eq!(status.failure.unwrap().count, 1);
}

#[test]
fn replicas_converge_in_any_order_of_delivery() {
    let [mut left, mut right] = [(); 2].map(|()| registered(&["a.test"]));
    let mut records = vec![
        issue(&mut left, "a.test", 1),
        fail(&mut left, id("a.test"), 70 * DAY_MS),
        fail(&mut right, id("a.test"), 5),
        issue(&mut right, "a.test", 2),
    ];
    assert_eq!(left.outdated(&right.index()), [id("a.test")]);
    assert_eq!(right.outdated(&left.index()), []);
    assert_ne!(left.digest(), right.digest());
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..20 {
        records.shuffle(&mut rng);
        let mut replica = registered(&["a.test"]);
        for record in &records {
            replica.merge(record.clone()).unwrap();
        }
        assert_eq!((replica.digest(), replica.statuses(0)), (right.digest(), right.statuses(0)));
    }
}

#[test]
fn record_with_a_certificate_for_another_name_changes_nothing() {
    let mut replica = registered(&["a.test"]);
    let (mut record, before) = (issue(&mut replica, "a.test", 1), replica.statuses(0));
    record.set_certificate(obtained("b.test", 2, 92), 2 * DAY_MS);
    assert!(replica.merge(record).is_err());
    assert_eq!(replica.statuses(0), before);
}

fn from_other_ca(directory: &str, last_day: u64, now_ms: u64) -> Record {
    let record = Record::new(RecordKey::certificate(directory, "a.test"));
    record.edited(1, now_ms, |record| record.set_certificate(obtained("a.test", 0, last_day), 1))
}

#[test]
fn spare_certificate_is_served_while_the_configured_one_is_missing_or_expired() {
    let (mut replica, spare) = (registered(&["a.test"]), from_other_ca("https://old.test", 200, 1));
    let expiry = |replica: &Replica, day| {
        replica.statuses(day * DAY_MS).remove(0).certificate.unwrap().not_after_ms / DAY_MS
    };
    replica.merge(spare.clone()).unwrap();
    replica.merge(from_other_ca(crate::LETSENCRYPT_STAGING, 300, 2)).unwrap();
    replica.observe(2);
    replica.expire(DAY_MS);
    assert_eq!(expiry(&replica, 1), 200);
    assert_eq!(due(&replica, DAY_MS), [(Task::Order, id("a.test"))]);
    issue(&mut replica, "a.test", 1);
    assert_eq!([expiry(&replica, 2), expiry(&replica, 92)], [91, 200]);

    let index = [(spare.key.id(), spare.version())];
    let missing = |name| registered(&[name]).missing_spares(&index, &replica.directories());
    assert_eq!([missing("a.test"), missing("b.test")], [vec![spare.key.id()], vec![]]);
    issue(&mut replica, "a.test", 201);
    replica.expire(201 * DAY_MS);
    assert!(replica.get(spare.key.id()).is_none());
}

#[test]
fn every_node_gets_a_turn_before_a_failed_one_gets_another() {
    let mut replica = registered(&["a.test"]);
    let owners = [1, 2, 3, 4, 5, 6].map(|now_ms| {
        let entry = replica.get(id("a.test")).unwrap();
        let owner = (1..=3).map(NodeId).max_by_key(|node| entry.rank(*node)).unwrap();
        edit(&mut replica, id("a.test"), now_ms, |record| record.demote(owner));
        owner
    });
    assert_eq!(HashSet::from(owners).len(), 3);
    assert_eq!(owners[..3], owners[3..]);
}

#[test]
fn times_from_a_fast_clock_delay_nothing_for_long_and_order_nothing_early() {
    let mut replica = registered(&["a.test", "new.test"]);
    issue(&mut replica, "a.test", 1);
    let renewal = Renewal { renew_at_ms: None, check_at_ms: 400 * DAY_MS };
    edit(&mut replica, id("a.test"), 400 * DAY_MS, |record| record.renewal = Some(renewal));
    for name in ["a.test", "new.test"] {
        fail(&mut replica, id(name), 400 * DAY_MS);
    }
    replica.observe(2 * DAY_MS);
    assert_eq!(due(&replica, 2 * DAY_MS + 1000), []);
    assert_eq!(due(&replica, 2 * DAY_MS + HOUR_MS), [(Task::Order, id("new.test"))]);
    assert!(due(&replica, 3 * DAY_MS).contains(&(Task::CheckRenewal, id("a.test"))));
    assert!(due(&replica, 61 * DAY_MS).contains(&(Task::Order, id("a.test"))));
}
