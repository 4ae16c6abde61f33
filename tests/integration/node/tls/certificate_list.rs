//! The list of certificates, the status and the renewal command, while the CA is unreachable.

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::{
    CertificateSource, CertificateState, Certificates, ProblemKind, Status,
};
use tidegate_admin::{Client, tables};

use crate::node::tls::certificates::self_signed;
use crate::node::world::{TestNode, unique_host, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn lists_files_and_acme_names_and_reports_the_failed_order() {
    let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
    let (cert, key) = self_signed("file.test");
    std::fs::write(dir.path().join("a.pem"), cert + &key).unwrap();
    let dir = dir.path().display();
    let rule = |name: &str, port: u16, tls: &str| {
        format!(
            "  - {{ name: {name}, listen: \"{host}:{port}\", protocol: http, routes: [{{ respond: 200 }}], tls: {{ {tls} }} }}\n"
        )
    };
    let file = format!("cert: {dir}/a.pem");
    let acme = format!("acme: {{ domains: [a.test], directory: \"https://{host}:1/dir\" }}");
    let rules = rule("old", 8001, &file) + &rule("site", 8002, &format!("{file}, {acme}"));
    let node = TestNode::start(host, &format!("state_dir: {dir}/state\nrules:\n{rules}")).await;
    let list = || node.get_json::<Certificates>("/api/v1/certificates");
    wait_until("the order has failed", || async { list().await.certificates[0].error.is_some() })
        .await;

    let [managed, file] = &list().await.certificates[..] else { panic!("two certificates") };
    assert_eq!(
        (managed.source, managed.state),
        (CertificateSource::Acme, CertificateState::Placeholder)
    );
    assert_eq!((&*managed.name, &managed.rules[..]), ("a.test", &["site".to_owned()][..]));
    assert_eq!(managed.error.as_ref().unwrap().reason, "unavailable");
    assert!(managed.next_renewal.is_some() && managed.expires.is_none());
    assert_eq!((file.source, file.state), (CertificateSource::File, CertificateState::Valid));
    assert_eq!(file.rules, ["old", "site"]);

    let status = node.get_json::<Status>("/api/v1/status").await;
    let problems = status.problems.iter().filter(|problem| problem.kind == ProblemKind::Acme);
    let headings: Vec<&str> = problems.map(|problem| problem.help.as_str()).collect();
    assert_eq!(headings, ["TidegateAcmePlaceholder", "TidegateAcmeOrderFailed"]);
    let status = tables::render_status(&status);
    assert!(status.contains("rule site serves a self-signed placeholder for a.test"), "{status}");
    assert!(status.contains("the order for a.test failed: "), "{status}");

    let client = Client::new(format!("http://{host}:9900").parse().unwrap(), None);
    let renew =
        async |name: &str| client.run_command(CommandKind::Renew, &json!({ "name": name })).await;
    assert!(renew("A.test.").await.unwrap().contains("a.test is being ordered"));
    let error = renew("file.test").await.unwrap_err().to_string();
    assert!(error.contains("no rule lists `file.test`"), "{error}");
    assert!(error.contains("`from_routes`"), "{error}");

    // A removed name leaves no series behind that would keep an alert firing.
    let without_acme = format!(
        "state_dir: {dir}/state\nrules:\n{}",
        rule("old", 8001, &format!("cert: {dir}/a.pem"))
    );
    node.reload(&without_acme).await;
    wait_until("the name is gone", || async { !node.metrics().await.contains("a.test") }).await;
}
