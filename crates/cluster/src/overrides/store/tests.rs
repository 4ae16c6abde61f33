use proptest::collection::vec;
use proptest::prelude::*;
use tidegate_base::common::time::now;
use tidegate_base::common::{BootId, NodeId, RuleName};

use super::super::entry::BackendRef;
use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const UNIX_MS: u64 = 1_800_000_000_000;

fn store(writer: u64) -> OverrideStore {
    let actor = Actor { node: NodeId(writer), boot: BootId::new(0) };
    OverrideStore::new(actor, &NodeName::from(format!("n{writer}").as_str()))
}

fn client(text: &str) -> OverrideKey {
    OverrideKey::Client(text.parse().unwrap())
}

fn target(host: u8) -> BackendRef {
    let backend = format!("10.0.0.{host}:80").parse().unwrap();
    BackendRef { rule: RuleName::from("web"), backend }
}

const BAN: OverrideValue = OverrideValue::Ban { close_connections: false };

#[test]
fn ban_applies_until_expired_or_lifted() {
    let start = now();
    let mut store = store(1);
    let (temporary, permanent) = (client("10.0.0.1/32"), client("10.0.0.2/32"));
    store.issue(start, UNIX_MS, &temporary, BAN, Some(HOUR)).unwrap();
    store.issue(start, UNIX_MS, &permanent, BAN, None).unwrap();
    assert!(store.active(&temporary, start).is_some());
    assert_eq!(store.sweep(start), Some(start + HOUR));
    assert!(store.active(&temporary, start + HOUR).is_none());
    assert!(store.active(&permanent, start + 1000 * HOUR).is_some());
    store.issue(start, UNIX_MS, &permanent, OverrideValue::Lifted, None).unwrap();
    assert!(store.active(&permanent, start).is_none());
}

#[test]
fn inactive_overrides_are_retained_then_removed() {
    let start = now();
    let mut store = store(1);
    store.issue(start, UNIX_MS, &client("10.0.0.1/32"), BAN, Some(HOUR)).unwrap();
    store.issue(start, UNIX_MS, &client("10.0.0.2/32"), OverrideValue::Lifted, None).unwrap();
    store.sweep(start + HOUR);
    assert_eq!(store.digest().count, 2);
    store.sweep(start + HOUR + EXPIRED_BAN_RETENTION);
    assert_eq!(store.digest().count, 1);
    store.sweep(start + TOMBSTONE_RETENTION);
    assert_eq!(store.digest(), Digest::default());
    assert_eq!(store.sums(), OverrideStore::empty_sums());
}

/// A node that was offline while a ban was shortened and expired must not restore the long ban.
#[test]
fn shortened_ban_is_retained_as_long_as_original() {
    let start = now();
    let (mut local, mut offline) = (store(1), store(2));
    local.issue(start, UNIX_MS, &client("10.0.0.1/32"), BAN, None).unwrap();
    for row in local.rows(start) {
        assert!(offline.merge(start, &row));
    }
    local.issue(start, UNIX_MS, &client("10.0.0.1/32"), BAN, Some(HOUR)).unwrap();
    let later = start + HOUR + 2 * EXPIRED_BAN_RETENTION;
    local.sweep(later);
    for row in offline.rows(later) {
        assert!(!local.merge(later, &row), "{row:?} came back");
    }
}

#[test]
fn ban_keeps_remaining_time_across_unsynchronized_clocks() {
    let start = now();
    let mut first = store(1);
    first.issue(start, UNIX_MS, &client("10.0.0.1/32"), BAN, Some(HOUR)).unwrap();
    let later = start + HOUR / 2;
    let row = first.row(later, &client("10.0.0.1/32")).unwrap();
    assert_eq!(row.stamp().left_ms, Some(1_800_000));
    // The other node's clock may have any value.
    let other_clock = start + 1000 * HOUR;
    let mut second = store(2);
    assert!(second.merge(other_clock, &row));
    let entry = second.active(&client("10.0.0.1/32"), other_clock).unwrap();
    assert_eq!(entry.expires_at, Some(other_clock + HOUR / 2));
    assert_eq!(&*entry.issued_by.0, "n1");
}

/// A node whose clock is behind can still lift a ban from a node whose clock is ahead.
#[test]
fn new_override_wins_despite_clock_skew() {
    let start = now();
    let (mut ahead, mut behind) = (store(9), store(1));
    let key = client("10.0.0.1/32");
    ahead.issue(start, UNIX_MS + 5_000_000, &key, BAN, None).unwrap();
    assert!(behind.merge(start, &ahead.row(start, &key).unwrap()));
    behind.issue(start, UNIX_MS, &key, OverrideValue::Lifted, None).unwrap();
    assert!(ahead.merge(start, &behind.row(start, &key).unwrap()));
    assert!(ahead.active(&key, start).is_none());
}

#[test]
fn full_table_evicts_inactive_entries_then_rejects() {
    let start = now();
    let mut store = store(1);
    let nth =
        |n: usize| OverrideKey::Client(std::net::IpAddr::from((n as u32).to_be_bytes()).into());
    // Lift 1% of the bans.
    for n in 0..MAX_BANS {
        let value = if n % 100 == 0 { OverrideValue::Lifted } else { BAN };
        store.issue(start, UNIX_MS, &nth(n), value, None).unwrap();
    }
    let mut next_index = MAX_BANS;
    while store.issue(start, UNIX_MS, &nth(next_index), BAN, None).is_ok() {
        next_index += 1;
    }
    assert_eq!(next_index - MAX_BANS, MAX_BANS.div_ceil(100));
    assert_eq!(store.rejected(), 1);
    // Stored bans can still be changed, and backend overrides have a separate table.
    store.issue(start, UNIX_MS, &nth(1), OverrideValue::Lifted, None).unwrap();
    // Lifting a ban or letting it expire frees room.
    store.issue(start, UNIX_MS, &nth(next_index), BAN, Some(Duration::from_secs(60))).unwrap();
    store.issue(start, UNIX_MS, &nth(next_index + 1), BAN, None).unwrap_err();
    let later = start + Duration::from_secs(59);
    store.issue(later, UNIX_MS, &nth(next_index + 1), BAN, None).unwrap_err();
    let later = start + Duration::from_secs(61);
    store.issue(later, UNIX_MS, &nth(next_index + 1), BAN, None).unwrap();
    let drain = OverrideKey::Drain(target(1));
    store
        .issue(
            start,
            UNIX_MS,
            &drain,
            OverrideValue::Drain { fingerprint: 1, close_connections: false },
            None,
        )
        .unwrap();
    // The sums do not depend on the order of insertion.
    let mut other = self::store(2);
    let mut rows = store.rows(start);
    rows.reverse();
    rows.iter().for_each(|row| assert!(other.merge(start, row)));
    assert_eq!((other.digest(), other.sums()), (store.digest(), store.sums()));
}

#[test]
fn stores_converge_by_pulling_differing_buckets() {
    let start = now();
    let (mut source, mut other) = (store(1), store(2));
    for n in 0..5000u32 {
        let key = OverrideKey::Client(std::net::IpAddr::from(n.to_be_bytes()).into());
        source.issue(start, UNIX_MS, &key, BAN, None).unwrap();
        if n % 2 == 0 {
            other.merge(start, &source.row(start, &key).unwrap());
        }
    }
    let mut pulls = 0;
    while source.digest() != other.digest() {
        pulls += 1;
        assert!(pulls < 20, "{:?} {:?}", source.digest(), other.digest());
        let rows = source.rows_differing(start, &other.sums(), 800);
        for row in &rows {
            other.merge(start, row);
        }
    }
    assert!(source.rows_differing(start, &other.sums(), 800).is_empty());
    // Sums of another length give no rows.
    assert!(source.rows_differing(start, &[1, 2, 3], 800).is_empty());
    println!("{pulls} pulls");
}

/// The plain row of a closing drain may arrive before the closing row.
#[test]
fn closing_drain_wins_over_its_plain_row_in_any_order() {
    let (start, key) = (now(), OverrideKey::Drain(target(1)));
    let mut writer = store(1);
    let closing_drain = OverrideValue::Drain { fingerprint: 7, close_connections: true };
    writer.issue(start, UNIX_MS, &key, closing_drain, None).unwrap();
    let closing_row = writer.row(start, &key).unwrap();
    let OverrideRow::CutDrain(row) = closing_row.clone() else { panic!("{closing_row:?}") };
    let plain = OverrideRow::Drain(row);
    for (rows, expected_merges) in [([&plain, &closing_row], 2), ([&closing_row, &plain], 1)] {
        let mut other = store(2);
        assert_eq!(rows.into_iter().filter(|row| other.merge(start, row)).count(), expected_merges);
        assert!(!other.merge(start, &closing_row), "the row was already merged");
        assert_eq!(other.active(&key, start).unwrap().value, closing_drain);
        assert_eq!((other.digest(), other.sums()), (writer.digest(), writer.sums()));
    }
    // A later drain that keeps connections open is a separate write.
    let graceful_drain = OverrideValue::Drain { fingerprint: 7, close_connections: false };
    writer.issue(start, UNIX_MS, &key, graceful_drain, None).unwrap();
    assert!(!writer.merge(start, &closing_row));
    assert_eq!(writer.active(&key, start).unwrap().value, graceful_drain);
}

#[test]
fn rejects_invalid_rows() {
    let start = now();
    let mut store = store(1);
    store.issue(start, UNIX_MS, &client("10.0.0.0/8"), BAN, Some(HOUR)).unwrap();
    store
        .issue(
            start,
            UNIX_MS,
            &OverrideKey::Drain(target(1)),
            OverrideValue::Drain { fingerprint: 1, close_connections: false },
            None,
        )
        .unwrap();
    let rows = store.rows(start);
    let corruptions: [fn(&mut OverrideRow); 6] = [
        |row| row.stamp_mut().version = u64::MAX,
        |row| row.stamp_mut().left_ms = Some(u64::MAX),
        |row| row.stamp_mut().keep_ms = Some(u64::MAX),
        |row| row.stamp_mut().by = "\x1b[2J".to_owned(),
        |row| row.stamp_mut().by = "n".repeat(1000),
        |row| match row {
            OverrideRow::Ban(ban) => ban.client = "10.0.0.0/64".to_owned(),
            OverrideRow::Drain(drain) | OverrideRow::CutDrain(drain) => {
                drain.backend = "nowhere".to_owned();
            }
            OverrideRow::Backend(_) => {}
        },
    ];
    let mut other = self::store(2);
    for row in &rows {
        for corrupt in corruptions {
            let mut row = row.clone();
            corrupt(&mut row);
            assert!(!other.merge(start, &row), "{row:?}");
        }
        assert!(other.merge(start, row));
    }
}

/// A test write: the node, the key, the value and the time.
type Write = (u8, u8, u8, u64);

fn writes() -> impl Strategy<Value = Vec<Write>> {
    vec((0..3u8, 0..4u8, 0..5u8, 0..3u64), 1..24)
}

fn key(index: u8) -> OverrideKey {
    match index {
        0 => client("10.0.0.1/32"),
        1 => client("2001:db8::/32"),
        2 => OverrideKey::Drain(target(1)),
        _ => OverrideKey::Backend(target(1)),
    }
}

/// Picks one of the values that are valid for `key`, based on `index`.
fn value(key: &OverrideKey, index: u8) -> OverrideValue {
    let values = [
        OverrideValue::Lifted,
        OverrideValue::Ban { close_connections: index.is_multiple_of(2) },
        OverrideValue::Drain { fingerprint: 5, close_connections: index.is_multiple_of(2) },
        OverrideValue::Add { weight: index.into() },
        OverrideValue::Weight { weight: index.into(), fingerprint: 5 },
        OverrideValue::Remove { fingerprint: 5 },
    ];
    let valid: Vec<OverrideValue> =
        values.into_iter().filter(|value| key.accepts(*value)).collect();
    valid[usize::from(index) % valid.len()]
}

/// Returns each override's key, value and whether it is active, sorted by key.
fn snapshot(store: &OverrideStore, now: Instant) -> Vec<(String, OverrideValue, bool)> {
    let mut all: Vec<_> = store
        .iter()
        .map(|(key, known)| (key.to_string(), known.value.value, known.value.is_active(now)))
        .collect();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    all
}

proptest! {
    /// All nodes converge on the same overrides, regardless of the writers, the write times, and
    /// the order and number of deliveries.
    #[test]
    fn conflicting_overrides_converge_on_all_nodes(
        writes in writes(),
        exchange in vec((0..3usize, 0..3usize), 0..12),
    ) {
        let start = now();
        let mut stores = [store(1), store(2), store(3)];
        let mut exchange = exchange.into_iter();
        for (node, index, value_index, ms) in writes {
            let (node, key) = (usize::from(node), key(index));
            let value = value(&key, value_index);
            stores[node].issue(start, UNIX_MS + ms, &key, value, None).unwrap();
            if let Some((from, to)) = exchange.next() {
                let rows = stores[from].rows(start);
                for row in &rows {
                    stores[to].merge(start, row);
                }
            }
        }
        for _ in 0..2 {
            for (from, to) in [(0, 1), (2, 1), (1, 0), (1, 2), (0, 2)] {
                let rows = stores[from].rows(start);
                // Merging the rows again in reverse order changes nothing.
                for row in rows.iter().chain(rows.iter().rev()) {
                    stores[to].merge(start, row);
                }
            }
        }
        let [first, second, third] = &stores;
        prop_assert_eq!(snapshot(first, start), snapshot(second, start));
        prop_assert_eq!(snapshot(first, start), snapshot(third, start));
        prop_assert_eq!((first.digest(), first.sums()), (second.digest(), second.sums()));
        prop_assert_eq!(first.digest(), third.digest());
    }
}
