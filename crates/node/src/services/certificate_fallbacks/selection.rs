//! Decides which earlier certificates a rule keeps. It does no I/O and reads no clock.

use std::collections::HashSet;
use std::path::Path;

use tidegate_net::tls::ServedPlan;
use tidegate_net::tls::plan::wildcard_for;

/// The valid certificates in `earlier` whose replacements in `configured` are invalid at `now_ms`.
pub(super) fn select<'a>(
    earlier: impl IntoIterator<Item = &'a ServedPlan>,
    configured: &[ServedPlan],
    now_ms: u64,
) -> Vec<ServedPlan> {
    let is_valid = |served: &&ServedPlan| served.certificate.is_valid_at(now_ms);
    let (valid, invalid): (Vec<_>, Vec<_>) = configured.iter().partition(is_valid);
    if invalid.is_empty() {
        return Vec::new();
    }
    let invalid = InvalidFiles::new(&invalid);
    let mut covered: HashSet<_> = valid.into_iter().flat_map(names_with_key_kind).collect();
    let mut kept = Vec::new();
    for served in earlier.into_iter().filter(is_valid).filter(|served| invalid.replace(served)) {
        let names = names_with_key_kind(served);
        let is_superseded = names.iter().all(|(name, kind)| {
            covered.contains(&(name.clone(), *kind))
                || covered.contains(&(wildcard_for(name), *kind))
        });
        if !is_superseded {
            covered.extend(names);
            kept.push(served.clone());
        }
    }
    kept
}

/// The configured certificates that have expired or are not valid yet.
struct InvalidFiles<'a> {
    paths: HashSet<&'a Path>,
    names: HashSet<String>,
    /// The wildcards that match any of `names`.
    wildcards: HashSet<String>,
}

impl<'a> InvalidFiles<'a> {
    fn new(files: &[&'a ServedPlan]) -> Self {
        let names: HashSet<_> = files.iter().copied().flat_map(names_of).collect();
        InvalidFiles {
            paths: files.iter().map(|served| served.certificate.files.cert.as_path()).collect(),
            wildcards: names.iter().map(|name| wildcard_for(name)).collect(),
            names,
        }
    }

    /// Whether any of these files has the path of `earlier`, or matches one of its names.
    fn replace(&self, earlier: &ServedPlan) -> bool {
        self.paths.contains(earlier.certificate.files.cert.as_path())
            || names_of(earlier).iter().any(|name| {
                self.names.contains(name)
                    || self.names.contains(&wildcard_for(name))
                    || self.wildcards.contains(name)
            })
    }
}

/// A certificate with only IP addresses gets the empty name, so that such certificates match.
fn names_of(served: &ServedPlan) -> Vec<String> {
    let names = served.server_names();
    if names.is_empty() { vec![String::new()] } else { names }
}

/// Some clients support only one key type, so each type is covered separately.
fn names_with_key_kind(served: &ServedPlan) -> Vec<(String, &'static str)> {
    names_of(served).into_iter().map(|name| (name, served.certificate.key_kind())).collect()
}
