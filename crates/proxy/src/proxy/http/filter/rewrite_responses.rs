//! `rewrite_responses`: maps the URLs and cookie paths of a backend's response to the public prefix.
//!
//! The cache stores the backend's paths, so this also runs for each cache hit.

use crate::http::authority::Authority;
use crate::http::header_list::HeaderList;
use crate::http::message::Field;
use crate::http::path::replace_prefix;
use crate::http::reverse_prefix::{ReversePrefix, UrlOwner};
use crate::http::sink::FieldSink as _;
use crate::proxy::http::request::Request;
use crate::proxy::http::route::Route;
use crate::proxy::http_plan::RoutePlan;

use super::response::Response;

pub(in crate::proxy::http) struct RewriteResponsesFilter {
    strip_prefix: String,
    reverse: ReversePrefix,
}

impl RewriteResponsesFilter {
    /// Returns `None` unless the setting is on and the route replaces a prefix.
    pub(super) fn new(plan: &RoutePlan) -> Option<Self> {
        let strip_prefix = plan.strip_prefix.clone().filter(|_| plan.options.rewrites_responses)?;
        let backend_prefix = plan.rewrite_prefix.as_deref().unwrap_or_default();
        let reverse = ReversePrefix::new(&strip_prefix, backend_prefix);
        Some(RewriteResponsesFilter { strip_prefix, reverse })
    }

    pub(super) fn on_response(&self, request: &Request, response: &mut Response<'_>) {
        let (Some(head), Some(route)) = (response.backend_head(), &request.route) else { return };
        for name in ["Location", "Content-Location", "Set-Cookie"] {
            let fields =
                || head.fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
            let map = |value: &[u8]| match name {
                "Set-Cookie" => self.reverse.map_cookie(value),
                _ => self.reverse.map_url(value, |url, port| {
                    let site_hosts = [request.public_host(), request.host()];
                    owner(url, port, (site_hosts, edited_host(request, route).get("Host")), route)
                }),
            };
            let mapped: Vec<_> = fields().map(|field| map(field.value)).collect();
            if mapped.iter().all(Option::is_none)
                || response.edits.replaces(name)
                // A request outside the prefix was forwarded unchanged.
                || replace_prefix(request.head.path(), &self.strip_prefix, "").is_none()
            {
                continue;
            }
            response.edits.to_mut().also_remove([name]);
            for (field, value) in fields().zip(&mapped) {
                response.added_headers.add(field.name, value.as_deref().unwrap_or(field.value));
            }
        }
    }

    /// Reduces the URLs of backends in `fields` to their paths, so that a stored response is still
    /// mapped after these backends have gone. `path` and `site_hosts` are from the client's request.
    pub(in crate::proxy::http) fn remove_backend_names(
        &self,
        fields: &mut HeaderList,
        (path, route): (&str, &Route),
        (site_hosts, sent_host): ([&str; 2], Option<&[u8]>),
    ) {
        let reduce = |field: Field<'_>| {
            ["location", "content-location"]
                .iter()
                .find(|name| field.name.eq_ignore_ascii_case(name))?;
            replace_prefix(path, &self.strip_prefix, "")?;
            let only_backend = |url: &Authority<'_>, port| match owner(
                url,
                port,
                (site_hosts, sent_host),
                route,
            ) {
                UrlOwner::Backend => UrlOwner::Backend,
                UrlOwner::Site | UrlOwner::Other => UrlOwner::Other,
            };
            self.reverse.map_url(field.value, only_backend)?;
            ReversePrefix::new("", "").map_url(field.value, only_backend)
        };
        let mut reduced = HeaderList::default();
        for field in fields.iter() {
            reduced.add(field.name, reduce(field).as_deref().unwrap_or(field.value));
        }
        // A clone has no spare capacity.
        fields.clone_from(&reduced);
    }
}

/// The `Host` header that the route's `request_headers` sets, if any.
fn edited_host(request: &Request, route: &Route) -> HeaderList {
    let mut edited = HeaderList::default();
    let edits = &route.request_edits;
    edits.edits.write_host(&mut edited, &|out, index| {
        edits.write(out, index, || request.template_values(None));
    });
    edited
}

/// Decides whether `url` names the requested site, a backend of `route` or another server.
fn owner(
    url: &Authority<'_>,
    default_port: u16,
    (site_hosts, sent_host): ([&str; 2], Option<&[u8]>),
    route: &Route,
) -> UrlOwner {
    let is_url = |text: &[u8]| {
        Authority::parse(text).is_some_and(|other| other.is_equivalent(url, default_port))
    };
    if site_hosts.iter().any(|host| is_url(host.as_bytes())) {
        return UrlOwner::Site;
    }
    let has_site_name = site_hosts
        .iter()
        .filter_map(|host| Authority::parse(host.as_bytes()))
        .any(|site| site.host.eq_ignore_ascii_case(url.host));
    if has_site_name && url.port.is_none() {
        return UrlOwner::Site;
    }
    let has_sent_name = sent_host
        .and_then(Authority::parse)
        .is_some_and(|sent| sent.host.eq_ignore_ascii_case(url.host));
    let mut backends = route.parts.pools.iter().flat_map(|pool| pool.members());
    let is_backend = sent_host.is_some_and(is_url)
        || backends.any(|(name, address)| {
            let Some(address) = address.tcp() else { return false };
            // nginx combines the name in `Host` with the port that it listens on.
            (has_site_name || has_sent_name) && url.port == Some(address.port())
                || is_url(name.to_string().as_bytes())
                || is_url(address.to_string().as_bytes())
        });
    if is_backend { UrlOwner::Backend } else { UrlOwner::Other }
}
