//! Authorization against the token that is configured now, for new and for long-running requests.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::StatusCode;
use hyper::http::request::Parts;
use tidegate_base::common::time;
use tokio::time::sleep;

use super::{ConnectionInfo, InitialToken, ServerPlan};
use crate::api::credentials::TOKEN_PREFIX;
use crate::guard::{Guard, RotatingGuard, StoredGuards, bearer_token};
use crate::node_api::{NodeApi, TokenFile};
use crate::routes::{self, AuthorizedRequest, Body, HttpResponse};
use crate::server::response;

/// Interval at which open streams are reauthorized.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which an idle listener reads the configured token again. Each request also reads it.
const IDLE_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

const UNUSABLE_TOKEN_FILE: &str = "the node cannot read a valid token from admin.token_file; check the \
    file's owner, permissions and content";

/// The credentials that the listener accepts.
#[derive(Clone)]
pub(super) struct Credentials {
    guard: Arc<RotatingGuard>,
    stored: Arc<StoredGuards>,
    api: Arc<dyn NodeApi>,
}

impl Credentials {
    /// `socket_id` names the socket that offers a generated token.
    pub(super) fn new(plan: &ServerPlan, socket_id: &str, api: Arc<dyn NodeApi>) -> Self {
        let guard = match &plan.token {
            InitialToken::File(Some(token)) => Guard::new(token),
            InitialToken::File(None) => Guard::locked(),
            InitialToken::Generated(token) => Guard::generated(token, socket_id),
        };
        let guard = guard.with_trusted_origins(plan.trusted_origins.clone());
        let guard = RotatingGuard::new(guard, plan.token_grace, time::now());
        Credentials { guard: Arc::new(guard), stored: Arc::default(), api }
    }

    /// Authorizes a request, or returns the response that rejects it.
    pub(super) fn authorize(
        &self,
        head: &Parts,
        conn: ConnectionInfo,
    ) -> Result<AuthorizedRequest, Box<HttpResponse>> {
        self.refresh_token();
        let now = time::unix_ms() / 1000;
        let reader = self.guard.select_reader(now, head);
        let guard = reader.unwrap_or_else(|| self.guard.select(time::now(), &head.headers));
        let is_fetching = self.api.is_fetching_tokens();
        let stored = self.stored.select(now, head, &guard, |hash| self.api.stored_token(hash));
        let mut result = routes::authorize(head, conn, &stored.unwrap_or(guard));
        // Applications retry a 503, but not a 401.
        if is_fetching
            && result.as_ref().is_err_and(|error| error.status() == StatusCode::UNAUTHORIZED)
            && bearer_token(&head.headers).is_some_and(|token| token.starts_with(TOKEN_PREFIX))
        {
            let message = "this node is still fetching tokens from its peers; retry shortly";
            return Err(Box::new(response::error(StatusCode::SERVICE_UNAVAILABLE, message)));
        }
        // An operator who has replaced the token cannot query the status to find the cause. The
        // request may have no token at all, because the client may be unable to read the file too.
        if let Err(rejection) = &mut result
            && rejection.status() == StatusCode::UNAUTHORIZED
            && self.api.admin_token() == TokenFile::Unusable
        {
            *rejection.body_mut() =
                response::error(StatusCode::UNAUTHORIZED, UNUSABLE_TOKEN_FILE).into_body();
        }
        result
    }

    /// Tracks the token while no requests arrive, so that its grace period starts on time.
    pub(super) async fn watch_token(&self) -> Infallible {
        loop {
            sleep(IDLE_REFRESH_INTERVAL).await;
            self.refresh_token();
        }
    }

    /// Resolves to the rejection once the request would no longer be authorized.
    pub(super) async fn wait_for_revocation(
        self,
        head: Parts,
        conn: ConnectionInfo,
    ) -> Box<HttpResponse> {
        loop {
            sleep(RECHECK_INTERVAL).await;
            if let Err(rejection) = self.authorize(&head, conn) {
                return rejection;
            }
        }
    }

    /// Passes the currently configured tokens to the guard, which rotates to them if they changed.
    fn refresh_token(&self) {
        self.guard.update(time::now(), || self.api.admin_token());
        self.guard.update_read_token(time::now(), || self.api.read_token());
    }
}

/// Ends `body` cleanly when `end` resolves. The client then reconnects and is rejected.
pub(super) fn end_body_when(body: Body, end: impl Future<Output: Send> + Send + 'static) -> Body {
    StreamBody::new(BodyStream::new(body).take_until(end)).boxed_unsync()
}
