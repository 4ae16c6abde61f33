use proptest::collection::vec;
use proptest::prelude::*;
use tidegate_limits::limiter::ticks::Ticks;
use tidegate_limits::{Algorithm, Quota};

use super::storage::{MIN_ROW_CAPACITY, ROWS_PER_KEY, SWEEPS_PER_PASS};
use super::*;

const MS: Ticks = 64 * 1_000_000;
const INTERVAL: Duration = Duration::from_millis(200);
const A: Reporter = Reporter(1);
const B: Reporter = Reporter(2);
const KEY: KeyHash = KeyHash(7);

fn meter(rate: f64, burst: f64) -> Meter {
    Meter::new(Algorithm::TokenBucket(Quota { rate, burst }), 0)
}

fn at_ms(ms: u64) -> TableTime {
    // Start at 100 s, so that a zero timestamp lies well in the past.
    TableTime::new((100_000 + ms) * MS)
}

fn table() -> OwnerTable {
    OwnerTable::new(64, 1, INTERVAL)
}

/// A reporter that tracks its cumulative total.
struct TestReporter {
    reporter: Reporter,
    total: u32,
}

impl TestReporter {
    fn report(&self, recent: u32) -> CounterReport {
        CounterReport { total: self.total, tenure: self.total, recent }
    }

    /// Uses `tokens` more tokens of `KEY`, and reports them to `table` at time `ms`.
    fn spend(&mut self, table: &mut OwnerTable, meter: &Meter, ms: u64, tokens: u32) -> KeySlot {
        self.total += tokens;
        let report = self.report(tokens);
        table.apply_report(at_ms(ms), meter, (KEY, self.reporter, true), report, None).unwrap()
    }
}

fn reporters() -> (TestReporter, TestReporter) {
    (TestReporter { reporter: A, total: 0 }, TestReporter { reporter: B, total: 0 })
}

fn level(table: &OwnerTable, meter: &Meter, ms: u64) -> f64 {
    table.level_of(at_ms(ms), meter, KEY).unwrap()
}

#[test]
fn changing_meter_preserves_usage() {
    let (mut table, slow, fast) = (table(), meter(10.0 / 86_400.0, 10.0), meter(100.0, 100.0));
    reporters().0.spend(&mut table, &slow, 0, 8);
    table.convert_meter(at_ms(0), &slow, &fast);
    assert_eq!(level(&table, &fast, 0).round(), 92.0);
    assert_eq!(level(&table, &fast, 1000).round(), 100.0);
}

#[test]
fn reports_of_all_reporters_merge_into_one_level() {
    let (mut table, meter) = (table(), meter(1000.0, 200.0));
    let (mut a, mut b) = reporters();
    a.spend(&mut table, &meter, 0, 30);
    let slot = b.spend(&mut table, &meter, 0, 50);
    assert_eq!(level(&table, &meter, 0), 120.0);
    a.spend(&mut table, &meter, 10, 20);
    assert_eq!(level(&table, &meter, 10), 110.0);
    let report = table.level_message_for(at_ms(10), &meter, slot, A).unwrap();
    assert_eq!((report.key, report.level, report.acked), (KEY, 110.0, 50));
    // B just used 50 tokens, which averages to 100 per second over 0.5 s.
    assert!((report.remote_rate - 100.0).abs() < 4.0, "{report:?}");
}

#[test]
fn duplicate_and_stale_reports_are_ignored() {
    let (mut table, meter) = (table(), meter(0.001, 200.0));
    let (mut a, _) = reporters();
    a.spend(&mut table, &meter, 0, 30);
    let old = a.report(30);
    a.spend(&mut table, &meter, 10, 20);
    for report in [old, a.report(50), old] {
        table.apply_report(at_ms(20), &meter, (KEY, A, true), report, None).unwrap();
    }
    assert!((level(&table, &meter, 20) - 150.0).abs() < 0.01);
}

/// A large cumulative total includes tokens that have long been refilled, so only the report's
/// `recent` tokens are debited.
#[test]
fn first_report_and_report_after_silence_debit_only_recent_usage() {
    let (mut table, meter) = (table(), meter(100.0, 200.0));
    let first = CounterReport { total: 50_000, tenure: 50_000, recent: 12 };
    table.apply_report(at_ms(0), &meter, (KEY, A, true), first, None).unwrap();
    assert_eq!(level(&table, &meter, 0), 188.0);
    // Ten seconds on its own side of a partition.
    let after = CounterReport { total: 60_000, tenure: 60_000, recent: 25 };
    table.apply_report(at_ms(10_000), &meter, (KEY, A, true), after, None).unwrap();
    assert_eq!(level(&table, &meter, 10_000), 175.0);
}

#[test]
fn late_report_does_not_debit_already_refilled_tokens() {
    // Two reporters together stay below the rate, and report almost a second late.
    let level_after_late_reports = |recent: u32| {
        let (mut table, meter) = (table(), meter(1000.0, 200.0));
        for reporter in [A, B] {
            let first = CounterReport { total: 1, tenure: 1, recent: 1 };
            table.apply_report(at_ms(0), &meter, (KEY, reporter, true), first, None).unwrap();
        }
        for reporter in [A, B] {
            let report = CounterReport { total: 401, tenure: 401, recent };
            table.apply_report(at_ms(900), &meter, (KEY, reporter, true), report, None).unwrap();
        }
        level(&table, &meter, 900)
    };
    assert_eq!(level_after_late_reports(2), 196.0);
    // All of the usage is recent.
    assert_eq!(level_after_late_reports(400), -500.0);
    // If other nodes drained the bucket, it was not full meanwhile, so every token counts.
    let (mut table, meter) = (table(), meter(1000.0, 200.0));
    let (mut a, mut b) = reporters();
    a.spend(&mut table, &meter, 0, 1);
    b.spend(&mut table, &meter, 900, 150);
    let report = CounterReport { total: 21, tenure: 21, recent: 1 };
    table.apply_report(at_ms(900), &meter, (KEY, A, true), report, None).unwrap();
    assert_eq!(level(&table, &meter, 900), 30.0);
}

/// A report of a million tokens puts the bucket into debt, but only by a bounded amount.
#[test]
fn negative_level_is_bounded() {
    let (mut table, meter) = (table(), meter(100.0, 20.0));
    let (mut a, mut b) = reporters();
    a.spend(&mut table, &meter, 0, 1);
    b.spend(&mut table, &meter, 0, 1);
    a.spend(&mut table, &meter, 1, 1_000_000);
    assert_eq!(level(&table, &meter, 1), -50.0);
}

/// A new owner lacks the key's history, so it briefly uses the lowest level (tokens left) that
/// any reporter has.
#[test]
fn new_table_adopts_lowest_reported_level_without_double_counting() {
    let (mut table, meter) = (table(), meter(0.001, 200.0));
    // The level on both reporters already includes 30 tokens from each.
    let mut report_and_get_level = |ms, reporter, total, recent, reporter_level| {
        let report = CounterReport { total, tenure: total, recent };
        table
            .apply_report(at_ms(ms), &meter, (KEY, reporter, true), report, reporter_level)
            .unwrap();
        level(&table, &meter, ms).round()
    };
    assert_eq!(report_and_get_level(0, A, 1000, 30, Some(90.0)), 90.0);
    assert_eq!(report_and_get_level(5, B, 1000, 30, Some(90.0)), 90.0);
    assert_eq!(report_and_get_level(10, A, 1010, 40, Some(80.0)), 80.0);
    // Adoption has ended, so a reporter's lower level is ignored.
    assert_eq!(report_and_get_level(500, B, 1005, 35, Some(5.0)), 75.0);
}

/// A new table takes its level from its reporters. Their levels already include each other's
/// usage, which must not be subtracted again.
#[test]
fn adoption_does_not_double_count_for_slow_limit() {
    let (mut table, meter) = (table(), meter(0.001, 10.0));
    // Two reporters alternate and receive levels from the owner. The backup receives their reports
    // out of order.
    let reports = [(B, 1, 8.0), (A, 1, 9.0), (B, 2, 6.0), (A, 2, 7.0)];
    for (reporter, total, reporter_level) in reports {
        let report = CounterReport { total, tenure: total, recent: total };
        table
            .apply_report(at_ms(0), &meter, (KEY, reporter, true), report, Some(reporter_level))
            .unwrap();
    }
    assert_eq!(level(&table, &meter, 0).round(), 6.0);
    (0..SWEEPS_PER_PASS).for_each(|_| table.sweep(at_ms(1000), &meter, 2));
    assert_eq!(level(&table, &meter, 1000).round(), 6.0);
}

#[test]
fn new_table_sums_reports_that_carry_no_level() {
    let (mut table, meter) = (table(), meter(0.001, 200.0));
    for node in 0..10 {
        let report = CounterReport { total: 15, tenure: 15, recent: 15 };
        table
            .apply_report(at_ms(node), &meter, (KEY, Reporter(node as u32), true), report, None)
            .unwrap();
    }
    assert_eq!(level(&table, &meter, 10).round(), 50.0);
}

/// A reporter is sent a new level once its last one is off by 5% of the burst (10 tokens), or
/// by 0.5% in strict mode. The returned flag means that a level is due but must wait for the 5
/// ms.
#[test]
fn view_off_by_5_percent_is_corrected_at_most_every_5_ms() {
    let (mut table, meter) = (table(), meter(1.0, 200.0));
    let (mut a, mut b) = reporters();
    let slot = a.spend(&mut table, &meter, 0, 1);
    table.level_message_for(at_ms(0), &meter, slot, A);
    b.spend(&mut table, &meter, 1, 9);
    table.level_message_for(at_ms(1), &meter, slot, B);
    assert_eq!(table.outdated_reporters(at_ms(1), &meter, slot, false), (vec![], false));
    b.spend(&mut table, &meter, 2, 10);
    table.level_message_for(at_ms(2), &meter, slot, B);
    assert_eq!(table.outdated_reporters(at_ms(2), &meter, slot, false), (vec![], true));
    assert_eq!(table.outdated_reporters(at_ms(5), &meter, slot, false), (vec![A], false));
    table.level_message_for(at_ms(5), &meter, slot, A);
    assert_eq!(table.outdated_reporters(at_ms(20), &meter, slot, false), (vec![], false));
    b.spend(&mut table, &meter, 20, 2);
    table.level_message_for(at_ms(20), &meter, slot, B);
    assert_eq!(table.outdated_reporters(at_ms(30), &meter, slot, false), (vec![], false));
    assert_eq!(table.outdated_reporters(at_ms(30), &meter, slot, true), (vec![A], false));
    // A reporter that fell silent gets no level.
    assert_eq!(table.outdated_reporters(at_ms(3000), &meter, slot, true).0, []);
}

#[test]
fn unsubscribed_reporter_gets_no_level() {
    let (mut table, meter) = (table(), meter(1.0, 200.0));
    let (mut a, _) = reporters();
    let slot = a.spend(&mut table, &meter, 0, 100);
    let report = CounterReport { total: 1, tenure: 1, recent: 1 };
    table.apply_report(at_ms(0), &meter, (KEY, B, false), report, None).unwrap();
    assert!(!table.outdated_reporters(at_ms(100), &meter, slot, true).0.contains(&B));
}

/// Three tokens are assumed used, but the node reports only two. The third is refunded after the
/// node has been silent for more than a second.
#[test]
fn unused_granted_token_is_refunded() {
    let (mut table, meter) = (table(), meter(0.001, 5.0));
    let report = |total| CounterReport { total, tenure: total, recent: total };
    table.count_admissions((at_ms(0), at_ms(0)), &meter, (KEY, A), (3, 3)).unwrap();
    // The third token is not refunded yet, since a request may still be in flight.
    table.apply_report(at_ms(500), &meter, (KEY, A, true), report(2), None).unwrap();
    assert_eq!(level(&table, &meter, 500).round(), 2.0);
    for _ in 0..2 {
        table.apply_report(at_ms(2000), &meter, (KEY, A, true), report(2), None).unwrap();
        assert_eq!(level(&table, &meter, 2000).round(), 3.0);
    }
    table.apply_report(at_ms(2500), &meter, (KEY, A, true), report(3), None).unwrap();
    assert_eq!(level(&table, &meter, 2500).round(), 2.0);
}

#[test]
fn low_level_warning_is_sent_once_per_second() {
    let (mut table, meter) = (table(), meter(1.0, 200.0));
    let (mut a, _) = reporters();
    let slot = a.spend(&mut table, &meter, 0, 90);
    assert_eq!(table.check_low_level(at_ms(0), &meter, slot), LowLevelCheck::NotLow);
    a.spend(&mut table, &meter, 5, 20);
    let LowLevelCheck::Warn { key, level, reporters: reporting } =
        table.check_low_level(at_ms(5), &meter, slot)
    else {
        panic!("expected a low-level warning")
    };
    assert_eq!((key, level.round(), reporting), (KEY, 90.0, vec![A]));
    assert_eq!(table.check_low_level(at_ms(900), &meter, slot), LowLevelCheck::AlreadyWarned);
    assert!(matches!(table.check_low_level(at_ms(1010), &meter, slot), LowLevelCheck::Warn { .. }));
}

#[test]
fn idle_full_keys_are_removed_and_rows_are_reused() {
    let (mut table, meter) = (table(), meter(1000.0, 10.0));
    let report = CounterReport { total: 5, tenure: 5, recent: 5 };
    for round in 0..100u64 {
        for key in 1..=40 {
            table.apply_report(
                at_ms(round * 20_000),
                &meter,
                (KeyHash(key), A, true),
                report,
                None,
            );
        }
        assert!(table.counts().0 <= 40);
        (0..SWEEPS_PER_PASS).for_each(|_| table.sweep(at_ms(round * 20_000 + 15_000), &meter, 2));
        assert_eq!(table.counts(), (0, 0));
    }
    assert!(table.memory_usage() < 10_000, "{} B", table.memory_usage());
}

#[test]
fn paused_reporter_is_not_double_counted_when_it_resumes() {
    // The limit is ten per day. The reporter uses five tokens and then pauses.
    let (mut table, meter) = (table(), meter(10.0 / 86_400.0, 10.0));
    let (mut a, _) = reporters();
    a.spend(&mut table, &meter, 0, 5);
    for minute in 1..240 {
        (0..SWEEPS_PER_PASS).for_each(|_| table.sweep(at_ms(minute * 60_000), &meter, 2));
    }
    let resumed_ms = 240 * 60_000;
    a.total += 5;
    let report = a.report(9);
    table.apply_report(at_ms(resumed_ms), &meter, (KEY, A, true), report, Some(1.7)).unwrap();
    // Four hours refilled almost two tokens.
    assert!((level(&table, &meter, resumed_ms) - 10.0 / 6.0).abs() < 0.01);
    // A day later, the key and its row are gone.
    (0..SWEEPS_PER_PASS).for_each(|_| table.sweep(at_ms(resumed_ms + 86_400_000), &meter, 2));
    assert_eq!((table.counts(), table.reporters().count()), ((0, 0), 0));
}

/// A restarted node reports under a new boot ID, so its old row is never updated again.
#[test]
fn silent_reporter_is_kept_until_bucket_refills() {
    let (mut table, meter) = (table(), meter(10.0 / 86_400.0, 10.0));
    let (mut a, mut b) = reporters();
    a.spend(&mut table, &meter, 0, 5);
    b.spend(&mut table, &meter, 0, 2);
    let mut sweep = |minute: u64| {
        (0..SWEEPS_PER_PASS).for_each(|_| table.sweep(at_ms(minute * 60_000), &meter, 2));
        (Vec::from_iter(table.reporters()), table.counts().0)
    };
    assert_eq!(sweep(600), (vec![A, B], 1));
    assert_eq!(sweep(1440), (vec![], 0));
}

/// A node that has forgotten a key reports it with a total of 0.
#[test]
fn reporter_that_forgot_key_gets_no_refund() {
    let (mut table, meter) = (table(), meter(0.001, 10.0));
    let (mut a, _) = reporters();
    a.spend(&mut table, &meter, 0, 6);
    let empty_report = CounterReport { total: 0, tenure: 0, recent: 0 };
    table.apply_report(at_ms(5000), &meter, (KEY, A, true), empty_report, None).unwrap();
    assert_eq!(level(&table, &meter, 5000).round(), 4.0);
}

#[test]
fn fixed_window_usage_is_kept_until_window_ends() {
    let limit = std::num::NonZeroU32::new(10).unwrap();
    let window = Duration::from_secs(86_400);
    let meter = Meter::new(Algorithm::FixedWindow { limit, window }, 0);
    let (mut table, (mut a, _)) = (table(), reporters());
    a.spend(&mut table, &meter, 0, 5);
    (0..SWEEPS_PER_PASS).for_each(|_| table.sweep(at_ms(3_600_000), &meter, 2));
    a.total += 1;
    table.apply_report(at_ms(3_600_000), &meter, (KEY, A, true), a.report(6), None).unwrap();
    assert_eq!(level(&table, &meter, 3_600_000), 4.0);
    (0..SWEEPS_PER_PASS).for_each(|_| table.sweep(at_ms(86_400_000), &meter, 2));
    assert_eq!(table.counts(), (0, 0));
}

#[test]
fn recent_usage_is_capped_by_tokens_missing_from_bucket() {
    let (mut table, meter) = (table(), meter(1.0, 100.0));
    // `tenure` counts the tokens spent since the reporter began to track the key. The reporter
    // spent 50 of those 70 recently, but its bucket has refilled to 99 of 100 tokens. The owner
    // debits only the 1 missing token, so its level is also 99.
    let report = CounterReport { total: 70, tenure: 70, recent: 50 };
    table.apply_report(at_ms(0), &meter, (KEY, A, true), report, Some(99.0)).unwrap();
    assert_eq!(level(&table, &meter, 0), 99.0);
}

#[test]
fn key_flood_keeps_exhausted_keys_and_bounded_memory() {
    let (mut table, meter) = (OwnerTable::new(1024, 1, INTERVAL), meter(1.0, 100.0));
    let used_up = CounterReport { total: 100, tenure: 100, recent: 100 };
    for key in 1..=100 {
        table.apply_report(at_ms(0), &meter, (KeyHash(key), A, true), used_up, None).unwrap();
    }
    let single_token = CounterReport { total: 1, tenure: 1, recent: 1 };
    for key in 1000..200_000 {
        table.apply_report(at_ms(key / 1000), &meter, (KeyHash(key), B, true), single_token, None);
    }
    for key in 1..=100 {
        assert!(table.level_of(at_ms(200), &meter, KeyHash(key)).unwrap() < 2.0);
    }
    assert!(table.counts().0 <= 1024);
    assert!(
        table.memory_usage()
            <= 1024 * (size_of::<KeyEntry>() + ROWS_PER_KEY * size_of::<Row>() + 64)
    );
}

#[test]
fn key_takes_64_bytes_and_table_grows_on_demand() {
    assert_eq!(size_of::<KeyEntry>() + size_of::<Row>(), 64);
    let (mut table, meter) = (OwnerTable::new(1 << 16, 1, INTERVAL), meter(0.1, 100.0));
    assert!(table.memory_usage() < 4096, "{} B", table.memory_usage());
    let report = CounterReport { total: 5, tenure: 5, recent: 5 };
    for key in 1..=10_000 {
        table.apply_report(at_ms(0), &meter, (KeyHash(key), A, true), report, None).unwrap();
    }
    assert_eq!((table.counts(), table.untracked), ((10_000, 10_000), 0));
    assert!((1..=10_000).all(|key| {
        table.level_of(at_ms(0), &meter, KeyHash(key)).is_some_and(|level| level == 95.0)
    }));
    // Shrinking the table keeps the emptiest buckets.
    table.apply_report(
        at_ms(0),
        &meter,
        (KEY, B, true),
        CounterReport { total: 50, tenure: 50, recent: 50 },
        None,
    );
    table.set_capacity(1000);
    assert!((500..=1000).contains(&table.counts().0), "{:?}", table.counts());
    assert_eq!(level(&table, &meter, 0), 45.0);
}

#[test]
fn new_owner_continues_from_merged_copy() {
    let meter = meter(0.001, 100.0);
    let (mut old, mut new) = (table(), table());
    let (mut a, mut b) = reporters();
    a.spend(&mut old, &meter, 0, 20);
    b.spend(&mut old, &meter, 0, 30);
    let copies = [old.copy_of(at_ms(0), &meter, KEY).unwrap()];
    assert_eq!(copies[0].totals.len(), 2);
    // One reporter sends more usage to the new owner before the copy arrives.
    a.spend(&mut new, &meter, 0, 5);
    for _ in 0..3 {
        new.merge_copy(at_ms(0), &meter, &copies[0]).unwrap();
        assert_eq!(level(&new, &meter, 0).round(), 45.0);
    }
    b.spend(&mut new, &meter, 5, 1);
    assert_eq!(level(&new, &meter, 5).round(), 44.0);
    // An old copy changes nothing, and a bucket that refills soon is not copied.
    new.merge_copy(at_ms(5), &meter, &copies[0]).unwrap();
    assert_eq!(level(&new, &meter, 5).round(), 44.0);
    let (mut fast_table, meter) = (table(), self::meter(1000.0, 100.0));
    TestReporter { reporter: A, total: 0 }.spend(&mut fast_table, &meter, 0, 90);
    assert_eq!(
        fast_table.keys_in_use(at_ms(0), &meter, 0..1000, Duration::from_secs(1)).count(),
        0
    );
}

/// Both tables know A's first 10 admissions. One then sees 20 more by A, and the other 25 by B.
/// Repeated merges leave 100 - 55 tokens in both.
#[test]
fn merge_adds_usage_from_both_sides_of_partition() {
    let meter = meter(0.001, 100.0);
    let (mut left, mut right) = (table(), table());
    let admit = |table: &mut OwnerTable, reporter, total, fresh| {
        table.count_admissions((at_ms(0), at_ms(0)), &meter, (KEY, reporter), (total, fresh));
    };
    admit(&mut left, A, 10, 10);
    admit(&mut right, A, 10, 10);
    admit(&mut left, A, 30, 20);
    admit(&mut right, B, 25, 25);
    for _ in 0..3 {
        right.merge_copy(at_ms(0), &meter, &left.copy_of(at_ms(0), &meter, KEY).unwrap());
        left.merge_copy(at_ms(0), &meter, &right.copy_of(at_ms(0), &meter, KEY).unwrap());
        assert_eq!([&left, &right].map(|side| level(side, &meter, 0).round()), [45.0; 2]);
    }
}

/// A node that is cut off adopts its cache, and is then upgraded from reporter `A` to `B`.
#[test]
fn attributed_cache_keeps_the_admissions_from_before_a_partition() {
    let (now, meter, peers) = (at_ms(0), meter(0.001, 100.0), Reporter(3));
    let admit = |table: &mut OwnerTable, reporter, counts| {
        table.count_admissions((now, now), &meter, (KEY, reporter), counts);
    };
    let (mut owner, mut isolated) = (table(), table());
    admit(&mut owner, A, (4, 4));
    admit(&mut owner, peers, (32, 32));
    isolated.merge_copy(now, &meter, &KeyCopy { key: KEY, used: 12.0, totals: Vec::new() });
    admit(&mut isolated, A, (5, 1));
    isolated.attribute_usage(now, &meter, (KEY, A), 5);
    assert_eq!(level(&isolated, &meter, 0).round(), 100.0 - 13.0);
    admit(&mut isolated, B, (10, 10));
    // After the partition, the next claim arrives before the copy.
    admit(&mut owner, B, (11, 1));
    owner.merge_copy(now, &meter, &isolated.copy_of(now, &meter, KEY).unwrap());
    assert_eq!(level(&owner, &meter, 0).round(), 100.0 - 48.0);
}

#[test]
fn cached_usage_is_not_added_to_copies_of_the_same_usage() {
    let (mut table, meter) = (table(), meter(0.001, 100.0));
    for (used, totals) in [(48.0, vec![]), (12.0, vec![(A, 12, 12.0)]), (48.0, vec![(A, 48, 48.0)])]
    {
        table.merge_copy(at_ms(0), &meter, &KeyCopy { key: KEY, used, totals });
        assert_eq!(level(&table, &meter, 0).round(), 52.0);
    }
}

/// A limit with `key: rule` has a table for one key. Each restart restores that key from a copy,
/// and the nodes then report under new boot IDs.
#[test]
fn single_key_table_counts_each_report_once_across_restarts() {
    let (now, meter) = (at_ms(0), meter(0.001, 500.0));
    let report = CounterReport { total: 10, tenure: 10, recent: 10 };
    for nodes in [3u32, 10] {
        let mut saved = KeyCopy { key: KEY, used: 0.0, totals: Vec::new() };
        for boot in 0..4 {
            let mut table = OwnerTable::new(1, 1, INTERVAL);
            table.merge_copy(now, &meter, &saved).unwrap();
            for reporter in (boot * nodes..(boot + 1) * nodes).map(Reporter) {
                let source = (KEY, reporter, true);
                let slot = table.apply_report(now, &meter, source, report, None).unwrap();
                assert!(table.level_message_for(now, &meter, slot, reporter).is_some());
                // The response is lost, so the node resends its report.
                table.apply_report(now, &meter, source, report, None).unwrap();
            }
            saved = table.copy_of(now, &meter, KEY).unwrap();
            assert_eq!(saved.used.round(), f64::from(10 * nodes * (boot + 1)));
        }
    }
}

/// Other keys leave room for 32 rows. The other 8 reporters get no row, but their tokens are
/// debited.
#[test]
fn report_without_free_row_debits_recent_usage() {
    let keys = MIN_ROW_CAPACITY / 32;
    let (mut table, meter) = (OwnerTable::new(keys, 1, INTERVAL), meter(0.001, 1000.0));
    let report = CounterReport { total: 10, tenure: 10, recent: 10 };
    for key in (100..).map(KeyHash).take(keys - 1) {
        for reporter in (0..32).map(Reporter) {
            table.apply_report(at_ms(0), &meter, (key, reporter, true), report, None).unwrap();
        }
    }
    for node in 0..40 {
        table.apply_report(at_ms(0), &meter, (KEY, Reporter(node), true), report, None).unwrap();
    }
    assert_eq!(table.counts(), (keys, MIN_ROW_CAPACITY));
    assert_eq!(table.untracked, 8);
    assert_eq!(level(&table, &meter, 0).round(), 600.0);
}

proptest! {
    #[test]
    fn level_stays_bounded_for_arbitrary_reports(
        reports in vec((0..5u32, any::<u32>(), any::<u32>(), any::<u32>(),
            proptest::option::of(any::<f32>()), 0..400u64), 1..100)
    ) {
        let (mut table, meter) = (table(), meter(1000.0, 200.0));
        let mut ms = 0;
        for (node, total, tenure, recent, reporter_level, delay_ms) in reports {
            ms += delay_ms;
            let report = CounterReport { total, tenure, recent };
            let slot =
                table.apply_report(at_ms(ms), &meter, (KEY, Reporter(node), true), report, reporter_level).unwrap();
            let level = level(&table, &meter, ms);
            prop_assert!(level <= 200.0 && level.is_finite());
            let report = table.level_message_for(at_ms(ms), &meter, slot, Reporter(node)).unwrap();
            prop_assert!(report.level.is_finite() && report.remote_rate.is_finite());
            table.outdated_reporters(at_ms(ms), &meter, slot, true);
            table.sweep(at_ms(ms), &meter, 2);
        }
    }
}
