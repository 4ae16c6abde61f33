//! Decides which earlier certificates a rule keeps. It does no I/O and reads no clock.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use tidegate_net::tls::ServedPlan;
use tidegate_net::tls::plan::wildcard_for;

/// The earlier certificates that one rule keeps.
pub(super) struct Fallbacks {
    /// The certificates whose replacements have expired or are not valid yet.
    pub(super) for_files: Vec<ServedPlan>,
    /// One entry for each name and key type that waits for its ACME certificate.
    pub(super) for_acme: Vec<ServedPlan>,
}

/// The names that a rule obtains from an ACME CA.
pub(super) struct AcmeNames<'a> {
    pub(super) listed: &'a [String],
    pub(super) has_on_demand: bool,
    /// Whether one of the `listed` names has a valid certificate.
    pub(super) is_issued: &'a dyn Fn(&str) -> bool,
    /// Whether a name has a valid on-demand certificate.
    pub(super) is_issued_on_demand: &'a dyn Fn(&str) -> bool,
}

impl Fallbacks {
    /// Keeps each valid certificate in `earlier` that a name still needs at `now_ms`.
    pub(super) fn select(
        earlier: &[&ServedPlan],
        configured: &[ServedPlan],
        acme: &AcmeNames<'_>,
        now_ms: u64,
    ) -> Self {
        let for_files = for_files(earlier.iter().copied(), configured, now_ms);
        let mut for_acme = Vec::new();
        if acme.has_on_demand || !acme.listed.is_empty() {
            let is_valid = |served: &&ServedPlan| served.certificate.is_valid_at(now_ms);
            let served = configured.iter().filter(is_valid).chain(&for_files);
            let covered = served.flat_map(ServedPlan::server_names).collect();
            for_acme = acme.fallbacks(earlier.iter().copied().filter(is_valid), &covered);
        }
        Fallbacks { for_files, for_acme }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &ServedPlan> {
        self.for_files.iter().chain(&self.for_acme)
    }
}

impl AcmeNames<'_> {
    /// Restricts the `earlier` certificates to the names that wait for the CA, and that are not
    /// `covered` by a file. Their other names were removed on purpose.
    fn fallbacks<'e>(
        &self,
        earlier: impl Iterator<Item = &'e ServedPlan>,
        covered: &HashSet<String>,
    ) -> Vec<ServedPlan> {
        let listed: HashSet<&str> = self.listed.iter().map(String::as_str).collect();
        let mut by_wildcard: HashMap<String, Vec<String>> = HashMap::new();
        for name in self.listed {
            by_wildcard.entry(wildcard_for(name)).or_default().push(name.clone());
        }
        let has_certificate = |name: &str| {
            covered.contains(name)
                || listed.contains(name) && (self.is_issued)(name)
                || self.has_on_demand && (self.is_issued_on_demand)(name)
        };
        let (mut kept, mut seen) = (Vec::new(), HashSet::new());
        for served in earlier {
            for name in served.server_names() {
                let ordered = if name.starts_with('*') {
                    by_wildcard.get(&name).cloned().unwrap_or_default()
                } else if self.has_on_demand
                    || listed.contains(&*name)
                    || listed.contains(&*wildcard_for(&name))
                {
                    vec![name]
                } else {
                    continue;
                };
                for name in ordered {
                    if !has_certificate(&name)
                        && !has_certificate(&wildcard_for(&name))
                        && seen.insert((name.clone(), served.certificate.key_kind()))
                    {
                        let certificate = Arc::clone(&served.certificate);
                        kept.push(ServedPlan { server_name: Some(name), certificate });
                    }
                }
            }
        }
        kept
    }
}

/// The valid certificates in `earlier` whose replacements in `configured` are invalid at `now_ms`.
fn for_files<'a>(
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
