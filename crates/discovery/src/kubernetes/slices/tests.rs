//! Conditions, ports and events of EndpointSlices.

use serde_json::{Value, json};

use super::*;

/// Sends an event for a slice whose endpoints are given by last octet and conditions.
fn send(slices: &mut Slices, kind: &str, name: &str, endpoints: &[(u8, &Value)]) {
    let endpoints = endpoints.iter().map(|(octet, conditions)| {
        json!({ "addresses": [format!("192.0.2.{octet}")], "conditions": conditions, "zone": "a" })
    });
    let object = json!({
        "metadata": { "name": name, "resourceVersion": "7" },
        "ports": [{ "name": "http", "port": 80 }],
        "endpoints": Vec::from_iter(endpoints),
    });
    let line = format!("{}\n", json!({ "type": kind, "object": object }));
    assert_eq!(slices.receive(line.as_bytes()), Ok(true));
}

fn draining(slices: &Slices) -> Vec<bool> {
    slices.listing().unwrap().instances.iter().map(|instance| instance.draining).collect()
}

#[test]
fn terminating_endpoints_serve_only_as_a_last_resort() {
    let mut slices = Slices::default();
    let serving = json!({ "ready": false, "serving": true, "terminating": true });
    let stopped = json!({ "ready": true, "serving": false, "terminating": true });
    send(&mut slices, "ADDED", "a", &[(1, &json!({})), (2, &json!({ "ready": false }))]);
    send(&mut slices, "ADDED", "b", &[(3, &serving), (4, &stopped)]);
    assert_eq!(draining(&slices), [false, true, true]);
    send(&mut slices, "DELETED", "a", &[(1, &json!({}))]);
    assert_eq!(draining(&slices), [false, true]);
}

#[test]
fn endpoint_moves_between_slices_without_a_gap() {
    let (mut slices, ready) = (Slices::default(), json!({}));
    send(&mut slices, "ADDED", "a", &[(1, &json!({ "terminating": true }))]);
    send(&mut slices, "ADDED", "b", &[(1, &ready)]);
    assert_eq!(draining(&slices), [false]);
    send(&mut slices, "MODIFIED", "a", &[(1, &ready)]);
    send(&mut slices, "MODIFIED", "b", &[]);
    assert_eq!(draining(&slices), [false]);
    assert_eq!(slices.listing().unwrap().instances[0].zone.as_deref(), Some("a"));
}

#[test]
fn event_replaces_only_the_endpoints_that_changed() {
    let (mut slices, ready) = (Slices::default(), json!({}));
    send(&mut slices, "ADDED", "a", &[(3, &ready), (1, &ready), (2, &ready), (2, &ready)]);
    let before = slices.listing().unwrap().instances;
    let terminating = json!({ "terminating": true });
    send(&mut slices, "MODIFIED", "a", &[(4, &ready), (2, &ready), (3, &terminating)]);
    let after = slices.listing().unwrap().instances;
    assert_eq!(draining(&slices), [false, true, false]);
    assert_eq!(after[0].address, before[1].address);
    assert!(Arc::ptr_eq(after[0].zone.as_ref().unwrap(), before[1].zone.as_ref().unwrap()));
    send(&mut slices, "DELETED", "a", &[]);
    assert_eq!(slices.endpoint_count(), 0);
}

#[test]
fn missing_port_is_an_error() {
    let mut slices = Slices::default();
    slices.port.wanted = Some("grpc".into());
    send(&mut slices, "ADDED", "a", &[(1, &json!({}))]);
    assert!(slices.listing().unwrap_err().contains("`grpc`"));
}

#[test]
fn bookmarks_advance_the_version_and_other_documents_are_errors() {
    let mut slices = Slices::default();
    let object = json!({ "metadata": { "resourceVersion": "9" }, "endpoints": null });
    let line = format!("{}\n", json!({ "type": "BOOKMARK", "object": object }));
    assert_eq!((slices.receive(line.as_bytes()), slices.version()), (Ok(false), "9"));
    for body in ["", "{}", r#"{"metadata":{}}"#, r#"{"metadata":"secret"}"#] {
        assert!(!Slices::from_list(body.as_bytes(), None).err().unwrap().contains("secret"));
    }
    slices.partial_event = vec![0; MAX_RESPONSE_BYTES];
    assert!(slices.receive(b" ").unwrap_err().contains("exceeds"));
}

#[test]
fn reports_endpoints_that_are_not_ready_or_have_an_ambiguous_port() {
    let slice = json!({
        "ports": [{ "port": 80 }, { "port": 81 }],
        "endpoints": [{ "addresses": ["192.0.2.9"] }],
    });
    let list = json!({ "metadata": { "resourceVersion": "1" }, "items": [slice] });
    let mut slices = Slices::from_list(list.to_string().as_bytes(), None).unwrap();
    send(&mut slices, "ADDED", "a", &[(1, &json!({})), (2, &json!({ "ready": false }))]);
    let listing = slices.listing().unwrap();
    assert_eq!(listing.unhealthy.len(), 1);
    assert!(listing.ignored.example.unwrap().contains("set `port`"));
}

#[test]
fn instance_is_named_by_its_pod() {
    let target = json!({ "kind": "Pod", "namespace": "shop", "name": "db-0", "uid": "1" });
    let slice = json!({
        "ports": [{ "port": 80 }],
        "endpoints": [{ "addresses": ["192.0.2.1"], "targetRef": target }, { "addresses": ["192.0.2.2"] }],
    });
    let list = json!({ "metadata": { "resourceVersion": "7" }, "items": [slice] });
    let listing = Slices::from_list(list.to_string().as_bytes(), None).unwrap().listing().unwrap();
    let names: Vec<_> = listing.instances.iter().map(|instance| instance.name).collect();
    assert_eq!(names, [Some(NameId::new("kubernetes:shop/db-0")), None]);
}
