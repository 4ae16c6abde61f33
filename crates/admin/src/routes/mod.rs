//! Maps a request to its response. Only commands have a body, which is read after the request
//! headers have been authorized.

mod credential;
mod privileged;
#[cfg(test)]
mod role_tests;
mod roles;
mod route;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Instant;

use http_body_util::{BodyExt, StreamBody};
use hyper::header::{ALLOW, AUTHORIZATION, HeaderValue, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode};
use serde_json::json;
use tidegate_base::common::time;

use self::credential::{Credential, authenticate};
use self::roles::Audience;
use self::route::Route;
use crate::api::commands::CommandError;
use crate::api::credentials::TokenRole;
use crate::api::event_query::EventQuery;
use crate::api_types::Events;
use crate::caller::Caller;
use crate::guard::session::{CookieScope, NewSession};
use crate::guard::{Guard, Rejection, generate_token};
use crate::node_api::NodeApi;
use crate::operations::{Input, OperationId, View};
use crate::query::Query;
use crate::server::connection_info::ConnectionInfo;
use crate::server::event_stream;
pub use crate::server::response::{Body, HttpResponse, body_timeout, body_too_large};
use crate::server::response::{
    EVENT_STREAM, HTML, command_error_response, error, event_stream_response, json,
    rejection_response, respond, with_html_page,
};
use crate::{assets, caller, metrics, overview};

const LOG_TARGET: &str = "tidegate::admin::server";

/// An authorized request.
#[derive(Clone, Debug)]
pub struct AuthorizedRequest {
    route: Route,
    client: Caller,
    role: TokenRole,
    query: Query,
    headers: HeaderMap,
    /// Why the dashboard is read-only for this client, if it is.
    read_only: Option<Rejection>,
    /// The cookie that starts or ends a session.
    session: Option<NewSession>,
    /// The ID of the socket that offers a generated token.
    token_socket: Option<String>,
}

impl AuthorizedRequest {
    /// Whether [`stream`] handles the request.
    pub fn is_stream(&self, method: &Method) -> bool {
        let streamed = [Route::EventStream, Route::OverviewStream].contains(&self.route);
        streamed && method == Method::GET
    }

    /// The maximum size of its body, or `None` if the body is not read.
    pub fn max_body_bytes(&self) -> Option<usize> {
        match self.route {
            Route::Operation(id) => id.spec().body.map(|_| id.spec().max_bytes),
            _ => None,
        }
    }
}

/// Authorizes the request `head`, which arrived on `conn`.
///
/// # Errors
/// The error response, if the request is rejected.
pub fn authorize(
    head: &Parts,
    conn: ConnectionInfo,
    guard: &Guard,
) -> Result<AuthorizedRequest, Box<HttpResponse>> {
    let route = Route::find(head.uri.path(), &head.method);
    let now = time::unix_ms() / 1000;
    if conn.must_use_tls() && !allows_plaintext(route, head, guard) {
        return Err(Box::new(rejection_response(Rejection::TlsRequired)));
    }
    // Authenticate before routing, so that clients without the token cannot discover paths.
    let credential = authenticate(head, conn, guard, route, now).map_err(|rejection| {
        let response = rejection_response(rejection);
        let is_index = route == Some(Route::Index) && head.method == Method::GET;
        let show_sign_in_page = is_index && response.status() == StatusCode::UNAUTHORIZED;
        Box::new(if show_sign_in_page {
            with_html_page(response, assets::SIGN_IN)
        } else {
            response
        })
    })?;
    let uses_session = credential == Credential::Session;
    let Some(route) = route else {
        let message = "unknown path; see /docs/reference-admin-api for the available endpoints";
        return Err(Box::new(error(StatusCode::NOT_FOUND, message)));
    };
    if !route.accepts_method(&head.method) {
        let message = format!("method not allowed; this path accepts {}", route.allowed_methods());
        let mut response = error(StatusCode::METHOD_NOT_ALLOWED, &message);
        response.headers_mut().insert(ALLOW, HeaderValue::from_static(route.allowed_methods()));
        return Err(Box::new(response));
    }
    let query = Query::parse(&head.uri);
    let audience = Audience::of(route);
    if !audience.includes(&guard.role, query.get("store")) {
        return Err(Box::new(error(StatusCode::FORBIDDEN, &audience.rejection(&guard.role))));
    }
    if let Some(subject) = route.privileged_subject() {
        privileged::authorize(subject, conn, uses_session)?;
    }
    if route.is_mutating() {
        let authorized = if uses_session {
            guard.authorize_session_change(conn, &head.headers, now)
        } else {
            guard.authorize_change(conn, &head.headers)
        };
        authorized.map_err(|rejection| Box::new(rejection_response(rejection)))?;
    }
    let secure = conn.is_tls || guard.is_behind_https_proxy(&head.headers);
    let read_only = match credential {
        Credential::Absent => Some(Rejection::NotSignedIn),
        _ => guard.read_only_reason(conn, &head.headers, query.get("origin")),
    };
    let mut session = None;
    if route == Route::Session {
        // DELETE signs out by expiring the cookie, and POST signs in.
        let (sessions, scope) =
            (guard.sessions(), CookieScope::new(&head.headers, query.get("path"), secure));
        session = Some(if head.method == Method::DELETE {
            NewSession { cookie: sessions.removal_cookie(scope), ..NewSession::default() }
        } else if credential == Credential::Token && query.get("link") == Some("true") {
            let code = generate_token();
            guard.sign_in_codes.add(&code, now);
            NewSession { sign_in_code: Some(code), ..sessions.create(now, scope) }
        } else {
            sessions.create(now, scope)
        });
    }
    Ok(AuthorizedRequest {
        route,
        client: Caller { address: conn.peer_ip, token: guard.token_name.clone() },
        role: guard.role.clone(),
        headers: head.headers.clone(),
        read_only,
        query,
        session,
        token_socket: guard.token_socket.clone(),
    })
}

/// Whether another host may send the request without TLS although the listener has a certificate.
///
/// A scrape with a read-only token may, so that a certificate does not stop the monitoring. This
/// reveals nothing, because anyone who can read the response has already seen the token. A wrong
/// token proceeds to its 401, which is counted and logged.
fn allows_plaintext(route: Option<Route>, head: &Parts, guard: &Guard) -> bool {
    if route != Some(Route::Metrics) {
        return route.is_some_and(Route::is_public);
    }
    head.headers.contains_key(AUTHORIZATION)
        && (guard.role == TokenRole::Read || guard.authenticate(&head.headers).is_err())
}

/// Handles an authorized request. `body` is empty for routes without one. HEAD is handled like GET,
/// and the server omits the body.
pub async fn handle(request: AuthorizedRequest, body: &[u8], api: &dyn NodeApi) -> HttpResponse {
    let AuthorizedRequest { route, client, role, query, headers, read_only, session, token_socket } =
        request;
    // The permit delays the handover of a binary upgrade until this change is complete.
    let _permit = match route.change_kind() {
        Some(kind) => match api.admit_change(kind).await {
            Ok(permit) => Some(permit),
            Err(rejection) => return command_error_response(&rejection),
        },
        None => None,
    };
    match route {
        Route::Index => with_html_page(respond(StatusCode::OK, HTML, ""), assets::INDEX),
        Route::Manual(page) => {
            with_html_page(respond(StatusCode::OK, HTML, ""), page.render(query.get("q")))
        }
        Route::Asset(content_type, text) => respond(StatusCode::OK, content_type, text),
        Route::Session => {
            let change_token = session.as_ref().map(|session| &session.change_token);
            let page_token = session.as_ref().map(|session| &session.page_token);
            let mut tokens = json!({ "change": change_token, "page_token": page_token });
            tokens["denied"] = json!(roles::denied_paths(&role));
            if let Some(code) = session.as_ref().and_then(|session| session.sign_in_code.as_ref()) {
                tokens["sign_in_code"] = json!(code);
            }
            let mut response = json(StatusCode::OK, &tokens);
            let cookie = session.and_then(|new| HeaderValue::from_str(&new.cookie).ok());
            response.headers_mut().extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
            response
        }
        Route::Live => match token_socket {
            Some(id) => json(StatusCode::OK, &json!({ "alive": true, "token_socket": id })),
            None => json(StatusCode::OK, &json!({ "alive": true })),
        },
        Route::Ready => readyz_response(api),
        Route::Metrics => match metrics::render(api) {
            Ok(text) => respond(StatusCode::OK, metrics::CONTENT_TYPE, text),
            Err(cause) => error(StatusCode::INTERNAL_SERVER_ERROR, &cause.to_string()),
        },
        // Only HEAD reaches this point; `stream` handles GET.
        Route::EventStream | Route::OverviewStream => respond(StatusCode::OK, EVENT_STREAM, ""),
        Route::Operation(id) => {
            let input = Input { query: &query, headers: &headers, body, read_only, role: &role };
            if route.is_mutating() {
                // Not every change has an event, and an upgrade ends this process.
                let (path, token) = (id.spec().path, client.token.as_deref());
                tracing::info!(target: LOG_TARGET, client = %client.address, path, token, "change requested");
            }
            let result = caller::scope(Some(client), run_operation(id, &input, api)).await;
            result.unwrap_or_else(|rejection| command_error_response(&rejection))
        }
    }
}

/// Runs the operation `id` on this node. A read-only view that is requested with `nodes=all` is
/// collected from every node instead.
async fn run_operation(
    id: OperationId,
    input: &Input<'_>,
    api: &dyn NodeApi,
) -> Result<HttpResponse, CommandError> {
    match View::of(id) {
        Some(view) if input.query.all_nodes()? => {
            Ok(json(StatusCode::OK, &api.view_all_nodes(view).await))
        }
        _ => id.run(input, api).await,
    }
}

/// Starts an event stream. The stream ends cleanly at `deadline`, before its connection is closed,
/// because browsers treat a truncated stream as an error.
pub async fn stream(
    request: AuthorizedRequest,
    api: &Arc<dyn NodeApi>,
    deadline: Instant,
) -> HttpResponse {
    if request.route == Route::OverviewStream {
        let mut response = event_stream_response();
        let read_only = request.read_only.map(Rejection::message);
        let overviews = overview::stream::stream(Arc::clone(api), read_only, deadline);
        // With `since`, the same stream also carries the cluster's events.
        if request.query.get("since").is_none() {
            *response.body_mut() = StreamBody::new(overviews).boxed_unsync();
            return response;
        }
        let query = match EventQuery::parse(&request.query, &request.headers) {
            Ok(query) => query,
            Err(reason) => return error(StatusCode::BAD_REQUEST, &reason),
        };
        let events = event_stream::named_events(Arc::clone(api), query, deadline);
        *response.body_mut() =
            StreamBody::new(event_stream::merge(overviews, events)).boxed_unsync();
        return response;
    }
    match query_events(&request.query, &request.headers, &**api).await {
        Ok((query, first)) => {
            let mut response = event_stream_response();
            let events = event_stream::stream(Arc::clone(api), query, first, deadline);
            *response.body_mut() = StreamBody::new(events).boxed_unsync();
            response
        }
        Err(reason) => error(StatusCode::BAD_REQUEST, &reason),
    }
}

async fn query_events(
    query: &Query,
    headers: &HeaderMap,
    api: &dyn NodeApi,
) -> Result<(EventQuery, Events), String> {
    let query = EventQuery::parse(query, headers)?;
    let events = api.events(&query).await?;
    Ok((query, events))
}

/// The response of the readiness listener, for any path.
pub fn readiness_probe_response(api: &dyn NodeApi) -> HttpResponse {
    let (status, text) = match api.check_ready() {
        Ok(()) => (StatusCode::OK, "ready\n"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n"),
    };
    respond(status, "text/plain; charset=utf-8", text)
}

fn readyz_response(api: &dyn NodeApi) -> HttpResponse {
    let (status, mut body) = match api.check_ready() {
        Ok(()) => (StatusCode::OK, json!({ "ready": true, "reasons": [] })),
        Err(reasons) => {
            (StatusCode::SERVICE_UNAVAILABLE, json!({ "ready": false, "reasons": reasons }))
        }
    };
    let unknown = api.unknown_topics();
    if !unknown.is_empty() {
        body["unknown"] = unknown.into();
    }
    json(status, &body)
}
