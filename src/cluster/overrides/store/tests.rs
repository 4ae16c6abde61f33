use proptest::collection::vec;
use proptest::prelude::*;

use super::super::entry::BackendRef;
use super::*;
use crate::base::time::now;
use crate::base::{BootId, NodeId, RuleName};

const HOUR: Duration = Duration::from_secs(3600);
const NOON: u64 = 1_800_000_000_000;

fn store(writer: u64) -> OverrideStore {
    let actor = Actor { node: NodeId(writer), boot: BootId::new(0) };
    OverrideStore::new(actor, &NodeName::from(format!("n{writer}").as_str()))
}

fn client(text: &str) -> OverrideKey {
    OverrideKey::Client(text.parse().unwrap())
}

fn target(at: u8) -> BackendRef {
    let backend = format!("10.0.0.{at}:80").parse().unwrap();
    BackendRef { rule: RuleName::from("web"), backend }
}

const BAN: OverrideValue = OverrideValue::Ban { cut: false };

#[test]
fn a_ban_holds_until_its_time_is_over_or_it_is_lifted() {
    let start = now();
    let mut store = store(1);
    let (for_an_hour, lasting) = (client("10.0.0.1/32"), client("10.0.0.2/32"));
    store.issue(start, NOON, &for_an_hour, BAN, Some(HOUR)).unwrap();
    store.issue(start, NOON, &lasting, BAN, None).unwrap();
    assert!(store.active(&for_an_hour, start).is_some());
    assert_eq!(store.sweep(start), Some(start + HOUR));
    assert!(store.active(&for_an_hour, start + HOUR).is_none());
    assert!(store.active(&lasting, start + 1000 * HOUR).is_some());
    store.issue(start, NOON, &lasting, OverrideValue::Lifted, None).unwrap();
    assert!(store.active(&lasting, start).is_none());
}

#[test]
fn what_is_over_is_remembered_for_a_while_and_then_forgotten() {
    let start = now();
    let mut store = store(1);
    store.issue(start, NOON, &client("10.0.0.1/32"), BAN, Some(HOUR)).unwrap();
    store.issue(start, NOON, &client("10.0.0.2/32"), OverrideValue::Lifted, None).unwrap();
    store.sweep(start + HOUR);
    assert_eq!(store.digest().count, 2);
    store.sweep(start + HOUR + ENDED_BAN_KEPT);
    assert_eq!(store.digest().count, 1);
    store.sweep(start + MEMORY);
    assert_eq!(store.digest(), Digest::default());
    assert_eq!(store.sums(), OverrideStore::no_sums());
}

/// A node that was offline while a ban was shortened and expired must not restore the long ban.
#[test]
fn a_shorter_ban_is_remembered_as_long_as_the_one_it_replaced() {
    let start = now();
    let (mut here, mut away) = (store(1), store(2));
    here.issue(start, NOON, &client("10.0.0.1/32"), BAN, None).unwrap();
    for row in here.rows(start) {
        assert!(away.merge(start, &row));
    }
    here.issue(start, NOON, &client("10.0.0.1/32"), BAN, Some(HOUR)).unwrap();
    let later = start + HOUR + 2 * ENDED_BAN_KEPT;
    here.sweep(later);
    for row in away.rows(later) {
        assert!(!here.merge(later, &row), "{row:?} came back");
    }
}

#[test]
fn a_ban_keeps_its_time_from_node_to_node_without_a_common_clock() {
    let start = now();
    let mut first = store(1);
    first.issue(start, NOON, &client("10.0.0.1/32"), BAN, Some(HOUR)).unwrap();
    let later = start + HOUR / 2;
    let row = first.row(later, &client("10.0.0.1/32")).unwrap();
    assert_eq!(row.stamp().left_ms, Some(1_800_000));
    // The other node's clock may have any value.
    let elsewhere = start + 1000 * HOUR;
    let mut second = store(2);
    assert!(second.merge(elsewhere, &row));
    let entry = second.active(&client("10.0.0.1/32"), elsewhere).unwrap();
    assert_eq!(entry.ends, Some(elsewhere + HOUR / 2));
    assert_eq!(&*entry.by.0, "n1");
}

#[test]
fn an_override_replaces_the_known_one_whatever_the_clocks_show() {
    let start = now();
    let (mut ahead, mut behind) = (store(9), store(1));
    let key = client("10.0.0.1/32");
    ahead.issue(start, NOON + 5_000_000, &key, BAN, None).unwrap();
    assert!(behind.merge(start, &ahead.row(start, &key).unwrap()));
    behind.issue(start, NOON, &key, OverrideValue::Lifted, None).unwrap();
    assert!(ahead.merge(start, &behind.row(start, &key).unwrap()));
    assert!(ahead.active(&key, start).is_none());
}

#[test]
fn a_full_table_refuses_and_what_is_over_makes_room() {
    let start = now();
    let mut store = store(1);
    let nth =
        |n: usize| OverrideKey::Client(std::net::IpAddr::from((n as u32).to_be_bytes()).into());
    // Lift 1% of the bans.
    for n in 0..MOST_BANS {
        let value = if n % 100 == 0 { OverrideValue::Lifted } else { BAN };
        store.issue(start, NOON, &nth(n), value, None).unwrap();
    }
    let mut more = MOST_BANS;
    while store.issue(start, NOON, &nth(more), BAN, None).is_ok() {
        more += 1;
    }
    assert_eq!(more - MOST_BANS, MOST_BANS.div_ceil(100));
    assert_eq!(store.refused(), 1);
    // Stored bans can still be changed, and backend overrides have a separate table.
    store.issue(start, NOON, &nth(1), OverrideValue::Lifted, None).unwrap();
    // Lifting a ban or letting it expire frees room.
    store.issue(start, NOON, &nth(more), BAN, Some(Duration::from_secs(60))).unwrap();
    store.issue(start, NOON, &nth(more + 1), BAN, None).unwrap_err();
    let later = start + Duration::from_secs(59);
    store.issue(later, NOON, &nth(more + 1), BAN, None).unwrap_err();
    let later = start + Duration::from_secs(61);
    store.issue(later, NOON, &nth(more + 1), BAN, None).unwrap();
    let drain = OverrideKey::Drain(target(1));
    store
        .issue(start, NOON, &drain, OverrideValue::Drain { fingerprint: 1, cut: false }, None)
        .unwrap();
    // The sums do not depend on the order of insertion.
    let mut other = self::store(2);
    let mut rows = store.rows(start);
    rows.reverse();
    rows.iter().for_each(|row| assert!(other.merge(start, row)));
    assert_eq!((other.digest(), other.sums()), (store.digest(), store.sums()));
}

#[test]
fn two_nodes_become_equal_by_the_parts_that_differ() {
    let start = now();
    let (mut one, mut other) = (store(1), store(2));
    for n in 0..5000u32 {
        let key = OverrideKey::Client(std::net::IpAddr::from(n.to_be_bytes()).into());
        one.issue(start, NOON, &key, BAN, None).unwrap();
        if n % 2 == 0 {
            other.merge(start, &one.row(start, &key).unwrap());
        }
    }
    let mut pulls = 0;
    while one.digest() != other.digest() {
        pulls += 1;
        assert!(pulls < 20, "{:?} {:?}", one.digest(), other.digest());
        let rows = one.rows_differing(start, &other.sums(), 800);
        for row in &rows {
            other.merge(start, row);
        }
    }
    assert!(one.rows_differing(start, &other.sums(), 800).is_empty());
    // Sums of another length give no rows.
    assert!(one.rows_differing(start, &[1, 2, 3], 800).is_empty());
    println!("{pulls} pulls");
}

/// Version 0.1.0 forwards only the plain drain row, which may arrive before the closing row.
#[test]
fn a_drain_learns_that_it_cuts_and_never_forgets_it() {
    let (start, key) = (now(), OverrideKey::Drain(target(1)));
    let mut writer = store(1);
    let cutting = OverrideValue::Drain { fingerprint: 7, cut: true };
    writer.issue(start, NOON, &key, cutting, None).unwrap();
    let whole = writer.row(start, &key).unwrap();
    let OverrideRow::CutDrain(row) = whole.clone() else { panic!("{whole:?}") };
    let plain = OverrideRow::Drain(row);
    for (rows, news) in [([&plain, &whole], 2), ([&whole, &plain], 1)] {
        let mut other = store(2);
        assert_eq!(rows.into_iter().filter(|row| other.merge(start, row)).count(), news);
        assert!(!other.merge(start, &whole), "it is known");
        assert_eq!(other.active(&key, start).unwrap().value, cutting);
        assert_eq!((other.digest(), other.sums()), (writer.digest(), writer.sums()));
    }
    // A later drain that keeps connections open is a separate write.
    let gentle = OverrideValue::Drain { fingerprint: 7, cut: false };
    writer.issue(start, NOON, &key, gentle, None).unwrap();
    assert!(!writer.merge(start, &whole));
    assert_eq!(writer.active(&key, start).unwrap().value, gentle);
}

#[test]
fn what_cannot_be_an_override_is_refused() {
    let start = now();
    let mut store = store(1);
    store.issue(start, NOON, &client("10.0.0.0/8"), BAN, Some(HOUR)).unwrap();
    store
        .issue(
            start,
            NOON,
            &OverrideKey::Drain(target(1)),
            OverrideValue::Drain { fingerprint: 1, cut: false },
            None,
        )
        .unwrap();
    let rows = store.rows(start);
    let spoilt: [fn(&mut OverrideRow); 6] = [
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
        for spoil in spoilt {
            let mut row = row.clone();
            spoil(&mut row);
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

fn key(at: u8) -> OverrideKey {
    match at {
        0 => client("10.0.0.1/32"),
        1 => client("2001:db8::/32"),
        2 => OverrideKey::Drain(target(1)),
        _ => OverrideKey::Backend(target(1)),
    }
}

fn value(key: &OverrideKey, at: u8) -> OverrideValue {
    let values = [
        OverrideValue::Lifted,
        OverrideValue::Ban { cut: at.is_multiple_of(2) },
        OverrideValue::Drain { fingerprint: 5, cut: at.is_multiple_of(2) },
        OverrideValue::Add { weight: at.into() },
        OverrideValue::Weight { weight: at.into(), fingerprint: 5 },
        OverrideValue::Remove { fingerprint: 5 },
    ];
    let fit: Vec<OverrideValue> = values.into_iter().filter(|value| key.accepts(*value)).collect();
    fit[usize::from(at) % fit.len()]
}

fn seen(store: &OverrideStore, now: Instant) -> Vec<(String, OverrideValue, bool)> {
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
    fn contradictory_overrides_come_to_one_result_everywhere(
        writes in writes(),
        exchange in vec((0..3usize, 0..3usize), 0..12),
    ) {
        let start = now();
        let mut stores = [store(1), store(2), store(3)];
        let mut exchange = exchange.into_iter();
        for (node, at, what, ms) in writes {
            let (node, key) = (usize::from(node), key(at));
            let value = value(&key, what);
            stores[node].issue(start, NOON + ms, &key, value, None).unwrap();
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
        let [one, two, three] = &stores;
        prop_assert_eq!(seen(one, start), seen(two, start));
        prop_assert_eq!(seen(one, start), seen(three, start));
        prop_assert_eq!((one.digest(), one.sums()), (two.digest(), two.sums()));
        prop_assert_eq!(one.digest(), three.digest());
    }
}
