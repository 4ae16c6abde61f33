//! Authentication: what a request shows, and who judges it.
//!
//! ```text
//!   head ─ Shown::new ─▶ limits ─▶ Exchange::authenticate ─ Authenticator ─▶ goes on, or is answered
//!                                     basic: known already, or a thread that verifies
//!                                     forward: a request to the authority's pool
//! ```
//!
//! Whatever goes wrong, the request is refused.

mod authority;
mod basic;
mod threads;

use std::sync::Arc;

use crate::auth::Credentials;
use crate::http::client::Origin;
use crate::http::cookie::CookieFilter;
use crate::http::forward::{Subrequest, write_subrequest};
use crate::http::message::{Field, RequestHead};
use crate::http::overrides;
use crate::proxy::auth_plan::{AuthMethod, AuthPlan};
use crate::upstream::{Pool, PoolPlan};

pub(super) use authority::{Refusal, Requester, Verdict, ask};
pub(super) use basic::{BasicAuth, Judgement};
pub use threads::PasswordThreads;

/// Who judges the requests of a route, at work.
pub struct Authenticator {
    plan: Arc<AuthPlan>,
    pub(super) method: Method,
}

pub(super) enum Method {
    Basic(Arc<BasicAuth>),
    Forward(Arc<Pool>),
}

impl Authenticator {
    /// As `plan` asks for. Passwords are verified on `threads`; `start` gives the pool of an
    /// authority. Of `old` ones it takes over whom they know by the same file.
    pub fn new<'a>(
        plan: Arc<AuthPlan>,
        threads: &Arc<PasswordThreads>,
        old: impl IntoIterator<Item = &'a Arc<Authenticator>>,
        start: impl FnOnce(&PoolPlan) -> Arc<Pool>,
    ) -> Arc<Authenticator> {
        let method = match &plan.by {
            AuthMethod::Basic { file, .. } => {
                let mut old = old.into_iter().filter_map(|auth| auth.basic());
                let before = old.find(|before| before.path() == file.path);
                Method::Basic(BasicAuth::new(Arc::clone(file), Arc::clone(threads), before))
            }
            AuthMethod::Forward(forward) => Method::Forward(start(&forward.pool)),
        };
        Arc::new(Authenticator { plan, method })
    }

    /// What it was made for.
    pub fn plan(&self) -> &Arc<AuthPlan> {
        &self.plan
    }

    fn basic(&self) -> Option<&BasicAuth> {
        match &self.method {
            Method::Basic(basic) => Some(basic),
            Method::Forward(_) => None,
        }
    }

    /// Where the authority is; `None`: there is none.
    pub fn pool(&self) -> Option<&Arc<Pool>> {
        match &self.method {
            Method::Basic(_) => None,
            Method::Forward(pool) => Some(pool),
        }
    }
}

/// What a request shows to who judges it, and what came of that.
pub(super) enum Shown {
    /// `None`: neither name nor password, or more than one.
    Credentials(Option<Credentials>),
    /// What the authority is asked.
    Subrequest(Vec<u8>),
    /// A preflight of CORS, which needs to show nothing.
    Preflight,
    /// The authority lets it pass, and the client gets these fields with its answer.
    Passed(Vec<u8>),
    /// The authority's own answer.
    Refused(Refusal),
}

impl Shown {
    /// What the request of `head` shows on a route that has `auth`; `path` is its normal form. Cookies
    /// that are `hidden` are for nobody but this proxy.
    pub(super) fn new(
        (auth, identity_headers): (&AuthPlan, &[String]),
        (head, hidden): (&RequestHead<'_>, Option<CookieFilter<'_>>),
        origin: &Origin<'_>,
        path: &str,
        request_id: &str,
    ) -> Box<Shown> {
        Box::new(match &auth.by {
            _ if auth.allow_preflight && is_preflight(head) => Shown::Preflight,
            AuthMethod::Basic { .. } => Shown::Credentials(credentials(head.fields)),
            AuthMethod::Forward(forward) => {
                let mut asked = Vec::new();
                let sub = Subrequest {
                    target: &forward.target,
                    host: &forward.host,
                    origin,
                    path,
                    request_id,
                    reserved: identity_headers,
                    hidden_cookies: hidden,
                };
                write_subrequest(&mut asked, head, &sub);
                Shown::Subrequest(asked)
            }
        })
    }

    /// The user that the request names.
    pub(super) fn user(&self) -> Option<&str> {
        match self {
            Shown::Credentials(Some(credentials)) => Some(credentials.user()),
            _ => None,
        }
    }

    /// Fields of the authority for the client.
    pub(super) fn client_fields(&self) -> &[u8] {
        match self {
            Shown::Passed(fields) => fields,
            _ => &[],
        }
    }
}

/// The only ones of a request: of two, a backend might believe the other.
fn credentials(fields: &[Field<'_>]) -> Option<Credentials> {
    let mut all = fields.iter().filter(|field| field.name.eq_ignore_ascii_case("authorization"));
    let first = all.next()?;
    all.next().is_none().then(|| Credentials::parse(first.value)).flatten()
}

/// Whether a browser asks by it what a script of another site may do. It has neither a body nor
/// credentials (Fetch, section 4.8).
fn is_preflight(head: &RequestHead<'_>) -> bool {
    let has = |name: &str| head.fields.iter().any(|field| field.name.eq_ignore_ascii_case(name));
    head.method == "OPTIONS"
        && head.body == crate::http::message::Framing::None
        && has("origin")
        && has("access-control-request-method")
        && !has("authorization")
        && !has("cookie")
        && overrides::methods(head).next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::head::{FieldSpace, HeadLimits};
    use crate::http::request::parse_request;

    fn with_head<T>(lines: &str, f: impl FnOnce(&RequestHead<'_>) -> T) -> T {
        let mut space = FieldSpace::new();
        let text = format!("{lines}\r\nHost: a\r\n\r\n");
        f(&parse_request(text.as_bytes(), &mut space, &HeadLimits::default()).unwrap().unwrap())
    }

    #[test]
    fn only_what_a_browser_sends_before_a_request_is_a_preflight() {
        let whole = "OPTIONS / HTTP/1.1\r\nOrigin: b\r\nAccess-Control-Request-Method: PUT";
        assert!(with_head(whole, is_preflight));
        for lines in [
            &whole.replace("OPTIONS", "GET"),
            "OPTIONS / HTTP/1.1\r\nOrigin: b",
            "OPTIONS / HTTP/1.1\r\nAccess-Control-Request-Method: PUT",
            &format!("{whole}\r\nCookie: a=b"),
            &format!("{whole}\r\nAuthorization: Basic x"),
            &format!("{whole}\r\nContent-Length: 5"),
            &format!("{whole}\r\nX-HTTP-Method-Override: DELETE"),
        ] {
            assert!(!with_head(lines, is_preflight), "{lines}");
        }
    }

    #[test]
    fn of_two_passwords_none_counts() {
        let one = "GET / HTTP/1.1\r\nAuthorization: Basic YTpi";
        let user = |lines: &str| with_head(lines, |head| credentials(head.fields).is_some());
        assert!(user(one));
        assert!(!user(&format!("{one}\r\nauthorization: Basic YTpi")));
    }
}
