//! Certificates can be replaced at run time, and invalid files have no effect.

use std::fs;
use std::path::Path;

use tidegate_admin::api_types::Status;
use tidegate_net::tls::TlsMode;
use tidegate_node::{Node, ReloadOutcome};

use crate::node::world::{TestNode, unique_host};
use crate::support::backend::Backend;

/// A certificate for `name`, and its key, both PEM.
pub(crate) fn self_signed(name: &str) -> (String, String) {
    let generated = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    (generated.cert.pem(), generated.signing_key.serialize_pem())
}

/// Starts a node with a rule on port 8443 that presents a certificate for `one`, stored in `dir`.
pub(crate) async fn start_tls_node(dir: &Path, backend: &Backend) -> TestNode {
    let (cert, key) = self_signed("one");
    fs::write(dir.join("a.crt"), cert).unwrap();
    fs::write(dir.join("a.key"), key).unwrap();
    let host = unique_host();
    TestNode::start(host, &rules(&host.to_string(), dir, backend, "")).await
}

/// The YAML for a TLS rule on port 8443 that uses `a.crt` and `a.key` in `dir`.
fn rules(host: &str, dir: &Path, backend: &Backend, extra_yaml: &str) -> String {
    let (cert, key) = (dir.join("a.crt"), dir.join("a.key"));
    format!(
        "rules:\n  - {{ name: web, listen: \"{host}:8443\", backends: [\"{}\"], \
         tls: {{ cert: \"{}\", key: \"{}\" }} }}\n{extra_yaml}",
        backend.address,
        cert.display(),
        key.display()
    )
}

/// The name in the certificate that the node presents.
fn served_name(node: &Node) -> String {
    let plan = node.plan();
    let Some(TlsMode::Terminate(tls)) = plan.rules[0].tls.as_ref().map(|tls| &tls.mode) else {
        panic!("the rule does not terminate TLS")
    };
    tls.certificates[0].certificate.facts.identity.dns.join(" ")
}

async fn certificate_error(server: &TestNode) -> Option<String> {
    server.get_json::<Status>("/api/v1/status").await.certificates_fault
}

#[tokio::test(flavor = "multi_thread")]
async fn old_certificate_is_served_until_new_certificate_and_key_match() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::echo().await;
    let server = start_tls_node(dir.path(), &backend).await;
    let node = &server.node;
    assert_eq!(node.refresh_files().await, ReloadOutcome::Unchanged);
    let (cert, key) = self_signed("two");
    fs::write(dir.path().join("a.crt"), cert).unwrap();
    assert_eq!(node.refresh_files().await, ReloadOutcome::Rejected);
    assert!(certificate_error(&server).await.unwrap().contains("does not match the certificate"));
    assert_eq!(served_name(node), "one");
    fs::write(dir.path().join("a.key"), key).unwrap();
    assert_eq!(node.refresh_files().await, ReloadOutcome::Applied);
    assert_eq!((served_name(node), certificate_error(&server).await), ("two".to_owned(), None));
    assert_eq!(node.refresh_files().await, ReloadOutcome::Unchanged);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_files_are_ignored_and_reported_until_fixed() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::echo().await;
    let server = start_tls_node(dir.path(), &backend).await;
    let valid_key = fs::read(dir.path().join("a.key")).unwrap();
    for (invalid_key, expected) in
        [("", "contains no key"), ("-----BEGIN ENCRYPTED PRIVATE KEY-----", "encrypted")]
    {
        fs::write(dir.path().join("a.key"), invalid_key).unwrap();
        assert_eq!(server.node.refresh_files().await, ReloadOutcome::Rejected);
        assert!(certificate_error(&server).await.unwrap().contains(expected), "{expected}");
        assert_eq!(served_name(&server.node), "one");
    }
    fs::write(dir.path().join("a.key"), valid_key).unwrap();
    assert_eq!(server.node.refresh_files().await, ReloadOutcome::Unchanged);
    assert_eq!(certificate_error(&server).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn config_error_does_not_block_certificate_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::echo().await;
    let server = start_tls_node(dir.path(), &backend).await;
    let renew = |name: &str| {
        let (cert, key) = self_signed(name);
        fs::write(dir.path().join("a.crt"), cert).unwrap();
        fs::write(dir.path().join("a.key"), key).unwrap();
    };
    renew("two");
    let text = |extra_yaml: &str| rules(&server.host.to_string(), dir.path(), &backend, extra_yaml);
    assert_eq!(server.reload(&text("workres: 2\n")).await, ReloadOutcome::Rejected);
    assert_eq!(served_name(&server.node), "two", "certificates reload despite the error");
    renew("three");
    assert_eq!(server.node.refresh_files().await, ReloadOutcome::Applied);
    assert_eq!(served_name(&server.node), "three");

    // Applying a valid configuration also loads the files it refers to and clears their errors.
    fs::write(dir.path().join("a.key"), "").unwrap();
    assert_eq!(server.reload(&text("")).await, ReloadOutcome::Rejected);
    assert!(certificate_error(&server).await.is_some());
    renew("four");
    assert_eq!(server.reload(&text("")).await, ReloadOutcome::Applied);
    assert_eq!(
        (served_name(&server.node), certificate_error(&server).await),
        ("four".to_owned(), None)
    );
}
