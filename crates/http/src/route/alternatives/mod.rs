//! The other routes that a request belongs to if its backend interprets it differently.
//!
//! Routing compares one exact form of the path, method, host and headers. Backends are more lenient,
//! so a request that misses a protected route can still reach the resource behind it. This module
//! lists the routes that those lenient interpretations select. It never changes the routing result.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;

use super::header_readings::HeaderNames;
use super::host::{MAX_HOST_LEN, RequestHost, has_encoded_name, split_port};
use super::query_readings::QueryNames;
use super::rank::{HostRank, Rank};
use super::table::Conditions;
use super::{MatchPlan, PathPattern, Router, Subject, ValueTest, overrides};
use crate::forward::ForwardedHeaders;
use crate::forward::client::{Origin, forwarded_hosts};
use crate::message::field_name::is_alias;
use crate::message::{Field, RequestHead};
use crate::rewriting::edits::Edits;
use crate::uri::path::{Interpretation, interpretations, normalize, to_comparable};

/// Maximum number of path bytes that are looked up for one request, over all interpretations.
const MAX_LOOKUP_BYTES: usize = 256 * 1024;
/// The cost of a lookup in addition to its path, in bytes.
const LOOKUP_OVERHEAD: usize = 256;
/// Maximum number of forwarded hosts, and of path override headers, that are examined.
const MAX_OVERRIDES: usize = 16;

const COMMON_METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// The routing result for another interpretation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alternative {
    /// The route with this index.
    Route(usize),
    /// No route.
    Unrouted,
    /// No route, because dot segments were left unresolved or a header was read differently. This
    /// is the usual result for `/x/../api` or a repeated `Accept`, and does not indicate that the
    /// request leaves its route.
    IncidentallyUnrouted,
}

impl Alternative {
    /// The index of the route, if there is one.
    #[inline]
    pub fn index(self) -> Option<usize> {
        match self {
            Alternative::Route(index) => Some(index),
            Alternative::Unrouted | Alternative::IncidentallyUnrouted => None,
        }
    }
}

/// One way in which a backend may read a request.
#[derive(Clone, Copy, Debug)]
pub struct Reading<'a> {
    /// The method, host, query and headers as the backend reads them.
    pub head: &'a RequestHead<'a>,
    /// The path as the backend reads it. With `http.match_path: decoded`, it can contain a newline.
    pub path: &'a str,
    /// The route that this reading selects.
    pub alternative: Alternative,
}

/// A routed request.
#[derive(Clone, Copy)]
pub struct RoutedRequest<'a> {
    /// The head, with the fields that routing saw.
    pub head: &'a RequestHead<'a>,
    /// Where the request comes from.
    pub origin: &'a Origin<'a>,
    /// The normal form of its path.
    pub normalized_path: &'a str,
    /// The interpretations of the path that is forwarded.
    pub interpretations: &'a [Interpretation],
    /// The header edits of its route. A header that they remove has no effect.
    pub edits: &'a Edits,
    /// The forwarded headers that its route generates. `None` if the backend receives only the routed
    /// host in such headers.
    pub forwarded_headers: Option<&'a ForwardedHeaders>,
}

/// Finds the alternative routes of requests. Built once per rule.
#[derive(Clone, Debug, Default)]
pub struct Alternatives {
    /// The same routes with lowercase paths. `None` if no route is protected.
    case_insensitive: Option<Router>,
    /// The methods that an override can select. Empty if no route matches on the method.
    methods: Vec<String>,
    /// The query parameters that routes match on.
    query_names: QueryNames,
    /// The headers that routes match on.
    header_names: HeaderNames,
    /// The headers that routes test with a regular expression.
    regex_headers: Vec<String>,
    has_uppercase_pattern: bool,
    has_exact_path_with_slash: bool,
    has_host: bool,
    has_host_header: bool,
    has_port: bool,
    /// Whether an exception of a request set names a path, which an override header can leave.
    has_exempt_path: bool,
}

/// Another host to look up, and a test for the routes that count as its results.
type OtherHost = (String, fn(&Conditions) -> bool);

/// A path to look up.
struct Candidate<'a> {
    path: Cow<'a, str>,
    /// The result if no route matches. `None` for a path from an override header, which counts
    /// only for routes that name a path, because front proxies also set those headers.
    unrouted: Option<Alternative>,
}

impl Alternatives {
    /// Prepares the lookup of the routes that a lenient backend's reading of a request would select.
    /// `is_protected` means that some route enforces a restriction such as auth or an access list.
    /// Otherwise only interpretations that can select no route at all are examined.
    pub fn new(plans: &[(usize, MatchPlan)], is_protected: bool) -> Self {
        let all = || plans.iter().map(|(_, plan)| plan);
        let mut methods: Vec<_> = all().flat_map(|plan| plan.methods.iter().cloned()).collect();
        if !methods.is_empty() {
            methods.extend(COMMON_METHODS.map(str::to_owned));
            methods.sort();
            methods.dedup();
        }
        let query_names =
            QueryNames::new(condition_names(plans, |subject, _| subject == Subject::Query));
        let regex_headers = condition_names(plans, |subject, test| {
            subject == Subject::Header && matches!(test, ValueTest::Regex(_))
        });
        let header_names = condition_names(plans, |subject, _| subject == Subject::Header);
        let has_host_header = header_names.iter().any(|name| name == "host");
        let header_names = HeaderNames::new(header_names);
        if !is_protected || plans.is_empty() {
            return Self { methods, query_names, header_names, regex_headers, ..Self::default() };
        }
        let case_insensitive = plans.iter().map(|(index, plan)| {
            (*index, MatchPlan { path: plan.path.to_case_insensitive(), ..plan.clone() })
        });
        Self {
            case_insensitive: Router::from_indexed(case_insensitive).ok(),
            methods,
            query_names,
            header_names,
            regex_headers,
            has_host_header,
            has_exempt_path: false,
            has_uppercase_pattern: all().any(|plan| has_uppercase(plan.path.modifier_and_text().1)),
            has_exact_path_with_slash: all().any(is_exact_path_with_slash),
            has_host: has_host_header || all().any(|plan| plan.host.is_some()),
            has_port: all().any(|plan| plan.host.as_ref().is_some_and(|host| host.port.is_some())),
        }
    }

    /// Like [`Alternatives::new`] for protected routes. The readings also vary the parts of a request
    /// that only the `others` test, although the router does not have those plans.
    pub(super) fn with_conditions_of(
        plans: &[(usize, MatchPlan)],
        others: &[(usize, MatchPlan)],
    ) -> Self {
        let own = Self::new(plans, true);
        if others.is_empty() {
            return own;
        }
        Self {
            case_insensitive: own.case_insensitive,
            has_exempt_path: others.iter().any(|(_, plan)| plan.path != PathPattern::Any),
            ..Self::new(&[plans, others].concat(), true)
        }
    }

    /// Looks up every combination of host, method, path, query and headers that a lenient backend may
    /// read `request` as. Passes each result to `visitor`, including duplicates and the request's
    /// actual route. Returns `None` if there are too many combinations to examine.
    pub fn visit(
        &self,
        router: &Router,
        request: &RoutedRequest<'_>,
        visitor: &mut dyn FnMut(&Reading<'_>),
    ) -> Option<()> {
        let RoutedRequest { head, normalized_path, edits, .. } = *request;
        let fields = without_replaced_overrides(request);
        let methods = self.other_methods(&RequestHead { fields: &fields[..], ..*head });
        let hosts = self.other_hosts(router, request)?;
        let paths = self.other_paths(router, request, &fields)?;
        let queries = self.query_names.other_readings(head.query.unwrap_or_default());
        let headers = self.header_names.other_readings(head, edits)?;
        let headers =
            self.header_names.with_simpler_values(headers, head, edits, |before, after| {
                let path = router.matching.comparable(normalized_path);
                let selected = router.select(
                    &RequestHead { fields: before, ..*head },
                    &path,
                    &request.origin.client,
                );
                selected.is_none_or(|route| {
                    route.matches_conditions(&RequestHead { fields: after, ..*head })
                })
            })?;
        if methods.is_empty()
            && headers.is_empty()
            && queries.is_empty()
            && hosts.is_empty()
            && paths.is_empty()
            && self.has_only_strict_match(request)
        {
            return Some(());
        }
        let original = Candidate {
            path: router.matching.comparable(normalized_path),
            unrouted: Some(Alternative::Unrouted),
        };
        let paths = || [&original].into_iter().chain(&paths);
        let overhead = LOOKUP_OVERHEAD + self.tested_bytes(head);
        let bytes: usize = paths().map(|path| path.path.len() + overhead).sum();
        // Each path is looked up once per combination. The request's own value adds 1 to each count.
        let counts = [methods.len(), hosts.len(), queries.len(), headers.len()];
        if counts.iter().fold(bytes, |bytes, count| bytes * (count + 1)) > MAX_LOOKUP_BYTES {
            return None;
        }
        let queries = || [head.query].into_iter().chain(queries.iter().map(|query| Some(&**query)));
        let headers = Vec::from_iter(headers.iter().map(|reading| reading.apply(head.fields)));
        let headers = || [head.fields].into_iter().chain(headers.iter().map(Vec::as_slice));
        let hosts = [None].into_iter().chain(hosts.iter().map(Some));
        let readings = hosts.flat_map(|host| headers().enumerate().map(move |entry| (host, entry)));
        for (host, (index, fields)) in readings {
            let has_original_headers = index == 0;
            let methods = [head.method].into_iter().chain(methods.iter().copied());
            for (method, query) in methods.flat_map(|method| queries().map(move |q| (method, q))) {
                let host_text = host.map_or(head.host, |(text, _)| text.as_str());
                let head = RequestHead { method, query, fields, host: host_text, ..*head };
                for Candidate { path, unrouted } in paths() {
                    self.visit_matching_routes(
                        router,
                        &head,
                        path,
                        &request.origin.client,
                        |route, head, path| {
                            if let Some(alternative) = classify_lookup(
                                route,
                                host,
                                *unrouted,
                                has_original_headers,
                                self.has_exempt_path,
                            ) {
                                visitor(&Reading { head, path, alternative });
                            }
                        },
                    );
                }
            }
        }
        Some(())
    }

    /// The bytes of the query and the headers that each lookup may scan.
    fn tested_bytes(&self, head: &RequestHead<'_>) -> usize {
        let mut bytes = 0;
        if !self.query_names.is_empty() {
            bytes += head.query.unwrap_or_default().len();
        }
        for field in head.fields {
            if self.regex_headers.iter().any(|name| is_alias(field.name, name)) {
                bytes += field.value.len();
            }
        }
        bytes
    }

    /// Whether ignoring case, the trailing slash and the difference between HEAD and GET can select
    /// no other route for `request`, so that those lookups can be skipped.
    fn has_only_strict_match(&self, request: &RoutedRequest<'_>) -> bool {
        let path = request.normalized_path;
        self.case_insensitive.is_none()
            || !(self.has_uppercase_pattern
                || self.has_exact_path_with_slash
                || has_uppercase(path)
                || path.len() > 1 && path.ends_with('/')
                || request.head.method == "HEAD")
    }

    /// Reports the route of one interpretation, and any more specific route that matches if case,
    /// the trailing slash or the difference between HEAD and GET is ignored. A route that is not
    /// more specific is skipped, because the configuration distinguishes the two spellings.
    fn visit_matching_routes(
        &self,
        router: &Router,
        head: &RequestHead<'_>,
        path: &str,
        client: &IpAddr,
        mut report: impl FnMut(Option<&Conditions>, &RequestHead<'_>, &str),
    ) {
        let strict = router.select(head, path, client);
        report(strict, head, path);
        let Some(case_insensitive) = &self.case_insensitive else { return };
        let rank = strict.map(|route| route.rank);
        let mut look_up = |router: &Router, path: &str, is_relevant: fn(Rank) -> bool| {
            let get = RequestHead { method: "GET", ..*head };
            let as_get = if head.method == "HEAD" {
                router.search(&get, path, Some(client), |_| true)
            } else {
                None
            };
            for (route, head) in [(router.select(head, path, client), head), (as_get, &get)] {
                if route.is_some_and(|route| Some(route.rank) > rank && is_relevant(route.rank)) {
                    report(route, head, path);
                }
            }
        };
        let case_matters = self.has_uppercase_pattern || has_uppercase(path);
        let lowercase_path = case_matters.then(|| path.to_ascii_lowercase());
        let lowercase = lowercase_path.as_deref().map(|path| (case_insensitive, path));
        // For other methods, this lookup would only repeat the strict one.
        if head.method == "HEAD" {
            look_up(router, path, |_| true);
        }
        if let Some((router, path)) = lowercase {
            look_up(router, path, |_| true);
        }
        for (router, path) in [(router, path)].into_iter().chain(lowercase) {
            match path.strip_suffix('/') {
                Some("") => {}
                Some(path) => look_up(router, path, |_| true),
                // A regular expression such as `/$` would match every path with a slash added.
                None if self.has_exact_path_with_slash => {
                    look_up(router, &format!("{path}/"), Rank::is_exact_path);
                }
                None => {}
            }
        }
    }

    /// The other methods that a backend may apply to the request: its method in another case, which
    /// Flask accepts, and those in override headers or `_method`. Empty if no route lists methods.
    fn other_methods(&self, head: &RequestHead<'_>) -> Vec<&str> {
        let mut found = Vec::new();
        if self.methods.is_empty() {
            return found;
        }
        let original = Cow::Borrowed(head.method.as_bytes());
        for requested in [original].into_iter().chain(overrides::methods(head)) {
            for method in self.methods.iter().map(String::as_str) {
                if method.as_bytes().eq_ignore_ascii_case(&requested)
                    && method != head.method
                    && !found.contains(&method)
                {
                    found.push(method);
                }
            }
        }
        found
    }

    /// The other hosts that a backend may serve the request for, or `None` if they cannot be listed.
    /// These are the hosts that a trusted proxy passes on in `X-Forwarded-Host` or `Forwarded`, and
    /// the request's host with other ports that routes name, because backends ignore the port.
    fn other_hosts(&self, router: &Router, request: &RoutedRequest<'_>) -> Option<Vec<OtherHost>> {
        let RoutedRequest { head, origin, normalized_path, .. } = *request;
        let mut hosts = Vec::new();
        if self.has_host
            && origin.trusted
            && forwarded_hosts(head.fields).any(|host| host != head.host)
        {
            hosts = passed_hosts(request);
            if hosts.len() > MAX_OVERRIDES {
                return None;
            }
        }
        if self.has_host
            && (has_encoded_name(head.host)
                || hosts.iter().any(|host: &String| has_encoded_name(host)))
        {
            return None;
        }
        let mut buffer = [0; MAX_HOST_LEN];
        if self.has_port
            && let Some(host) = RequestHost::parse(head.host, &mut buffer)
            // A request that names the port it arrived on belongs to the routes of that port.
            && !host.matches_port(Some(origin.connection.port))
        {
            let path = router.matching.comparable(normalized_path);
            let selected = router.select(head, &path, &origin.client);
            let selected_rank = selected.map_or(HostRank::Any, |route| route.rank.host());
            let ports = router.ports(host).filter(|(_, port)| !host.matches_port(Some(*port)));
            // Routes with the same host pattern and different ports are distinct on purpose.
            let ports = ports
                .filter(|(rank, port)| *rank > selected_rank || *port == origin.connection.port);
            hosts.extend(ports.map(|(_, port)| format!("{}:{port}", split_port(head.host).0)));
        }
        let names_host: fn(&Conditions) -> bool =
            |route| route.rank.has_host() || route.tests_host_header();
        let mut hosts = Vec::from_iter(hosts.into_iter().map(|host| (host, names_host)));
        if self.has_host_header {
            for host in simpler_hosts(router, request) {
                hosts.push((host, Conditions::tests_host_header));
            }
        }
        Some(hosts)
    }

    /// The other paths that a backend may serve for the request: lenient readings of its path, the
    /// undecoded path, and the paths in override headers such as `X-Original-URL`. Returns `None` if
    /// there are too many overrides or one is invalid.
    fn other_paths<'a>(
        &self,
        router: &Router,
        request: &RoutedRequest<'a>,
        fields: &[Field<'_>],
    ) -> Option<Vec<Candidate<'a>>> {
        let mut paths = Vec::new();
        let is_decoded = router.matching.decodes_separator(request.normalized_path);
        // Any interpretations include the undecoded path, but a newline alone causes none.
        if is_decoded
            && request.interpretations.is_empty()
            && request.normalized_path.contains("%0A")
        {
            let path = to_comparable(request.normalized_path);
            paths.push(Candidate { path, unrouted: Some(Alternative::Unrouted) });
        }
        for interpretation in request
            .interpretations
            .iter()
            .filter(|interpretation| is_decoded || interpretation.path != request.normalized_path)
        {
            let unrouted = if interpretation.keeps_dot_segments {
                Alternative::IncidentallyUnrouted
            } else {
                Alternative::Unrouted
            };
            paths.push(Candidate {
                path: to_comparable(&interpretation.path),
                unrouted: Some(unrouted),
            });
        }
        // This router exists only if a route is protected. Otherwise overrides bypass nothing.
        if self.case_insensitive.is_none() {
            return Some(paths);
        }
        for (count, override_path) in overrides::paths(fields).enumerate() {
            if count == MAX_OVERRIDES {
                return None;
            }
            let override_path = overrides::escape_stray_percent(override_path);
            let others = interpretations(&override_path, None)?
                .into_iter()
                .map(|interpretation| interpretation.path);
            for path in others.chain([normalize(&override_path).ok()?.into_owned()]) {
                let path = Cow::Owned(to_comparable(&path).into_owned());
                paths.push(Candidate { path, unrouted: None });
            }
        }
        Some(paths)
    }
}

/// The sorted, distinct names in the header and query conditions that `is_included` accepts.
fn condition_names(
    plans: &[(usize, MatchPlan)],
    is_included: fn(Subject, &ValueTest) -> bool,
) -> Vec<String> {
    let mut names = BTreeSet::new();
    for (_, plan) in plans {
        for condition in plan.header_and_query_conditions() {
            if is_included(condition.subject, &condition.test) {
                names.insert(condition.name.clone());
            }
        }
    }
    Vec::from_iter(names)
}

/// Whether `plan` matches an exact path with a trailing slash, other than the root.
fn is_exact_path_with_slash(plan: &MatchPlan) -> bool {
    matches!(&plan.path, PathPattern::Exact(path) if path.len() > 1 && path.ends_with('/'))
}

/// The headers of `request`, without the override headers that its route replaces or removes.
fn without_replaced_overrides<'a>(request: &RoutedRequest<'a>) -> Cow<'a, [Field<'a>]> {
    let is_removed = |field: &Field<'_>| {
        request.edits.replaces(field.name) && overrides::is_override(field.name)
    };
    let mut fields = Cow::Borrowed(request.head.fields);
    if fields.iter().any(is_removed) {
        fields.to_mut().retain(|field| !is_removed(field));
    }
    fields
}

/// The result of a lookup that selected `route`, or `None` if it does not count. `other_host` is
/// `None` for the request's own host, and `unrouted` comes from the path's [`Candidate`].
fn classify_lookup(
    route: Option<&Conditions>,
    other_host: Option<&OtherHost>,
    unrouted: Option<Alternative>,
    has_original_headers: bool,
    has_exempt_path: bool,
) -> Option<Alternative> {
    let is_override_path = unrouted.is_none();
    match route {
        // Another host or an override path matters only if the route or its exception tests that part.
        Some(route) if other_host.is_some_and(|(_, counts)| !counts(route)) => None,
        Some(route) if is_override_path && !route.rank.has_path() && !has_exempt_path => None,
        Some(route) => Some(Alternative::Route(route.index)),
        None if other_host.is_some() || is_override_path => None,
        None if has_original_headers => unrouted,
        None => Some(Alternative::IncidentallyUnrouted),
    }
}

/// The forwarded hosts that reach the backend and differ from `Host`. The list ends as soon as it
/// exceeds `MAX_OVERRIDES`.
fn passed_hosts(request: &RoutedRequest<'_>) -> Vec<String> {
    let RoutedRequest { head, origin, edits, .. } = *request;
    let Some(generated) = request.forwarded_headers else { return Vec::new() };
    let mut fields = head.fields.to_vec();
    fields.retain(|field| !edits.replaces(field.name));
    let mut hosts = Vec::from_iter(forwarded_hosts(&fields));
    // The host from a removed header can return in a generated header.
    let generates_host = generated.forwarded_host && !edits.replaces("X-Forwarded-Host")
        || generated.forwarded && !edits.replaces("Forwarded");
    if generates_host
        && let Some(host) = origin.host
        && !hosts.contains(&host)
    {
        hosts.push(host);
    }
    let others = hosts.into_iter().filter(|host| *host != head.host);
    others.take(MAX_OVERRIDES + 1).map(str::to_owned).collect()
}

/// The request's host without its trailing dot, and without its port. A condition on the `Host` header
/// distinguishes these spellings, and backends do not. A spelling that the request's own route rejects
/// is left out, because the configuration distinguishes it on purpose.
fn simpler_hosts(router: &Router, request: &RoutedRequest<'_>) -> Vec<String> {
    let head = request.head;
    let (name, port) = split_port(head.host);
    let name = name.strip_suffix('.').unwrap_or(name);
    if name == head.host {
        return Vec::new();
    }
    let path = router.matching.comparable(request.normalized_path);
    let selected = router.select(head, &path, &request.origin.client);
    let mut hosts = vec![name.to_owned()];
    hosts.extend(port.map(|port| format!("{name}:{port}")));
    hosts.retain(|host| {
        host != head.host
            && selected.is_none_or(|route| route.matches_conditions(&RequestHead { host, ..*head }))
    });
    hosts
}

fn has_uppercase(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_uppercase())
}

#[cfg(test)]
mod tests;
