//! Which drains end when a backend is undrained, by whichever name it was drained and is undrained.
//!
//! | drained | undrained | then |
//! | --- | --- | --- |
//! | a name or an address | the same | it takes connections again |
//! | an address | a name that has it, in whichever rule | that address does, with all others |
//! | a name | one of its addresses | that one does; the others stay drained, each by itself |

use std::collections::BTreeSet;

use crate::base::Endpoint;
use crate::cluster::overrides::{BackendRef, OverrideKey, OverrideValue};
use crate::config::Plan;
use crate::node::overlay::{self, OverrideEntry};
use crate::node::resolved_names::ResolvedNames;

/// What undraining a backend comes to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Undrained {
    pub(super) overrides: Vec<(OverrideKey, OverrideValue)>,
    /// The rules and routes that send to it again.
    pub(super) places: BTreeSet<String>,
    /// Other addresses of its name, which stay drained.
    pub(super) rest: BTreeSet<String>,
}

/// Undrains `backend` where one of `entries` drained it.
pub(super) fn undrained(
    backend: &Endpoint,
    entries: Vec<OverrideEntry>,
    file: &Plan,
    names: &ResolvedNames,
) -> Undrained {
    let mut done = Undrained::default();
    for OverrideEntry { target, value, idle, .. } in entries {
        let OverrideValue::Drain { cut, .. } = value else { continue };
        let (rule, drained) = (&target.rule, &target.backend);
        let by_its_name = names.name_of(rule, backend) == Some(drained);
        if drained != backend && !by_its_name && !names.has(backend, drained) {
            continue;
        }
        if by_its_name && idle.is_none() {
            for other in names.addresses(rule, drained).filter(|other| *other != backend) {
                let pool = overlay::pool_named(file, rule);
                let known = pool.and_then(|pool| overlay::configured(pool, other));
                let value = OverrideValue::Drain { fingerprint: overlay::fingerprint(known), cut };
                let alone = BackendRef { rule: rule.clone(), backend: other.clone() };
                done.overrides.push((OverrideKey::Drain(alone), value));
                done.rest.insert(other.to_string());
            }
        }
        done.places.insert(rule.to_string());
        done.overrides.push((OverrideKey::Drain(target), OverrideValue::Lifted));
    }
    done
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config;

    fn endpoint(text: &str) -> Endpoint {
        text.parse().unwrap()
    }

    /// What becomes of `drained` in `web` when `backend` is undrained. `db:1` has three addresses, one of
    /// which another rule knows as `app:1`.
    fn after(drained: &[&str], backend: &str) -> (Vec<String>, String) {
        let text =
            "rules: [{ name: web, listen: \"127.0.0.1:1\", backends: [\"db:1\", \"10.0.0.9:1\"] }]";
        let file = config::parse(text, "lb.yaml", Path::new("")).unwrap().plan;
        let names = ResolvedNames::of(&[
            ("web", "db:1", "10.0.0.1:1"),
            ("web", "db:1", "10.0.0.2:1"),
            ("web", "db:1", "10.0.0.3:1"),
            ("other", "app:1", "10.0.0.3:1"),
        ]);
        let drain = |drained: &&str| {
            let target = BackendRef { rule: "web".into(), backend: endpoint(drained) };
            let known = overlay::configured(&file.rules[0].pool, &target.backend);
            let value =
                OverrideValue::Drain { fingerprint: overlay::fingerprint(known), cut: true };
            OverrideEntry { target, value, by: String::new(), since_ms: 0, idle: None }
        };
        let entries = drained.iter().map(drain).collect();
        let done = undrained(&endpoint(backend), entries, &file, &names);
        let shown = |(key, value): &(OverrideKey, OverrideValue)| match value {
            OverrideValue::Lifted => format!("{key} lifted"),
            // An address of a name is none that the file has.
            OverrideValue::Drain { fingerprint: 0, cut: true } => key.to_string(),
            other => panic!("{other:?}"),
        };
        (done.overrides.iter().map(shown).collect(), Vec::from_iter(done.rest).join(" "))
    }

    #[test]
    fn a_backend_is_undrained_by_either_name_however_it_was_drained() {
        let all = |lines: &[&str]| -> Vec<String> {
            lines.iter().map(|line| format!("drain web {line}")).collect()
        };
        assert_eq!(after(&["db:1"], "db:1"), (all(&["db:1 lifted"]), String::new()));
        assert_eq!(
            after(&["db:1"], "10.0.0.2:1"),
            (all(&["10.0.0.1:1", "10.0.0.3:1", "db:1 lifted"]), "10.0.0.1:1 10.0.0.3:1".to_owned())
        );
        assert_eq!(
            after(&["10.0.0.2:1", "10.0.0.9:1"], "db:1"),
            (all(&["10.0.0.2:1 lifted"]), String::new())
        );
        assert_eq!(after(&["10.0.0.3:1"], "app:1"), (all(&["10.0.0.3:1 lifted"]), String::new()));
        assert_eq!(after(&["10.0.0.2:1"], "10.0.0.1:1"), (Vec::new(), String::new()));
        assert_eq!(
            after(&["10.0.0.2:1", "db:1"], "10.0.0.2:1").0.last().unwrap(),
            "drain web db:1 lifted"
        );
    }
}
