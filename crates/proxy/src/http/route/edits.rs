//! The compiled header edits and path rewrite of a route.

use std::borrow::Cow;
use std::net::Ipv4Addr;
use std::sync::Arc;

use tidegate_http::message::ResponseHead;
use tidegate_http::message::authority::Authority;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::rewriting::edits::Edits;
use tidegate_http::route::overrides::PATH_HEADERS;
use tidegate_http::template::{EditVariable, Template, TemplateError, Values};
use tidegate_http::uri::path::{self, PathMatching};
use tidegate_limits::geoip::GeoIp;
use tidegate_limits::request_limits::RequestLimit;
use tidegate_limits::request_limits::charge::CostSource;

use crate::http::error::RequestReason;
use crate::http::rule::plan_error::HttpPlanError;
use crate::plan::auth_plan::AuthMethod;
use crate::plan::http_plan::{HeaderEdits, HttpOptions, RoutePlan};

/// Header edits with the templates for their values.
#[derive(Default)]
pub(in crate::http) struct RouteEdits {
    pub(in crate::http) edits: Arc<Edits>,
    values: Vec<Template>,
    /// The headers whose values contain `{backend_host}`.
    pub(in crate::http) backend_host_headers: Vec<String>,
    /// Sorted lists of response statuses, each with the edits that replace these edits.
    by_status: Vec<(Arc<[u16]>, RouteEdits)>,
}

/// `strip_prefix` and `rewrite_prefix`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::http) struct PrefixRewrite {
    pub(in crate::http) strip: String,
    pub(in crate::http) replacement: String,
    is_decoded: bool,
}

impl RouteEdits {
    /// Compiles the configured header edits and their value templates, and validates a `Host` value.
    pub(in crate::http) fn new(plan: &HeaderEdits) -> Result<Self, HttpPlanError> {
        fn names(edits: &[(String, String)]) -> Vec<&str> {
            edits.iter().map(|(name, _)| name.as_str()).collect()
        }
        let remove: Vec<_> = plan.remove.iter().map(String::as_str).collect();
        let edits = Edits::new(&names(&plan.set), &names(&plan.add), &remove)?;
        let values = plan.set.iter().chain(&plan.add).map(|(name, value)| parse_value(name, value));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let mut backend_host_headers = Vec::new();
        for ((name, _), value) in plan.set.iter().chain(&plan.add).zip(&values) {
            if value.edit_variables().any(|variable| *variable == EditVariable::ConfiguredHost) {
                backend_host_headers.push(name.clone());
            }
        }
        let host = plan.set.iter().zip(&values).find(|((name, _), _)| names_equal(name, "host"));
        match host {
            Some(((_, host_text), value)) if !can_be_host(value) => {
                Err(HttpPlanError::HostValue(host_text.clone()))
            }
            _ => Ok(RouteEdits {
                edits: Arc::new(edits),
                values,
                backend_host_headers,
                by_status: Vec::new(),
            }),
        }
    }

    /// Like [`RouteEdits::new`], and also removes the headers that no client may send.
    pub(super) fn for_requests(
        plan: &HeaderEdits,
        options: &HttpOptions,
    ) -> Result<Self, HttpPlanError> {
        let mut compiled = RouteEdits::new(plan)?;
        let edits = Arc::make_mut(&mut compiled.edits);
        edits.also_remove(options.reserved_headers.iter().map(String::as_str));
        if let Some(auth) = &options.auth {
            edits.also_remove(auth.backend_headers().iter().map(String::as_str));
            match auth.jwt() {
                _ if !auth.hide_credentials => {}
                Some(jwt) => edits.also_remove(jwt.token_headers()),
                None => edits.also_remove(["Authorization"]),
            }
            if matches!(auth.by, AuthMethod::Forward(_)) {
                // The backend must serve the path that the auth service evaluated.
                edits.also_remove(PATH_HEADERS);
            }
        }
        Ok(compiled)
    }

    /// Like [`RouteEdits::new`], and also removes a backend's `Alt-Svc` if the rule serves HTTP/3.
    pub(in crate::http) fn for_responses(
        plan: &HeaderEdits,
        options: &HttpOptions,
    ) -> Result<Self, HttpPlanError> {
        let compile = |edits: &HeaderEdits| -> Result<Self, HttpPlanError> {
            let mut compiled = RouteEdits::new(edits)?;
            Arc::make_mut(&mut compiled.edits).also_remove(options.http3.map(|_| "Alt-Svc"));
            Ok(compiled)
        };
        let mut compiled = compile(plan)?;
        for entry in &options.headers_by_status {
            compiled.by_status.push((Arc::clone(&entry.statuses), compile(&entry.edits)?));
        }
        Ok(compiled)
    }

    /// Selects the edits for a response with `status`.
    #[inline]
    pub(in crate::http) fn for_status(&self, status: u16) -> &Self {
        for (statuses, edits) in &self.by_status {
            if statuses.binary_search(&status).is_ok() {
                return edits;
            }
        }
        self
    }

    /// Rejects a response whose `X-Accel-Redirect` these edits remove. Its body is only a placeholder,
    /// and without the header, no proxy in front could send the file instead.
    #[inline]
    pub(in crate::http) fn check_accel_redirect(
        &self,
        head: &ResponseHead<'_>,
    ) -> Result<(), RequestReason> {
        const NAME: &str = "X-Accel-Redirect";
        let is_hidden = self.edits.replaces(NAME)
            && head.fields.iter().any(|field| field.name.eq_ignore_ascii_case(NAME));
        if is_hidden { Err(RequestReason::AccelRedirect) } else { Ok(()) }
    }

    /// The highest capture group that a value uses, or 0.
    pub(in crate::http) fn max_group(&self) -> usize {
        let by_status = self.by_status.iter().map(|(_, edits)| edits.max_group());
        self.values.iter().map(Template::max_group).chain(by_status).max().unwrap_or(0)
    }

    /// Whether any value contains `{backend_host}`.
    pub(super) fn uses_backend_host(&self) -> bool {
        !self.backend_host_headers.is_empty()
            || self.by_status.iter().any(|(_, edits)| edits.uses_backend_host())
    }

    /// Whether an edit of the header `name` contains `{backend_host}`.
    pub(in crate::http) fn writes_backend_host(&self, name: &str) -> bool {
        self.backend_host_headers.iter().any(|header| header.eq_ignore_ascii_case(name))
    }

    /// Writes the value of the edit at `index`.
    pub(in crate::http) fn write<'v>(
        &self,
        out: &mut Vec<u8>,
        index: usize,
        values: impl FnOnce() -> Values<'v>,
        write_variable: impl Fn(&mut Vec<u8>, &EditVariable),
    ) {
        let Some(template) = self.values.get(index) else { return };
        match template.as_constant() {
            Some(text) => out.extend_from_slice(text.as_bytes()),
            None => template.write_with(out, &values(), &write_variable),
        }
    }
}

impl PrefixRewrite {
    pub(super) fn new(plan: &RoutePlan) -> Option<Self> {
        let (strip, matching) = (plan.strip_prefix.as_deref(), plan.options.path_matching);
        let replacement = plan.rewrite_prefix.clone().unwrap_or_default();
        let strip = match matching {
            PathMatching::Normalized => strip?.to_owned(),
            PathMatching::Decoded => path::decode_slashes(strip?),
        };
        Some(PrefixRewrite { strip, replacement, is_decoded: matching == PathMatching::Decoded })
    }

    /// Spells `path` so that it starts with the prefix whenever routes read it as below the prefix.
    #[inline]
    pub(in crate::http) fn respell<'p>(&self, path: &'p str) -> Cow<'p, str> {
        if self.is_decoded { path::decode_prefix(path, &self.strip) } else { Cow::Borrowed(path) }
    }

    pub(in crate::http) fn replace<'p>(&self, path: &'p str) -> Cow<'p, str> {
        let replaced = match self.respell(path) {
            Cow::Borrowed(path) => path::replace_prefix(path, &self.strip, &self.replacement),
            Cow::Owned(path) => path::replace_prefix(&path, &self.strip, &self.replacement)
                .map(|replaced| Cow::Owned(replaced.into_owned())),
        };
        replaced.unwrap_or(Cow::Borrowed(path))
    }
}

/// Extends `edits` so that a client cannot hide the cost that one of `limits` reads from the response.
pub(super) fn for_metering<'e>(
    edits: &'e HeaderEdits,
    limits: &[Arc<RequestLimit>],
) -> Cow<'e, HeaderEdits> {
    let mut edits = Cow::Borrowed(edits);
    for charge in limits.iter().filter_map(|limit| limit.plan().charge.as_ref()) {
        match charge.source {
            CostSource::Json(_) => request_plain_body(edits.to_mut()),
            CostSource::Header(_) => withhold_grpc_timeout(edits.to_mut()),
        }
    }
    edits
}

/// Requests a complete, uncompressed body, which can be scanned.
fn request_plain_body(edits: &mut HeaderEdits) {
    let is_kept = |name: &str| !names_equal(name, "accept-encoding") && !names_equal(name, "range");
    edits.set.retain(|(name, _)| is_kept(name));
    edits.add.retain(|(name, _)| is_kept(name));
    edits.remove.retain(|name| is_kept(name));
    edits.set.push(("Accept-Encoding".to_owned(), "identity".to_owned()));
    edits.remove.push("Range".to_owned());
}

/// Removes `grpc-timeout` from backend requests, unless the route already replaces it. A gRPC
/// server would cancel an expired call without the trailers that report its cost.
fn withhold_grpc_timeout(edits: &mut HeaderEdits) {
    const NAME: &str = "grpc-timeout";
    let mut replaced = edits.set.iter().map(|(name, _)| name).chain(&edits.remove);
    if !replaced.any(|name| names_equal(name, NAME)) {
        edits.remove.push(NAME.to_owned());
    }
}

/// Parses the value for the header `name`. Captures get the encoding that this header needs.
fn parse_value(name: &str, value: &str) -> Result<Template, TemplateError> {
    let template = Template::parse_edit(value)?;
    match template.max_group() {
        _ if names_equal(name, "host") => Ok(template.for_host()),
        1.. if names_equal(name, "location") => Template::parse_redirect(value),
        _ => Ok(template.for_header(name)),
    }
}

/// Whether `value` can expand to a valid host. An empty value leaves the client's `Host` in place.
fn can_be_host(value: &Template) -> bool {
    // A client could name a site whose route, with its protections, the request has not passed.
    if value.edit_variables().any(|variable| matches!(variable, EditVariable::Header(_))) {
        return false;
    }
    let placeholder = "a";
    let sample = Values {
        scheme: placeholder,
        host: placeholder,
        path: "/",
        query: None,
        client: Ipv4Addr::LOCALHOST.into(),
        geoip: GeoIp::NONE,
        identity: placeholder,
        request_id: placeholder,
        captures: None,
    };
    let mut host = Vec::new();
    value.write_with(&mut host, &sample, &|out, _| out.extend(placeholder.bytes()));
    host.is_empty() || Authority::parse(&host).is_some()
}
