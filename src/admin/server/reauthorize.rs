//! Authorization against the token that is configured now, for new and for long-running requests.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::http::request::Parts;
use tokio::time::sleep;

use super::{Link, ServerPlan};
use crate::admin::guard::CurrentGuard;
use crate::admin::node_api::NodeApi;
use crate::admin::routes::{self, Authorized, Body, HttpResponse};
use crate::base::time;

/// How often the token is compared with the configuration, and open streams with the token.
const INTERVAL: Duration = Duration::from_millis(250);

/// The credentials that the listener accepts.
#[derive(Clone)]
pub(super) struct Credentials {
    guard: Arc<CurrentGuard>,
    api: Arc<dyn NodeApi>,
}

impl Credentials {
    pub(super) fn new(plan: &ServerPlan, api: Arc<dyn NodeApi>) -> Self {
        let (token, origins) = (plan.token.clone(), plan.trusted_origins.clone());
        let guard = CurrentGuard::new(token, origins, plan.token_grace, time::now());
        Credentials { guard: Arc::new(guard), api }
    }

    /// Authorizes a request, or returns the response that rejects it.
    pub(super) fn authorize(
        &self,
        head: &Parts,
        link: Link,
    ) -> Result<Authorized, Box<HttpResponse>> {
        self.update();
        routes::authorize(head, link, &self.guard.select(time::now(), &head.headers))
    }

    /// Tracks the token while no requests arrive, so that its grace period starts on time.
    pub(super) async fn follow_token(&self) -> Infallible {
        loop {
            sleep(INTERVAL).await;
            self.update();
        }
    }

    /// Resolves to the rejection once the request would no longer be authorized.
    pub(super) async fn revoked(self, head: Parts, link: Link) -> Box<HttpResponse> {
        loop {
            sleep(INTERVAL).await;
            if let Err(rejection) = self.authorize(&head, link) {
                return rejection;
            }
        }
    }

    fn update(&self) {
        self.guard.update(time::now(), || self.api.admin_token());
    }
}

/// Ends `body` cleanly when `end` resolves. The client then reconnects and is rejected.
pub(super) fn end_at(body: Body, end: impl Future<Output: Send> + Send + 'static) -> Body {
    StreamBody::new(BodyStream::new(body).take_until(end)).boxed_unsync()
}
