//! Stored ACME records and the messages between nodes. Any record that is accepted can be merged and
//! scheduled, and merging it twice changes nothing.

use std::sync::Arc;

use tidegate_acme::message::{Request, Response};
use tidegate_acme::{AcmePlan, ChallengeKind, IssuerPlan, Record, Replica, Store};

/// Parses `bytes` as a stored file, as a request and as a response.
pub fn fuzz(bytes: &[u8]) {
    if let Ok(record) = Store::parse(bytes) {
        merge(record);
    }
    if let Ok(Request::Push(record)) = serde_json::from_slice(bytes) {
        merge(*record);
    }
    if let Ok(Response::Records(records)) = serde_json::from_slice(bytes) {
        records.into_iter().for_each(merge);
    }
}

fn merge(record: Record) {
    let issuer = IssuerPlan {
        directory: record.key.directory.clone(),
        ca: None,
        email: None,
        profile: None,
        eab: None,
        dns: None,
        challenges: vec![ChallengeKind::Http01],
    };
    let name = record.key.name.clone().unwrap_or_else(|| "example.com".to_owned());
    let plan = AcmePlan { names: [(name, Arc::new(issuer))].into(), ..AcmePlan::default() };
    let mut replica = Replica::default();
    replica.configure(&plan, 0);
    if replica.merge(record.clone()).is_err() {
        return;
    }
    let digest = replica.digest();
    assert!(!replica.merge(record.clone()).unwrap());
    assert_eq!(replica.digest(), digest);
    replica.statuses(record.updated_ms);
    if let Some(entry) = replica.get(record.key.id()) {
        entry.next_task(record.updated_ms);
    }
}
