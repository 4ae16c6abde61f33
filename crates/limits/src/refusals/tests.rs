use std::cell::Cell;
use std::net::IpAddr;

use super::*;

const MS: Duration = Duration::from_millis(1);

fn reject(refusals: &Refusals, client: u8, admitted: Option<u64>, now: Instant) {
    let address = IpAddr::from([192, 0, 2, client]);
    let name = || ClientName::address(address, 64);
    refusals.add(&Rejection { key: client.into(), name: &name, admitted: &|| admitted }, now);
}

fn find_client(clients: &RefusedClients, name: &str) -> Option<RefusedClient> {
    clients.clients.iter().find(|client| client.name.to_string() == name).cloned()
}

#[test]
fn rejections_are_reported_and_expire_after_five_minutes() {
    let (refusals, start) = (Refusals::default(), Instant::now());
    assert_eq!(refusals.clients(start, |_| None), RefusedClients::default());
    for n in 0..100_u32 {
        reject(&refusals, 1, None, start + n * 200 * MS);
    }
    let snapshot_after = |seconds: u32| refusals.clients(start + seconds * 1000 * MS, |_| None);
    let entry = find_client(&snapshot_after(19), "192.0.2.1").unwrap();
    assert_eq!(entry.refused, RefusedCounts { short: 50, long: 100 });
    assert_eq!(snapshot_after(19).all, entry.refused);
    assert_eq!(find_client(&snapshot_after(40), "192.0.2.1").unwrap().refused.short, 0);
    assert_eq!(snapshot_after(40).all, RefusedCounts { short: 0, long: 100 });
    assert_eq!(snapshot_after(330), RefusedClients::default());
}

#[test]
fn request_rate_includes_admitted_and_rejected_requests() {
    let (refusals, start) = (Refusals::default(), Instant::now());
    let admitted = Cell::new(7000);
    // 50 requests per second, of which 10 are admitted.
    let mut now = start;
    for n in 0..50 * 25 {
        now = start + n * 20 * MS;
        match n % 5 {
            0 => admitted.set(admitted.get() + 1),
            _ => reject(&refusals, 1, Some(admitted.get()), now),
        }
    }
    let request_rate = |at| {
        let clients = refusals.clients(at, |_| Some(admitted.get()));
        find_client(&clients, "192.0.2.1").unwrap().asked
    };
    assert!((request_rate(now).unwrap() - 50.0).abs() < 1.0, "{:?}", request_rate(now));
    assert_eq!(request_rate(now + 10_000 * MS), None, "no recent rejections");
    // When the client returns, the pause is excluded from its rate.
    now += 100_000 * MS;
    for n in 0..40 {
        reject(&refusals, 1, Some(admitted.get()), now + n * 25 * MS);
    }
    now += 1000 * MS;
    assert!((request_rate(now).unwrap() - 40.0).abs() < 1.0, "{:?}", request_rate(now));
    let unknown = refusals.clients(now, |_| None);
    assert_eq!(find_client(&unknown, "192.0.2.1").unwrap().asked, None);
}

/// A rejection that finds the log locked is counted in the totals, but its client is not listed.
#[test]
fn contended_rejections_count_toward_the_totals() {
    let (refusals, now) = (Refusals::default(), Instant::now());
    reject(&refusals, 1, None, now);
    {
        let _guard = refusals.log.lock();
        (0..3).for_each(|_| reject(&refusals, 2, None, now));
    }
    let snapshot = refusals.clients(now, |_| None);
    assert_eq!((snapshot.clients.len(), snapshot.all.short, snapshot.all.long), (1, 4, 4));
}
