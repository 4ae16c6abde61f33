//! A translated route, and the settings that both front ends write.

use serde_json::{Value, json};

use crate::directive::{Position, is_listed};
use crate::matcher::Matcher;
use crate::{values, yaml};

/// The key of a route's rate limits, as pairs of a name and settings. `sites` turns them into the
/// rule's `shared_limits`.
pub(crate) const LIMITS: &str = "# limits";
pub(crate) const FORWARDED_HEADERS: [&str; 4] =
    ["x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-proto"];
pub(crate) const USE_SYSTEM_RESOLVER: &str =
    "tidegate uses /etc/resolv.conf; make sure that it resolves the backends";
pub(crate) const USE_DASHBOARD: &str =
    "the dashboard and the metrics of the admin listener replace this statistics page";

/// A route with all its settings. In a list of routes, the first match wins.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Route {
    pub(crate) matcher: Matcher,
    pub(crate) settings: Value,
}

impl Route {
    pub(crate) fn new(matcher: Matcher, mut settings: Value, position: &Position) -> Route {
        if settings[yaml::COMMENT].is_null() {
            settings[yaml::COMMENT] = position.to_string().into();
        }
        Route { matcher, settings }
    }

    /// Whether the route leads to the kept nginx. `nginx` has the settings of such a route.
    pub(crate) fn is_kept(&self, nginx: Option<&Value>) -> bool {
        nginx.is_some_and(|nginx| self.settings["upstream"] == nginx["upstream"])
    }

    /// Whether the route forwards requests to a backend other than the kept nginx.
    pub(crate) fn is_direct(&self, nginx: Option<&Value>) -> bool {
        !self.settings["upstream"].is_null() && !self.is_kept(nginx)
    }

    pub(crate) fn catch_all(settings: Value) -> Route {
        Route { matcher: Matcher::default(), settings }
    }
}

/// Returns the settings of a redirect, or `None` if `status` or the `target` template is invalid.
/// The target must be a path or an HTTP URL whose host does not come from the request's path.
pub(crate) fn redirect(target: &str, status: u16) -> Option<Value> {
    let is_url = ["/", "http://", "https://", "{scheme}://", "{path}"]
        .iter()
        .any(|start| target.starts_with(start));
    let host = target.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    let has_valid_host = host
        .is_none_or(|host| !host.is_empty() && !host.starts_with("{path}") && !has_capture(host));
    let is_valid = is_url
        && has_valid_host
        && target.chars().all(|c| c.is_ascii_graphic())
        && matches!(status, 301..=303 | 307 | 308);
    is_valid.then(|| json!({ "redirect": { "to": target, "status": status } }))
}

pub(crate) fn respond(status: u16, body: &str, content_type: &str) -> Option<Value> {
    if !(200..600).contains(&status) {
        return None;
    }
    if body.is_empty() || matches!(status, 204 | 205 | 304) {
        return Some(json!({ "respond": status }));
    }
    Some(json!({ "respond": { "status": status, "body": body, "content_type": content_type } }))
}

/// Returns the response for the URL of a statistics page, which must not reach a backend.
pub(crate) fn former_statistics() -> Value {
    json!({ "respond": { "status": 404, "body": "The statistics have moved to the dashboard.\n" } })
}

#[derive(Clone, Debug)]
pub(crate) enum HeaderEdit {
    Set(String),
    Add(String),
    Remove,
}

impl HeaderEdit {
    /// Applies the edit after those in `edits`. Returns `None` if tidegate cannot express it.
    pub(crate) fn apply(&self, name: &str, edits: &mut Value) -> Option<()> {
        const RESERVED: &str = "expect connection upgrade keep-alive te trailer transfer-encoding content-length proxy-connection";
        if !values::is_token(name) || is_listed(RESERVED, &name.to_ascii_lowercase()) {
            return None;
        }
        // A request has exactly one `Host`, which cannot come from another header.
        if name.eq_ignore_ascii_case("host")
            && !matches!(self, HeaderEdit::Set(value) if !value.contains("{header:"))
        {
            return None;
        }
        match self {
            HeaderEdit::Set(value) | HeaderEdit::Add(value) if value.contains(char::is_control) => {
                return None;
            }
            HeaderEdit::Set(value) => {
                clear_edits(edits, name);
                edits["set"][name] = value.trim().into();
            }
            HeaderEdit::Add(value) => {
                edits["add"][name] = match take_edit(edits, "add", name) {
                    // Only cookies cannot be combined into a list (RFC 9110, section 5.3).
                    Some(_) if name.eq_ignore_ascii_case("set-cookie") => return None,
                    Some(earlier) => format!("{}, {value}", earlier.as_str()?).into(),
                    None => value.trim().into(),
                };
            }
            HeaderEdit::Remove => {
                clear_edits(edits, name);
                yaml::push(&mut edits["remove"], name);
            }
        }
        Some(())
    }
}

/// Whether tidegate sends this request header without being told to.
pub(crate) fn is_sent_by_default(name: &str, template: &str) -> bool {
    matches!(
        (name.to_ascii_lowercase().as_str(), template),
        ("host", "{host}") | ("x-forwarded-proto", "{scheme}") | ("x-request-id", "{request_id}")
    )
}

/// Makes `edits` pass the forwarded headers of any peer, except the `overwritten` headers.
/// `trusted_proxies` cannot do this, because it also changes the address that access lists see.
pub(crate) fn copy_forwarded(edits: &mut Value, overwritten: &[&str], appends_client: bool) {
    for name in FORWARDED_HEADERS.into_iter().chain(["x-real-ip"]) {
        if overwritten.iter().any(|other| other.replace('_', "-").eq_ignore_ascii_case(name)) {
            continue;
        }
        edits["set"][name] = format!("{{header:{name}}}").into();
        if appends_client && name == "x-forwarded-for" {
            HeaderEdit::Add("{client}".to_owned()).apply(name, edits);
        }
    }
}

pub(crate) fn has_capture(template: &str) -> bool {
    (1..=9).any(|group| template.contains(&format!("{{{group}}}")))
}

/// Removes all edits of the header `name`.
fn clear_edits(edits: &mut Value, name: &str) {
    take_edit(edits, "set", name);
    take_edit(edits, "add", name);
    if let Some(Value::Array(mut removed)) = yaml::remove(edits, "remove") {
        removed
            .retain(|other| !other.as_str().is_some_and(|other| other.eq_ignore_ascii_case(name)));
        if !removed.is_empty() {
            edits["remove"] = removed.into();
        }
    }
}

/// Removes and returns the edit of the header `name`, in any case, from the `set` or `add` mapping
/// that `kind` names. A mapping that becomes empty is removed too.
fn take_edit(edits: &mut Value, kind: &str, name: &str) -> Option<Value> {
    let headers = edits.get_mut(kind)?.as_object_mut()?;
    let key = headers.keys().find(|key| key.eq_ignore_ascii_case(name))?.clone();
    let value = headers.remove(&key);
    if headers.is_empty() {
        yaml::remove(edits, kind);
    }
    value
}
