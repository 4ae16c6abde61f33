//! HTTP/3 clients. Tests use the `h3` library, or raw frames for behavior that it cannot produce.
//! Tests of version-independent behavior run over HTTP/3 through `support::http3_gateway`.

use raw::{GET, POST, RawClient, headers};
use tidegate_http::h3::frame::{ErrorCode, encode, kind};
use tidegate_proxy::plan::http_plan::HttpOptions;

use super::*;
use crate::support::http3::H3Client;
use crate::support::http3_gateway::enable_http3;
use crate::support::tls::{TLS13, TestCa};

mod connections;
mod messages;
mod raw;

/// A proxy that serves HTTP/3.
struct Site {
    proxy: Proxy,
    plan: RuleSpec,
    ca: TestCa,
}

impl Site {
    async fn start(backend: SocketAddr) -> Site {
        Site::with_plan(http_plan(&[backend])).await
    }

    async fn with_options(backend: SocketAddr, edit: impl FnOnce(&mut HttpOptions)) -> Site {
        let mut plan = http_plan(&[backend]);
        edit(options_mut(&mut plan));
        Site::with_plan(plan).await
    }

    async fn with_plan(mut plan: RuleSpec) -> Site {
        let ca = TestCa::new();
        enable_http3(&mut plan, &ca);
        Site { proxy: Proxy::start(plan.clone()).await, plan, ca }
    }

    async fn client(&self) -> H3Client {
        H3Client::connect(self.proxy.address, self.ca.client_config(TLS13, None)).await
    }

    async fn raw_client(&self) -> RawClient {
        self.raw_client_with(quinn::TransportConfig::default()).await
    }

    async fn raw_client_with(&self, transport: quinn::TransportConfig) -> RawClient {
        RawClient::connect(self.proxy.address, self.ca.client_config(TLS13, None), transport).await
    }
}

/// Returns the bytes that a backend receives until the proxy closes or resets its connection.
async fn read_until_closed(upstream: &mut Client) -> Vec<u8> {
    let mut rest = Vec::new();
    let _ = timeout(TEST_TIMEOUT, upstream.0.read_to_end(&mut rest)).await.expect("still open");
    rest
}
