//! Encodes a request for its backend or its auth service, from the client's head and the edits.

use crate::http::connection_auth::is_login;
use crate::http::cookie::CookieFilter;
use crate::http::forward::{RequestHop, Subrequest, write_request, write_subrequest};
use crate::http::h2::encode::HeadBuilder;
use crate::http::message::RequestHead;
use crate::http::path;
use crate::http::routed_host::RoutedHost;
use crate::http::sink::HeadSink;
use crate::http::template::Values;
use crate::proxy::auth_plan::ForwardPlan;
use crate::proxy::http::route::Route;

use super::Request;

impl Request {
    /// Writes the head for a backend of `route`. `cert_identity` comes from the client's certificate,
    /// and `keep_alive` is whether the backend should keep its connection open.
    pub(in crate::proxy::http) fn write_backend_head(
        &self,
        out: &mut impl HeadSink,
        route: &Route,
        cert_identity: Option<&str>,
        keep_alive: bool,
    ) {
        let is_hidden_cookie = |name: &[u8]| self.hides_cookie(route, name);
        self.head.with_head(|head| {
            let (origin, disclosure) = (self.origin(), route.options.disclosure);
            let routed_host =
                route.has_forward_auth().then(|| RoutedHost::new(head, &origin, disclosure));
            let routed_host = routed_host.flatten();
            let (fields, origin, disclosure) = match &routed_host {
                Some(routed_host) => {
                    (&routed_host.fields[..], &routed_host.origin, routed_host.forwarded_headers)
                }
                None => (head.fields, &origin, disclosure),
            };
            let hop = RequestHop {
                origin,
                path: self.edits.path.as_deref().unwrap_or(head.path),
                query: self.edits.query.as_ref().map_or(head.query, Option::as_deref),
                default_host: self.default_host.as_deref().unwrap_or_default(),
                request_id: self.head.request_id(),
                keep_alive,
                forwarded_headers: disclosure,
                hidden_cookies: self
                    .binding
                    .is_some()
                    .then_some(&is_hidden_cookie as CookieFilter<'_>),
                edits: if origin.trusted {
                    &route.trusted_edits
                } else {
                    &route.request_edits.edits
                },
                values: &|out, index| {
                    let values = Values { host: head.host, ..self.template_values(cert_identity) };
                    route.request_edits.write(out, index, &values);
                },
                added_fields: &self.edits.added_headers,
            };
            write_request(out, &RequestHead { fields, ..*head }, &hop);
        });
    }

    /// Writes the head for the auth service of `route`. The `reserved` headers are withheld, and so
    /// are `If-*` and `Range` if `is_unconditional` is set.
    pub(in crate::proxy::http) fn write_auth_head(
        &self,
        out: &mut impl HeadSink,
        (route, plan): (&Route, &ForwardPlan),
        reserved: &[String],
        is_unconditional: bool,
    ) {
        let is_hidden_cookie = |name: &[u8]| self.hides_cookie(route, name);
        self.head.with_head(|head| {
            // A path that cannot be normalized was rejected before routing.
            let normal_path = path::normalize(head.path).unwrap_or_default();
            let subrequest = Subrequest {
                target: &plan.target,
                host: &plan.host,
                origin: &self.origin(),
                path: &normal_path,
                request_id: self.head.request_id(),
                reserved,
                hidden_cookies: self
                    .binding
                    .is_some()
                    .then_some(&is_hidden_cookie as CookieFilter<'_>),
                is_unconditional,
            };
            write_subrequest(out, head, &subrequest);
        });
    }

    /// Whether the outgoing head, as encoded by `write`, carries NTLM or Negotiate credentials. Edits
    /// can add or remove them, so the head is encoded and inspected unless no source could supply them.
    pub(in crate::proxy::http) fn sends_connection_auth(
        &self,
        route: &Route,
        write: impl FnOnce(&mut HeadBuilder),
    ) -> bool {
        let mut fields = self.head.fields().chain(self.edits.added_headers.iter());
        if !fields.any(|field| is_login(&field)) && !route.sets_authorization {
            return false;
        }
        let mut head = HeadBuilder::default();
        write(&mut head);
        head.fields().any(|field| is_login(&field))
    }

    /// Whether the cookie `name` is the route's sticky cookie, which is not forwarded.
    fn hides_cookie(&self, route: &Route, name: &[u8]) -> bool {
        let bound = route.sticky.as_ref().zip(self.binding.as_ref());
        bound.is_some_and(|(sticky, binding)| sticky.hides_cookie(name, binding))
    }
}
