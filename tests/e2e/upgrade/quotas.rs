//! Upgrades that also edit a rate limit.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use serde_json::Value;
use tidegate_test_support::cluster::with_secret;

use super::{TIMEOUT, UpgradableNode, get, wait_until};
use crate::earlier_releases::previous_release;
use crate::harness::host::Host;
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary, run};

const OVERRIDE: &str = "overrides: { 127.0.0.1: 7000000 }";

/// Starts a node whose limit has the further `quotas`.
fn start(auth: &str, quotas: &str) -> (UpgradableNode, SocketAddr) {
    let web = free_loopback_addr();
    let config = format!(
        "rules: [{{ name: api, listen: '{web}', protocol: http, routes: [{{ respond: 200 }}], {auth} \
         rate_limit: {{ type: fixed_window, limit: 5, window: 300d, {quotas} }} }}]"
    );
    (UpgradableNode::start("n", &config), web)
}

/// Edits the file during the upgrade, so that the old process cannot reload it first.
fn upgrade_with_edit(node: &UpgradableNode, from: &str, to: &str) -> String {
    node.install_script(&format!("sed -i 's|{from}|{to}|' lb.yaml; exec {:?} \"$@\"", binary()));
    node.command("upgrade").unwrap()
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn upgrade_that_changes_a_quota_counts_every_admission() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    assert_all_admissions_count("", OVERRIDE);
    let service = free_loopback_addr();
    let config = format!(
        "rules: [{{ listen: '{service}', protocol: http, \
         routes: [{{ respond: 200, response_headers: {{ set: {{ X-Plan: pro }} }} }}] }}]"
    );
    let _service = UpgradableNode::start("auth", &config);
    let auth = format!("auth: {{ forward: 'http://{service}/', timeout: 30s }},");
    assert_all_admissions_count(&auth, "plan: 'auth_header:X-Plan', plans: { pro: 7000000 }");
}

/// Raises and lowers the quota in `quotas` while a client sends requests.
fn assert_all_admissions_count(auth: &str, quotas: &str) {
    let (node, web) = start(auth, quotas);
    let mut admitted = 0_u64;
    for (from, to) in [("7000000", "9000000"), ("9000000", "8000000")] {
        thread::scope(|scope| {
            let upgrade = scope.spawn(|| upgrade_with_edit(&node, from, to));
            while !upgrade.is_finished() {
                assert_eq!(get(web, "/"), 200);
                admitted += 1;
            }
            assert!(!upgrade.join().unwrap().contains("rate limit"));
        });
        let shown = node.command("limits show 127.0.0.1 --json").unwrap();
        let usage: Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(usage["limits"][0]["used"], admitted, "{from} to {to}");
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn upgrade_and_reload_warn_about_a_new_window() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (node, _) = start("", OVERRIDE);
    let warning = "warning: rate limit `api`: usage counts may be lost, because its window changes";
    let output = upgrade_with_edit(&node, "window: 300d", "window: 1h");
    assert!(output.contains(warning), "{output}");
    let config = fs::read_to_string(node.config_path()).unwrap();
    fs::write(node.path("edited"), config.replace("window: 1h", "window: 2h")).unwrap();
    fs::rename(node.path("edited"), node.config_path()).unwrap();
    let output = node.command("reload").unwrap();
    assert!(output.contains(&format!("{warning} from 1h to 2h")), "{output}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn upgrade_warns_about_edits_that_the_file_watcher_has_reloaded() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (node, _) = start("", OVERRIDE);
    let config = fs::read_to_string(node.config_path()).unwrap().replace("300d", "1h");
    let cluster = format!("cluster: {{ node_name: n, bind_addr: '{}' }}", free_loopback_addr());
    fs::write(node.path("edited"), with_secret(&format!("{config}\n{cluster}\n"))).unwrap();
    fs::rename(node.path("edited"), node.config_path()).unwrap();
    wait_until("the edit is reloaded", TIMEOUT, || {
        node.status()["config"]["warnings"].to_string().contains("window changes").then_some(())
    });
    let output = node.command("upgrade").unwrap();
    assert!(output.contains("to 1h (already applied by the last reload)"), "{output}");
    assert_eq!(output.matches("usage counts").count(), 1, "{output}");
    let output = node.command("upgrade").unwrap();
    assert!(!output.contains("usage counts"), "{output}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn upgrade_that_renames_the_rule_and_adds_a_cluster_keeps_the_usage() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    assert_usage_follows_into_a_cluster(&binary());
}

#[test]
#[ignore = "release: needs the previous release"]
fn usage_of_the_previous_release_follows_a_rename_into_a_cluster() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    assert_usage_follows_into_a_cluster(&previous_release());
}

#[test]
#[ignore = "release: needs the previous release"]
fn usage_of_the_previous_release_follows_a_split() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let (first, web) = (previous_release(), free_loopback_addr());
    let mut node = UpgradableNode::stopped(Host::local(), "n", &first);
    let admin = node.admin;
    let config = |prefixes: &[&str]| {
        let rest = "respond: 200, rate_limit: { type: fixed_window, limit: 5, window: 300d }";
        let routes =
            prefixes.iter().map(|path| format!("{{ match: {{ path_prefix: {path} }}, {rest} }}, "));
        format!(
            "admin: {{ listen: '{admin}' }}\nstate_dir: state\n\
             rules: [{{ name: api, listen: '{web}', protocol: http, routes: [{}] }}]\n",
            String::from_iter(routes)
        )
    };
    fs::write(node.config_path(), config(&["/api"])).unwrap();
    node.spawn(Command::new);
    node.wait_ready();
    assert_eq!([(); 3].map(|()| get(web, "/api/orders")), [200; 3]);

    let parts = ["/api/orders", "/api/search"];
    fs::write(node.path("edited"), config(&parts)).unwrap();
    node.install_script(&format!("mv edited lb.yaml; exec {:?} \"$@\"", binary()));
    run(Command::new(first).args(["upgrade", "--admin", &format!("http://{admin}")]), TIMEOUT);
    for path in parts {
        assert_eq!([(); 3].map(|()| get(web, path)), [200, 200, 429], "{path}");
    }
}

/// Starts a standalone node with the binary `first`, and edits its file during an upgrade.
fn assert_usage_follows_into_a_cluster(first: &Path) {
    let (mut node, web) =
        (UpgradableNode::stopped(Host::local(), "n", first), free_loopback_addr());
    let config = format!(
        "admin: {{ listen: '{}' }}\nstate_dir: state\nrules: [{{ name: api, listen: '{web}', protocol: http, \
         routes: [{{ respond: 200 }}], rate_limit: {{ type: fixed_window, limit: 5, window: 300d }} }}]\n",
        node.admin
    );
    fs::write(node.config_path(), &config).unwrap();
    node.spawn(Command::new);
    node.wait_ready();
    assert_eq!([(); 3].map(|()| get(web, "/")), [200; 3]);

    let cluster = format!("cluster: {{ node_name: n, bind_addr: '{}' }}\n", free_loopback_addr());
    let edited = with_secret(&(config.replace("name: api", "name: public") + &cluster));
    fs::write(node.path("edited"), edited).unwrap();
    node.install_script(&format!("mv edited lb.yaml; exec {:?} \"$@\"", binary()));
    let admin = format!("http://{}", node.admin);
    let output = run(Command::new(first).args(["upgrade", "--admin", &admin]), TIMEOUT);
    assert!(!output.contains("usage counts"), "{output}");
    assert_eq!([(); 3].map(|()| get(web, "/")), [200, 200, 429]);
}
