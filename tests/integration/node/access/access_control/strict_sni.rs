//! `tls.strict_sni`.

use std::sync::Arc;

use rustls::{AlertDescription, ClientConfig};
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::node::world::{TestNode, backends_yaml, unique_host, web_rule};
use crate::support::backend::Backend;
use crate::support::tls::{TLS12, TLS13, TestCa, connect, received_alert};

/// Whether a client that requests `name` is served. The only other accepted result is the alert
/// `unrecognized_name`.
async fn is_accepted(node: &TestNode, client: &Arc<ClientConfig>, name: &str) -> bool {
    match connect(client, node.address(8001), name).await {
        Ok(mut stream) => {
            // Reading also receives the session tickets.
            stream.write_all(b"x").await.unwrap();
            stream.read_u8().await.unwrap() == b'x'
        }
        Err(error) => {
            assert_eq!(
                received_alert(&error),
                Some(AlertDescription::UnrecognisedName),
                "{name}: {error}"
            );
            false
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_and_missing_names_are_rejected_even_with_a_session_ticket() {
    let (host, ca, backend) = (unique_host(), TestCa::new(), Backend::echo().await);
    let cert = ca.issue(&["a.test", "b.test", "*.c.test"]);
    let files = format!("cert: {}, key: {}", cert.cert_file().display(), cert.key_file().display());
    let config = |strict: bool| {
        let tls = format!(
            "tls: {{ strict_sni: {strict}, certificates: [\
             {{ server_name: a.test, {files} }}, {{ server_name: \"*.c.test\", {files} }}] }}"
        );
        web_rule(host, &format!("{tls}, {}", backends_yaml(&[&backend])))
    };
    let node = TestNode::start(host, &config(true)).await;
    for versions in [TLS12, TLS13] {
        let client = Arc::new(ca.client_config(versions, None));
        // A client sends no server name for an IP address.
        for (name, expected) in [
            ("a.test", true),
            ("A.Test.", true),
            ("x.c.test", true),
            ("b.test", false),
            ("y.x.c.test", false),
            ("127.0.0.1", false),
        ] {
            assert_eq!(is_accepted(&node, &client, name).await, expected, "{name}");
        }
        for strict in [false, true] {
            assert_eq!(node.reload(&config(strict)).await, ReloadOutcome::Applied);
            assert_eq!(is_accepted(&node, &client, "b.test").await, !strict);
        }
    }
}
