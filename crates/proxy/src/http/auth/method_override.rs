//! Finds the method that a backend may run in place of the request's own.

use tidegate_http::message::RequestHead;
use tidegate_http::message::field_name::is_token;
use tidegate_http::route::overrides;

use crate::http::route::Route;

/// The method that a request names in override headers or in `_method`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::http) enum Override {
    /// The request names no other method.
    None,
    /// The request names this other method, which is in upper case.
    Method(String),
    /// The request names several other methods, or an invalid one.
    Unclear,
}

/// Ignores the headers that `route` removes.
pub(in crate::http) fn overriding_method(head: &RequestHead<'_>, route: &Route) -> Override {
    if overrides::methods(head).next().is_none() {
        return Override::None;
    }
    let mut fields = head.fields.to_vec();
    fields.retain(|field| !route.request_edits.edits.replaces(field.name));
    let mut found = Override::None;
    for method in overrides::methods(&RequestHead { fields: &fields, ..*head }) {
        let method = String::from_utf8_lossy(&method).to_ascii_uppercase();
        if method.is_empty() || method == head.method {
            continue;
        }
        match &found {
            Override::None if is_token(&method) => found = Override::Method(method),
            Override::Method(first) if *first == method => {}
            _ => return Override::Unclear,
        }
    }
    found
}
