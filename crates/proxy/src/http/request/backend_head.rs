//! Encodes a request for its backend or its auth service, from the client's head and the edits.

use tidegate_base::common::BackendSocket;
use tidegate_base::common::time;
use tidegate_http::cache_rules::ignored::IgnoredNames;
use tidegate_http::forward::routed_host::RoutedHost;
use tidegate_http::forward::{RequestHop, Subrequest, write_request, write_subrequest};
use tidegate_http::h2::encode::HeadBuilder;
use tidegate_http::headers::connection_auth::is_login;
use tidegate_http::headers::cookie::CookieFilter;
use tidegate_http::message::RequestHead;
use tidegate_http::message::sink::HeadSink;
use tidegate_http::template::{EditVariable, Values};
use tidegate_http::uri::path;

use super::Request;
use crate::http::auth::{Variation, with_renewed_cookies};
use crate::http::backend_head::{BackendHead, PENDING_HOST};
use crate::http::route::Route;
use crate::plan::auth_plan::ForwardPlan;

/// The parts of a backend's request that differ if the request fills the cache.
struct BackendTarget<'a> {
    path: &'a str,
    query: Option<&'a str>,
    /// The query before any rewrite, for templates.
    client_query: Option<&'a str>,
    ignored_cookies: Option<&'a IgnoredNames>,
    /// `None` if the head is written before a backend is selected.
    backend: &'a Option<BackendSocket>,
    /// The text for `{backend_host}` if there is no `backend`.
    pending_host: &'static str,
}

impl Request {
    /// Writes the head for a backend of `route`. `cert_identity` comes from the client's certificate,
    /// and `keep_alive` is whether the backend should keep its connection open.
    pub(in crate::http) fn write_backend_head(
        &self,
        out: &mut impl HeadSink,
        route: &Route,
        cert_identity: Option<&str>,
        keep_alive: bool,
        backend: &Option<BackendSocket>,
    ) {
        let target = BackendTarget { backend, ..self.edited_target(self.head.query()) };
        self.write_head(out, route, cert_identity, keep_alive, &target);
    }

    /// Like [`Request::write_backend_head`], with new trace headers if the request is traced.
    #[inline(never)]
    pub(in crate::http) fn write_traced_head(
        &self,
        out: &mut impl HeadSink,
        route: &Route,
        cert_identity: Option<&str>,
        keep_alive: bool,
        backend: &Option<BackendSocket>,
    ) {
        match &self.trace {
            Some(trace) => {
                let mut out = trace.propagate(out, &route.request_edits.edits);
                self.write_backend_head(&mut out, route, cert_identity, keep_alive, backend);
            }
            None => self.write_backend_head(out, route, cert_identity, keep_alive, backend),
        }
    }

    /// Builds the head for the mirror of `route`.
    pub(in crate::http) fn mirror_head(
        &self,
        route: &Route,
        cert_identity: Option<&str>,
    ) -> BackendHead {
        let keep_alive = route.keeps_connections;
        BackendHead::new(&route.request_edits, |out, pending_host| {
            let target = BackendTarget { pending_host, ..self.edited_target(self.head.query()) };
            match &self.trace {
                Some(trace) => {
                    let mut out = trace.propagate(out, &route.request_edits.edits);
                    self.write_head(&mut out, route, cert_identity, keep_alive, &target);
                }
                None => self.write_head(out, route, cert_identity, keep_alive, &target),
            }
        })
    }

    /// Builds the head that [`Request::write_fill_head`] describes.
    pub(in crate::http) fn fill_head(
        &self,
        route: &Route,
        cert_identity: Option<&str>,
    ) -> BackendHead {
        BackendHead::new(&route.request_edits, |out, pending_host| {
            self.write_fill_head(out, route, cert_identity, pending_host);
        })
    }

    /// Writes the head for a request that fills the cache. It lacks the parameters and cookies that
    /// the cache ignores, even in templates, because other clients receive the response.
    ///
    /// A request that [forwards credentials](Request::forwards_authorization) keeps them. If it has
    /// any, the caller must not store the response.
    pub(in crate::http) fn write_fill_head(
        &self,
        out: &mut impl HeadSink,
        route: &Route,
        cert_identity: Option<&str>,
        pending_host: &'static str,
    ) {
        let cache = match route.cache() {
            Some(cache) if !self.forwards_authorization(route) => Some(&cache.settings),
            _ => None,
        };
        let keyed_query = match cache {
            Some(cache) if cache.ignored_query.is_some() => {
                Some(cache.keyed_query(self.head.query()))
            }
            _ => None,
        };
        let query = match &keyed_query {
            Some(keyed_query) => keyed_query.as_deref(),
            None => self.head.query(),
        };
        let mut target = BackendTarget { pending_host, ..self.edited_target(query) };
        target.ignored_cookies = cache.and_then(|cache| cache.ignored_cookies.as_deref());
        // The rewrite is repeated instead of filtered, so that it keeps the parameters that it adds.
        let rewritten;
        if keyed_query.is_some()
            && let Some(rewrite) = &route.rewrite
        {
            let path = path::normalize(self.head.path()).ok();
            rewritten = path.and_then(|path| {
                rewrite.apply(&route.effective_path(&path), query, self.captures.as_deref())
            });
            if let Some(rewritten) = &rewritten {
                target.path = rewritten.path.as_str();
                target.query = rewritten.query.as_deref();
            } else {
                // The earlier result may contain ignored parameters.
                target.query = None;
            }
        }
        self.write_head(out, route, cert_identity, route.keeps_connections, &target);
    }

    /// Whether the backend receives the client's `Authorization` header.
    pub(in crate::http) fn forwards_authorization(&self, route: &Route) -> bool {
        self.head.fields().value_of("authorization").is_some()
            && !route.request_edits.edits.replaces("Authorization")
    }

    /// Applies the filters' edits to the client's path and to `client_query`.
    #[inline]
    fn edited_target<'a>(&'a self, client_query: Option<&'a str>) -> BackendTarget<'a> {
        BackendTarget {
            path: self.edits.path.as_deref().unwrap_or(self.head.path()),
            query: self.edits.query.as_ref().map_or(client_query, Option::as_deref),
            client_query,
            ignored_cookies: None,
            backend: &None,
            pending_host: PENDING_HOST,
        }
    }

    /// Writes the backend's request head for `target`, with the forwarding headers and the route's
    /// header edits. Sticky cookies, hidden token cookies and ignored cookies are omitted.
    fn write_head(
        &self,
        out: &mut impl HeadSink,
        route: &Route,
        cert_identity: Option<&str>,
        keep_alive: bool,
        target: &BackendTarget<'_>,
    ) {
        let BackendTarget { client_query: query, ignored_cookies, .. } = *target;
        let is_hidden_cookie = |name: &[u8]| {
            self.hides_cookie(route, name)
                || ignored_cookies.is_some_and(|names| names.contains(name))
        };
        self.head.with_head(|head| {
            let (origin, disclosure) = (self.origin(), route.options.disclosure);
            // The backend must serve the host that the auth service evaluated.
            let routed_host = if route.has_forward_auth() {
                RoutedHost::new(head, &origin, disclosure)
            } else {
                None
            };
            let (fields, origin, disclosure) = match &routed_host {
                Some(routed_host) => {
                    (&routed_host.fields[..], &routed_host.origin, routed_host.forwarded_headers)
                }
                None => (head.fields, &origin, disclosure),
            };
            let may_hide_cookies =
                self.binding.is_some() || ignored_cookies.is_some() || route.hides_token_cookie;
            let hop = RequestHop {
                origin,
                path: target.path,
                query: target.query,
                default_host: self.default_host.as_deref().unwrap_or_default(),
                request_id: self.head.request_id(),
                keep_alive,
                forwarded_headers: disclosure,
                hidden_cookies: may_hide_cookies.then_some(&is_hidden_cookie as CookieFilter<'_>),
                edits: if origin.trusted {
                    &route.trusted_edits
                } else {
                    &route.request_edits.edits
                },
                values: &|out, index| {
                    let values =
                        || Values { host: head.host, query, ..self.template_values(cert_identity) };
                    route.request_edits.write(out, index, values, |out, variable| {
                        if target.backend.is_none() && *variable == EditVariable::ConfiguredHost {
                            out.extend_from_slice(target.pending_host.as_bytes());
                        } else {
                            self.write_variable(out, variable, target.backend);
                        }
                    });
                },
                added_fields: &self.edits.added_headers,
            };
            write_request(out, &RequestHead { fields, query, ..*head }, &hop);
        });
    }

    /// Writes the head for the auth service of `route`. The `reserved` headers are withheld, and so
    /// are `If-*` and `Range` if `is_unconditional` is set.
    pub(in crate::http) fn write_auth_head(
        &self,
        out: &mut impl HeadSink,
        (route, plan): (&Route, &ForwardPlan),
        reserved: &[String],
        variation: &Variation,
    ) {
        let is_hidden_cookie = |name: &[u8]| self.hides_cookie(route, name);
        self.head.with_head(|head| {
            // A path that cannot be normalized was rejected before routing.
            let normal_path = path::normalize(head.path).unwrap_or_default();
            let subrequest = Subrequest {
                target: &plan.target,
                host: &plan.host,
                origin: &self.origin(),
                path: &route.effective_path(&normal_path),
                request_id: self.head.request_id(),
                reserved,
                hidden_cookies: if self.binding.is_some() { Some(&is_hidden_cookie) } else { None },
                is_unconditional: variation.is_unconditional,
            };
            let method = variation.method.as_deref().unwrap_or(head.method);
            if variation.set_cookies.is_empty() {
                return write_subrequest(out, &RequestHead { method, ..*head }, &subrequest);
            }
            let now = (time::unix_ms() / 1000) as u32;
            let renewed = with_renewed_cookies(head.fields, &variation.set_cookies, now);
            let fields = &Vec::from_iter(renewed.iter());
            write_subrequest(out, &RequestHead { method, fields, ..*head }, &subrequest);
        });
    }

    /// Whether the outgoing head, as encoded by `write`, carries NTLM or Negotiate credentials. Edits
    /// can add or remove them, so the head is encoded and inspected unless no source could supply them.
    pub(in crate::http) fn sends_connection_auth(
        &self,
        route: &Route,
        write: impl FnOnce(&mut HeadBuilder),
    ) -> bool {
        let has_login = self.head.fields().any(|field| is_login(&field))
            || self.edits.added_headers.iter().any(|field| is_login(&field));
        if !has_login && !route.sets_authorization {
            return false;
        }
        let mut head = HeadBuilder::default();
        write(&mut head);
        head.fields().any(|field| is_login(&field))
    }

    /// Whether the cookie `name` is the route's sticky cookie or a hidden JWT, which are not forwarded.
    fn hides_cookie(&self, route: &Route, name: &[u8]) -> bool {
        if let (Some(sticky), Some(binding)) = (&route.sticky, &self.binding)
            && sticky.hides_cookie(name, binding)
        {
            return true;
        }
        if route.hides_token_cookie
            && let Some(jwt) = route.options.jwt()
        {
            return jwt.token_cookies().any(|cookie| cookie.as_bytes() == name);
        }
        false
    }
}
