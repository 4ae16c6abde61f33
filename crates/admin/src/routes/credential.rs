//! Finds the credential with which a request is admitted.

use hyper::Method;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;

use super::roles::Audience;
use super::route::Route;
use crate::api::credentials::TokenRole;
use crate::guard::{Guard, Rejection, SIGN_IN_HEADER};
use crate::server::connection_info::ConnectionInfo;

/// The valid credential of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential {
    Token,
    Session,
    SignInCode,
    /// The route is public, or visitors may read it.
    Absent,
}

/// Authenticates the request `head` for `route`. `now` is in Unix seconds.
pub(super) fn authenticate(
    head: &Parts,
    conn: ConnectionInfo,
    guard: &Guard,
    route: Option<Route>,
    now: u64,
) -> Result<Credential, Rejection> {
    let is_sign_in = route == Some(Route::Session) && head.method == Method::POST;
    // An Authorization header takes precedence, because it indicates an API client.
    if !head.headers.contains_key(AUTHORIZATION) {
        if is_sign_in && head.headers.contains_key(SIGN_IN_HEADER) {
            let is_valid = guard.sign_in_codes.redeem(&head.headers, now);
            return if is_valid {
                Ok(Credential::SignInCode)
            } else {
                Err(Rejection::InvalidSignInLink)
            };
        }
        // A cookie must not extend its own session.
        if !is_sign_in && guard.has_session(head, now) {
            return Ok(Credential::Session);
        }
    }
    let Err(rejection) = guard.authenticate(&head.headers) else { return Ok(Credential::Token) };
    if route.is_some_and(Route::accepts_any_host) {
        return Ok(Credential::Absent);
    }
    // A wrong token counts as none, because Prometheus sends the same token to all nodes.
    let may_read = guard.authorize_visitor(conn, &head.headers)?;
    // A session would have the role of the guard's token, so visitors cannot start one.
    let is_read = !is_sign_in
        && route.is_none_or(|route| Audience::of(route).includes(&TokenRole::Read, None));
    if (may_read && is_read) || route.is_some_and(Route::is_public) {
        Ok(Credential::Absent)
    } else {
        Err(rejection)
    }
}
