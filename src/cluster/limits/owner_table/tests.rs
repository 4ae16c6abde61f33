use proptest::collection::vec;
use proptest::prelude::*;

use super::room::{ROUND, ROWS_PER_KEY};
use super::*;
use crate::traffic::limiter::ticks::Ticks;
use crate::traffic::{Algorithm, Quota};

const MS: Ticks = 64 * 1_000_000;
const INTERVAL: Duration = Duration::from_millis(200);
const A: Reporter = Reporter(1);
const B: Reporter = Reporter(2);
const KEY: KeyHash = KeyHash(7);

fn meter(rate: f64, burst: f64) -> Meter {
    Meter::new(Algorithm::TokenBucket(Quota { rate, burst }), 0)
}

fn at(ms: u64) -> TableTime {
    // Start at 100 s, so that a zero timestamp lies well in the past.
    TableTime::new((100_000 + ms) * MS)
}

fn table() -> OwnerTable {
    OwnerTable::new(64, 1, INTERVAL)
}

/// An actor that reports what it spends.
struct Actor {
    reporter: Reporter,
    total: u32,
}

impl Actor {
    fn report(&self, recent: u32) -> CounterReport {
        CounterReport { total: self.total, tenure: self.total, recent }
    }

    fn spends(&mut self, table: &mut OwnerTable, meter: &Meter, ms: u64, tokens: u32) -> KeySlot {
        self.total += tokens;
        let report = self.report(tokens);
        table.fold(at(ms), meter, (KEY, self.reporter, true), report, None).unwrap()
    }
}

fn actors() -> (Actor, Actor) {
    (Actor { reporter: A, total: 0 }, Actor { reporter: B, total: 0 })
}

fn level(table: &OwnerTable, meter: &Meter, ms: u64) -> f64 {
    table.level_of(at(ms), meter, KEY).unwrap()
}

#[test]
fn what_was_used_of_a_limit_is_used_of_the_one_that_takes_its_place() {
    let (mut table, slow, fast) = (table(), meter(10.0 / 86_400.0, 10.0), meter(100.0, 100.0));
    actors().0.spends(&mut table, &slow, 0, 8);
    table.rewrite(at(0), &slow, &fast);
    assert_eq!(level(&table, &fast, 0).round(), 92.0);
    assert_eq!(level(&table, &fast, 1000).round(), 100.0);
}

#[test]
fn rows_of_all_actors_fold_into_one_level() {
    let (mut table, meter) = (table(), meter(1000.0, 200.0));
    let (mut a, mut b) = actors();
    a.spends(&mut table, &meter, 0, 30);
    let slot = b.spends(&mut table, &meter, 0, 50);
    assert_eq!(level(&table, &meter, 0), 120.0);
    a.spends(&mut table, &meter, 10, 20);
    assert_eq!(level(&table, &meter, 10), 110.0);
    let report = table.level_for(at(10), &meter, slot, A).unwrap();
    assert_eq!((report.key, report.level, report.acked), (KEY, 110.0, 50));
    // B just used 50 tokens, which averages to 100 per second over 0.5 s.
    assert!((report.remote - 100.0).abs() < 4.0, "{report:?}");
}

#[test]
fn a_report_that_comes_twice_or_late_changes_nothing() {
    let (mut table, meter) = (table(), meter(0.001, 200.0));
    let (mut a, _) = actors();
    a.spends(&mut table, &meter, 0, 30);
    let old = a.report(30);
    a.spends(&mut table, &meter, 10, 20);
    for report in [old, a.report(50), old] {
        table.fold(at(20), &meter, (KEY, A, true), report, None).unwrap();
    }
    assert!((level(&table, &meter, 20) - 150.0).abs() < 0.01);
}

#[test]
fn the_first_report_of_a_row_and_one_after_a_silence_debit_what_is_recent_only() {
    let (mut table, meter) = (table(), meter(100.0, 200.0));
    let first = CounterReport { total: 50_000, tenure: 50_000, recent: 12 };
    table.fold(at(0), &meter, (KEY, A, true), first, None).unwrap();
    assert_eq!(level(&table, &meter, 0), 188.0);
    // Ten seconds on its own side of a partition.
    let after = CounterReport { total: 60_000, tenure: 60_000, recent: 25 };
    table.fold(at(10_000), &meter, (KEY, A, true), after, None).unwrap();
    assert_eq!(level(&table, &meter, 10_000), 175.0);
}

#[test]
fn tokens_refilled_while_there_were_no_reports_are_not_taken_off_afterwards() {
    // Two reporters together stay below the rate, and report almost a second late.
    let late = |recent: u32| {
        let (mut table, meter) = (table(), meter(1000.0, 200.0));
        for reporter in [A, B] {
            let first = CounterReport { total: 1, tenure: 1, recent: 1 };
            table.fold(at(0), &meter, (KEY, reporter, true), first, None).unwrap();
        }
        for reporter in [A, B] {
            let report = CounterReport { total: 401, tenure: 401, recent };
            table.fold(at(900), &meter, (KEY, reporter, true), report, None).unwrap();
        }
        level(&table, &meter, 900)
    };
    assert_eq!(late(2), 196.0);
    // All of the usage is recent.
    assert_eq!(late(400), -500.0);
    // If other nodes drained the bucket, it was not full meanwhile, so every token counts.
    let (mut table, meter) = (table(), meter(1000.0, 200.0));
    let (mut a, mut b) = actors();
    a.spends(&mut table, &meter, 0, 1);
    b.spends(&mut table, &meter, 900, 150);
    let report = CounterReport { total: 21, tenure: 21, recent: 1 };
    table.fold(at(900), &meter, (KEY, A, true), report, None).unwrap();
    assert_eq!(level(&table, &meter, 900), 30.0);
}

#[test]
fn a_debt_has_a_floor() {
    let (mut table, meter) = (table(), meter(100.0, 20.0));
    let (mut a, mut b) = actors();
    a.spends(&mut table, &meter, 0, 1);
    b.spends(&mut table, &meter, 0, 1);
    a.spends(&mut table, &meter, 1, 1_000_000);
    assert_eq!(level(&table, &meter, 1), -50.0);
}

#[test]
fn a_new_table_adopts_the_lowest_level_that_is_held_and_counts_nothing_twice() {
    let (mut table, meter) = (table(), meter(0.001, 200.0));
    // The level on both reporters already includes 30 tokens from each.
    let mut fold = |ms, actor, total, recent, held| {
        let report = CounterReport { total, tenure: total, recent };
        table.fold(at(ms), &meter, (KEY, actor, true), report, held).unwrap();
        level(&table, &meter, ms).round()
    };
    assert_eq!(fold(0, A, 1000, 30, Some(90.0)), 90.0);
    assert_eq!(fold(5, B, 1000, 30, Some(90.0)), 90.0);
    assert_eq!(fold(10, A, 1010, 40, Some(80.0)), 80.0);
    // Adoption has ended, so a reporter's lower level is ignored.
    assert_eq!(fold(500, B, 1005, 35, Some(5.0)), 75.0);
}

#[test]
fn a_new_table_of_a_slow_limit_takes_nothing_off_twice() {
    let (mut table, meter) = (table(), meter(0.001, 10.0));
    // Two reporters alternate and receive levels from the owner. The backup receives their reports
    // out of order.
    let report = [(B, 1, 8.0), (A, 1, 9.0), (B, 2, 6.0), (A, 2, 7.0)];
    for (actor, total, held) in report {
        let report = CounterReport { total, tenure: total, recent: total };
        table.fold(at(0), &meter, (KEY, actor, true), report, Some(held)).unwrap();
    }
    assert_eq!(level(&table, &meter, 0).round(), 6.0);
    (0..ROUND).for_each(|_| table.sweep(at(1000), &meter, 2));
    assert_eq!(level(&table, &meter, 1000).round(), 6.0);
}

#[test]
fn a_new_table_sums_up_reports_of_a_key_without_a_level() {
    let (mut table, meter) = (table(), meter(0.001, 200.0));
    for node in 0..10 {
        let report = CounterReport { total: 15, tenure: 15, recent: 15 };
        table.fold(at(node), &meter, (KEY, Reporter(node as u16), true), report, None).unwrap();
    }
    assert_eq!(level(&table, &meter, 10).round(), 50.0);
}

#[test]
fn a_view_that_is_off_by_a_twentieth_is_outdated_but_not_within_5_ms() {
    let (mut table, meter) = (table(), meter(1.0, 200.0));
    let (mut a, mut b) = actors();
    let slot = a.spends(&mut table, &meter, 0, 1);
    table.level_for(at(0), &meter, slot, A);
    b.spends(&mut table, &meter, 1, 9);
    table.level_for(at(1), &meter, slot, B);
    assert_eq!(table.outdated(at(1), &meter, slot, false), (vec![], false));
    b.spends(&mut table, &meter, 2, 10);
    table.level_for(at(2), &meter, slot, B);
    assert_eq!(table.outdated(at(2), &meter, slot, false), (vec![], true));
    assert_eq!(table.outdated(at(5), &meter, slot, false), (vec![A], false));
    table.level_for(at(5), &meter, slot, A);
    assert_eq!(table.outdated(at(20), &meter, slot, false), (vec![], false));
    b.spends(&mut table, &meter, 20, 2);
    table.level_for(at(20), &meter, slot, B);
    assert_eq!(table.outdated(at(30), &meter, slot, false), (vec![], false));
    assert_eq!(table.outdated(at(30), &meter, slot, true), (vec![A], false));
    // A reporter that fell silent gets no level.
    assert_eq!(table.outdated(at(3000), &meter, slot, true).0, []);
}

#[test]
fn a_reporter_that_wants_no_answer_gets_no_level() {
    let (mut table, meter) = (table(), meter(1.0, 200.0));
    let (mut a, _) = actors();
    let slot = a.spends(&mut table, &meter, 0, 100);
    let report = CounterReport { total: 1, tenure: 1, recent: 1 };
    table.fold(at(0), &meter, (KEY, B, false), report, None).unwrap();
    assert!(!table.outdated(at(100), &meter, slot, true).0.contains(&B));
}

#[test]
fn a_granted_token_is_counted_once_however_it_is_reported() {
    let (mut table, meter) = (table(), meter(0.001, 5.0));
    let report = |total| CounterReport { total, tenure: total, recent: total };
    // A reporter with no usage sends three concurrent requests, then reports the tokens.
    for left in [4.0, 3.0, 2.0] {
        let (granted, level) = table.grant(at(0), &meter, (KEY, A), report(0), None, 0).unwrap();
        assert!(granted && (level - left).abs() < 0.01);
    }
    for total in [1, 2, 3] {
        table.fold(at(5), &meter, (KEY, A, true), report(total), None).unwrap();
    }
    assert_eq!(level(&table, &meter, 5).round(), 2.0);
    // The reporter has meanwhile taken one token without a grant.
    table.fold(at(6), &meter, (KEY, A, true), report(4), None).unwrap();
    assert!(table.grant(at(7), &meter, (KEY, B), report(0), None, 0).unwrap().0);
    for reporter in [A, B, A] {
        let spent = report(if reporter == A { 4 } else { 0 });
        let (granted, level) = table.grant(at(8), &meter, (KEY, reporter), spent, None, 0).unwrap();
        assert!(!granted && level.abs() < 0.01, "{level}");
    }
}

#[test]
fn what_was_granted_and_never_taken_comes_back() {
    let (mut table, meter) = (table(), meter(0.001, 5.0));
    let report = |total| CounterReport { total, tenure: total, recent: total };
    for _ in 0..3 {
        assert!(table.grant(at(0), &meter, (KEY, A), report(0), None, 0).unwrap().0);
    }
    // One grant arrived too late. It is not refunded yet, since a request may still be in flight.
    table.fold(at(500), &meter, (KEY, A, true), report(2), None).unwrap();
    assert_eq!(level(&table, &meter, 500).round(), 2.0);
    for _ in 0..2 {
        table.fold(at(2000), &meter, (KEY, A, true), report(2), None).unwrap();
        assert_eq!(level(&table, &meter, 2000).round(), 3.0);
    }
    table.fold(at(2500), &meter, (KEY, A, true), report(3), None).unwrap();
    assert_eq!(level(&table, &meter, 2500).round(), 2.0);
}

#[test]
fn all_members_are_warned_of_a_key_that_runs_low_once_a_second() {
    let (mut table, meter) = (table(), meter(1.0, 200.0));
    let (mut a, _) = actors();
    let slot = a.spends(&mut table, &meter, 0, 90);
    assert_eq!(table.runs_low(at(0), &meter, slot), LowLevel::No);
    a.spends(&mut table, &meter, 5, 20);
    let LowLevel::Send { key, level, reporting } = table.runs_low(at(5), &meter, slot) else {
        panic!("it is low")
    };
    assert_eq!((key, level.round(), reporting), (KEY, 90.0, vec![A]));
    assert_eq!(table.runs_low(at(900), &meter, slot), LowLevel::Sent);
    assert!(matches!(table.runs_low(at(1010), &meter, slot), LowLevel::Send { .. }));
}

#[test]
fn what_is_silent_and_full_leaves_and_rows_are_used_again() {
    let (mut table, meter) = (table(), meter(1000.0, 10.0));
    let report = CounterReport { total: 5, tenure: 5, recent: 5 };
    for round in 0..100u64 {
        for key in 1..=40 {
            table.fold(at(round * 20_000), &meter, (KeyHash(key), A, true), report, None);
        }
        assert!(table.held().0 <= 40);
        (0..ROUND).for_each(|_| table.sweep(at(round * 20_000 + 15_000), &meter, 2));
        assert_eq!(table.held(), (0, 0));
    }
    assert!(table.bytes() < 10_000, "{} B", table.bytes());
}

#[test]
fn a_reporter_is_remembered_until_what_it_took_has_come_back() {
    // The limit is ten per day. The reporter uses five tokens and then pauses.
    let (mut table, meter) = (table(), meter(10.0 / 86_400.0, 10.0));
    let (mut a, _) = actors();
    a.spends(&mut table, &meter, 0, 5);
    for minute in 1..240 {
        (0..ROUND).for_each(|_| table.sweep(at(minute * 60_000), &meter, 2));
    }
    let rested = 240 * 60_000;
    a.total += 5;
    let report = a.report(9);
    table.fold(at(rested), &meter, (KEY, A, true), report, Some(1.7)).unwrap();
    // Four hours refilled almost two tokens.
    assert!((level(&table, &meter, rested) - 10.0 / 6.0).abs() < 0.01);
    // A day later, the key and its row are gone.
    (0..ROUND).for_each(|_| table.sweep(at(rested + 86_400_000), &meter, 2));
    assert_eq!((table.held(), table.has_rows_of(A)), ((0, 0), false));
}

/// A restarted node reports under a new boot ID, so its old row is never updated again.
#[test]
fn a_silent_reporter_is_kept_until_the_bucket_has_refilled() {
    let (mut table, meter) = (table(), meter(10.0 / 86_400.0, 10.0));
    let (mut a, mut b) = actors();
    a.spends(&mut table, &meter, 0, 5);
    b.spends(&mut table, &meter, 0, 2);
    let mut sweep = |minute: u64| {
        (0..ROUND).for_each(|_| table.sweep(at(minute * 60_000), &meter, 2));
        (table.has_rows_of(A), table.has_rows_of(B), table.held().0)
    };
    assert_eq!(sweep(600), (true, true, 1));
    assert_eq!(sweep(1440), (false, false, 0));
}

/// A legacy node that has forgotten a key requests it with a total of 0.
#[test]
fn a_reporter_that_has_forgotten_a_key_gives_no_tokens_back() {
    let (mut table, meter) = (table(), meter(0.001, 10.0));
    let (mut a, _) = actors();
    a.spends(&mut table, &meter, 0, 6);
    let nothing = CounterReport { total: 0, tenure: 0, recent: 0 };
    let (granted, left) = table.grant(at(5000), &meter, (KEY, A), nothing, None, 0).unwrap();
    assert_eq!((granted, left.round()), (true, 3.0));
}

#[test]
fn a_window_is_remembered_to_its_end() {
    let limit = std::num::NonZeroU32::new(10).unwrap();
    let window = Duration::from_secs(86_400);
    let meter = Meter::new(Algorithm::FixedWindow { limit, window }, 0);
    let (mut table, (mut a, _)) = (table(), actors());
    a.spends(&mut table, &meter, 0, 5);
    (0..ROUND).for_each(|_| table.sweep(at(3_600_000), &meter, 2));
    a.total += 1;
    table.fold(at(3_600_000), &meter, (KEY, A, true), a.report(6), None).unwrap();
    assert_eq!(level(&table, &meter, 3_600_000), 4.0);
    (0..ROUND).for_each(|_| table.sweep(at(86_400_000), &meter, 2));
    assert_eq!(table.held(), (0, 0));
}

#[test]
fn a_reporter_that_comes_back_after_its_row_was_removed_is_counted_by_what_the_bucket_lacks() {
    let (mut table, meter) = (table(), meter(1.0, 100.0));
    // The reporter's recent count is still high, but the bucket was full before this token.
    let report = CounterReport { total: 70, tenure: 70, recent: 50 };
    table.fold(at(0), &meter, (KEY, A, true), report, Some(99.0)).unwrap();
    assert_eq!(level(&table, &meter, 0), 99.0);
}

#[test]
fn a_flood_of_keys_displaces_only_itself_and_takes_no_memory() {
    let (mut table, meter) = (OwnerTable::new(1024, 1, INTERVAL), meter(1.0, 100.0));
    let used_up = CounterReport { total: 100, tenure: 100, recent: 100 };
    for key in 1..=100 {
        table.fold(at(0), &meter, (KeyHash(key), A, true), used_up, None).unwrap();
    }
    let once = CounterReport { total: 1, tenure: 1, recent: 1 };
    for key in 1000..200_000 {
        table.fold(at(key / 1000), &meter, (KeyHash(key), B, true), once, None);
    }
    for key in 1..=100 {
        assert!(table.level_of(at(200), &meter, KeyHash(key)).unwrap() < 2.0);
    }
    assert!(table.held().0 <= 1024);
    assert!(table.bytes() <= 1024 * (size_of::<Head>() + ROWS_PER_KEY * size_of::<Row>() + 64));
}

#[test]
fn a_key_with_one_reporter_takes_60_bytes_and_a_table_grows_with_its_keys() {
    assert_eq!(size_of::<Head>() + size_of::<Row>(), 60);
    let (mut table, meter) = (OwnerTable::new(1 << 16, 1, INTERVAL), meter(0.1, 100.0));
    assert!(table.bytes() < 4096, "{} B", table.bytes());
    let report = CounterReport { total: 5, tenure: 5, recent: 5 };
    for key in 1..=10_000 {
        table.fold(at(0), &meter, (KeyHash(key), A, true), report, None).unwrap();
    }
    assert_eq!((table.held(), table.untracked), ((10_000, 10_000), 0));
    assert!((1..=10_000).all(|key| {
        table.level_of(at(0), &meter, KeyHash(key)).is_some_and(|level| level == 95.0)
    }));
    // Shrinking the table keeps the emptiest buckets.
    table.fold(
        at(0),
        &meter,
        (KEY, B, true),
        CounterReport { total: 50, tenure: 50, recent: 50 },
        None,
    );
    table.set_capacity(1000);
    assert!((500..=1000).contains(&table.held().0), "{:?}", table.held());
    assert_eq!(level(&table, &meter, 0), 45.0);
}

#[test]
fn a_copy_goes_on_where_the_giver_stood() {
    let meter = meter(0.001, 100.0);
    let (mut old, mut new) = (table(), table());
    let (mut a, mut b) = actors();
    a.spends(&mut old, &meter, 0, 20);
    b.spends(&mut old, &meter, 0, 30);
    let copies = [old.copy_of(at(0), &meter, KEY).unwrap()];
    assert_eq!(copies[0].totals.len(), 2);
    // One reporter sends more usage to the new owner before the copy arrives.
    a.spends(&mut new, &meter, 0, 5);
    for _ in 0..3 {
        new.merge_copy(at(0), &meter, &copies[0]).unwrap();
        assert_eq!(level(&new, &meter, 0).round(), 45.0);
    }
    b.spends(&mut new, &meter, 5, 1);
    assert_eq!(level(&new, &meter, 5).round(), 44.0);
    // An old copy changes nothing, and a bucket that refills soon is not copied.
    new.merge_copy(at(5), &meter, &copies[0]).unwrap();
    assert_eq!(level(&new, &meter, 5).round(), 44.0);
    let (mut quick, meter) = (table(), self::meter(1000.0, 100.0));
    Actor { reporter: A, total: 0 }.spends(&mut quick, &meter, 0, 90);
    assert_eq!(quick.keys_in_use(at(0), &meter, 0..1000, Duration::from_secs(1)).count(), 0);
}

#[test]
fn merging_adds_up_the_usage_of_both_sides_of_a_partition() {
    let meter = meter(0.001, 100.0);
    let (mut left, mut right) = (table(), table());
    let admit = |table: &mut OwnerTable, reporter, total, fresh| {
        table.count_admissions((at(0), at(0)), &meter, (KEY, reporter), (total, fresh));
    };
    admit(&mut left, A, 10, 10);
    admit(&mut right, A, 10, 10);
    admit(&mut left, A, 30, 20);
    admit(&mut right, B, 25, 25);
    for _ in 0..3 {
        right.merge_copy(at(0), &meter, &left.copy_of(at(0), &meter, KEY).unwrap());
        left.merge_copy(at(0), &meter, &right.copy_of(at(0), &meter, KEY).unwrap());
        assert_eq!([&left, &right].map(|side| level(side, &meter, 0).round()), [45.0; 2]);
    }
}

#[test]
fn without_a_free_row_a_report_counts_by_what_is_recent() {
    let (mut table, meter) = (OwnerTable::new(8, 1, INTERVAL), meter(0.001, 1000.0));
    for node in 0..40u16 {
        let report = CounterReport { total: 10, tenure: 10, recent: 10 };
        table.fold(at(0), &meter, (KEY, Reporter(node), true), report, None).unwrap();
    }
    assert_eq!(table.held(), (1, 32));
    assert_eq!(table.untracked, 8);
    assert_eq!(level(&table, &meter, 0).round(), 600.0);
}

proptest! {
    #[test]
    fn whatever_is_reported_the_level_stays_within_its_bounds(
        reports in vec((0..5u16, any::<u32>(), any::<u32>(), any::<u32>(),
            proptest::option::of(any::<f32>()), 0..400u64), 1..100)
    ) {
        let (mut table, meter) = (table(), meter(1000.0, 200.0));
        let mut ms = 0;
        for (node, total, tenure, recent, held, later) in reports {
            ms += later;
            let report = CounterReport { total, tenure, recent };
            let slot =
                table.fold(at(ms), &meter, (KEY, Reporter(node), true), report, held).unwrap();
            let level = level(&table, &meter, ms);
            prop_assert!(level <= 200.0 && level.is_finite());
            let report = table.level_for(at(ms), &meter, slot, Reporter(node)).unwrap();
            prop_assert!(report.level.is_finite() && report.remote.is_finite());
            table.outdated(at(ms), &meter, slot, true);
            table.sweep(at(ms), &meter, 2);
        }
    }
}
