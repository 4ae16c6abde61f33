//! Expands `tls.acme.from_routes` to names. The digest covers the setting and the routes but not
//! these names, which also depend on the contents of certificate files.

use std::collections::BTreeMap;

use tidegate_acme::IssuerPlan;

use super::public_ca::{is_private_name, is_public_ca};
use crate::schema::acme::domain;
use crate::validate::tls::hosts::CoveredNames;

/// Selects the `hosts` that need a certificate and can get one from `issuer`. Returns each name with
/// its field, sorted by name.
pub(super) fn names(
    hosts: BTreeMap<String, String>,
    covered: &CoveredNames,
    issuer: &IssuerPlan,
) -> Vec<(String, String)> {
    let is_public_ca = is_public_ca(&issuer.directory);
    let mut names = Vec::new();
    for (host, field) in hosts {
        let is_exact = !host.starts_with('*');
        let is_issuable = domain(&host).is_ok() && !(is_public_ca && is_private_name(&host));
        if is_exact && is_issuable && !covered.covers(&host) {
            names.push((host, field));
        }
    }
    names
}
