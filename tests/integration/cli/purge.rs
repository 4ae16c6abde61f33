//! The output and exit codes of `tidegate purge`.

use serde_json::{Value, json};

use super::{mock_admin_api, run, text};

fn confirmation(node: &str, removed: u64, has_cache: bool) -> Value {
    json!({ "node": node, "answer": { "removed": removed, "has_cache": has_cache } })
}

#[test]
fn arguments_become_the_request_body() {
    let response = json!({ "nodes": [confirmation("n1", 1, true)], "missing": [] }).to_string();
    let (address, requests) = mock_admin_api("200 OK", response.clone());
    for (args, body) in [
        ("https://example.com/a /b", r#"{"urls":["https://example.com/a","/b"]}"#),
        ("--prefix /img/", r#"{"prefix":"/img/"}"#),
        ("--tag a --tag b", r#"{"tags":["a","b"]}"#),
        ("--all", r#"{"all":true}"#),
    ] {
        let output = run(&format!("purge {args}"), address);
        assert_eq!((output.status.code(), text(&output.stdout)), (Some(0), "purged 1 response\n"));
        let request = requests.recv().unwrap();
        assert!(request.starts_with("POST /api/v1/cache/purge "), "{request}");
        assert!(request.ends_with(body), "{request}");
    }
    assert_eq!(text(&run("purge --soft --all", address).stdout), "marked 1 response as stale\n");
    assert!(requests.recv().unwrap().ends_with(r#"{"all":true,"soft":true}"#));
    let invalid = run("purge ftp://example.com/a", address);
    assert_eq!(invalid.status.code(), Some(2));
    assert!(text(&invalid.stderr).contains("cannot purge `ftp://example.com/a`"));
    assert!(requests.try_recv().is_err());
    assert_eq!(text(&run("purge --all --json", address).stdout), response);
}

#[test]
fn unconfirmed_nodes_are_listed_and_the_command_fails() {
    let response = json!({
        "nodes": [confirmation("n1", 12, true), confirmation("n2", 0, false)],
        "missing": [{ "node": "n3", "why": "did not respond within 2 s" }],
    });
    let (address, _requests) = mock_admin_api("200 OK", response.to_string());
    let output = run("purge --all", address);
    let lines = text(&output.stdout).lines();
    let lines = Vec::from_iter(lines.map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
    let expected = [
        "purged 12 responses",
        "NODE REMOVED",
        "n1 12",
        "n2 no cache",
        "not confirmed: n3 did not respond within 2 s",
    ];
    assert_eq!(lines, expected);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(run("purge --all --json", address).status.code(), Some(1));
}

#[test]
fn node_without_a_cache_is_explained() {
    let response = json!({ "nodes": [confirmation("n1", 0, false)], "missing": [] });
    let (address, _requests) = mock_admin_api("200 OK", response.to_string());
    let output = run("purge /a", address);
    assert_eq!(text(&output.stdout), "nothing to purge: no rule has a cache\n");
    assert!(output.status.success());
}

#[test]
fn wildcard_gets_a_hint() {
    let response = json!({ "nodes": [confirmation("n1", 0, true)], "missing": [] });
    let (address, _requests) = mock_admin_api("200 OK", response.to_string());
    for (args, has_hint) in [("/a/*", true), ("--prefix /a/*", true), ("/a/", false)] {
        let output = run(&format!("purge {args}"), address);
        assert!(output.status.success(), "{args}");
        assert_eq!(text(&output.stderr).contains("not a wildcard"), has_hint, "{args}");
    }
}
