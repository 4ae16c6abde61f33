//! `tidegate config schema` accepts every configuration that the project ships and rejects typical
//! mistakes.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::{PYTHON, assert_valid, validate};
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::server::temp_dir;
use crate::harness::{acquire_permit, binary, repo_root, run};
use crate::pages::{all_pages, examples};

/// A key of an HTTP rule, written correctly and incorrectly.
const RULE_MISTAKES: &[(&str, &str)] = &[
    ("rate_limit: { requests_per_second: 5 }", "ratelimit: { requests_per_second: 5 }"),
    ("rate_limit: { requests_per_second: 0.5 }", "rate_limit: { requests_per_second: 0 }"),
    ("rate_limit: { limit: 5, window: 1m, algorithm: fixed_window }", "rate_limit: 5/m"),
    ("balance: leastconn", "balance: fastest"),
    ("idle_timeout: 0", "idle_timeout: 10"),
    ("idle_timeout: 1h30m", "idle_timeout: 10M"),
    ("idle_timeout: ${TIDEGATE_UNSET:-5s}", "idle_timeout: $TIDEGATE_UNSET"),
    ("connect_attempts: 100", "connect_attempts: 101"),
    ("panic_threshold: 50%", "panic_threshold: 0.5"),
    ("panic_threshold: 50", "panic_threshold: 150%"),
    ("http: { max_body: 10MiB }", "http: { max_body: 10MB }"),
    ("health_check: { type: http, path: /up }", "health_check: { type: http, path: up }"),
    ("health_check:", "access:"),
    ("access: { allow: 192.0.2.0/24 }", "access: { allow: [] }"),
    ("access: { deny: [192.0.2.1] }", "access: { deny: [192.0.2.0/all] }"),
    ("auth: { enabled: false }", "auth: { realm: staff }"),
    ("sticky: \"header:X-User\"", "sticky: header"),
    ("compression: yes", "compression: gzip"),
    ("cache: { max_size: 1GiB }", "cache: { max_size: large }"),
    ("routes: [{ backends: [\"app:80\"] }]", "routes: [{ backends: [app] }]"),
    ("routes: [{ redirect: /a }]", "routes: [{ redirect: { status: 301 } }]"),
    ("routes: [{ respond: 404 }]", "routes: [{ respond: 404, http: { max_streams: 5 } }]"),
];

/// Whole files, written correctly and incorrectly.
const FILE_MISTAKES: &[(&str, &str)] = &[
    ("rules: [{ listen: 80, backends: \"a:1\" }]", "rules: [{ backends: \"a:1\" }]"),
    ("rules: [{ listen: \":80\", backends: \"a:1\" }]", "rules: [{ listen: \":80\" }]"),
    (
        "rules: { listen: \"[::]:80\", backends: \"a:1\" }",
        "rules: { listen: 0.0.0.0, backends: \"a:1\" }",
    ),
    (
        "x-a: 1\nrules: [{ listen: 80, backends: \"a:1\" }]",
        "rule: [{ listen: 80, backends: \"a:1\" }]",
    ),
    ("rules: [{ listen: 80, backends: \"https://a\" }]", "rules: []"),
    ("rules: { name: a, listen: 80, protocol: http }", "rules: { listen: 80, protocol: http }"),
    ("rules: { name: a, listen: 80, protocol: http }", "rules: { name: a, listen: 80 }"),
];

/// The keys of a site next to its `extend`, written correctly and incorrectly.
const SITE_MISTAKES: &[(&str, &str)] = &[
    ("routes: []", "routes: [], listen: 81"),
    ("routes: [{ match: { host: a }, respond: 200 }]", "routes: [{ respond: 200 }]"),
    (
        "routes: { match: { host: a }, respond: 200 }",
        "routes: { match: { path: / }, respond: 200 }",
    ),
];

fn schema() -> Value {
    serde_json::from_str(&run(Command::new(binary()).args(["config", "schema"]), DEFAULT_TIMEOUT))
        .unwrap()
}

#[test]
#[ignore = "needs python3-jsonschema: run with cargo test --test e2e -- --ignored"]
fn every_example_and_sample_configuration_is_valid() {
    let Some(_permit) = acquire_permit(&[PYTHON]) else { return };
    let mut cases = Vec::new();
    let mut add = |name: String, yaml: &str| cases.push(json!({ "name": name, "yaml": yaml }));
    for page in all_pages() {
        for (line, text) in examples(&page) {
            add(format!("{}:{line}", page.display()), &text);
        }
    }

    let generated = temp_dir();
    run(Command::new(binary()).arg("init").current_dir(generated.path()), DEFAULT_TIMEOUT);
    let samples = fs::read_dir(repo_root().join("cluster-configs")).unwrap();
    let mut files: Vec<_> = samples.map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "yaml"));
    let shipped = ["deploy/system/lb.yaml", "deploy/vm/lb.yaml", "deploy/vm/rules.yaml"];
    files.extend(shipped.map(|file| repo_root().join(file)));
    files.push(generated.path().join("lb.yaml"));
    for file in files {
        add(file.display().to_string(), &fs::read_to_string(&file).unwrap());
    }

    let manifest = fs::read_to_string(repo_root().join("deploy/kubernetes/config.yaml")).unwrap();
    let manifest: Value = serde_yaml::from_str(&manifest).unwrap();
    add("the ConfigMap".into(), manifest["data"]["lb.yaml"].as_str().unwrap());
    let mut show = Command::new(binary());
    show.args(["config", "show", "--file", "lb.yaml"]).current_dir(generated.path());
    add("the output of `config show`".into(), &run(&mut show, DEFAULT_TIMEOUT));

    assert!(cases.len() > 70, "only {} configurations", cases.len());
    assert_valid(&schema(), &cases);
}

#[test]
#[ignore = "needs python3-jsonschema: run with cargo test --test e2e -- --ignored"]
fn schema_and_loader_agree_on_typical_mistakes() {
    let Some(_permit) = acquire_permit(&[PYTHON]) else { return };
    let rule = |key: &str| {
        format!(
            "rules:\n  - listen: 8080\n    protocol: http\n    backends: [\"app:80\"]\n    {key}\n"
        )
    };
    let rules = RULE_MISTAKES.iter().map(|(correct, wrong)| (rule(correct), rule(wrong)));
    let files =
        FILE_MISTAKES.iter().map(|(correct, wrong)| (correct.to_string(), wrong.to_string()));
    let site = |keys: &str| {
        format!("rules: [{{ name: web, listen: 80, protocol: http }}, {{ extend: web, {keys} }}]")
    };
    let sites = SITE_MISTAKES.iter().map(|(correct, wrong)| (site(correct), site(wrong)));
    let texts: Vec<_> = rules
        .chain(files)
        .chain(sites)
        .flat_map(|(correct, wrong)| [(correct, true), (wrong, false)])
        .collect();
    let cases: Vec<_> = texts.iter().map(|(text, _)| json!({ "yaml": text })).collect();
    let mut disagreements = Vec::new();
    for ((text, valid), errors) in texts.iter().zip(validate(&schema(), &cases)) {
        let loader_error = tidegate_config::parse(text, "lb.yaml", Path::new("")).err();
        if errors.is_empty() != *valid || loader_error.is_none() != *valid {
            disagreements.push(format!("{text}\nschema: {errors:?}\nloader: {loader_error:?}"));
        }
    }
    assert!(disagreements.is_empty(), "{}", disagreements.join("\n\n"));
}
