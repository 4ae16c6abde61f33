//! `proxy_pass` and `grpc_pass`, with the settings that apply to proxied requests.

use serde_json::{Value, json};

use super::scope::Scope;
use super::upstream::Kind;
use super::variables::{self, Site};
use super::{cache, failover, front_proxy, headers, upstream};
use crate::directive::{Directive, Finding};
use crate::matcher::{Pattern, encode, escape, is_plain_path};
use crate::output::Output;
use crate::values;

/// nginx's default for `client_max_body_size`.
const DEFAULT_MAX_BODY: u64 = 1 << 20;
/// tidegate's maximum for `http.request_buffer`.
const MAX_REQUEST_BUFFER: u64 = 64 << 20;
/// Covers usual pages. nginx buffers up to 1 GiB, but on disk.
const RESPONSE_BUFFER: &str = "8MiB";

/// Returns the directive with which a location proxies its requests.
pub(super) fn pass_directive(block: &Directive) -> Option<&Directive> {
    block.children("proxy_pass").chain(block.children("grpc_pass")).next()
}

/// Returns the settings of a proxied location, and the pattern that provides their captures.
pub(super) fn translate(
    scope: &Scope<'_>,
    site: Site<'_>,
    pass: &Directive,
    path: &Pattern,
    output: &mut Output,
) -> Result<(Pattern, Value), Finding> {
    let written = pass.arg(0);
    let url = variables::constant(written.trim_end_matches("$request_uri"), scope)
        .ok_or_else(|| pass.unsupported("upstream"))?;
    let (scheme, rest) = url.split_once("://").unwrap_or(("grpc", &url));
    let is_tls = matches!(scheme, "https" | "grpcs");
    let (authority, uri) = split_uri(rest);
    let mut route = upstream::translate(scope, pass, authority, Kind::Http { is_tls }, output)?;
    let host = if authority.starts_with("unix:") {
        "localhost"
    } else {
        authority.trim_end_matches(if is_tls { ":443" } else { ":80" })
    };
    route["request_headers"] = headers::request(scope, site, pass, host, output);
    front_proxy::copy_headers(&mut route, scope, site, pass, output);

    let mut pattern = path.clone();
    let mut redirect = (format!("{url}/"), "/".to_owned());
    if !uri.is_empty() {
        // With variables, the URI replaces the whole path and query.
        if written.contains('$') {
            return Err(pass.unsupported("rewrite"));
        }
        let location = replace_prefix(&mut pattern, uri, &mut route)
            .ok_or_else(|| pass.unsupported("rewrite"))?;
        redirect = (url.clone(), location);
    }
    if pass.name == "grpc_pass" {
        route["http"]["backend_protocol"] = "h2".into();
    } else {
        if let Some(version) = scope.get("proxy_http_version") {
            match version.arg(0) {
                "1.0" | "1.1" => {}
                "2" => route["http"]["backend_protocol"] = "h2".into(),
                _ => output.report(version.unsupported("http.backend_protocol")),
            }
        }
        // A backend learns the name of an `upstream` block only from `Host`.
        let sends_name =
            route.pointer("/request_headers/set/Host").is_some_and(|sent| sent == host);
        let can_occur =
            !written.contains('$') && (sends_name || upstream::find(scope, authority).is_none());
        headers::add_redirects(&mut route, scope, site, can_occur.then_some(redirect), output);
        cache::add(&mut route, scope, output);
        if scope.flag("proxy_buffering") != Some(false) {
            route["http"]["response_buffer"] = RESPONSE_BUFFER.into();
        }
    }
    let max_body = match scope.get("client_max_body_size") {
        Some(limit) => {
            values::bytes(limit.arg(0)).ok_or_else(|| limit.unsupported("http.max_body"))?
        }
        None => DEFAULT_MAX_BODY,
    };
    route["http"]["max_body"] = values::from_bytes(max_body);
    // Buffering gives a chunked body the `Content-Length` that WSGI and CGI applications need.
    if pass.name == "proxy_pass" && scope.flag("proxy_request_buffering") != Some(false) {
        let size =
            if max_body == 0 { MAX_REQUEST_BUFFER } else { max_body.min(MAX_REQUEST_BUFFER) };
        route["http"]["request_buffer"] = values::from_bytes(size);
    }
    let timeout =
        values::from_milliseconds(failover::timeout_ms(scope, pass, "read_timeout", output));
    route["http"]["first_byte_timeout"] = timeout.clone();
    route["http"]["idle_timeout"] = timeout;
    if scope.flag("gzip") == Some(true) {
        route["compression"] = compression(scope);
    }
    Ok((pattern, route))
}

/// Splits a `proxy_pass` target without its scheme into the address and the URI, which may be
/// empty. A Unix socket has the form `unix:/path:/uri`.
fn split_uri(text: &str) -> (&str, &str) {
    if !text.starts_with("unix:") {
        return text.split_at(text.find('/').unwrap_or(text.len()));
    }
    match text.rsplit_once(':') {
        Some((socket, uri)) if socket != "unix" => (socket, uri),
        _ => (text, ""),
    }
}

/// Replaces the part of the path that the location matches with `uri`, and returns that part.
fn replace_prefix(pattern: &mut Pattern, uri: &str, route: &mut Value) -> Option<String> {
    let location = match pattern {
        Pattern::Any => "/".to_owned(),
        Pattern::Exact(text) | Pattern::Prefix { text, .. } => text.clone(),
        Pattern::Regex(_) => return None,
    };
    if !is_plain_path(uri) {
        return None;
    }
    route["http"]["path"] = "normalize".into();
    if location == uri {
        return Some(encode(&location));
    }
    if matches!(pattern, Pattern::Exact(_)) {
        route["rewrite"] = uri.into();
    } else if location == "/" && uri.ends_with('/') {
        route["rewrite"] = format!("{}{{path}}", uri.trim_end_matches('/')).into();
    } else if location.ends_with('/') && uri.ends_with('/') {
        route["strip_prefix"] = encode(location.trim_end_matches('/')).into();
        if uri != "/" {
            route["rewrite_prefix"] = uri.trim_end_matches('/').into();
        }
    } else {
        // Without `(?s)`, the capture would end at an encoded newline.
        *pattern = Pattern::decoded_regex(&format!("(?s)^{}(.*)", escape(&location)), false)?;
        route["rewrite"] = format!("{uri}{{1}}").into();
    }
    Some(encode(&location))
}

fn compression(scope: &Scope<'_>) -> Value {
    let mut types = vec!["text/html"];
    types.extend(scope.all("gzip_types").iter().flat_map(|list| list.words()));
    if types.contains(&"*") {
        types = vec!["*/*"];
    }
    types.sort_unstable();
    types.dedup();
    let min_size = values::bytes(scope.value("gzip_min_length")).unwrap_or(20);
    json!({ "algorithms": ["gzip"], "types": types, "min_size": values::from_bytes(min_size) })
}
