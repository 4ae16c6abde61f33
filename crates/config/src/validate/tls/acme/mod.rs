//! Validation of `tls.acme` across all rules: prerequisites, and conflicts between rules.

mod dns;
mod from_routes;
mod issuer;
mod on_demand;
mod public_ca;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use tidegate_acme::{
    AcmePlan, ChallengeKind, IssuerPlan, LETSENCRYPT, LETSENCRYPT_STAGING, MAX_NAMES,
};
use tidegate_proxy::RuleSpec;

use self::issuer::Listeners;
use super::hosts::{CoveredNames, route_hosts};
use crate::error::quote;
use crate::file::{self, File, Mode};
use crate::validate::Diagnostics;
use crate::validate::route_context::RoutesByRule;

/// Builds the ACME settings of `rules`, each of which is paired with its index in the file.
pub(in crate::validate) fn plan(
    file: &File,
    rules: &mut [(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> AcmePlan {
    let dns_hooks = dns::hooks(file, diagnostics);
    let mut plan = AcmePlan { dns_hooks, ..AcmePlan::default() };
    let listeners = Listeners::new(rules);
    let mut accounts: HashMap<String, (usize, Arc<IssuerPlan>)> = HashMap::new();
    let mut rule_by_name: HashMap<String, usize> = HashMap::new();
    let mut is_first = true;
    for (index, rule) in rules {
        let tls = file.rules[*index].as_ref().and_then(|rule| rule.tls.as_ref());
        let Some(tls) = tls.filter(|tls| tls.mode == Mode::Terminate) else { continue };
        let Some(acme) = &tls.acme else { continue };
        let field = format!("rules[{index}].tls.acme");
        if is_first {
            check_prerequisites(&field, diagnostics);
        }
        is_first = false;
        check_has_names(acme, &field, diagnostics);
        let dns = acme
            .dns
            .as_ref()
            .and_then(|dns| dns::plan(dns, file, &plan.dns_hooks, &field, diagnostics));
        let Some(issuer) = issuer::plan(acme, dns, &listeners, &field, diagnostics) else {
            continue;
        };
        let issuer = Arc::new(issuer);
        // Rules with the same directory share one account, which the first of them defines.
        let account = accounts.entry(issuer.directory.clone());
        let (first, account) = account.or_insert_with(|| (*index, Arc::clone(&issuer)));
        let has_account_conflict = check_account(&issuer, account, *first, &field, diagnostics);

        let had_room = plan.names.len() <= MAX_NAMES;
        let mut wanted = unique_names(acme, &field, diagnostics);
        if acme.from_routes {
            let covered = CoveredNames::new(rule, wanted.iter().map(|(name, _)| name.as_str()));
            let hosts = route_hosts(*index, tls, &routes[&*index]);
            rule.has_self_signed_default = wanted.is_empty();
            wanted.extend(from_routes::names(hosts, &covered, &issuer));
        }
        let mut names = Vec::with_capacity(wanted.len());
        for (name, name_field) in wanted {
            check_name(&name, &issuer, &name_field, diagnostics);
            let first = *rule_by_name.entry(name.clone()).or_insert(*index);
            let existing = plan.names.entry(name.clone()).or_insert_with(|| Arc::clone(&issuer));
            if first != *index && **existing != *issuer && !has_account_conflict {
                let message =
                    format!("{} has different `acme` settings in rules[{first}]", quote(&name));
                let hint =
                    "use the same settings in both rules, because they share one certificate";
                diagnostics.error(&name_field, message, hint);
            }
            names.push(name);
        }
        // Only the rule that crosses the limit is reported.
        if had_room && plan.names.len() > MAX_NAMES {
            let message = format!("the rules have more than {MAX_NAMES} names in total");
            let hint = "use wildcard names, or split the names between clusters";
            let key = if acme.from_routes { "from_routes" } else { "domains" };
            diagnostics.error(&format!("{field}.{key}"), message, hint);
        }
        listeners.check(&issuer, &names, &field, diagnostics);
        if let Some(section) = &acme.on_demand {
            on_demand::add(section, &issuer, &mut plan, &field, diagnostics);
            rule.acme_on_demand = true;
        }
        rule.acme_names = names;
    }
    public_ca::check_weekly_limit(&plan, &rule_by_name, diagnostics);
    plan
}

/// Reports the node settings that ACME requires. A rejected value already has its own error.
fn check_prerequisites(field: &str, diagnostics: &mut Diagnostics<'_>) {
    crate::validate::state_dir::require(field, "stores its account and certificates", diagnostics);
    if diagnostics.lacks_gossip_keys {
        let message = "requires `cluster.keys_file` or `cluster.secret`, because nodes send private \
                       keys to each other";
        diagnostics.error(field, message, crate::validate::cluster::ENCRYPTION_HINT);
    }
}

/// Reports a section that has neither `domains` nor `from_routes`, unless the schema check has.
fn check_has_names(acme: &file::Acme, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let is_rejected = |key: &str| diagnostics.positions.is_rejected(&format!("{field}.{key}"));
    let has_error = is_rejected("domains") || is_rejected("from_routes");
    if acme.domains.is_empty() && !acme.from_routes && !has_error {
        let hint = "add at least one name, or write `from_routes: true`";
        diagnostics.error(&format!("{field}.domains"), "the list is empty", hint);
    }
}

/// Reports the account settings in which `issuer` differs from `account`, which belongs to the rule
/// at index `first`. Returns whether there are any.
fn check_account(
    issuer: &IssuerPlan,
    account: &IssuerPlan,
    first: usize,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> bool {
    let differences = [
        ("ca", issuer.ca != account.ca),
        ("email", issuer.email != account.email),
        ("eab", issuer.eab != account.eab),
    ];
    for (key, _) in differences.iter().filter(|(_, differs)| *differs) {
        let message = format!("differs from rules[{first}], which uses the same directory");
        let hint = format!("use the same `{key}` in both rules, because they share one account");
        diagnostics.error(&format!("{field}.{key}"), message, hint);
    }
    differences.iter().any(|(_, differs)| *differs)
}

/// The names of a section with their fields, in file order. Warns about duplicates.
fn unique_names(
    acme: &file::Acme,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<(String, String)> {
    let (mut seen, mut names) = (HashSet::new(), Vec::new());
    for (index, name) in acme.domains.iter().enumerate() {
        let Some(file::Domain(name)) = name else { continue };
        let field = format!("{field}.domains[{index}]");
        if seen.insert(name) {
            names.push((name.clone(), field));
        } else {
            diagnostics.warn(
                &field,
                format!("{} appears twice", quote(name)),
                "remove one of them",
            );
        }
    }
    names
}

/// Reports a name that `issuer` cannot validate, and warns about one that Let's Encrypt rejects.
fn check_name(name: &str, issuer: &IssuerPlan, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let is_address = name.parse::<IpAddr>().is_ok();
    if name.starts_with('*') && !issuer.challenges.contains(&ChallengeKind::Dns01) {
        let message = format!("the wildcard {} requires the dns-01 challenge", quote(name));
        let hint = match issuer.dns {
            Some(_) => "add `dns-01` to `challenges`",
            None => "add `dns:` with a `hook` or a `server`, or list each name",
        };
        diagnostics.error(field, message, hint);
    }
    if is_address && issuer.challenges == [ChallengeKind::Dns01] {
        let message = format!("dns-01 cannot validate the IP address {}", quote(name));
        diagnostics.error(field, message, "add `http-01` or `tls-alpn-01` to `challenges`");
    }
    if ![LETSENCRYPT, LETSENCRYPT_STAGING].contains(&issuer.directory.as_str()) {
        return;
    }
    let is_private = match name.parse() {
        Ok(address) => !tidegate_cluster::is_public(address),
        Err(_) => public_ca::is_private_name(name),
    };
    if is_private {
        let message = format!("{} is not public, so Let's Encrypt will reject it", quote(name));
        diagnostics.warn(
            field,
            message,
            "set `directory` to a private CA, or use `cert` and `key`",
        );
    } else if is_address && issuer.profile.as_deref() != Some("shortlived") {
        let message = "Let's Encrypt issues only short-lived certificates for IP addresses";
        diagnostics.warn(field, message, "add `profile: shortlived`");
    }
}
