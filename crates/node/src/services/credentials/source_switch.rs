//! Finds the keys whose access or claims change when a rule switches to or from a store.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use tidegate_base::auth::api_keys::{KeyHash, Revocations, expiry};
use tidegate_config::Plan;
use tidegate_credentials::State;
use tidegate_proxy::plan::auth_plan::AuthMethod;
use tidegate_proxy::plan::jwt_plan::ApiKeySource;

use super::access_warnings::key_warning;

type ValidKeys = BTreeMap<KeyHash, KeyGrant>;

/// The user and the claims that a key grants.
#[derive(PartialEq)]
struct KeyGrant {
    user: String,
    /// A digest avoids copying all claims of a large store.
    claims_digest: u64,
}

impl KeyGrant {
    fn new<'a>(user: &str, claims: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        // An empty value is a missing claim, and the order of the columns is irrelevant.
        let claims: BTreeMap<_, _> = claims.filter(|(_, value)| !value.is_empty()).collect();
        let mut hasher = DefaultHasher::new();
        claims.hash(&mut hasher);
        KeyGrant { user: user.to_owned(), claims_digest: hasher.finish() }
    }
}

/// The key sources that a rule gives up, and their replacements.
#[derive(PartialEq)]
pub(super) struct SourceSwitch {
    from: Vec<ApiKeySource>,
    to: Vec<ApiKeySource>,
}

/// Each key source with the number of routes that use it, by description.
type SourceUses = BTreeMap<String, (ApiKeySource, usize)>;

impl SourceSwitch {
    /// Finds the distinct switches that involve a store.
    pub(super) fn between(current: &Plan, next: &Plan) -> Vec<SourceSwitch> {
        let mut switches = Vec::new();
        let next_uses = uses_by_rule(next, current);
        for (rule, before) in uses_by_rule(current, next) {
            let Some(after) = next_uses.get(&rule) else { continue };
            let switch =
                SourceSwitch { from: used_more(&before, after), to: used_more(after, &before) };
            let has_store = switch
                .from
                .iter()
                .chain(&switch.to)
                .any(|source| matches!(source, ApiKeySource::Store(_)));
            let is_replacement = !switch.from.is_empty() && !switch.to.is_empty();
            if has_store && is_replacement && !switches.contains(&switch) {
                switches.push(switch);
            }
        }
        switches
    }

    pub(super) fn warnings(
        &self,
        state: &State,
        revocations: &Revocations,
        now_ms: u64,
    ) -> Vec<String> {
        let before = valid_keys(&self.from, state, revocations, now_ms);
        let after = valid_keys(&self.to, state, revocations, now_ms);
        let target = Vec::from_iter(self.to.iter().map(describe)).join(" and ");
        let mut warnings = Vec::new();
        for (verb, keys, others) in [("lose", &before, &after), ("gain", &after, &before)] {
            let differing = keys.iter().filter(|(hash, _)| !others.contains_key(*hash));
            let differing = Vec::from_iter(differing.map(|(hash, key)| (*hash, key.user.clone())));
            let effect = format!("with the switch to {target}, these keys {verb} access");
            warnings.extend(key_warning(&effect, &differing));
        }
        let mut changed = Vec::new();
        for (hash, key) in &after {
            if before.get(hash).is_some_and(|earlier| earlier != key) {
                changed.push((*hash, key.user.clone()));
            }
        }
        let effect = format!("with the switch to {target}, these keys change their user or claims");
        warnings.extend(key_warning(&effect, &changed));
        warnings
    }
}

/// The rules that `other` lacks share the name `None`, so that a renamed rule is compared too.
fn uses_by_rule(plan: &Plan, other: &Plan) -> BTreeMap<Option<String>, SourceUses> {
    let mut rules = BTreeMap::<_, SourceUses>::new();
    for rule in &plan.rules {
        let Some(http) = &rule.http else { continue };
        let is_in_both = other.rules.iter().any(|other| other.name == rule.name);
        let uses = rules.entry(is_in_both.then(|| rule.name.to_string())).or_default();
        for auth in http.all_options().flat_map(|options| &options.auth) {
            if let AuthMethod::Jwt(jwt) = &auth.by
                && let Some(keys) = &jwt.api_keys
            {
                let (_, count) =
                    uses.entry(describe(&keys.source)).or_insert_with(|| (keys.source.clone(), 0));
                *count += 1;
            }
        }
    }
    rules
}

/// The sources that more routes use in `uses` than in `other`. Routes can switch one at a time.
fn used_more(uses: &SourceUses, other: &SourceUses) -> Vec<ApiKeySource> {
    let mut sources = Vec::new();
    for (name, (source, count)) in uses {
        if other.get(name).is_none_or(|(_, other_count)| other_count < count) {
            sources.push(source.clone());
        }
    }
    sources
}

fn valid_keys(
    sources: &[ApiKeySource],
    state: &State,
    revocations: &Revocations,
    now_ms: u64,
) -> ValidKeys {
    let mut keys = ValidKeys::new();
    for source in sources {
        match source {
            ApiKeySource::File(file) => {
                let marks = revocations.current().with(file.keys.marks().as_slice());
                for (hash, values) in file.keys.rows() {
                    let [user, claims @ .., expires] = &values[..] else { continue };
                    let is_revoked = marks.is_revoked(hash)
                        || state.stores.values().any(|store| store.is_revoked(hash));
                    if !is_revoked && expiry::parse(expires).is_some_and(|time| time > now_ms) {
                        let names = file.keys.value_names().skip(1);
                        let claims = names.zip(claims.iter().map(String::as_str));
                        keys.insert(hash, KeyGrant::new(user, claims));
                    }
                }
            }
            ApiKeySource::Store(name) => {
                let Some(store) = state.stores.get(name) else { continue };
                for (hash, key) in store.keys(None, None) {
                    if !revocations.is_marked(hash) && key.expires_ms > now_ms {
                        keys.insert(hash, KeyGrant::new(key.row.user(), key.row.claims()));
                    }
                }
            }
        }
    }
    keys
}

fn describe(source: &ApiKeySource) -> String {
    match source {
        ApiKeySource::File(file) => format!("the file {}", file.path.display()),
        ApiKeySource::Store(name) => format!("the store `{name}`"),
    }
}
