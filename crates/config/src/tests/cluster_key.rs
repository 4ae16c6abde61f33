//! A cluster needs a key, from a key file, from `secret` or from the environment.

use tidegate_cluster::ClusterPlan;
use tidegate_cluster::transport::keyring::Keyring;

use super::*;
use crate::effective::{ShowOptions, show};
use crate::node_template::{SavedSettings, export_settings};

const OTHER_SECRET: &str = "another-secret-another-secret-another";

/// Loads a `cluster` section with `settings`, on line 5. `variable` is the value of
/// `TIDEGATE_CLUSTER_SECRET`.
fn load_cluster(settings: &str, variable: Option<&str>) -> Result<Loaded, String> {
    let dir = tempfile::tempdir().unwrap();
    write_referenced_files("", dir.path());
    let text = format!("{}cluster: {{ {settings} }}\n", rule(""));
    let environment =
        |name: &str| variable.filter(|_| name == "TIDEGATE_CLUSTER_SECRET").map(Into::into);
    parse_with_env(&text, "lb.yaml", dir.path(), &environment).map_err(|errors| errors.to_string())
}

fn cluster(loaded: &Loaded) -> &ClusterPlan {
    loaded.plan.cluster.as_ref().unwrap()
}

fn keyring(loaded: &Loaded) -> Keyring {
    Keyring::clone(&cluster(loaded).keys.as_ref().unwrap().keyring)
}

#[test]
fn cluster_without_a_key_is_rejected_on_any_address() {
    for settings in ["", "bind_addr: '127.0.0.1:9090'", "label: a, peers: ['8.8.8.8:9090']"] {
        for variable in [None, Some("")] {
            let error = load_cluster(settings, variable).unwrap_err();
            assert!(
                error.contains("lb.yaml:5:") && error.contains("cluster: has no key"),
                "{error}"
            );
            assert!(error.contains("`tidegate keys generate --file "), "{error}");
            assert!(error.contains("TIDEGATE_CLUSTER_SECRET"), "{error}");
            assert!(error.contains("set it for this command"), "{error}");
            assert!(error.contains("`--keep-usage`"), "{error}");
            assert!(error.contains("`accept_plaintext_until`"), "{error}");
            assert!(!error.contains("insecure"), "{error}");
        }
    }
    load_cluster("enabled: false", None).unwrap();
}

#[test]
fn missing_key_error_mentions_an_existing_secret_before_a_new_key() {
    let error = load_cluster("shared_config: true", None).unwrap_err();
    let (before, after) = error.split_once("keys generate").unwrap();
    assert!(before.contains("/etc/default/tidegate"), "{error}");
    assert!(!after.contains("keys generate"), "{error}");
}

#[test]
fn plaintext_requires_insecure() {
    let loaded = load_cluster("insecure: true, bind_addr: '198.51.100.1:9090'", None).unwrap();
    let plan = cluster(&loaded);
    assert!(plan.insecure && plan.keys.is_none() && !plan.only_known_peers);
    assert_eq!(loaded.warnings[0].field, "cluster.insecure");
    let with_variable = load_cluster("insecure: true", Some(SECRET)).unwrap();
    assert_eq!(keyring(&with_variable), Keyring::from_secret(SECRET).unwrap());
}

#[test]
fn stored_cluster_without_a_key_admits_only_known_peers() {
    let loaded = stored(&(rule("") + "cluster: { peers: ['10.0.0.2:9090'] }"));
    let plan = cluster(&loaded);
    assert!(plan.only_known_peers && !plan.insecure && plan.keys.is_none());
    assert_eq!(loaded.plan.written.unsafe_settings().iter().next().unwrap().field, "cluster");
}

#[test]
fn secret_and_variable_give_the_same_key_and_digest() {
    let from_variable = load_cluster("", Some(&format!("{SECRET}\n"))).unwrap();
    let from_file = load_cluster(&format!("secret: {SECRET}"), Some(OTHER_SECRET)).unwrap();
    for loaded in [&from_variable, &from_file] {
        assert_eq!(keyring(loaded), Keyring::from_secret(SECRET).unwrap());
        assert!(loaded.warnings.is_empty() && !cluster(loaded).only_known_peers);
    }
    let with_key_file = load_cluster("keys_file: cluster.keys", None).unwrap();
    assert_eq!(from_variable.plan.digest, with_key_file.plan.digest);
    assert_eq!(from_file.plan.digest, with_key_file.plan.digest);
    assert_ne!(from_variable.plan, load_cluster("", Some(OTHER_SECRET)).unwrap().plan);
}

#[test]
fn secret_serves_every_feature_that_needs_a_key() {
    let settings = "cache_addr: '0.0.0.0:9091', shared_config: true, state_dir: state, \
                    accept_plaintext_until: 2126-01-01T00:00:00Z";
    load_cluster(settings, Some(SECRET)).unwrap();
    load_valid(&(rule("") + "cluster: {}\nfloating_ips: [10.0.0.100]"));
}

#[test]
fn key_file_wins_and_the_variable_is_not_recorded() {
    let loaded = load_cluster("keys_file: cluster.keys", Some(SECRET)).unwrap();
    assert!(cluster(&loaded).keys_file().is_some() && loaded.source.variables().is_empty());
    let loaded = load_cluster(&format!("keys_file: cluster.keys, secret: {SECRET}"), None).unwrap();
    assert!(cluster(&loaded).keys_file().is_some());
    assert!(loaded.warnings.iter().any(|warning| warning.field == "cluster.secret"));
}

#[test]
fn saved_source_loads_without_the_variable() {
    let loaded = load_cluster("", Some(SECRET)).unwrap();
    let reloaded = loaded.source.load("lb.yaml", Path::new(""), &FileCopies::new()).unwrap();
    assert_eq!(keyring(&reloaded), keyring(&loaded));
}

#[test]
fn weak_secret_is_rejected_without_being_quoted() {
    for (settings, variable, expected) in [
        ("secret: swordfish", None, "cluster.secret: has fewer than 32 characters"),
        ("secret: (hidden 1)", None, "cluster.secret: has fewer than 32 characters"),
        ("", Some("swordfish"), "TIDEGATE_CLUSTER_SECRET has fewer than 32 characters"),
    ] {
        let error = load_cluster(settings, variable).unwrap_err();
        assert!(error.contains(expected) && error.contains("lb.yaml:5:"), "{error}");
        assert!(!error.contains("swordfish") && !error.contains("has no key"), "{error}");
    }
}

#[test]
fn secret_is_neither_shown_nor_copied_to_other_hosts() {
    for settings in ["", &format!("secret: {SECRET}"), "secret: '${TIDEGATE_CLUSTER_SECRET}'"] {
        let plan = load_cluster(settings, Some(SECRET)).unwrap().plan;
        let shown = show(&plan, &ShowOptions::default(), &[]).unwrap();
        for text in [
            shown.to_yaml(),
            shown.to_json().to_string(),
            export_settings(&plan).unwrap(),
            SavedSettings::capture(&plan).unwrap().0.to_yaml(),
        ] {
            assert!(text.contains("cluster") && !text.contains(SECRET), "{text}");
        }
    }
}
