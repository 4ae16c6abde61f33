//! Seeds for bundles, replication messages and the stored history.

use serde_json::{Value, json};

pub(super) fn bundles() -> Vec<Vec<u8>> {
    let rules = "\u{feff}trusted_proxies: [10.0.0.0/8]\r\nrules: [{ listen: \"${PORT}\", backends: [\"a:1\"] }]";
    let variables = json!({ "PORT": "80" });
    [
        json!({ "version": 1, "name": "a", "texts": [["", rules]], "variables": variables }),
        json!({ "version": 1, "name": "d", "texts": [["a", rules], ["b", "x-a: 1"]] }),
        json!({ "version": 1, "name": "a", "texts": [], "files": { "../a.crt": "YQ==" } }),
    ]
    .map(|bundle| bundle.to_string().into_bytes())
    .into()
}

pub(super) fn replication() -> Vec<Vec<u8>> {
    let revision = |number: u64| {
        json!({
            "number": number, "id": number, "parent": number - 1, "digest": "0".repeat(64),
            "coordinator": 1, "coordinator_name": "a", "created_ms": 1, "has_majority": true,
        })
    };
    let history = json!([revision(2), revision(1)]);
    let frame = |header: Value| {
        let header = header.to_string().into_bytes();
        [&(header.len() as u32).to_be_bytes()[..], &1u32.to_be_bytes(), &header, b"p"].concat()
    };
    let voter = json!({ "id": { "node": 1, "disk": 2 }, "name": "a", "address": "10.0.0.1:1" });
    let decision = json!({ "index": 1, "id": 1, "voters": [voter], "history": history });
    let vote = json!({ "ballot": { "round": 1, "nonce": 1 }, "value": decision });
    let acceptor = json!({ "disk": 2, "decision": decision, "promised": null, "accepted": vote });
    let status = json!({
        "node": 1, "head": revision(1), "confirmed": true, "coordinating": 2,
        "voter": { "disk": 2, "lifecycle": "running", "decision": null, "has_vote": false },
    });
    let messages = [
        json!("status"),
        json!({ "validate": history }),
        json!({ "verify": { "id": 2, "force": false } }),
        json!({ "status": status }),
        json!({ "objection": { "rejected": "a" } }),
        json!({ "quorum": { "accept": { "base": decision, "vote": vote } } }),
        json!({ "acceptor": acceptor }),
    ];
    let stored = json!({ "version": 1, "revisions": history }).to_string().into_bytes();
    let votes = json!({ "version": 1, "acceptor": acceptor }).to_string().into_bytes();
    messages.into_iter().map(frame).chain([stored, votes]).collect()
}
