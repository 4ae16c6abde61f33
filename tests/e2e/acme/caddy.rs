//! Caddy's ACME server, which is built on step-ca.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::client::{Connection, trusting};
use super::scenario;
use super::site::{GATEWAY, REDIRECT, Site, https, rules, wait_for};
use crate::harness::Requirement;
use crate::harness::server::{Server, temp_dir};

const CADDY: [Requirement; 1] = [Requirement::Tool("caddy", "caddy")];

/// Starts Caddy with its root in `storage`, and with an empty database of accounts.
fn start_caddy(storage: &Path) -> Server {
    let config = json!({
        "admin": {"disabled": true},
        "storage": {"module": "file_system", "root": storage},
        "apps": {
            "pki": {"certificate_authorities": {"local": {"install_trust": false}}},
            "tls": {"automation": {"policies": [{"issuers": [{"module": "internal"}]}]}},
            "http": {"servers": {"ca": {
                "listen": [format!("{GATEWAY}:443")],
                "routes": [{"match": [{"host": [GATEWAY]}], "handle": [{"handler": "acme_server"}]}],
            }}},
        },
    });
    let (dir, mut command) = (temp_dir(), Command::new("caddy"));
    fs::write(dir.path().join("caddy.json"), config.to_string()).unwrap();
    command.args(["run", "--config", "caddy.json"]).current_dir(dir.path());
    command.envs(["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"].map(|name| (name, dir.path())));
    command.env("NO_PROXY", "*");
    Server::launch(command, (GATEWAY, 443).into(), dir)
}

#[test]
#[ignore = "needs root, Pebble and Caddy"]
fn certificate_is_issued_and_renewed_after_the_ca_has_lost_the_account() {
    scenario(&CADDY, || {
        let (mut site, storage) = (Site::new(1), temp_dir());
        let caddy = start_caddy(storage.path());
        let root = storage.path().join("pki/authorities/local/root.crt");
        let trust = trusting(&fs::read_to_string(&root).unwrap());
        let directory = format!("https://{GATEWAY}/acme/local/directory");
        let acme = format!("acme: {{ domains: [a.test], directory: {directory:?}, ca: {root:?} }}");
        // Caddy leaves a failed http-01 challenge pending, and tls-alpn-01 must still follow.
        site.start(&rules(&acme, &REDIRECT.replace(":80", ":8080")));
        let serial =
            || Some(Connection::open(https(0), "a.test", &trust).ok()?.certificate().serial);
        let first = wait_for("the certificate", serial);

        drop(caddy);
        let _caddy = start_caddy(storage.path());
        site.run(0, "certificates renew a.test");
        wait_for("the renewal", || serial().filter(|serial| *serial != first));
        assert_eq!(site.nodes[0].log().matches("ACME account registered").count(), 2);
    });
}
