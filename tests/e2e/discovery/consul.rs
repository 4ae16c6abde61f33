//! A Consul agent with ACLs or mutual TLS.

use std::fs;

use serde_json::{Value, json};

use super::rollout::{Phase, roll_out};
use super::{
    CURL, IP, config, retry, start_backend, start_server, wait_for_backends, wait_for_problem,
};
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit};
use crate::namespace::isolated;

const AGENT: &str = r#"consul agent -dev -bind 127.0.0.1 -node test -hcl '
    disable_update_check = true
    primary_datacenter = "dc1"
    acl { enabled = true default_policy = "deny" tokens { master = "s3cret" agent = "s3cret" } }'"#;
const LIMITED_TOKEN: &str = "11111111-1111-1111-1111-111111111111";

#[test]
#[ignore = "needs root and Consul"]
fn follows_maintenance_a_revoked_permission_and_a_restart() {
    let consul = Requirement::Tool("consul", "consul");
    let Some(_permit) = acquire_permit(&[Requirement::Root, consul, CURL, IP]) else { return };
    isolated(|| {
        let directory = temp_dir();
        let (dir, token) = (directory.path(), directory.path().join("token"));
        let put = |path: &str, body: Value| {
            let url = format!("http://127.0.0.1:8500/v1/{path}");
            retry(dir, &format!("curl -sf -X PUT --oauth2-bearer s3cret -d '{body}' '{url}'"));
        };
        let register = |octet: u8, status: &str| {
            let service = json!({
                "Name": "web", "ID": octet.to_string(), "Address": format!("192.0.2.{octet}"),
                "Port": 80, "Tags": ["v2"], "Weights": { "Passing": 9, "Warning": 2 },
                "Check": { "TTL": "1h", "Status": status },
            });
            put("agent/service/register", service);
        };
        let (agent, _backend) = (start_server(dir, 8500, AGENT), start_backend(dir));
        let rules = r#"service "web" { policy = "read" }"#;
        put("acl/policy", json!({ "Name": "no-nodes", "Rules": rules }));
        put(
            "acl/token",
            json!({ "SecretID": LIMITED_TOKEN, "Policies": [{ "Name": "no-nodes" }] }),
        );
        register(1, "warning");
        fs::write(&token, "s3cret\n").unwrap();
        let discovery = format!("consul: {{ token_file: {token:?} }}, empty_grace: 0s");
        let node = Node::start(Host::local(), "n", &config(&discovery, "consul: web, tag: v2"));
        wait_for_backends(&node, &[(1, "up")]);
        assert_eq!(node.api_view("backends")["backends"][0]["weight"], 2);
        register(2, "passing");
        put("agent/service/maintenance/1?enable=true", Value::Null);
        wait_for_backends(&node, &[(1, "drain"), (2, "up")]);

        fs::write(&token, LIMITED_TOKEN).unwrap();
        // Without changes, each query would block for 30 s.
        let mut octets = (10..250).cycle();
        wait_for_problem(&node, "node:read", || register(octets.next().unwrap(), "critical"));
        wait_for_backends(&node, &[(1, "drain"), (2, "up")]);

        drop(agent);
        fs::write(&token, "s3cret").unwrap();
        let _agent = start_server(dir, 8500, AGENT);
        register(4, "passing");
        wait_for_backends(&node, &[(4, "up")]);
        assert!(!node.log().contains("s3cret"));
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Consul"]
fn rollout_with_a_client_certificate_and_a_datacenter_loses_no_request() {
    let consul = Requirement::Tool("consul", "consul");
    let Some(_permit) = acquire_permit(&[Requirement::Root, consul, CURL, IP]) else { return };
    isolated(|| {
        let (directory, certs) = (temp_dir(), Certs::generate());
        let (dir, ca) = (directory.path(), certs.path("ca.crt"));
        let settings = json!({
            "datacenter": "west", "disable_update_check": true, "ports": { "https": 8501 },
            "verify_incoming_https": true, "ca_file": ca,
            "cert_file": certs.path("server.crt"), "key_file": certs.path("server.key"),
        });
        fs::write(dir.join("agent.json"), settings.to_string()).unwrap();
        let agent = "consul agent -dev -bind 127.0.0.1 -node test -config-file agent.json";
        let _agent = start_server(dir, 8501, agent);
        let discovery = format!(
            "consul: {{ address: 'https://127.0.0.1:8501', datacenter: west, ca: {ca:?}, {} }}",
            certs.yaml_pair("client.a")
        );
        roll_out(dir, &config(&discovery, "consul: web"), |octet, phase| {
            let service = json!({
                "Name": "web", "ID": octet.to_string(), "Address": format!("192.0.2.{octet}"),
                "Port": 80, "Check": { "TTL": "1h" },
            });
            let request = match phase {
                Phase::Starting => format!("service/register -d '{service}'"),
                Phase::Ready => format!("check/pass/service:{octet}"),
                Phase::Terminating => format!("service/maintenance/{octet}?enable=true"),
                Phase::Gone => format!("service/deregister/{octet}"),
            };
            retry(dir, &format!("curl -sf -X PUT http://127.0.0.1:8500/v1/agent/{request}"));
        });
    });
}
