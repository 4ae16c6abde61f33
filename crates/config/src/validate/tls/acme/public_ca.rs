//! Recognizes public CAs, and the names that only a private CA can issue.

use std::collections::{BTreeMap, HashMap};

use tidegate_acme::{AcmePlan, LETSENCRYPT};

use crate::error::quote;
use crate::validate::Diagnostics;

/// The new certificates that Let's Encrypt issues per registered domain in seven days.
const WEEKLY_LIMIT: usize = 50;

/// The domains of the ACME servers of public CAs. Any other server may belong to a private CA.
const PUBLIC_CA_DOMAINS: [&str; 7] = [
    "letsencrypt.org",
    "zerossl.com",
    "pki.goog",
    "ssl.com",
    "buypass.com",
    "buypass.no",
    "actalis.com",
];

/// Top-level domains that are reserved or commonly used in private networks.
const PRIVATE_SUFFIXES: [&str; 18] = [
    "alt",
    "arpa",
    "consul",
    "corp",
    "docker",
    "example",
    "home",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "onion",
    "private",
    "svc",
    "test",
];

/// Whether the normalized URL `directory` belongs to a known public CA.
pub(super) fn is_public_ca(directory: &str) -> bool {
    let after_scheme = directory.strip_prefix("https://").unwrap_or(directory);
    let host = after_scheme.split(['/', ':']).next().unwrap_or_default();
    PUBLIC_CA_DOMAINS
        .iter()
        .any(|domain| host.strip_suffix(domain).is_some_and(|labels| labels.ends_with('.')))
}

/// Whether the DNS name has a single label or a private top-level domain.
pub(super) fn is_private_name(name: &str) -> bool {
    name.rsplit_once('.').is_none_or(|(_, last)| PRIVATE_SUFFIXES.contains(&last))
}

/// Warns about each registered domain with more names than Let's Encrypt certifies in a week.
/// `rule_by_name` has the index of the first rule that uses each name.
pub(super) fn check_weekly_limit(
    plan: &AcmePlan,
    rule_by_name: &HashMap<String, usize>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut rules_by_domain = BTreeMap::<_, Vec<usize>>::new();
    for (name, _) in plan.names.iter().filter(|(_, issuer)| issuer.directory == LETSENCRYPT) {
        if let Some(domain) = psl::domain_str(name) {
            rules_by_domain.entry(domain).or_default().push(rule_by_name[name]);
        }
    }
    for (domain, rules) in rules_by_domain.iter().filter(|(_, rules)| rules.len() > WEEKLY_LIMIT) {
        let message = format!(
            "{} names are in the domain {}, but Let's Encrypt issues only {WEEKLY_LIMIT} new \
             certificates per domain and week, so some names will wait for days",
            rules.len(),
            quote(domain),
        );
        let hint = format!(
            "add `*.{domain}` to `domains` with `dns`, or add at most {WEEKLY_LIMIT} names per \
             week; renewals are exempt"
        );
        diagnostics.warn(&format!("rules[{}].tls.acme", rules[0]), message, hint);
    }
}
