//! The files that a configuration names are watched, reloaded and checked for expiry.

use super::*;
use crate::watch::watcher::Polling::{Always, InTurns};

/// The reference example has every key, so this test also covers keys that are added later.
#[test]
fn every_file_of_the_reference_example_is_watched_and_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let example = robust::reference_example();
    write_referenced_files(&example, dir.path());
    // Each mention gets its own copy, so that one key cannot stand in for another.
    let is_separator = |c: char| c.is_whitespace() || "{}[],".contains(c);
    let mut text = String::new();
    for (index, piece) in example.split_inclusive(is_separator).enumerate() {
        let word = piece.trim_end_matches(is_separator);
        if word.starts_with("./certs/") {
            let copy = word.replace("./certs/", &format!("{index}-"));
            std::fs::copy(dir.path().join(word), dir.path().join(&copy)).unwrap();
            text += &piece.replace(word, &copy);
        } else {
            text += piece;
        }
    }
    let loaded = parse(&text, "lb.yaml", dir.path()).unwrap();
    let mut unwatched = loaded.fingerprints.contents().unwrap().unwrap();
    for file in loaded.plan.material_files() {
        // GeoIP databases stay on their node.
        let is_database = loaded.plan.geoip_files.iter().any(|database| database.path == file);
        assert!(is_database || unwatched.remove(&file).is_some(), "{file:?} would not be bundled");
    }
    // `watch_files` adds these files, which are not part of a bundle.
    let expected = ["cluster.keys", "read-token", "token"].map(|name| dir.path().join(name));
    assert_eq!(Vec::from_iter(unwatched.into_keys()), expected);

    for file in loaded.plan.material_files() {
        let moved = dir.path().join("moved");
        std::fs::rename(&file, &moved).unwrap();
        let crate::Refresh { plan, errors, .. } = loaded.plan.refresh_files();
        assert!(!errors.is_empty() || plan != loaded.plan, "{file:?} is not reloaded");
        std::fs::rename(&moved, &file).unwrap();
    }
}

#[test]
fn health_check_certificates_and_error_pages_are_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let text = rule(
        "protocol: http\nerror_pages: { 5xx: a.html }\nroutes: [{ match: { path: /a }, \
         backends: [b:1], health_check: { tls: { ca: ca.crt, cert: a.crt, key: a.key } } }]",
    );
    write_referenced_files(&text, dir.path());
    let load = || parse(&text, "lb.yaml", dir.path()).unwrap().plan;
    let plan = load();
    assert_eq!(plan.expiring().len(), 2);
    assert!(plan.rules_by_certificate_file()[&dir.path().join("a.crt")].contains("web"));

    certs::write(&dir.path().join("a"), &["new.example"]);
    certs::write(&dir.path().join("ca"), &["new.example"]);
    std::fs::write(dir.path().join("a.html"), "new").unwrap();
    let (renewed, errors) = plan.reload_material();
    assert_eq!((&renewed, errors), (&load(), Vec::new()));

    std::fs::remove_file(dir.path().join("a.html")).unwrap();
    let (kept, errors) = renewed.reload_material();
    assert_eq!((kept, errors.len()), (renewed, 1));
}

#[test]
fn collector_tls_files_are_watched_reloaded_and_checked_for_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let text = rule("")
        + "\ntracing: { endpoint: 'https://localhost', tls: { ca: ca.crt, cert: a.crt, key: a.key } }";
    for name in ["a", "ca"] {
        certs::write(&dir.path().join(name), &["old.example"]);
    }
    let load = || parse(&text, "lb.yaml", dir.path()).unwrap().plan;
    let plan = load();
    assert_eq!(
        plan.material_files(),
        ["a.crt", "a.key", "ca.crt"].map(|name| dir.path().join(name))
    );
    assert_eq!(plan.expiring().len(), 2);

    for name in ["a", "ca"] {
        certs::write(&dir.path().join(name), &["new.example"]);
    }
    let (renewed, errors) = plan.reload_material();
    assert_ne!(renewed.tracing, plan.tracing);
    assert_eq!((renewed.node.tracing, errors), (load().node.tracing, Vec::new()));
}

#[test]
fn equal_pages_from_different_files_are_all_watched() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b] = ["a.txt", "b.txt"].map(|name| dir.path().join(name));
    for file in [&a, &b] {
        std::fs::write(file, "error").unwrap();
    }
    let load = |page: &str| {
        let text = format!(
            "rules: [{{ listen: \"127.0.0.1:8001\", protocol: http, error_pages: {{ 502: a.txt }}, \
             routes: [{{ backends: [\"b:1\"], error_pages: {{ 502: {page} }} }}] }}]"
        );
        crate::parse(&text, "lb.yaml", dir.path()).unwrap().plan
    };
    let (running, mut reloaded) = (load("a.txt"), load("b.txt"));
    assert_eq!(running.rules, reloaded.rules);
    reloaded.share_unchanged_rules(&running);
    assert_eq!(reloaded.material_files(), [a, b]);
}

#[test]
fn files_that_can_revoke_access_are_always_polled() {
    let dir = tempfile::tempdir().unwrap();
    certs::write(&dir.path().join("a"), &["localhost"]);
    let text = rule("tls: { cert: a.crt, key: a.key, client_ca: a.crt }");
    let files = parse(&text, "lb.yaml", dir.path()).unwrap().plan.polling_by_file();
    assert_eq!(["a.crt", "a.key"].map(|name| files[&dir.path().join(name)]), [Always, InTurns]);
}
