//! Deletes, overwrites, upgrades, moves and damages every declared item of `state_dir`.
//!
//! A node with all features must create exactly the declared items. For a new item, enable its
//! feature in [`start_with_all_features`].

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_json::json;
use tidegate_base::auth::api_keys::KeyHash;
use tidegate_node::registry::{self, Damage, Entry, ITEMS, Item, Repair, Scope, classify};
use tidegate_test_support::oidc::{Browser, Provider};

use super::site::{Member, REQUIREMENTS, Site, TIMEOUT, rules};
use crate::acme::{Ca, CaOptions};
use crate::harness::certs::Certs;
use crate::harness::node::Node;
use crate::harness::{Requirement, acquire_permit, paced, wait_until, wait_until_with_message};
use crate::protocols::jwt::status;

const PEBBLE: Requirement = Requirement::Tool("pebble", "pebble");
const GARBAGE: &[u8] = b"garbage";
const BANNED: &str = "192.0.2.7";

#[test]
#[ignore = "needs root and Pebble"]
fn every_item_behaves_as_declared_on_one_node() {
    check_all_items(1);
}

#[test]
#[ignore = "release: needs root and Pebble"]
fn every_item_behaves_as_declared_on_three_nodes() {
    check_all_items(3);
}

fn check_all_items(size: usize) {
    let Some(_permit) = acquire_permit(&[&REQUIREMENTS[..], &[PEBBLE]].concat()) else { return };
    // A node registers members only once it has a peer.
    let mut site = Site::start(size.max(2));
    let ca = site.gateway().run_inside(|| Ca::start(&CaOptions::default()));
    let _apis: Vec<_> = site.nodes.iter().map(start_apis).collect();
    let provider = site.nodes[0].host().run_inside(Provider::start);
    let key = start_with_all_features(&mut site, &ca, &provider);
    wait_for_items(&site.nodes[0], "is created", |path| path.exists());
    site.nodes[size..].iter_mut().for_each(Member::stop);
    let node = &mut site.nodes[0];
    assert_declared_and_private(node);

    check_repairs(node);
    node.stop();
    node.start();
    assert_state_applies(node, &key);
    node.upgrade();
    assert_state_applies(node, &key);
    check_move(node);
    assert_state_applies(node, &key);
    check_damage_reports(node);
    assert_declared_and_private(node);
}

fn check_repairs(node: &Member) {
    // The marker has no contents, and a database that is modified in place cannot be compared with
    // its last write.
    let exempt = [registry::REVISION_MARKER, registry::CREDENTIALS];
    for item in lasting_items().filter(|item| !exempt.contains(item)) {
        let path = node.state_path(item.name);
        if path.is_file() {
            fs::write(path, GARBAGE).unwrap();
        }
    }
    wait_for_items(node, "is repaired", |path| fs::read(path).unwrap_or_default() != GARBAGE);
    fs::rename(node.dir.path().join("state"), node.dir.path().join("deleted")).unwrap();
    wait_for_items(node, "returns", |path| path.exists());
}

/// Moves the node to another cluster, and back.
fn check_move(node: &mut Member) {
    let (home, away) = ("cluster:\n", "cluster:\n  label: other\n");
    node.kill();
    // The new process of the upgrade is not a child of the test, so only the lock shows its exit.
    fs::File::open(node.state_path(registry::LOCK.name)).unwrap().lock().unwrap();
    node.edit_config(home, away);
    node.start();
    node.wait_for_output("health", "no rules");
    let health = node.run("health").text;
    assert!(!health.contains("maintenance"), "{health}");
    let mut archives = fs::read_dir(node.state_path(registry::OTHER_CLUSTERS.name)).unwrap();
    let archive = archives.next().unwrap().unwrap().path();
    for item in lasting_items() {
        assert_eq!(item.path(&archive).exists(), item.scope != Scope::Host, "{}", item.name);
    }
    node.kill();
    node.edit_config(away, home);
    node.start();
}

fn check_damage_reports(node: &mut Member) {
    node.kill();
    lasting_items().for_each(|item| damage(&node.state_path(item.name)));
    node.start();
    wait_for_reports(node, |item| item.damage != Damage::Discard);
    node.kill();
    node.start();
    wait_for_reports(node, |item| item.damage == Damage::SetAside);
    for name in names(node) {
        if let Some(Entry::Damaged(item)) = classify(&name) {
            assert_ne!(item.damage, Damage::Discard, "{name}");
            assert_eq!(fs::read(node.state_path(&name)).unwrap(), GARBAGE, "{name}");
            fs::remove_file(node.state_path(&name)).unwrap();
        }
    }
    node.wait_for(|status| status.is_object() && !status.to_string().contains(".damaged-"));
}

/// Uses every feature that stores state on the first node. Returns a key of the credential store.
fn start_with_all_features(site: &mut Site, ca: &Ca, provider: &Provider) -> String {
    let certs = Certs::generate();
    let (certificate, acme) = (certs.yaml_pair("server"), ca.section(&["site.test"], ""));
    let http = "protocol: http, backends: ['10.0.0.254:81']";
    let oidc = provider.yaml(&site.path(""));
    let features = format!(
        "    auth: {{ api_keys: {{ file: keys.csv }} }}
    rate_limit: {{ limit: 100000, window: 30d }}
  - {{ name: store, listen: 8081, {http}, auth: {{ api_keys: {{ store: customers }} }} }}
  - {{ name: jwt, listen: 8082, {http}, auth: {{ jwt: {{ issuer: test, audience: api,
      jwks_url: 'http://127.0.0.1:8500/keys' }} }} }}
  - {{ name: oidc, listen: 8084, {http}, auth: {{ oidc: {{ {oidc}, allow: all }} }} }}
  - {{ name: discovered, listen: 8083, backends: [{{ consul: web }}] }}
  - {{ name: quic, listen: 8443, {http}, http3: true, cache: {{}}, tls: {{ {certificate} }} }}
  - {{ name: acme, listen: 443, {http}, tls: {{ {acme} }} }}
notify: [{{ url: 'http://127.0.0.1:8500/alerts', after: 1s }}]
"
    );
    site.write("all.yaml", &rules(81, &features));
    for node in &site.nodes {
        let discovery = "discovery: { consul: { address: 'http://127.0.0.1:8500' } }";
        node.edit_config("workers: 1\n", &format!("workers: 1\n{discovery}\n"));
        node.run("reload").expect(true, &[]);
    }
    let keys = format!("user,sha256\na,{}\nb,{}\n", KeyHash::of(b"revoked"), KeyHash::of(b"valid"));
    site.write("keys.csv", &keys);
    site.nodes[0].run("api-keys revoke a --file keys.csv").expect(true, &[]);
    site.nodes[0].run("apply all.yaml --force").expect(true, &[]);
    // From here on, only `state_dir` has the revocation.
    site.write("keys.csv", &keys);
    let node = &mut site.nodes[0];
    node.run("apply all.yaml --force").expect(true, &[]);
    node.wait_for_output("keys rotate", "rotated to gossip key");
    node.host().run_inside(sign_in_and_out);
    let added = node.run("api-keys add c --store customers").expect(true, &[]);
    let key = added.lines().find(|line| line.starts_with("tg_")).unwrap().to_owned();
    for command in [&format!("ban {BANNED}"), "purge --all", "maintenance on --force"] {
        node.run(command).expect(true, &[]);
    }
    assert_state_applies(node, &key);
    // A confirmed purge is saved only at shutdown.
    node.stop();
    node.start();
    assert_state_applies(node, &key);
    key
}

fn sign_in_and_out() {
    let mut browser = Browser::new();
    browser.resolve("tools.test", SocketAddr::from(([127, 0, 0, 1], 8084)));
    let sign_in = paced(|| (browser.visit("https://tools.test/").status == 200).then_some(()));
    wait_until("the browser signs in", TIMEOUT, sign_in);
    browser.visit("https://tools.test/.tidegate/oidc/sign-out");
}

/// Serves a JWT key set, a Consul service and a webhook receiver on the host of `node`.
fn start_apis(node: &Member) -> Node {
    // The public key of RFC 8037, appendix A.2.
    let x = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
    let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x }] });
    let service = json!([{ "Node": { "Address": "10.0.0.254" }, "Service": { "Port": 81 } }]);
    let config = format!(
        "workers: 1
rules:
  - listen: 127.0.0.1:8500
    protocol: http
    response_headers: {{ set: {{ X-Consul-Index: '1' }} }}
    routes:
      - {{ match: {{ path: /keys }}, respond: {{ status: 200, body: '{keys}' }} }}
      - {{ respond: {{ status: 200, body: '{service}' }} }}
"
    );
    Node::start(node.host(), "apis", &config)
}

#[track_caller]
fn assert_state_applies(node: &Member, stored_key: &str) {
    node.wait_for_output("health", "maintenance");
    node.wait_for_output("bans", BANNED);
    for (port, key, expected) in
        [(8080, "valid", 200), (8080, "revoked", 401), (8081, stored_key, 200)]
    {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let has_status = || TcpStream::connect(address).is_ok() && status(address, key) == expected;
        node.wait_for(|_| node.host().run_inside(has_status));
    }
    let status = node.status();
    assert_eq!(status["gossip"]["keys"], json!([2]));
    assert!(!status.to_string().contains("damaged"), "{status:#}");
}

fn assert_declared_and_private(node: &Member) {
    for name in names(node) {
        match classify(&name) {
            None => panic!("{name} is not declared in the registry of stored state"),
            Some(Entry::Temporary(_)) => {}
            Some(_) => {
                let mode = node.state_path(&name).metadata().unwrap().mode();
                assert_eq!(mode & 0o077, 0, "{name} is not private");
            }
        }
    }
}

/// The items that a running member of a cluster keeps on its disk. Only a standalone node has
/// `SESSION_SECRET`, which the tests of `sessions` cover. Only the example collection of the unit
/// tests has a file in `COLLECTIONS`.
fn lasting_items() -> impl Iterator<Item = &'static Item> {
    let absent = [registry::SESSION_SECRET, registry::LISTS, registry::COLLECTIONS];
    ITEMS.iter().filter(move |item| item.repair != Repair::Never && !absent.contains(item))
}

#[track_caller]
fn wait_for_items(node: &Member, expectation: &str, is_met: impl Fn(&Path) -> bool) {
    let pending = || -> Vec<_> {
        let items = lasting_items().filter(|item| !is_met(&node.state_path(item.name)));
        items.map(|item| item.name).collect()
    };
    let poll = paced(|| pending().is_empty().then_some(()));
    wait_until_with_message(TIMEOUT, poll, || format!("each of {:?} {expectation}", pending()));
}

#[track_caller]
fn wait_for_reports(node: &Member, is_reported: impl Fn(&Item) -> bool) {
    node.wait_for(|status| {
        let problems = status["problems"].to_string();
        lasting_items().all(|item| !is_reported(item) || problems.contains(item.name))
    });
}

fn names(node: &Member) -> Vec<String> {
    let entries = fs::read_dir(node.state_path("")).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Overwrites a file, or all files in a directory.
fn damage(path: &Path) {
    match fs::read_dir(path) {
        Ok(entries) => entries.for_each(|entry| damage(&entry.unwrap().path())),
        Err(_) => fs::write(path, GARBAGE).unwrap(),
    }
}
