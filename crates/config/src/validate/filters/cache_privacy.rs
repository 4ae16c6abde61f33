//! Collects the settings outside `cache:` that limit which clients may share a response.

use std::collections::BTreeMap;

use tidegate_http::cache_rules::credentials::CredentialNames;
use tidegate_http::cache_rules::restrictions::{Restriction, RouteRestrictions};
use tidegate_http::rewriting::header_rewrites::HeaderRewrites;
use tidegate_proxy::plan::http_plan::{HeaderEdits, StatusEdits};

use crate::file::{self, Cache, File, LimitKey};

/// The response header changes of a route, together with the inherited changes.
pub(super) struct ResponseChanges<'a> {
    pub(super) edits: &'a HeaderEdits,
    pub(super) by_status: &'a [StatusEdits],
    pub(super) rewrites: Option<&'a HeaderRewrites>,
}

/// The request headers to which the configuration of one rule gives a meaning.
pub(super) struct RuleHeaders {
    /// The limit keys, the token headers, and the headers in `redact_headers`.
    secret: Vec<String>,
    /// The lowercase names in `require.headers`.
    required: Vec<String>,
}

impl RuleHeaders {
    pub(super) fn new(file: &File, rule: &file::Rule) -> Self {
        let redacted = file.access_log.iter().flat_map(|log| log.redact_headers.iter().flatten());
        let mut secret: Vec<String> = redacted.cloned().collect();
        let route_limits = rule.all_routes().flat_map(|route| route.rate_limit.iter());
        let limits = rule.rate_limit.iter().chain(route_limits).chain(rule.shared_limits.values());
        for limit in limits.flatten() {
            for part in limit.key.parts() {
                if let LimitKey::Header(name) = part {
                    secret.push(name.as_str().to_owned());
                }
            }
        }
        for auth in rule.auth.iter().chain(rule.all_routes().flat_map(|route| &route.auth)) {
            secret.extend(auth.jwt.iter().flatten().filter_map(|jwt| jwt.header.clone()));
            secret.extend(auth.api_keys.iter().filter_map(|keys| keys.header.clone()));
        }
        if let Some(address) = rule.client_ip_header.as_ref().and_then(|ip| ip.name.as_ref()) {
            secret.retain(|name| !name.eq_ignore_ascii_case(address));
        }
        let required = rule.require.iter().flat_map(|require| require.headers.keys());
        RuleHeaders { secret, required: required.map(|name| name.to_ascii_lowercase()).collect() }
    }

    /// The headers that carry credentials on a route with the section `config`.
    pub(super) fn credential_names(&self, config: &Cache) -> CredentialNames {
        let public = config.public_headers.iter().flatten().map(String::as_str);
        CredentialNames::new(self.secret.iter().map(String::as_str), public)
    }

    /// The restrictions of a route with the section `config`.
    pub(super) fn restrictions(
        &self,
        config: &Cache,
        changes: &ResponseChanges<'_>,
        credentials: &CredentialNames,
    ) -> RouteRestrictions {
        let mut common = Restriction::default();
        // Every request has a required secret, so it would otherwise keep all of them from the cache.
        common.vary.extend(self.required.iter().filter(|name| credentials.contains(name)).cloned());
        if config.ignore_response_headers {
            return RouteRestrictions { general: common, ..RouteRestrictions::default() };
        }
        // A replacement counts whether or not its expression matches. Its groups are unknown here.
        for replacement in changes.rewrites.iter().flat_map(|rewrites| &rewrites.replacements) {
            let (name, template) = replacement.written_header();
            for text in template.split(['{', '}']).step_by(2) {
                common.add_header(name, text);
            }
        }
        let with_edits = |edits: &HeaderEdits| {
            let mut restriction = common.clone();
            for (name, value) in edits.set.iter().chain(&edits.add) {
                restriction.add_header(name, value);
            }
            restriction
        };
        let general = with_edits(changes.edits);
        let mut by_status = BTreeMap::new();
        for entry in changes.by_status {
            let restriction = with_edits(&entry.edits);
            if restriction != general {
                by_status
                    .extend(entry.statuses.iter().map(|status| (*status, restriction.clone())));
            }
        }
        RouteRestrictions { general, by_status }
    }
}
