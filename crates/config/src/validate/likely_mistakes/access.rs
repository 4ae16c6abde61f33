//! Networks that are both allowed and denied.

use std::collections::HashSet;

use tidegate_limits::Access;

use crate::validate::Diagnostics;

/// Warns about the first network that both `allow` and `deny` list. `path` is the field of the rule
/// or route.
pub(super) fn check(access: &Access, path: &str, diagnostics: &mut Diagnostics<'_>) {
    let [allow, deny] = access.sets();
    // Files are often published by others, and `deny` is the only way to exclude one of their lines.
    if allow.has_file() || deny.has_file() {
        return;
    }
    let deny: HashSet<_> = deny.iter().collect();
    if let Some(network) = allow.iter().find(|network| deny.contains(network)) {
        let message = format!("{network} never matches, because `deny` lists the same network");
        let field = format!("{path}.access.allow");
        diagnostics.warn(&field, message, "remove it from one of the lists");
    }
}
