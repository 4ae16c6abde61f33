//! Compares new rules with the keys in the store, which `tidegate check` cannot see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_admin::humanize::short_list;
use tidegate_base::common::time;
use tidegate_config::Plan;
use tidegate_credentials::{KeyStore, State};
use tidegate_limits::request_limits::PlanSource;

use super::source_switch::SourceSwitch;
use super::store::CredentialStore;
use super::uses::stores_of;

/// The plans that limits define, by the lowercase claim that selects them.
type DefinedPlans = BTreeMap<String, BTreeSet<String>>;
/// The stores that rules use, by name.
type UsedStores = BTreeMap<String, DefinedPlans>;

impl CredentialStore {
    /// Warns about the keys that `next` would reject, newly accept, or give the default quota.
    pub(crate) async fn change_warnings(&self, current: &Plan, next: &Plan) -> Vec<String> {
        let switches = SourceSwitch::between(current, next);
        let (current, next) = (used_stores(current), used_stores(next));
        // The comparison reads all users, and delays commands meanwhile.
        if current == next && switches.is_empty() {
            return Vec::new();
        }
        let revocations = Arc::clone(&self.file_revocations);
        let warnings = self.with_replica(move |replica| {
            let state = replica.state();
            let mut warnings = compare(&state, &current, &next);
            for switch in &switches {
                warnings.extend(switch.warnings(&state, &revocations, time::unix_ms()));
            }
            Ok(warnings)
        });
        warnings.await.unwrap_or_default()
    }
}

fn compare(state: &State, current: &UsedStores, next: &UsedStores) -> Vec<String> {
    let mut warnings = Vec::new();
    for name in current.keys() {
        if !next.contains_key(name) && store_with_keys(state, name).is_some() {
            warnings.push(format!("the new rules no longer accept the keys of the store `{name}`"));
        }
    }
    for (name, plans) in next {
        let Some(store) = store_with_keys(state, name) else {
            warnings.push(format!("the store `{name}` has no keys yet, so every key is rejected"));
            continue;
        };
        let undefined = undefined_plans(store, plans);
        if !undefined.is_empty() {
            warnings.push(format!(
                "keys in the store `{name}` get the default quota, because no limit defines their \
                 plan: {}",
                short_list(undefined.iter().map(String::as_str))
            ));
        }
    }
    warnings
}

fn store_with_keys<'a>(state: &'a State, name: &str) -> Option<&'a KeyStore> {
    state.stores.get(name).filter(|store| store.count() > 0)
}

/// The quoted names of the plans that keys have, but that are not `defined`.
fn undefined_plans(store: &KeyStore, defined: &DefinedPlans) -> BTreeSet<String> {
    let mut undefined = BTreeSet::new();
    for (_, key) in store.keys(None, None) {
        for (claim, value) in key.row.claims() {
            if !value.is_empty() && defined.get(claim).is_some_and(|plans| !plans.contains(value)) {
                undefined.insert(format!("{value:?}"));
            }
        }
    }
    undefined
}

fn used_stores(plan: &Plan) -> UsedStores {
    let mut stores = UsedStores::new();
    for http in plan.rules.iter().flat_map(|rule| &rule.http) {
        for (store, _) in stores_of(http) {
            let defined = stores.entry(store.to_owned()).or_default();
            let of_routes = http.routes.iter().flat_map(|route| &route.rate_limits);
            let shared = http.shared_limits.iter().map(|shared| &shared.plan);
            for limit in http.rate_limits.iter().chain(of_routes).chain(shared) {
                if let Some(plans) = &limit.plans
                    && let PlanSource::Claim(claim) = &plans.source
                {
                    let names = plans.quotas.iter().map(|(name, _)| name.to_string());
                    defined.entry(claim.to_lowercase()).or_default().extend(names);
                }
            }
        }
    }
    stores
}
