//! Determines which drains to lift. A backend can be drained and undrained by hostname or by
//! address.
//!
//! | Drained by | Undrained by | Result |
//! | --- | --- | --- |
//! | a hostname or an address | the same value | The drain is lifted. |
//! | an address | a hostname that resolves to it, in any rule | The drain is lifted. |
//! | a hostname | one of its addresses | The other addresses get drains of their own. |

use std::collections::BTreeSet;

use crate::base::Endpoint;
use crate::cluster::overrides::{BackendRef, OverrideKey, OverrideValue};
use crate::config::Plan;
use crate::node::overlay::{self, OverrideEntry};
use crate::node::resolved_names::ResolvedNames;

/// The result of undraining a backend.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Undrained {
    pub(super) overrides: Vec<(OverrideKey, OverrideValue)>,
    /// The rules and routes that use the backend again.
    pub(super) pools: BTreeSet<String>,
    /// The other addresses of its hostname, which stay drained.
    pub(super) rest: BTreeSet<String>,
}

/// Lifts the drains in `entries` that cover `backend`.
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
        done.pools.insert(rule.to_string());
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

    /// Undrains `backend` while `drained` are drained in `web`. `db:1` has three addresses, one of
    /// which another rule uses as `app:1`.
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
            // A resolved address is not in the file, so its fingerprint is 0.
            OverrideValue::Drain { fingerprint: 0, cut: true } => key.to_string(),
            other => panic!("{other:?}"),
        };
        (done.overrides.iter().map(shown).collect(), Vec::from_iter(done.rest).join(" "))
    }

    #[test]
    fn undrain_works_by_hostname_or_address() {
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
