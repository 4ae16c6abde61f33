//! A node whose CRL is overdue by more than `client_crl_max_stale`.

use std::time::SystemTime;

use super::*;
use crate::support::tls::TestCa;

#[test]
fn node_starts_and_reports_the_lockout_while_it_lasts() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
    let [file, crl] = ["lb.yaml", "ca.crl"].map(|name| dir.path().join(name));
    let write_crl = |until| fs::copy(&ca.crl_valid_until(until).file, &crl).unwrap();
    let (server, listen, admin) = (ca.issue(&["localhost"]), free_port(), free_port());
    let text = format!(
        "admin: {{ listen: '127.0.0.1:{admin}' }}
rules:
  - listen: '127.0.0.1:{listen}'
    protocol: http
    routes: [{{ respond: 200 }}]
    tls: {{ cert: {:?}, key: {:?}, client_ca: {:?}, client_crl: ca.crl, client_crl_max_stale: 1s }}
",
        server.cert_file(),
        server.key_file(),
        ca.cert_file()
    );
    fs::write(&file, text).unwrap();
    write_crl(SystemTime::now() - Duration::from_secs(60));
    let check = Command::new(env!("CARGO_BIN_EXE_tidegate")).arg("check").arg(&file).output();
    let check = check.unwrap();
    let output = String::from_utf8([check.stdout, check.stderr].concat()).unwrap();
    assert!(!check.status.success() && output.contains("lb.yaml:6:"), "{output}");

    let _node = Node::start(&file, 256);
    let is_locked_out = || status(admin).contains("a file locks clients out");
    assert!(becomes_true(TIMEOUT, is_locked_out), "{}", status(admin));
    assert!(!status(admin).contains("unsafe settings"));
    write_crl(SystemTime::now() + Duration::from_secs(8));
    assert!(becomes_true(TIMEOUT, || !is_locked_out()), "{}", status(admin));
    // The new CRL lapses without any change to the files.
    assert!(becomes_true(TIMEOUT, is_locked_out), "{}", status(admin));
}
