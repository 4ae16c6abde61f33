//! Identity tokens from HashiCorp Vault, with OIDC discovery over HTTPS and a private CA.

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::{config, status, wait_for_status};
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{Server, free_loopback_addr, temp_dir};
use crate::harness::{Requirement, acquire_permit, run, wait_until};
use crate::namespace::isolated;

/// Vault also binds the next port, so it runs in a network namespace.
const ADDRESS: &str = "127.0.0.1:8200";

struct Vault {
    ca: PathBuf,
    _server: Server,
}

impl Vault {
    fn start() -> Vault {
        let directory = temp_dir();
        let ca = directory.path().join("vault-ca.pem");
        let mut command = Command::new("vault");
        command.args(["server", "-dev-tls", "-dev-no-store-token", "-dev-root-token-id=root"]);
        command.arg("-dev-tls-cert-dir").arg(directory.path()).env("HOME", directory.path());
        let server = Server::launch(command, ADDRESS.parse().unwrap(), directory);
        wait_until("Vault is unsealed", DEFAULT_TIMEOUT, || server.output().find("Root Token"));
        Vault { ca, _server: server }
    }

    fn call(&self, token: &str, path: &str, arguments: &[&str]) -> Value {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "--cacert"]).arg(&self.ca);
        curl.args(["--oauth2-bearer", token, &format!("https://{ADDRESS}/v1/{path}")]);
        serde_json::from_str(&run(curl.args(arguments), DEFAULT_TIMEOUT)).unwrap_or_default()
    }

    fn write(&self, path: &str, body: Value) -> Value {
        self.call("root", path, &["--data", &body.to_string()])
    }

    /// Creates a signing key, and a role that issues tokens with it.
    fn add_key(&self, name: &str, algorithm: &str) {
        let key = json!({ "algorithm": algorithm, "allowed_client_ids": ["*"] });
        self.write(&format!("identity/oidc/key/{name}"), key);
        self.write("identity/oidc/role/api", json!({ "key": name, "client_id": "api" }));
    }

    /// Creates a user who may request identity tokens, and returns the user's Vault token.
    fn log_in(&self) -> String {
        let policy = r#"path "identity/oidc/token/*" { capabilities = ["read"] }"#;
        self.write("sys/policies/acl/api", json!({ "policy": policy }));
        self.write("auth/token/roles/user", json!({ "allowed_entity_aliases": ["alice"] }));
        let user = json!({ "entity_alias": "alice", "policies": ["api"] });
        let login = self.write("auth/token/create/user", user);
        login["auth"]["client_token"].as_str().unwrap().to_owned()
    }

    fn issue(&self, user: &str) -> String {
        self.call(user, "identity/oidc/token/api", &[])["data"]["token"].as_str().unwrap().into()
    }
}

#[test]
#[ignore = "release: expensive variant; needs root and Vault"]
fn accepts_tokens_across_a_key_change_and_an_outage() {
    let tools = [("vault", "vault"), ("curl", "curl"), ("ip", "iproute2")];
    let [vault, curl, ip] = tools.map(|(tool, package)| Requirement::Tool(tool, package));
    let Some(_permit) = acquire_permit(&[Requirement::Root, vault, curl, ip]) else { return };
    isolated(|| {
        let (vault, web, directory) = (Vault::start(), free_loopback_addr(), temp_dir());
        vault.add_key("first", "RS256");
        let user = vault.log_in();
        let first = vault.issue(&user);
        let issuer = format!("issuer: 'https://{ADDRESS}/v1/identity/oidc'");
        let mut node = Node::start(Host::local(), "n", &config(web, &issuer));
        node.wait_for_log("for a private CA");
        assert_eq!(status(web, &first), 503);

        let ca = directory.path().join("ca.pem");
        std::fs::copy(&vault.ca, &ca).unwrap();
        node.replace_config(&config(web, &format!("{issuer}, tls: {{ ca: {ca:?} }}")));
        node.signal(libc::SIGHUP);
        wait_for_status(web, &first, 200);

        vault.add_key("second", "ES512");
        let second = vault.issue(&user);
        wait_for_status(web, &second, 200);
        let unused = vault.issue(&user);
        drop(vault);
        assert_eq!(status(web, &unused), 200);
    });
}
