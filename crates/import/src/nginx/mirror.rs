//! `mirror`, if its location only forwards the original request to another backend.

use serde_json::{Value, json};

use super::locations::Location;
use super::scope::Scope;
use super::upstream::{self, Kind};
use crate::directive::{Directive, is_listed};
use crate::output::Output;

/// Adds `mirror` to a proxying route. `locations` are those of its server.
pub(super) fn add(
    route: &mut Value,
    scope: &Scope<'_>,
    locations: &[Location<'_>],
    output: &mut Output,
) {
    for directive in scope.all("mirror").iter().filter(|mirror| mirror.arg(0) != "off") {
        // A route has one mirror, which always receives the body.
        let is_possible =
            route["mirror"].is_null() && scope.flag("mirror_request_body") != Some(false);
        if is_possible && let Some(upstream) = target(directive, locations, output) {
            route["mirror"] = json!({ "upstream": upstream, "methods": ["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE"] });
            output.note_differences(directive);
        } else {
            output.report(directive.unsupported("mirror"));
        }
    }
}

/// Returns the upstream of the location that `mirror` names.
fn target(mirror: &Directive, locations: &[Location<'_>], output: &mut Output) -> Option<Value> {
    let scope = &locations.iter().find(|location| location.path.matches(mirror.arg(0)))?.scope;
    let is_plain = scope.block.block.iter().all(|inner| {
        is_listed(
            "internal proxy_pass proxy_set_header proxy_http_version *_timeout access_log",
            &inner.name,
        )
    });
    if !is_plain {
        return None;
    }
    let pass = scope.block.children("proxy_pass").next()?;
    let (scheme, authority) = pass.arg(0).strip_suffix("$request_uri")?.split_once("://")?;
    let kind = Kind::Mirror { is_tls: scheme == "https" };
    Some(upstream::translate(scope, pass, authority, kind, output).ok()?["upstream"].take())
}
