//! Names the other routes that a backend could read a request as, and the readings that select them.

use tidegate_http::message::RequestHead;
use tidegate_http::route::Reading;
use tidegate_http::uri::path;
use tidegate_limits::request_limits::MAX_REQUEST_LIMITS;

use crate::explain::report::Explanation;
use crate::http::error::RequestReason;
use crate::http::filter::HeadersContext;
use crate::http::filter::ambiguity::{Finding, examine, find_sets};
use crate::http::request::{Request, RequestReader};
use crate::http::route::Route;

/// Adds a note for each finding. `head` has the fields that the router saw.
pub(super) fn describe(
    reader: &RequestReader<'_>,
    request: &Request,
    head: &RequestHead<'_>,
    out: &mut Explanation,
) {
    let is_rejected = match request.rejection {
        None => false,
        Some(error) if error.reason == RequestReason::AmbiguousPath => true,
        Some(_) => return,
    };
    let Ok(normal_path) = path::normalize(head.path) else { return };
    // The route in `request` may already include the limits of the other routes.
    let Some(route) = reader.http.route_at(reader.http.router.find_from(
        head,
        &normal_path,
        &request.client.ip(),
    )) else {
        return;
    };
    let origin = request.origin();
    let cx = HeadersContext {
        head,
        routed_head: head,
        origin: &origin,
        normal_path: &normal_path,
        forwarded_path: route.forwarded_path(head.path, &normal_path),
        identity: reader.identity,
        rule: reader.rule,
        http: reader.http,
        route,
    };
    // A route's settings cannot allow a request that `block` is unable to check.
    if let Some(blocks) = &reader.http.blocks
        && is_rejected
        && !find_sets(&cx, &blocks.sets).is_complete
    {
        return out.note(&describe_finding(&cx, &Finding::Unknown));
    }
    let mut has_conflict = false;
    examine(&cx, &mut |finding| {
        has_conflict |= !matches!(finding, Finding::Limits { .. } | Finding::Outranked { .. });
        out.note(&describe_finding(&cx, &finding));
    });
    if is_rejected && !has_conflict {
        out.note(&format!("these routes have more than {MAX_REQUEST_LIMITS} rate limits in total"));
    }
    if is_rejected {
        out.note("`http.reject_ambiguous: false` on the matched route allows such requests");
    } else if has_conflict {
        out.note("the ambiguity is allowed, because `http.reject_ambiguous` is false");
    }
}

fn describe_finding(cx: &HeadersContext<'_>, finding: &Finding<'_>) -> String {
    let (reading, result) = match finding {
        Finding::Limits { route, reading, .. } => {
            (reading, format!("selects {}, whose limits apply too", label(route)))
        }
        Finding::Outranked { route, .. } => {
            return format!(
                "{} also matches and shares a backend, so its limits apply too",
                label(route)
            );
        }
        Finding::Protection { key, route, reading } => {
            (reading, format!("selects {}, whose {key} it would bypass", label(route)))
        }
        Finding::Allowlist(reading) => {
            (reading, "matches no route, and the rule has no default backends".to_owned())
        }
        Finding::Confinement => {
            return "a backend could read this path as being outside `rewrite_prefix`".to_owned();
        }
        Finding::ForwardAuth => {
            return "a backend could resolve a `.` that the auth service reads as part of a name"
                .to_owned();
        }
        Finding::UndecodedForAuth => {
            return "the route decodes a `%2F` or `%0A` that the auth service receives encoded"
                .to_owned();
        }
        Finding::MethodForAuth => {
            return "the auth service cannot approve the method, because the request overrides it \
                    with several methods or with an invalid one"
                .to_owned();
        }
        Finding::Unknown => {
            return "the readings of this request cannot be checked, because there are too many, \
                    a host name is percent-encoded, or a path override is invalid"
                .to_owned();
        }
    };
    format!("a backend could read this request as {}; that {result}", describe_reading(cx, reading))
}

/// Omits the values of headers and query parameters, which can be secret.
fn describe_reading(cx: &HeadersContext<'_>, reading: &Reading<'_>) -> String {
    let (sent, read) = (cx.routed_head, reading.head);
    let mut text = format!("`{} {}`", read.method, reading.path.replace('\n', "%0A"));
    if read.host != sent.host {
        text += &format!(" for the host `{}`", read.host);
    }
    if read.query != sent.query {
        text += ", with another value of a query parameter";
    }
    let mut names = sent.fields.iter().chain(read.fields).map(|field| field.name);
    if let Some(name) = names.find(|name| values(sent, name) != values(read, name)) {
        text += &format!(", with another value of the header `{name}`");
    }
    text
}

fn values<'h>(head: &RequestHead<'h>, name: &str) -> Vec<&'h [u8]> {
    let fields = head.fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
    fields.map(|field| field.value).collect()
}

fn label(route: &Route) -> String {
    match &*route.name {
        "" => "the default backends".to_owned(),
        name => format!("the route `{name}`"),
    }
}
