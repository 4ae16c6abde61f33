use std::cell::Cell;
use std::net::IpAddr;

use super::*;

const MS: Duration = Duration::from_millis(1);

fn refuse(refusals: &Refusals, client: u8, admitted: Option<u64>, now: Instant) {
    let address = IpAddr::from([192, 0, 2, client]);
    let name = || ClientName::address(address, 64);
    refusals.add(&Refused { key: client.into(), name: &name, admitted: &|| admitted }, now);
}

fn client(clients: &RefusedClients, name: &str) -> Option<RefusedClient> {
    clients.clients.iter().find(|client| client.name.to_string() == name).cloned()
}

#[test]
fn rejections_are_reported_and_expire_after_five_minutes() {
    let (refusals, start) = (Refusals::default(), Instant::now());
    assert_eq!(refusals.clients(start, |_| None), RefusedClients::default());
    for n in 0..100_u32 {
        refuse(&refusals, 1, None, start + n * 200 * MS);
    }
    let shown = |after: u32| refusals.clients(start + after * 1000 * MS, |_| None);
    let now = client(&shown(19), "192.0.2.1").unwrap();
    assert_eq!(now.refused, RefusedCounts { short: 50, long: 100 });
    assert_eq!(shown(19).all, now.refused);
    assert_eq!(client(&shown(40), "192.0.2.1").unwrap().refused.short, 0);
    assert_eq!(shown(40).all, RefusedCounts { short: 0, long: 100 });
    assert_eq!(shown(330), RefusedClients::default());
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
            _ => refuse(&refusals, 1, Some(admitted.get()), now),
        }
    }
    let asked = |at| {
        let clients = refusals.clients(at, |_| Some(admitted.get()));
        client(&clients, "192.0.2.1").unwrap().asked
    };
    assert!((asked(now).unwrap() - 50.0).abs() < 1.0, "{:?}", asked(now));
    assert_eq!(asked(now + 10_000 * MS), None, "it has gone");
    // When the client returns, the pause is excluded from its rate.
    now += 100_000 * MS;
    for n in 0..40 {
        refuse(&refusals, 1, Some(admitted.get()), now + n * 25 * MS);
    }
    now += 1000 * MS;
    assert!((asked(now).unwrap() - 40.0).abs() < 1.0, "{:?}", asked(now));
    let unknown = refusals.clients(now, |_| None);
    assert_eq!(client(&unknown, "192.0.2.1").unwrap().asked, None);
}

#[test]
fn contended_rejections_count_toward_the_totals() {
    let (refusals, now) = (Refusals::default(), Instant::now());
    refuse(&refusals, 1, None, now);
    {
        let _busy = refusals.record.lock();
        (0..3).for_each(|_| refuse(&refusals, 2, None, now));
    }
    let shown = refusals.clients(now, |_| None);
    assert_eq!((shown.clients.len(), shown.all.short, shown.all.long), (1, 4, 4));
}
