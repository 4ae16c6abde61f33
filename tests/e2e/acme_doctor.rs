//! `tidegate doctor` on ports 80 and 443, in namespaces that have only loopback and their own
//! hosts file.

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::harness::certs::Certs;
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit, binary, run};

/// The PID namespace stops the mock CA when the script ends.
const SCRIPT: &str = r#"
set -e
ip link set lo up
mount --bind hosts /etc/hosts
mount --bind resolv.conf /etc/resolv.conf
"$0" run ca.yaml >ca.log 2>&1 &
until "$0" health --admin 127.0.0.1:9901 >/dev/null 2>&1; do sleep 0.1; done
"$0" doctor --json -c lb.yaml || true
"#;

#[test]
#[ignore = "needs root: run with cargo test --test e2e -- --ignored"]
fn doctor_names_each_obstacle_to_an_order() {
    let requirements = [
        Requirement::Root,
        Requirement::Tool("ip", "iproute2"),
        Requirement::Tool("unshare", "util-linux"),
    ];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (certs, dir) = (Certs::generate(), temp_dir());
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    write("hosts", "127.0.0.1 localhost good.test\n127.0.0.2 moved.test\n");
    write("resolv.conf", "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n");
    write("state", "");
    let (pair, root) = (certs.yaml_pair("server"), certs.path("ca.crt"));
    let directory = r#"{"newOrder":"/order","meta":{"externalAccountRequired":true}}"#;
    let mock = format!(
        r#"admin: {{ listen: "127.0.0.1:9901" }}
rules:
  - listen: "127.0.0.1:443"
    protocol: http
    tls: {{ {pair} }}
    routes: [{{ match: {{ path: /dir }}, respond: {{ body: '{directory}' }} }}]
"#
    );
    write("ca.yaml", &mock);
    let rule = |port: u16, acme: &str| {
        format!(
            "  - {{ listen: \"127.0.0.1:{port}\", backends: [\"127.0.0.1:1\"], tls: {{ acme: {{ {acme} }} }} }}\n"
        )
    };
    let trusted = |path: &str| format!("directory: \"https://localhost/{path}\", ca: \"{root}\"");
    let rules = [
        rule(443, &format!("domains: [good.test, moved.test, unknown.test], {}", trusted("dir"))),
        rule(444, &format!("domains: [127.0.0.3], challenges: [http-01], {}", trusted("typo"))),
        rule(445, "domains: [127.0.0.1], directory: \"https://localhost/untrusted\""),
    ];
    write("lb.yaml", &format!("state_dir: state/lb\nrules:\n{}", rules.concat()));

    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", SCRIPT]);
    let report = run(command.arg(binary()).current_dir(dir.path()), 3 * DEFAULT_TIMEOUT);
    let report: Value = serde_json::from_str(&report).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let findings: Vec<_> = findings.filter(|finding| finding["check"] == "acme").collect();
    let expected = [
        "the DNS lookup failed for unknown.test",
        "cannot connect to 127.0.0.2:443 for moved.test: connection refused",
        "cannot connect to 127.0.0.3:80 for 127.0.0.3: connection refused",
        "https://localhost/dir requires external account binding",
        "https://localhost/typo: the server returned 404",
        "https://localhost/untrusted: TLS handshake failed",
        "/state is not a directory",
    ];
    assert_eq!(findings.len(), expected.len(), "{report:#}");
    for (finding, expected) in findings.iter().zip(expected) {
        assert!(
            finding["measured"].as_str().unwrap().contains(expected),
            "{expected}: {finding:#}"
        );
    }
}
