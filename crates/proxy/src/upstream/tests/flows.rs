//! Backend selection for UDP flows.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Instant;

use tidegate_base::common::time;

use super::*;

fn start(has_default_ejection: bool) -> Arc<Pool> {
    let mut plan = plan(&[1, 2, 3].map(|port| ([127, 0, 0, 1], port).into()));
    plan.failover.has_default_ejection = has_default_ejection;
    // Avoiding a backend is not an attempt.
    plan.connect_attempts = 1;
    start_pool(plan)
}

fn select(pool: &Pool, now: Instant) -> FlowBackend {
    pool.select_for_flow(client(), &[], true, now).unwrap().0
}

fn refuse(pool: &Pool, now: Instant) -> FlowBackend {
    let backend = select(pool, now);
    pool.report_unreachable(&backend, ErrorKind::ConnectionRefused.into());
    backend
}

fn selected_addresses(pool: &Pool, now: Instant) -> BTreeSet<SocketAddr> {
    (0..30).map(|_| select(pool, now).address()).collect()
}

#[tokio::test]
async fn one_icmp_error_diverts_new_flows_until_the_next_error_is_possible() {
    let (pool, now) = (start(true), time::now());
    // `max_ejected` would allow only one of them to be ejected.
    let refusing = BTreeSet::from([refuse(&pool, now).address(), refuse(&pool, now).address()]);
    let selected = selected_addresses(&pool, now);
    assert!(selected.len() == 1 && selected.is_disjoint(&refusing), "{selected:?}");
    assert_eq!(selected_addresses(&pool, time::now() + Duration::from_secs(2)).len(), 3);
}

#[tokio::test]
async fn response_ends_the_diversion() {
    let (pool, now) = (start(true), time::now());
    let backend = refuse(&pool, now);
    assert_eq!(selected_addresses(&pool, now).len(), 2);
    backend.report_response(time::now() + Duration::from_millis(10));
    assert_eq!(selected_addresses(&pool, now).len(), 3);
}

#[tokio::test]
async fn flows_are_balanced_if_every_backend_has_refused() {
    let (pool, now) = (start(true), time::now());
    assert_eq!(BTreeSet::from([(); 3].map(|()| refuse(&pool, now).address())).len(), 3);
    assert_eq!(selected_addresses(&pool, now).len(), 3);
}

#[tokio::test]
async fn explicit_ejection_settings_turn_the_diversion_off() {
    let (pool, now) = (start(false), time::now());
    refuse(&pool, now);
    assert_eq!(selected_addresses(&pool, now).len(), 3);
}

#[tokio::test]
async fn one_icmp_error_diverts_new_flows_to_a_backup() {
    let mut plan = plan(&[1, 2].map(|port| ([127, 0, 0, 1], port).into()));
    (plan.failover.has_default_ejection, plan.backends[1].backup) = (true, true);
    let (pool, now) = (start_pool(plan), time::now());
    let primary = refuse(&pool, now).address();
    assert_eq!(selected_addresses(&pool, now), BTreeSet::from([([127, 0, 0, 1], 2).into()]));
    let later = time::now() + Duration::from_secs(2);
    assert_eq!(selected_addresses(&pool, later), BTreeSet::from([primary]));
}
