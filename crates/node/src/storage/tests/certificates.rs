//! ACME records and fallback certificates. The expected serial numbers come from TLS handshakes.

use tidegate_acme::{LoadedCertificate, Record, RecordKey, Store};
use tidegate_base::common::time;

use super::fixture::{BACKEND_HOST, Fixture, assert_complete};
use crate::services::certificate_fallbacks;

pub(super) fn acme(fixture: &Fixture) {
    let directory = format!("https://{BACKEND_HOST}:14000/dir");
    let registration = load_record(fixture, &RecordKey::account(&directory)).registration.unwrap();
    assert!(registration.account.url.contains("/my-account/"), "{}", registration.account.url);
    assert!(!registration.account.key.expose().is_empty());

    for (name, serial) in fixture.expected["serials"].as_object().unwrap() {
        let record = load_record(fixture, &RecordKey::certificate(&directory, name));
        assert_eq!(record.on_demand.is_some(), name == "customer.test");
        // Parsing also checks that the private key belongs to the certificate.
        let info =
            LoadedCertificate::parse(name, &record.certificate.unwrap().issued).unwrap().info;
        assert_same_serial(&info.serial, serial.as_str().unwrap());
        assert!((info.not_before_ms..info.not_after_ms).contains(&time::unix_ms()));
    }
}

pub(super) fn fallbacks(fixture: &Fixture) {
    let by_rule = certificate_fallbacks::load_saved(&fixture.state_dir());
    let [served] = &by_rule[&"secure".into()][..] else { panic!("expected one certificate") };
    assert_same_serial(&served.certificate.facts.serial, fixture.expected_text("/serial"));
}

fn load_record(fixture: &Fixture, key: &RecordKey) -> Record {
    let store = Store::new(&fixture.state_dir());
    let record = store.load(key).unwrap().unwrap();
    assert_complete(&record, &fixture.json(store.path(key))["record"]);
    record
}

#[track_caller]
fn assert_same_serial(found: &str, expected: &str) {
    assert_eq!(found.trim_start_matches('0'), expected.trim_start_matches('0'));
}
