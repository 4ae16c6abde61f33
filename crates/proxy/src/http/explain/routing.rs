//! Describes the decisions that the request reader has made: the client, the route, access and CORS.

use tidegate_http::message::RequestHead;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::route::unselected_routes;
use tidegate_http::uri::path::{self, PathMatching};

use super::ambiguity;
use crate::explain::limits::add_concurrency;
use crate::explain::report::{Candidate, Explanation};
use crate::http::request::{Request, RequestReader};
use crate::http::rule::matches::all_match_plans;
use crate::outcome::Reason;

pub(super) fn describe(reader: &RequestReader<'_>, request: &Request, out: &mut Explanation) {
    let has_reason = |reason| request.rejection.is_some_and(|error| error.has_reason(reason));
    let header = |name| request.head.fields().value_of(name);
    out.client = request.client.ip().to_string();
    out.route = request.route.as_ref().map(|route| route.name.to_string());
    if !request.origin().trusted && header("x-forwarded-for").or(header("forwarded")).is_some() {
        let peer = reader.connection.peer;
        out.note(&format!("forwarding headers are ignored, because {peer} is not a trusted proxy"));
    }
    if has_reason(Reason::Banned) {
        out.access = "banned".to_owned();
    } else if has_reason(Reason::AccessDenied) {
        out.access = request.head.with_head(|head| describe_denial(reader, request, head));
    } else if let Some(entry) = &request.blocked_by {
        out.access = format!("denied by the `block` entry `{}`", entry.name);
    }
    // Only the response to a preflight is a rejection with this reason.
    let is_preflight = has_reason(Reason::Ok);
    if request.route.is_none() && !has_reason(Reason::NoRoute) && !is_preflight {
        return;
    }
    // A preflight is routed with the method of the request that it announces.
    let announced = if is_preflight { header("access-control-request-method") } else { None };
    let announced = announced.and_then(|method| str::from_utf8(method).ok());
    request.head.with_head(|head| {
        let fields = match request.origin().trusted {
            true => head.fields.to_vec(),
            false => reader.fields_from_untrusted_peer(head.fields),
        };
        let method = announced.unwrap_or(head.method);
        let head = RequestHead { method, fields: &fields, ..*head };
        describe_routes(reader, request, &head, out);
        ambiguity::describe(reader, request, &head, out);
    });
    if header("origin").is_some() {
        out.cors = describe_cors(reader, request, is_preflight);
    }
}

fn describe_denial(
    reader: &RequestReader<'_>,
    request: &Request,
    head: &RequestHead<'_>,
) -> String {
    let mut required = reader.http.options.required_headers.iter();
    if let Some(header) = required.find(|header| !header.is_satisfied_by(head.fields)) {
        return format!(
            "denied, because the required header {} is missing or wrong",
            header.name()
        );
    }
    if reader.http.closed_overlap(request.route_index).is_some() {
        return "denied, because the route bypasses a protected route".to_owned();
    }
    let owner = if reader.rule.access.allows(request.client.ip()) { "route" } else { "rule" };
    format!("denied by the {owner}'s access list")
}

/// Adds to `out` the normalized path, the closest other routes with the reason why each was not
/// selected, and the concurrency limits of the selected route and its parent.
fn describe_routes(
    reader: &RequestReader<'_>,
    request: &Request,
    head: &RequestHead<'_>,
    out: &mut Explanation,
) {
    let (Some(plan), Ok(path)) = (&reader.rule.plan.http, path::normalize(head.path)) else {
        return;
    };
    let selected = plan.routes.iter().position(|route| Some(&route.name) == out.route.as_ref());
    let matching = plan.options.path_matching;
    let matches = all_match_plans(plan);
    for (index, why) in unselected_routes(&matches, selected, head, &path, &request.client.ip()) {
        let parent = selected.and_then(|selected| plan.routes[selected].parent);
        let why = match parent {
            Some(parent) if parent.index == index => "is the parent of the selected route".into(),
            _ => why,
        };
        out.candidates.push(Candidate { route: plan.routes[index].name.clone(), file: None, why });
    }
    if let Some(index) = selected {
        add_concurrency(plan.routes[index].caps, "requests", out);
        if let Some(parent) = plan.parent_of(&plan.routes[index]) {
            add_concurrency(parent.caps, &format!("requests to {}", parent.name), out);
        }
    }
    if matching == PathMatching::Decoded && path.contains('%') {
        let comparable = matching.comparable(&path);
        let decoded = matching.subject(&comparable).escape_ascii().to_string();
        out.note(&format!("routes match `{decoded}`, because `http.match_path` is `decoded`"));
        out.path = Some(path::decode_slashes(&path));
    } else {
        out.path = Some(path.into_owned());
    }
}

fn describe_cors(
    reader: &RequestReader<'_>,
    request: &Request,
    is_preflight: bool,
) -> Option<String> {
    let options = request.route.as_ref().map_or(&reader.http.options, |route| &route.options);
    let (policy, mut headers) = (options.cors.as_ref()?, HeaderList::default());
    match is_preflight {
        true => policy.write_preflight(request.head.fields(), &mut headers),
        false => policy.write_response(request.head.fields(), &mut headers),
    }
    let is_allowed = headers.get("Access-Control-Allow-Origin").is_some();
    let text = match (is_preflight, is_allowed) {
        (true, true) => {
            let names = headers.get("Access-Control-Allow-Headers").unwrap_or(b"none");
            let names = String::from_utf8_lossy(names);
            return Some(format!("the preflight approves the method; approved headers: {names}"));
        }
        (true, false) => "the preflight does not approve this origin or method",
        (false, true) => "the origin is allowed",
        (false, false) => "the origin is not allowed, so browsers hide the response",
    };
    Some(text.to_owned())
}
