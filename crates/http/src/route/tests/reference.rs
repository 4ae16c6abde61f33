//! A naive reference router: tests every route and sorts the matches.

use std::cmp::Reverse;

use super::*;

/// The index of the route for a request. HEAD falls back to GET unless the match lists HEAD.
pub(super) fn find(plans: &[MatchPlan], head: &RequestHead<'_>, path: &str) -> Option<usize> {
    let found = search(plans, head, path);
    let lists_head = |index: &usize| plans[*index].methods.contains(&"HEAD".to_owned());
    if head.method != "HEAD" || found.as_ref().is_some_and(lists_head) {
        return found;
    }
    search(plans, &RequestHead { method: "GET", ..*head }, path)
}

/// Tests every route and returns the index of the best match, by host, then path, then conditions.
fn search(plans: &[MatchPlan], head: &RequestHead<'_>, path: &str) -> Option<usize> {
    let matching = plans.iter().enumerate().filter_map(|(index, plan)| {
        let by_host = match &plan.host {
            Some(host) => host_rank(&host.to_string(), head.host)?,
            None => (2, Reverse(0), false),
        };
        let by_path = path_rank(&plan.path, &path.replace("%40", "@"))?;
        let has_header = |(name, values): &(String, Vec<String>)| {
            let value_matches =
                |f: &Field<'_>| values.iter().any(|value| f.value == value.as_bytes());
            head.fields.iter().any(|f| f.name.to_lowercase() == *name && value_matches(f))
        };
        let method = plan.methods.is_empty() || plan.methods.contains(&head.method.to_owned());
        let by_conditions = (plan.methods.is_empty(), Reverse(plan.headers.len()), index);
        (method && plan.headers.iter().all(has_header)).then_some((by_host, by_path, by_conditions))
    });
    matching.min().map(|(_, _, (_, _, index))| index)
}

/// The sort key of a host `pattern`, or `None` if it does not match `host`. Lower keys win: exact
/// hosts, then longer wildcards, and a pattern with a port before one without.
fn host_rank(pattern: &str, host: &str) -> Option<(u8, Reverse<usize>, bool)> {
    let host = host.to_lowercase().replace("[0:0::1]", "[::1]");
    let parts = |host: &str| match host.rsplit_once(':') {
        Some((name, port)) if !host.ends_with(']') => (name.to_owned(), port.to_owned()),
        _ => (host.to_owned(), String::new()),
    };
    let ((pattern, port), (host, request_port)) = (parts(pattern), parts(&host));
    let host = host.trim_end_matches('.');
    let same_port =
        port.is_empty() || port == request_port || request_port.is_empty() && port == "80";
    if !same_port {
        return None;
    }
    let rank = match pattern.strip_prefix('*') {
        None => (host == pattern).then_some((0, Reverse(0))),
        Some(suffix) => (host.ends_with(suffix)).then_some((1, Reverse(suffix.len()))),
    };
    rank.map(|(kind, length)| (kind, length, port.is_empty()))
}

/// The sort key of a path `pattern`, or `None` if it does not match `path`. Lower keys win: exact
/// paths, then regexes, then longer prefixes.
fn path_rank(pattern: &PathPattern, path: &str) -> Option<(u8, Reverse<usize>)> {
    match pattern {
        PathPattern::Any => Some((2, Reverse(0))),
        PathPattern::Exact(exact) => (path == exact).then_some((0, Reverse(0))),
        PathPattern::Regex(regex) => regex.is_match(path).then_some((1, Reverse(0))),
        PathPattern::Prefix(prefix) => (path == prefix || path.starts_with(&format!("{prefix}/")))
            .then_some((2, Reverse(prefix.len()))),
    }
}
