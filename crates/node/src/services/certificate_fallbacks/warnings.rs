//! Describes the certificate changes that an operator is unlikely to intend.

use std::collections::{BTreeSet, HashSet};

use tidegate_admin::humanize::short_list;
use tidegate_base::common::text::printable;
use tidegate_base::common::time;
use tidegate_net::tls::plan::wildcard_for;
use tidegate_net::tls::{ServedPlan, Terminator};
use tidegate_proxy::{Rule, RuleSpec};

use super::selection::Fallbacks;

/// Maximum length of text from certificates.
const MAX_CHARS: usize = 800;

/// Reports that `rule` serves `fallbacks`, if there are any.
pub(super) fn kept(rule: &RuleSpec, fallbacks: &Fallbacks) -> Vec<String> {
    let causes = [
        (&fallbacks.for_files, "the certificate chain for", "has expired or is not valid yet"),
        (&fallbacks.for_acme, "the ACME certificate for", "has not been issued yet"),
    ];
    let describe = |(kept, subject, cause): (&Vec<ServedPlan>, &str, &str)| {
        let expiry_ms = kept.iter().map(|served| served.certificate.expiry_ms()).min()?;
        Some(format!(
            "rule {}: {subject} {} {cause}, so the previous certificate stays in use; it expires at {}",
            rule.name,
            list(&kept.iter().flat_map(ServedPlan::server_names).collect()),
            time::rfc3339(expiry_ms)
        ))
    };
    causes.into_iter().filter_map(describe).collect()
}

/// Reports the names that a valid file covers in `old`, and that nothing covers in `new`.
pub(super) fn lost_names(
    old: &Rule,
    new: &RuleSpec,
    fallbacks: &Fallbacks,
    now_ms: u64,
) -> Option<String> {
    let files = new.certificate_files().iter().chain(fallbacks.all());
    let mut covered: HashSet<_> = files.flat_map(ServedPlan::server_names).collect();
    covered.extend(new.acme_names.iter().cloned());
    // The rule no longer terminates TLS.
    if covered.is_empty() && new.certificate_files().is_empty() {
        return None;
    }
    let previous = old.plan.certificate_files().iter();
    let valid = previous.filter(|served| served.certificate.is_valid_at(now_ms));
    let mut lost: BTreeSet<_> = valid.flat_map(ServedPlan::server_names).collect();
    lost.retain(|name| !covered.contains(name) && !covered.contains(&wildcard_for(name)));
    let mut consequence = "clients will get a certificate error";
    if new.acme_on_demand
        && let Some(managed) = old.terminator().and_then(Terminator::managed)
    {
        lost.retain(|name| !managed.on_demand().covers(name, now_ms));
        consequence = "clients depend on new on-demand orders, which are rate-limited";
    }
    (!lost.is_empty()).then(|| {
        format!(
            "rule {}: no certificate covers {} any more, so {consequence}",
            new.name,
            list(&lost)
        )
    })
}

/// Reports the certificates of `new` that lack their issuer, although `old` sends an intermediate
/// for the same name.
pub(super) fn lost_intermediates(old: &RuleSpec, new: &RuleSpec) -> Vec<String> {
    let previous = old.certificate_files();
    let unchanged: HashSet<_> = previous.iter().map(chain_of).collect();
    let chained = previous.iter().filter(|served| served.certificate.has_intermediates());
    let chained_names: HashSet<_> = chained.flat_map(ServedPlan::server_names).collect();
    let mut warnings = Vec::new();
    for served in new.certificate_files().iter().filter(|new| !unchanged.contains(&chain_of(new))) {
        let names = BTreeSet::from_iter(served.server_names());
        if names.iter().any(|name| chained_names.contains(name))
            && let Some(issuer) = served.certificate.absent_issuer()
        {
            warnings.push(format!(
                "rule {}: unlike the previous certificate for {}, the new one lacks its \
                 intermediate; append the certificate of `{}` unless clients trust it directly",
                new.name,
                list(&names),
                printable(&issuer, MAX_CHARS)
            ));
        }
    }
    warnings
}

fn chain_of(served: &ServedPlan) -> Vec<&[u8]> {
    served.certificate.to_der().0.iter().map(|certificate| certificate.as_ref()).collect()
}

fn list(names: &BTreeSet<String>) -> String {
    printable(&short_list(names.iter().map(String::as_str)), MAX_CHARS)
}
