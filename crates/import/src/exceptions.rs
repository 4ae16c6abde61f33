//! States the exceptions that tidegate requires where a route takes requests from a protected route.
//! The original serves these requests without that protection too.

use serde_json::{Value, json};

use crate::output::Translation;
use crate::{aliases, yaml};

const EVERYONE: [&str; 2] = ["0.0.0.0/0", "::/0"];
/// The same addresses as specific networks. Unlike [`EVERYONE`], they are also an exception to a route
/// that blocks requests by a header, a parameter or a client.
const EVERY_NETWORK: [&str; 3] = ["0.0.0.0/1", "128.0.0.0/1", "::/0"];

impl Translation {
    /// Writes each of the `fields` that is a route's missing `auth` or `access`, such as
    /// `rules[0].routes[1].auth`, with a value that changes nothing. A route whose `strip_prefix` or
    /// `rewrite` is listed gets `reject_ambiguous: false`, and a listed mirror is declared plaintext.
    /// Returns whether anything was written.
    pub fn state_exceptions<'a>(&mut self, fields: impl Iterator<Item = &'a str>) -> bool {
        let mut is_changed = false;
        for field in fields {
            is_changed |= state_exception(&mut self.document, field).is_some();
        }
        self.yaml = self.header.clone() + &yaml::render(&self.document);
        is_changed
    }
}

fn state_exception(document: &mut Value, field: &str) -> Option<()> {
    if field.ends_with(".mirror.upstream") {
        return state_plaintext(document, field);
    }
    let (path, key) = field.rsplit_once('.').filter(|(path, _)| path.contains(".routes["))?;
    let (mut level, mut inherited_auth) = (document, json!({ "enabled": false }));
    let mut inherited_access = Value::Null;
    for step in path.split('.') {
        if !level["access"]["allow"].is_null() {
            inherited_access = level["access"].clone();
        }
        if !level["auth"].is_null() {
            inherited_auth = level["auth"].clone();
        }
        let (list, index) = step.strip_suffix(']')?.split_once('[')?;
        level = level.get_mut(list)?.get_mut(index.parse::<usize>().ok()?)?;
    }
    if matches!(key, "strip_prefix" | "rewrite") && level["http"]["reject_ambiguous"].is_null() {
        aliases::allow_ambiguous(level);
        return Some(());
    }
    match key {
        // A route's `auth` replaces the inherited one, whereas access lists add up.
        "auth" if level[key].is_null() => level[key] = inherited_auth,
        // A wider list would look like an attempt to lift the inherited one.
        "access" if level[key].is_null() && !inherited_access.is_null() => {
            level[key] = inherited_access
        }
        "access" if level[key]["allow"] == json!(EVERYONE) => {
            level[key]["allow"] = json!(EVERY_NETWORK)
        }
        "access" if level[key]["allow"].is_null() => {
            // The route's deny list still applies, and a network must not be in both lists.
            let denied = level[key]["deny"].as_array().cloned().unwrap_or_default();
            let everyone = EVERYONE.map(Value::from).into_iter();
            level[key]["allow"] = everyone.filter(|network| !denied.contains(network)).collect();
        }
        _ => return None,
    }
    Some(())
}

/// Declares that the upstream which `field` names uses plaintext.
fn state_plaintext(document: &mut Value, field: &str) -> Option<()> {
    let pointer = format!("/{}", field.replace(['.', '['], "/").replace(']', ""));
    let name = document.pointer(&pointer)?.clone();
    let mut upstreams = document.get_mut("upstreams")?.as_array_mut()?.iter_mut();
    let upstream = upstreams.find(|item| item["name"] == name && item["backend_tls"].is_null())?;
    upstream["backend_tls"] = json!({ "enabled": false });
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exception_keeps_the_deny_list() {
        let route = json!({ "access": { "deny": ["192.0.2.1/32"] } });
        let mut document = json!({ "rules": [{ "routes": [route] }] });
        let field = "rules[0].routes[0].access";
        assert!(state_exception(&mut document, field).is_some());
        assert_eq!(
            document["rules"][0]["routes"][0]["access"],
            json!({ "deny": ["192.0.2.1/32"], "allow": ["0.0.0.0/0", "::/0"] })
        );
        // A second error means that the list of everyone is no exception.
        assert!(state_exception(&mut document, field).is_some());
        assert!(state_exception(&mut document, field).is_none());
        assert_eq!(
            document["rules"][0]["routes"][0]["access"],
            json!({ "deny": ["192.0.2.1/32"], "allow": EVERY_NETWORK })
        );
    }

    #[test]
    fn exception_repeats_an_inherited_allow_list() {
        let access = json!({ "allow": ["192.0.2.0/24"] });
        let site = json!({ "access": access, "routes": [{}] });
        let mut document = json!({ "rules": [{ "routes": [site] }] });
        assert!(state_exception(&mut document, "rules[0].routes[0].routes[0].access").is_some());
        assert_eq!(document["rules"][0]["routes"][0]["routes"][0]["access"], access);
    }

    #[test]
    fn exception_keeps_the_inherited_password() {
        let site = json!({ "auth": { "basic": "users" }, "routes": [{}] });
        let mut document = json!({ "rules": [{ "routes": [site, {}] }] });
        for (field, is_written) in [
            ("rules[0].routes[0].routes[0].auth", true),
            ("rules[0].routes[1].auth", true),
            ("rules[0].routes[0].auth", false),
            ("rules[0].routes[1].match", false),
            ("rules[0].access", false),
        ] {
            assert_eq!(state_exception(&mut document, field).is_some(), is_written, "{field}");
        }
        let routes = &document["rules"][0]["routes"];
        assert_eq!(routes[0]["routes"][0]["auth"], json!({ "basic": "users" }));
        assert_eq!(routes[1]["auth"], json!({ "enabled": false }));
    }
}
