//! Decides whether an edit renames existing users by accident. It does no I/O.
//!
//! The default prefix of a user's name depends on the other sources of users in the rule. Quotas,
//! overrides and backends know users by name, so a new prefix lifts every suspension.

use std::collections::HashMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidegate_config::Plan;
use tidegate_proxy::plan::jwt_plan::{ApiKeySource, JwtPlan};

/// The sources of users in one rule. The field names are a storage format.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct RuleUsers {
    rule: String,
    listen: Vec<SocketAddr>,
    sources: Vec<SourcePrefix>,
}

/// The prefix that one route gives to the users of an issuer or of a set of API keys.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct SourcePrefix {
    route: String,
    /// Identifies the source, and describes it in an error.
    source: String,
    prefix: String,
    #[serde(skip)]
    is_stated: bool,
}

/// Describes the first renaming that a rollback from `current` to `restored` would cause. A prefix that
/// the earlier rules state confirms nothing, because their author did not know the current names.
pub(crate) fn renaming_in_rollback(current: &Plan, restored: &Plan) -> Option<String> {
    let (old, mut new) = (users_of(current), users_of(restored));
    new.iter_mut().flat_map(|rule| &mut rule.sources).for_each(|source| source.is_stated = false);
    let (rule, renamed, previous) = first_renaming(&old, &new)?;
    Some(format!(
        "rule {rule} renames the users of {} from `{previous}NAME` to `{}NAME`, which ends their \
         overrides and restores their quotas",
        renamed.source, renamed.prefix
    ))
}

/// Lists the rules that have JWT, OIDC or API key users.
pub(super) fn users_of(plan: &Plan) -> Vec<RuleUsers> {
    let mut rules = Vec::new();
    for rule in &plan.rules {
        let Some(http) = &rule.http else { continue };
        let mut sources = Vec::new();
        for route in http.routes.iter().chain([&http.default_route()]) {
            if let Some(tokens) = route.options.auth.as_ref().and_then(|auth| auth.jwt()) {
                add_sources(&mut sources, &route.name, tokens);
            }
        }
        if !sources.is_empty() {
            let listen = rule.listen.to_vec();
            rules.push(RuleUsers { rule: rule.name.to_string(), listen, sources });
        }
    }
    rules
}

/// Checks that `new` renames users of `old` only where it states their `user_prefix`.
pub(super) fn check(old: &[RuleUsers], new: &[RuleUsers]) -> Result<(), String> {
    let Some((rule, renamed, previous)) = first_renaming(old, new) else { return Ok(()) };
    Err(format!(
        "rule {rule}: this configuration would rename the users of {} from `{previous}NAME` to \
         `{}NAME`, so they would lose their quota usage and overrides; add \
         `user_prefix: {previous:?}` there to keep their names, or state the new prefix",
        renamed.source, renamed.prefix
    ))
}

/// The rule, the source and the previous prefix. A rule continues each old rule that has its name or one
/// of its addresses.
fn first_renaming<'a>(
    old: &'a [RuleUsers],
    new: &'a [RuleUsers],
) -> Option<(&'a str, &'a SourcePrefix, &'a str)> {
    new.iter().find_map(|rule| {
        let is_predecessor = |other: &&RuleUsers| {
            other.rule == rule.rule
                || other.listen.iter().any(|address| rule.listen.contains(address))
        };
        let earlier = old.iter().filter(is_predecessor).flat_map(|other| &other.sources);
        let (renamed, previous) = find_renamed(earlier, &rule.sources)?;
        Some((rule.rule.as_str(), renamed, previous))
    })
}

/// The first of `sources` whose default prefix differs from the `earlier` one, with that prefix. A
/// new route may use any prefix that its source had in the rule.
fn find_renamed<'a>(
    earlier: impl Iterator<Item = &'a SourcePrefix>,
    sources: &'a [SourcePrefix],
) -> Option<(&'a SourcePrefix, &'a str)> {
    let mut prefixes: HashMap<(&str, Option<&str>), Vec<&str>> = HashMap::new();
    for old in earlier {
        for route in [Some(old.route.as_str()), None] {
            let known = prefixes.entry((old.source.as_str(), route)).or_default();
            if !known.contains(&old.prefix.as_str()) {
                known.push(&old.prefix);
            }
        }
    }
    sources.iter().filter(|new| !new.is_stated).find_map(|new| {
        let on_route = prefixes.get(&(new.source.as_str(), Some(new.route.as_str())));
        let known = on_route.or_else(|| prefixes.get(&(new.source.as_str(), None)))?;
        (!known.contains(&new.prefix.as_str())).then_some((new, known[0]))
    })
}

fn add_sources(sources: &mut Vec<SourcePrefix>, route: &str, tokens: &JwtPlan) {
    let mut add = |source: String, prefix: Option<&str>, is_stated: bool| {
        let (route, prefix) = (route.to_owned(), prefix.unwrap_or_default().to_owned());
        sources.push(SourcePrefix { route, source, prefix, is_stated });
    };
    for issuer in &tokens.issuers {
        let name = issuer.policy.issuer.as_deref().unwrap_or("no issuer");
        add(
            format!("`auth.jwt` ({name})"),
            issuer.user_prefix.as_deref(),
            issuer.states_user_prefix,
        );
    }
    if let Some(oidc) = &tokens.oidc {
        let source = format!("`auth.oidc` ({})", oidc.client.issuer);
        add(source, oidc.user_prefix.as_deref(), oidc.states_user_prefix);
    }
    if let Some(keys) = &tokens.api_keys {
        let name = match &keys.source {
            // The directory differs between revisions and deployments.
            ApiKeySource::File(file) => file.path.file_name().unwrap_or_default().to_string_lossy(),
            ApiKeySource::Store(name) => name.into(),
        };
        add(
            format!("`auth.api_keys` ({name})"),
            keys.user_prefix.as_deref(),
            keys.states_user_prefix,
        );
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// `A` and `B` stand for the settings of two issuers.
    fn plan(rule: &str) -> Plan {
        let rule = rule
            .replace('A', "issuer: 'https://a.test', audience: api")
            .replace('B', "issuer: 'https://b.test', audience: api");
        let text = format!("rules: [{{ protocol: http, backends: ['10.0.0.1:80'], {rule} }}]");
        let loaded = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
        loaded.unwrap_or_else(|errors| panic!("{errors}")).plan
    }

    #[test]
    fn changed_prefix_must_be_stated() {
        let rule = |auth: &str| format!("name: api, listen: 8080, auth: {{ jwt: [{auth}] }}");
        let with_route = |auth: &str, on_route: &str| {
            let route = "name: own, match: { path: /own }, respond: 200";
            format!("{}, routes: [{{ {route}, auth: {{ jwt: {{ {on_route} }} }} }}]", rule(auth))
        };
        let (one, two) = (rule("{ A }"), rule("{ A }, { B }"));
        let two_prefixes = with_route("{ A }", "A, user_prefix: 'x#'");
        for (old, new, previous) in [
            (&one, two.clone(), Some("")),
            (&one, with_route("{ A }", "B"), Some("")),
            (&one, two.replace("name: api", "name: renamed"), Some("")),
            (&one, two.replace("8080", "8081"), Some("")),
            (&two, one.clone(), Some("https://a.test#")),
            (&two_prefixes, with_route("{ A }", "A"), Some("x#")),
            (&two_prefixes, one.clone(), None),
            (&one, two.replace("api, listen: 8080", "other, listen: 8081"), None),
            (&one, rule("{ A, user_prefix: '' }, { B }"), None),
            (&one, rule("{ A, user_prefix: 'https://a.test#' }, { B }"), None),
            (&one, rule("{ A }, { A, cookie: token }"), None),
            (&one, rule("{ B }"), None),
        ] {
            let error = check(&users_of(&plan(old)), &users_of(&plan(&new))).err();
            assert_eq!(error.is_some(), previous.is_some(), "{new}: {error:?}");
            if let Some((error, previous)) = error.zip(previous) {
                assert!(error.contains(&format!("`user_prefix: \"{previous}\"`")), "{error}");
            }
        }
    }
}
