//! The on-demand names of a replica.

use tidegate_base::common::Endpoint;

use super::*;
use crate::plan::{AskUrl, OnDemandPlan};
use crate::record::Record;
use crate::testing::{DAY_MS, DIRECTORY, failed_validation, issuer, obtained};

fn plan() -> AcmePlan {
    let server = Endpoint::parse_backend("127.0.0.1:1").unwrap();
    let on_demand = OnDemandPlan {
        ask: AskUrl { is_https: false, server, host: String::new(), target: "/".to_owned() },
        issuer: issuer(),
        order_limits: OrderLimits { per_hour: 1, background: 1 },
        max_names: 1,
        max_asks_per_second: 1,
    };
    let names = [("app.test".to_owned(), issuer())].into();
    AcmePlan { names, on_demand: Some(on_demand), ..AcmePlan::default() }
}

fn requested(now_ms: u64) -> Record {
    Record::new(RecordKey::certificate(DIRECTORY, "a.test")).demanded(now_ms)
}

fn replica_with_certificate() -> (Replica, Record) {
    let mut replica = Replica::default();
    replica.configure(&plan(), 0);
    let record = requested(5).edited(1, 10, |record| {
        record.set_certificate(obtained("a.test", 0, 90), 10);
        record.renewal = Some(crate::record::Renewal { renew_at_ms: None, check_at_ms: DAY_MS });
    });
    replica.merge(record.clone()).unwrap();
    (replica, record)
}

#[test]
fn name_that_waits_for_the_ca_leaves_its_order_to_others() {
    let mut replica = Replica::default();
    replica.configure(&plan(), 0);
    replica.merge(requested(5)).unwrap();
    assert!(!replica.has_order_for_new_name(10));
    assert!(replica.has_order_for_new_name(10 + START_TIMEOUT_MS));
    replica
        .merge(requested(5).edited(1, 6, |record| record.backoff = Some(failed_validation(6))))
        .unwrap();
    assert!(replica.has_order_for_new_name(10));
    assert_eq!([10, DAY_MS].map(|now_ms| replica.on_demand_counts(now_ms).recently_failed), [1, 0]);
}

#[test]
fn later_request_does_not_supersede_an_order() {
    assert!(requested(2000).version() < requested(1000).edited(1, 1001, |_| ()).version());
}

#[test]
fn entry_is_dormant_until_shortly_before_its_task() {
    let (mut replica, _) = replica_with_certificate();
    for (now_ms, dormant) in [(SWEEP_INTERVAL_MS, 1), (DAY_MS - SWEEP_INTERVAL_MS, 0)] {
        replica.observe(now_ms);
        assert_eq!((replica.dormant.len(), replica.on_demand_counts(now_ms).valid), (dormant, 1));
    }
}

#[test]
fn deletion_wins_over_stale_copies_until_the_certificate_expires() {
    let ((mut replica, record), (stale, _)) =
        (replica_with_certificate(), replica_with_certificate());
    let stale = stale.on_demand_digest().unwrap();
    assert!(replica.on_demand_index(&stale).is_empty());
    replica.merge(record.edited(1, 20, |record| record.delete(90 * DAY_MS, 20))).unwrap();
    replica.observe(89 * DAY_MS);
    assert!(!replica.merge(record.edited(2, 30, |_| ())).unwrap());
    assert_eq!((replica.on_demand_len(), replica.on_demand_index(&stale).len()), (0, 1));
    replica.observe(90 * DAY_MS);
    assert_eq!(replica.on_demand_digest().unwrap().buckets, [0; BUCKETS]);
}

#[test]
fn name_keeps_its_certificate_while_it_is_configured() {
    let (mut replica, record) = replica_with_certificate();
    let mut listing = plan();
    listing.names.insert("a.test".to_owned(), issuer());
    replica.configure(&listing, 20);
    assert!(replica.best(&record.key, 20).is_some() && replica.on_demand_len() == 0);
    replica.configure(&plan(), 30);
    assert_eq!(replica.on_demand_counts(30).valid, 1);
}
