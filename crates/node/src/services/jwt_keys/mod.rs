//! The service that fetches the keys of JWT issuers, and keeps them while an issuer is down.

mod discovery;
mod download;
mod fetcher;
mod history;
mod lifecycle;
mod provider;
mod store;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::auth::jwks::KeySet;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::text::phrases::first_problem;
use tidegate_base::common::time;
use tidegate_config::Plan;
use tidegate_proxy::jwt_keys::{KeyLocation, KeyRegistry, KeySourcePlan, RemoteKeys};
use tidegate_proxy::plan::auth_plan::AuthMethod;
use tokio::sync::watch;

use self::fetcher::Fetcher;
pub(crate) use self::history::SavedKeySet;
pub use self::provider::probe_oidc_client;
use crate::change::build::RuleDeps;

pub(crate) struct JwtKeys {
    registry: Arc<KeyRegistry>,
    fetcher: Arc<Fetcher>,
    /// The sources of the running plan. Open connections can keep earlier sources in the registry.
    active: Mutex<Vec<Arc<RemoteKeys>>>,
}

/// A remote source without keys.
pub(crate) struct UnusableKeySource {
    pub(crate) location: KeyLocation,
    /// `None` while the first fetch is in flight.
    pub(crate) failure: Option<String>,
}

impl JwtKeys {
    pub(crate) fn new(plan: &Plan, deps: &RuleDeps) -> Arc<JwtKeys> {
        Arc::new(JwtKeys {
            registry: Arc::clone(&deps.jwt_keys),
            fetcher: Fetcher::new(deps.resolver.clone(), plan.state_dir.clone()),
            active: Mutex::default(),
        })
    }

    /// The sources of `plan` that cannot verify any token.
    pub(crate) fn unusable_sources(&self, plan: &Plan) -> Vec<UnusableKeySource> {
        let sources = self.sources(plan).into_iter();
        let unusable = sources.filter(|source| source.with_keys(KeySet::count).unwrap_or(0) == 0);
        unusable
            .map(|source| UnusableKeySource {
                location: source.plan().location.clone(),
                failure: self.describe_failure(&source),
            })
            .collect()
    }

    /// The distinct remote key sources that the JWT and OIDC issuers of `plan` use.
    fn sources(&self, plan: &Plan) -> Vec<Arc<RemoteKeys>> {
        let rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
        let (mut active, mut seen) = (Vec::new(), HashSet::new());
        for auth in rules.flat_map(|http| http.all_options()).flat_map(|options| &options.auth) {
            let AuthMethod::Jwt(jwt) = &auth.by else { continue };
            let of_issuers = jwt.issuers.iter().filter_map(|issuer| match &issuer.keys {
                KeySourcePlan::Remote(remote) => Some(remote),
                KeySourcePlan::File(_) => None,
            });
            for remote in of_issuers.chain(jwt.oidc.iter().map(|oidc| &oidc.client.keys)) {
                let source = self.registry.remote(remote);
                active.extend(source.filter(|source| seen.insert(Arc::as_ptr(source))));
            }
        }
        active
    }

    /// Makes the sources of `plan` the active ones, and frees unused sources and their expired
    /// keys.
    fn activate(&self, plan: &Plan) {
        let active = self.sources(plan);
        self.registry.prune();
        self.fetcher.prune();
        self.fetcher.history.lock().prune(active.iter().map(|source| source.plan()), time::now());
        *self.active.lock() = active;
    }

    /// Returns a receiver that is notified after each fetch.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.fetcher.history_changed.subscribe()
    }

    /// Adopts those of `sets` that are newer than this process's keys.
    pub(crate) fn import(&self, sets: &[SavedKeySet]) {
        self.fetcher.history.lock().import(sets, time::now(), time::unix_ms());
        self.active.lock().iter().for_each(|source| self.fetcher.restore(source));
    }

    pub(crate) fn saved_sets(&self) -> Vec<SavedKeySet> {
        self.fetcher.history.lock().export(time::now(), time::unix_ms())
    }

    fn collect(&self, out: &mut dyn Sink) {
        let active = self.active.lock();
        let by_label: BTreeMap<_, _> =
            active.iter().map(|source| (source.plan().location.label(), source)).collect();
        for (label, source) in by_label {
            let labels = [("source", label)];
            let counts = self.fetcher.counts.lock().get(label).copied().unwrap_or_default();
            for (result, count) in [("ok", counts.ok), ("failed", counts.failed)] {
                let labels = [labels[0], ("result", result)];
                out.counter("tidegate_jwks_fetches_total", "Key set fetches.", &labels, count);
            }
            let keys = source.with_keys(KeySet::count).unwrap_or(0) as f64;
            out.gauge("tidegate_jwks_keys", "Usable keys in a fetched key set.", &labels, keys);
            let help = "Time until a key set is discarded, unless a fetch succeeds.";
            let remaining = self.remaining(source).as_secs() as f64;
            out.gauge("tidegate_jwks_remaining_seconds", help, &labels, remaining);
        }
    }

    fn fetch_problems(&self) -> Vec<Problem> {
        let failures: Vec<_> =
            self.active.lock().iter().filter_map(|source| self.describe_failure(source)).collect();
        let failure = first_problem(failures, Some("the log"));
        Vec::from_iter(ProblemCode::JwksFetchFailed.report(failure))
    }

    /// Describes the problem of `source` and its effect on requests, or returns `None` if it has
    /// none.
    fn describe_failure(&self, source: &RemoteKeys) -> Option<String> {
        let label = source.plan().location.label();
        let keys = source.with_keys(KeySet::count);
        let error = match (source.error(), keys) {
            (Some(error), _) => error,
            // The first fetch is still in flight.
            (None, None) => return None,
            (None, Some(0)) => "the key set is empty".to_owned(),
            (None, Some(_)) => {
                let error = source.discovery_error()?;
                return Some(format!("{label}: {error}; the last `jwks_uri` stays in use"));
            }
        };
        let effect = match keys {
            None => "requests with its tokens get 503".to_owned(),
            Some(0) => "its tokens are rejected".to_owned(),
            Some(_) => {
                let minutes = self.remaining(source).as_secs().div_ceil(60);
                let remaining = humantime::format_duration(Duration::from_secs(minutes * 60));
                format!("the last keys expire in {remaining}")
            }
        };
        Some(format!("{label}: {error}; {effect}"))
    }

    /// The time until the keys of `source` are discarded, unless a fetch succeeds.
    fn remaining(&self, source: &RemoteKeys) -> Duration {
        let age = self.fetcher.history.lock().age(source.plan(), time::now());
        age.map_or(Duration::ZERO, |age| source.plan().max_stale.saturating_sub(age))
    }
}
