//! `rewrite_responses`: maps the URLs and cookie paths of a backend's response to the public prefix.
//!
//! The cache stores the backend's paths, so this also runs for each cache hit.

use tidegate_http::message::Field;
use tidegate_http::message::authority::Authority;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::FieldSink as _;
use tidegate_http::rewriting::reverse_prefix::{ReversePrefix, UrlOwner};
use tidegate_http::uri::path::PathMatching;

use super::response::Response;
use crate::http::request::Request;
use crate::http::route::Route;
use crate::plan::http_plan::RoutePlan;

pub(in crate::http) struct RewriteResponsesFilter {
    strip_prefix: String,
    matching: PathMatching,
    reverse: ReversePrefix,
}

impl RewriteResponsesFilter {
    /// Returns `None` unless the setting is on and the route replaces a prefix.
    pub(super) fn new(plan: &RoutePlan) -> Option<Self> {
        if !plan.options.rewrites_responses {
            return None;
        }
        let strip_prefix = plan.strip_prefix.clone()?;
        let backend_prefix = plan.rewrite_prefix.as_deref().unwrap_or_default();
        let reverse = ReversePrefix::new(&strip_prefix, backend_prefix);
        Some(RewriteResponsesFilter { strip_prefix, matching: plan.options.path_matching, reverse })
    }

    pub(super) fn on_response(&self, request: &Request, response: &mut Response<'_>) {
        let (Some(head), Some(route)) = (response.backend_head(), &request.route) else { return };
        for name in ["Location", "Content-Location", "Set-Cookie"] {
            let fields = head.fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
            let mapped: Vec<_> = fields
                .clone()
                .map(|field| self.map_value(name, field.value, request, route))
                .collect();
            if mapped.iter().all(Option::is_none)
                || response.edits.replaces(name)
                || !self.applies_to(request.head.path())
            {
                continue;
            }
            // Headers can only be removed by name, so the unchanged values are added again too.
            response.edits.to_mut().also_remove([name]);
            for (field, value) in fields.zip(&mapped) {
                response.added_headers.add(field.name, value.as_deref().unwrap_or(field.value));
            }
        }
    }

    /// Reduces the URLs of backends in `fields` to their paths, so that a stored response is still
    /// mapped after these backends have gone. `path` and `site_hosts` are from the client's request.
    pub(in crate::http) fn remove_backend_names(
        &self,
        fields: &mut HeaderList,
        (path, route): (&str, &Route),
        (site_hosts, sent_host): ([&str; 2], Option<&[u8]>),
    ) {
        let hosts = RequestHosts { site: site_hosts, sent: sent_host };
        let mut reduced = HeaderList::default();
        for field in fields.iter() {
            let backend_path = if is_location(field) && self.applies_to(path) {
                self.path_of_backend_url(field.value, hosts, route)
            } else {
                None
            };
            reduced.add(field.name, backend_path.as_deref().unwrap_or(field.value));
        }
        // A clone has no spare capacity.
        fields.clone_from(&reduced);
    }

    /// Whether `path` is below the public prefix. Other requests were forwarded unchanged.
    fn applies_to(&self, path: &str) -> bool {
        self.matching.is_below(path, &self.strip_prefix)
    }

    /// The public form of a value of the header `name`, or `None` if it needs no change.
    fn map_value(
        &self,
        name: &str,
        value: &[u8],
        request: &Request,
        route: &Route,
    ) -> Option<Vec<u8>> {
        if name == "Set-Cookie" {
            return self.reverse.map_cookie(value);
        }
        self.reverse.map_url(value, |url, default_port| {
            let site = [request.public_host(), request.host()];
            let edited = edited_host(request, route);
            owner(url, default_port, RequestHosts { site, sent: edited.get("Host") }, route)
        })
    }

    /// Removes the scheme and authority of a backend from `url`, if this filter would map the URL.
    fn path_of_backend_url(
        &self,
        url: &[u8],
        hosts: RequestHosts<'_>,
        route: &Route,
    ) -> Option<Vec<u8>> {
        let only_backend = |url: &Authority<'_>, port| match owner(url, port, hosts, route) {
            UrlOwner::Backend => UrlOwner::Backend,
            UrlOwner::Site | UrlOwner::Other => UrlOwner::Other,
        };
        self.reverse.map_url(url, only_backend)?;
        // With empty prefixes, the mapping leaves the path unchanged.
        ReversePrefix::new("", "").map_url(url, only_backend)
    }
}

/// The hosts of a request, from which its backend may build URLs.
#[derive(Clone, Copy)]
struct RequestHosts<'a> {
    /// The public host and the host of the client's request.
    site: [&'a str; 2],
    /// The `Host` header that was sent to the backend, if it is known.
    sent: Option<&'a [u8]>,
}

fn is_location(field: Field<'_>) -> bool {
    field.name.eq_ignore_ascii_case("location")
        || field.name.eq_ignore_ascii_case("content-location")
}

/// The `Host` header that the route's `request_headers` sets, if any.
fn edited_host(request: &Request, route: &Route) -> HeaderList {
    let mut edited = HeaderList::default();
    let edits = &route.request_edits;
    edits.edits.write_host(&mut edited, &|out, index| {
        edits.write(
            out,
            index,
            || request.template_values(None),
            |out, variable| request.write_variable(out, variable, &None),
        );
    });
    edited
}

/// Decides whether `url` names the requested site, a backend of `route` or another server.
fn owner(
    url: &Authority<'_>,
    default_port: u16,
    hosts: RequestHosts<'_>,
    route: &Route,
) -> UrlOwner {
    if hosts.site.iter().any(|host| is_same_authority(host.as_bytes(), url, default_port)) {
        return UrlOwner::Site;
    }
    let has_site_name = hosts.site.iter().any(|host| is_same_host(host.as_bytes(), url));
    if has_site_name && url.port.is_none() {
        return UrlOwner::Site;
    }
    if hosts.sent.is_some_and(|host| is_same_authority(host, url, default_port)) {
        return UrlOwner::Backend;
    }
    let has_sent_name = hosts.sent.is_some_and(|host| is_same_host(host, url));
    for (name, address) in route.parts.pools.iter().flat_map(|pool| pool.members()) {
        let Some(address) = address.tcp() else { continue };
        // nginx combines the name in `Host` with the port that it listens on.
        if (has_site_name || has_sent_name) && url.port == Some(address.port()) {
            return UrlOwner::Backend;
        }
        if is_same_authority(name.to_string().as_bytes(), url, default_port)
            || is_same_authority(address.to_string().as_bytes(), url, default_port)
        {
            return UrlOwner::Backend;
        }
    }
    UrlOwner::Other
}

/// Whether the authority `text` has the host and port of `url`.
fn is_same_authority(text: &[u8], url: &Authority<'_>, default_port: u16) -> bool {
    Authority::parse(text).is_some_and(|other| other.is_equivalent(url, default_port))
}

/// Whether the authority `text` has the host of `url`, with any port.
fn is_same_host(text: &[u8], url: &Authority<'_>) -> bool {
    Authority::parse(text).is_some_and(|other| other.host.eq_ignore_ascii_case(url.host))
}
