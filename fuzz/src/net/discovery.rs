//! Responses from Kubernetes and Consul.

use std::collections::HashMap;

use tidegate_discovery::{Health, Slices};

/// Instances are sorted and distinct, and do not depend on how a watch is split into chunks.
pub fn fuzz(bytes: &[u8]) {
    let watch = |chunk_size| {
        let mut slices = Slices::default();
        bytes.chunks(chunk_size).try_for_each(|chunk| slices.receive(chunk).map(drop))?;
        slices.listing()
    };
    assert_eq!(watch(3), watch(bytes.len() + 1));
    let list = Slices::from_list(bytes, Some("http".into())).and_then(|slices| slices.listing());
    let health = Health::parse(bytes, None).and_then(|health| health.listing(&HashMap::new()));
    for listing in [watch(64), list, health].into_iter().flatten() {
        assert!(listing.instances.is_sorted_by(|left, right| left.address < right.address));
    }
}

/// A list, a watch and a health response.
pub fn seeds() -> Vec<Vec<u8>> {
    let metadata = r#""metadata":{"name":"a","resourceVersion":"1"}"#;
    let endpoint = r#"{"addresses":["192.0.2.1"],"conditions":{"terminating":true},"zone":"a"}"#;
    let slice =
        format!(r#"{{{metadata},"ports":[{{"name":"http","port":80}}],"endpoints":[{endpoint}]}}"#);
    let event = |kind| format!(r#"{{"type":"{kind}","object":{slice}}}"#) + "\n";
    let health = r#"[{"Node":{"Address":"192.0.2.1"},"Checks":[{"CheckID":"a","Status":"warning"}],
        "Service":{"Port":80,"Weights":{"Passing":2,"Warning":1},"Meta":{"zone":"a"}}}]"#;
    let list = format!(r#"{{{metadata},"items":[{slice}]}}"#);
    vec![list.into(), ["ADDED", "DELETED"].map(event).concat().into(), health.into()]
}
