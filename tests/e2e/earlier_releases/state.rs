//! Creates every kind of stored state in a cluster, and checks that all nodes still have it.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::{cli, cli_json, is_admitted, request, wait_for_value};
use crate::acme::{Connection, GATEWAY, https, served};
use crate::harness::backend::Backend;
use crate::harness::free_port;
use crate::harness::host::Host;
use crate::upgrade::UpgradableNode;

// Each node has its own network namespace, so the ports can be fixed.
pub(super) const HTTP_PORT: u16 = 80;
pub(super) const TCP_PORT: u16 = 7000;
pub(super) const ECHO_PORT: u16 = 7001;
const QUOTA_PORT: u16 = 8000;
const QUOTA: usize = 60;
/// The amount by which each change raises the quota in the overrides file.
const OVERRIDE_STEP: usize = 10;
/// Each change adds one domain.
const DOMAINS: [&str; 3] = ["a.test", "b.test", "c.test"];

/// The backends, and the state that the cluster is expected to have.
pub(super) struct State {
    pub(super) rules_file: String,
    override_quota: usize,
    backends: [Backend; 5],
    echo: Backend,
    changes: Vec<Change>,
    /// The number of requests sent with each API key.
    used: usize,
    node_ids: Option<Value>,
}

/// The results of one [`State::change`].
struct Change {
    revision_id: Value,
    banned: Ipv4Addr,
    cookie: String,
    /// The name of the cookie's backend. It is drained, so only the cookie can lead there.
    drained: String,
    certificate_serial: String,
}

impl State {
    pub(super) fn new() -> State {
        let start = |name: &str, option: &'static str| {
            let address = SocketAddr::new(GATEWAY, free_port(GATEWAY));
            Backend::start(Host::local(), address, name, &[option])
        };
        State {
            rules_file: String::new(),
            override_quota: QUOTA,
            backends: ["b1", "b2", "b3", "b4", "b5"].map(|name| start(name, "--http")),
            echo: start("echo", "--greet"),
            changes: Vec::new(),
            used: 0,
            node_ids: None,
        }
    }

    /// Adds a revision, a certificate, a gossip key, a ban, a cookie and a drain. Also changes a
    /// weight, raises the override by [`OVERRIDE_STEP`], and checks the result.
    pub(super) fn change(&mut self, cluster: &Cluster) {
        let index = self.changes.len();
        let (node, revision) = (&cluster.nodes[index], index + 1);
        println!("{}: apply revision {revision}", node.name);
        self.override_quota += OVERRIDE_STEP;
        self.rules_file = cluster.site.write("rules.yaml", &self.rules(cluster, revision));
        cli(node, &format!("apply {} --expect {index}", self.rules_file));
        let certificate_serial = cluster.site.wait_for_certificate(&cluster.ca, DOMAINS[index]);
        let revision_id = cli_json(node, "status")["shared_config"]["revision_id"].clone();
        cli(node, &format!("keys install --file {}", cluster.keys_file));
        let banned = Ipv4Addr::new(127, 0, 1, revision as u8);
        cli(node, &format!("ban {banned} --for 1h"));

        let response = request(node, Ipv4Addr::LOCALHOST, HTTP_PORT, "");
        let [cookie, drained] = ["set-cookie", "x-backend"].map(|name| header(&response, name));
        let backend = self.backends.iter().find(|backend| backend.name() == drained).unwrap();
        cli(node, &format!("drain {} --rule web", backend.address()));
        let (weighted, weight) = (self.backends[0].address(), revision + 1);
        cli(node, &format!("backend weight {weighted} {weight} --rule tcp"));
        self.changes.push(Change { revision_id, banned, cookie, drained, certificate_serial });
        self.check(cluster);
    }

    /// Checks all state on every node, and uses more of each quota.
    pub(super) fn check(&mut self, cluster: &Cluster) {
        cluster.wait_converged();
        for (index, node) in cluster.nodes.iter().enumerate() {
            let node_ids = || column(&cli_json(node, "members")["members"], "name", "node_id");
            wait_for_value(node, self.node_ids.get_or_insert_with(node_ids), node_ids);
            self.check_configuration(node);
            self.check_backends(node);
            self.check_clients(cluster, index);
            for (key, quota) in self.quotas() {
                wait_for_value(node, &json!({ "quota": quota, "used": self.used }), || {
                    let usage = &cli_json(node, &format!("limits show {key}"))["limits"][0];
                    json!({ "quota": usage["quota"], "used": usage["used"] })
                });
                use_quota(node, key, 200);
            }
            self.used += 1;
        }
        let orders = self.changes.len();
        assert_eq!(cluster.ca.counts(), [1, orders, orders], "accounts, orders and certificates");
    }

    /// Checks that the cluster admits exactly the rest of each quota.
    pub(super) fn exhaust_quotas(self, cluster: &Cluster) {
        for (key, quota) in self.quotas() {
            for node in cluster.nodes.iter().cycle().take(quota - self.used) {
                use_quota(node, key, 200);
            }
            cluster.nodes.iter().for_each(|node| use_quota(node, key, 429));
        }
    }

    fn check_configuration(&self, node: &UpgradableNode) {
        let ids = self.changes.iter().map(|change| change.revision_id.clone());
        let history: Value = (1_usize..).map(|revision| revision.to_string()).zip(ids).collect();
        wait_for_value(node, &history, || {
            column(&cli_json(node, "config history")["revisions"], "revision", "id")
        });
        wait_for_value(node, &json!({ "ok": true, "not_kept": null, "saved": true }), || {
            let config = &cli_json(node, "status")["config"];
            let saved = node.path("last-good/last-good.json").exists();
            json!({ "ok": config["ok"], "not_kept": config["not_kept"], "saved": saved })
        });
    }

    fn check_backends(&self, node: &UpgradableNode) {
        let observe = |rule: &str, field: &str| {
            column(
                &cli_json(node, &format!("backends --rule {rule}"))["backends"],
                "address",
                field,
            )
        };
        let states = self.backends.iter().map(|backend| {
            let is_drained = self.changes.iter().any(|change| change.drained == backend.name());
            (backend.address().to_string(), if is_drained { "drain" } else { "up" })
        });
        wait_for_value(node, &states.collect::<Value>(), || observe("web", "state"));
        let (weighted, weight) = (self.backends[0].address().to_string(), self.changes.len() + 1);
        wait_for_value(node, &json!(weight), || observe("tcp", "weight")[&weighted].clone());
    }

    /// Checks the bans, cookies, certificates and running rules as clients see them.
    fn check_clients(&self, cluster: &Cluster, index: usize) {
        let node = &cluster.nodes[index];
        assert!(is_admitted(node, Ipv4Addr::LOCALHOST, TCP_PORT), "{}", node.name);
        for (change, domain) in self.changes.iter().zip(DOMAINS) {
            let expected = json!({ "banned": true, "certificate": change.certificate_serial });
            wait_for_value(node, &expected, || {
                let banned = !is_admitted(node, change.banned, TCP_PORT);
                json!({ "banned": banned, "certificate": served(index, &cluster.ca, domain) })
            });
            let cookie = format!("Cookie: {}\r\n", change.cookie);
            let response = request(node, Ipv4Addr::LOCALHOST, HTTP_PORT, &cookie);
            assert_eq!(header(&response, "x-backend"), change.drained, "{}", node.name);
        }
        let mut connection = Connection::open(https(index), DOMAINS[0], &cluster.ca.trust).unwrap();
        let (_, revision) = connection.get("/").unwrap();
        assert_eq!(revision.trim(), self.changes.len().to_string(), "{}", node.name);
    }

    /// Writes the overrides file of a revision, and returns its rules.
    fn rules(&self, cluster: &Cluster, revision: usize) -> String {
        let [_, (key, quota)] = self.quotas();
        let overrides = cluster.site.write("plans.txt", &format!("{key} {quota}\n"));
        let backends = self.backends.each_ref().map(|backend| backend.address().to_string());
        let (acme, echo) = (cluster.ca.section(&DOMAINS[..revision], ""), self.echo.address());
        format!(
            "rules:
  - {{ name: tcp, listen: '0.0.0.0:{TCP_PORT}', backends: {backends:?} }}
  - {{ name: echo, listen: '0.0.0.0:{ECHO_PORT}', backends: ['{echo}'] }}
  - name: web
    listen: 0.0.0.0:{HTTP_PORT}
    protocol: http
    backends: {backends:?}
    sticky: {{ by: cookie, ttl: 1h }}
  - name: quota
    listen: 0.0.0.0:{QUOTA_PORT}
    protocol: http
    backends: {backends:?}
    rate_limit: {{ key: 'header:X-Api-Key', limit: {QUOTA}, window: 30d, overrides_file: {overrides:?} }}
  - name: secure
    listen: 0.0.0.0:443
    protocol: http
    tls: {{ {acme} }}
    routes: [{{ respond: {{ status: 200, body: '{revision}' }} }}]
"
        )
    }

    /// The API keys with their quotas. The second key is in the overrides file.
    fn quotas(&self) -> [(&'static str, usize); 2] {
        [("basic-key", QUOTA), ("gold-key", self.override_quota)]
    }
}

#[track_caller]
fn use_quota(node: &UpgradableNode, key: &str, expected_status: u16) {
    let response = request(node, Ipv4Addr::LOCALHOST, QUOTA_PORT, &format!("X-Api-Key: {key}\r\n"));
    let status_line = format!("HTTP/1.1 {expected_status}");
    assert!(response.starts_with(&status_line), "{}, {key}: {response}", node.name);
}

/// The value of a response header, without its attributes.
#[track_caller]
fn header(response: &str, name: &str) -> String {
    let mut fields = response.lines().filter_map(|line| line.split_once(": "));
    let (_, value) = fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).expect(response);
    value.split(';').next().unwrap().to_owned()
}

/// Converts an array of objects into a map from each object's `key` to its `field`.
fn column(rows: &Value, key: &str, field: &str) -> Value {
    let entry = |row: &Value| {
        (row[key].to_string().trim_matches('"').to_owned(), row.get(field).expect(field).clone())
    };
    rows.as_array().unwrap().iter().map(entry).collect()
}
