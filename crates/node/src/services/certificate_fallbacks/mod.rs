//! Keeps serving a valid certificate whose replacement has expired, is not valid yet, or has not
//! been issued by the ACME CA yet.
//!
//! The plan always contains the configured certificates. A fallback ranks below them in the
//! terminator, so its replacement takes over as soon as it is valid, without a timer.

mod deletions;
mod peers;
mod selection;
mod store;
mod warnings;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::{RuleName, time};
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_net::tls::{ManagedCertificates, ServedPlan};
use tidegate_proxy::{Rule, RuleSpec, Snapshot};
use tokio::task::spawn_blocking;

use self::deletions::Deletion;
pub(crate) use self::peers::open_channel;
use self::selection::{AcmeNames, Fallbacks};
use self::store::{AddressesByRule, CertificatesByRule, FallbackStore, NamesByRule, restore};
pub(crate) use self::store::{SavedCertificate, load_saved};
use super::acme::{Acme, stored_plans};
use super::{
    Drain, Hook, InheritedState, LoadedState, Reload, Reloadable, Service, Startup, Upgrade,
    UpgradeCheck, done,
};
use crate::barrier::StartupTopic;
use crate::change::build::{install_certificates, rules_by_name};
use crate::listeners::Listeners;
use crate::state::{NodeHandles, Tasks};
use crate::storage::state_file::StateFile;

/// How often to discard the fallbacks that are no longer served, and their private keys.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

/// The earlier certificates that the rules still serve.
pub(crate) struct CertificateFallbacks {
    node: Arc<NodeHandles>,
    /// `None` unless the node is in a cluster with keys.
    channel: Option<Arc<Channel>>,
    acme: Arc<Acme>,
    managed: Arc<ManagedCertificates>,
    /// The lock that serializes reloads.
    listeners: Arc<tokio::sync::Mutex<Listeners>>,
    file: Arc<StateFile<FallbackStore>>,
    /// The rules whose running certificates the new process of an upgrade needs.
    requested_rules: Mutex<Vec<String>>,
    /// The names whose fallbacks an operator has deleted, and which no peer may supply again.
    deleted_names: Mutex<HashSet<String>>,
}

impl CertificateFallbacks {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        channel: Option<Arc<Channel>>,
        acme: Arc<Acme>,
        managed: Arc<ManagedCertificates>,
        listeners: Arc<tokio::sync::Mutex<Listeners>>,
    ) -> Self {
        let file = FallbackStore::open(node.config.boot_plan.state_dir.clone());
        CertificateFallbacks {
            node,
            channel,
            acme,
            managed,
            listeners,
            file,
            requested_rules: Mutex::default(),
            deleted_names: Mutex::default(),
        }
    }

    /// Installs the certificates and fallbacks of `next`, which replaces the running snapshot.
    pub(crate) fn install(&self, next: &Snapshot) {
        // A node that waits for its shared configuration must not discard the saved fallbacks.
        if next.rules.is_empty() {
            return;
        }
        let running = self.node.config.snapshot();
        if running.rules.is_empty() {
            let addresses = self.file.source().addresses.lock().clone();
            follow_renames(&mut self.file.source().fallbacks.lock(), &addresses, next);
        }
        let (mut configured, mut by_rule) = (BTreeMap::new(), BTreeMap::new());
        let mut acme_names = NamesByRule::new();
        let mut addresses = AddressesByRule::new();
        for (old, new) in pair_rules(&running, next.rules.iter().map(|rule| &*rule.plan)) {
            let fallbacks = Vec::from_iter(self.fallbacks_for(old, new).all().cloned());
            if !fallbacks.is_empty()
                || !new.certificate_files().is_empty()
                || !new.acme_names.is_empty()
            {
                addresses.insert(new.name.clone(), new.listen.clone());
            }
            if !fallbacks.is_empty() {
                by_rule.insert(new.name.clone(), fallbacks);
            }
            if !new.certificate_files().is_empty() {
                configured.insert(new.name.clone(), new.certificate_files().to_vec());
            }
            if !new.acme_names.is_empty() {
                acme_names.insert(new.name.clone(), new.acme_names.clone());
            }
        }
        install_certificates(next, &by_rule);
        if self.file.source().replace(configured, by_rule, acme_names, addresses) {
            self.file.mark_changed();
        }
    }

    /// Compares the certificates of `next` with the running ones.
    pub(crate) fn change_warnings(&self, next: &Plan) -> Vec<String> {
        let (running, mut found) = (self.node.config.snapshot(), Vec::new());
        for (old, new) in pair_rules(&running, next.rules.iter()) {
            let Some(old) = old else { continue };
            let fallbacks = self.fallbacks_for(Some(old), new);
            found.extend(warnings::kept(new, &fallbacks));
            found.extend(warnings::lost_names(old, new, &fallbacks, time::unix_ms()));
            found.extend(warnings::lost_intermediates(&old.plan, new));
        }
        found
    }

    /// The fallbacks that the rules serve.
    pub(crate) fn in_use(&self) -> Vec<(RuleName, ServedPlan)> {
        let mut in_use = Vec::new();
        for (rule, fallbacks) in self.current() {
            in_use.extend(fallbacks.all().map(|served| (rule.name.clone(), served.clone())));
        }
        in_use
    }

    /// Whether a starting peer can get any fallbacks or deletions from this node.
    pub(crate) fn has_entries_for_peers(&self) -> bool {
        let has_deletions = !self.file.source().deletions.lock().is_empty();
        has_deletions || !self.in_use().is_empty()
    }

    /// Stops serving the fallbacks for `name`, and returns whether there were any.
    pub(crate) async fn delete(&self, name: &str) -> bool {
        self.deleted_names.lock().insert(name.to_owned());
        let is_named = |served: &ServedPlan| served.server_names().iter().any(|own| own == name);
        if !self.in_use().iter().any(|(_, served)| is_named(served)) {
            return false;
        }
        let guard = self.listeners.lock().await;
        for (_, served) in self.in_use().iter().filter(|(_, served)| is_named(served)) {
            self.file.source().apply_deletion(Deletion::new(name, served, time::unix_ms()));
        }
        for fallbacks in self.file.source().fallbacks.lock().values_mut() {
            fallbacks.retain(|served| !is_named(served));
        }
        self.install(&self.node.config.snapshot());
        drop(guard);
        // A restart must not bring the certificate back.
        self.file.mark_changed();
        self.file.flush().await;
        true
    }

    /// The running rules that had fallbacks at the last installation, with those that remain.
    fn current(&self) -> Vec<(Arc<RuleSpec>, Fallbacks)> {
        let running = self.node.config.snapshot();
        let names = Vec::from_iter(self.file.source().fallbacks.lock().keys().cloned());
        let rules = names.iter().filter_map(|name| running.rule(name));
        rules.map(|rule| (Arc::clone(&rule.plan), self.fallbacks_for(None, &rule.plan))).collect()
    }

    fn fallbacks_for(&self, old: Option<&Rule>, new: &RuleSpec) -> Fallbacks {
        let (old, stored) =
            (old.map_or(new, |old| &*old.plan), self.file.source().fallbacks.lock());
        let earlier =
            old.certificate_files().iter().chain(stored.get(&old.name).into_iter().flatten());
        let now_ms = time::unix_ms();
        let acme = AcmeNames {
            listed: &new.acme_names,
            has_on_demand: new.acme_on_demand,
            is_issued: &|name| self.managed.is_issued(name, now_ms),
            is_issued_on_demand: &|name| self.managed.on_demand().covers(name, now_ms),
        };
        Fallbacks::select(&Vec::from_iter(earlier), new.certificate_files(), &acme, now_ms)
    }

    /// Offers the ACME certificates of the names that the previous process listed, and that the first
    /// rules `next` do not list, to the first installation.
    async fn load_unlisted_certificates(&self, next: &Plan) {
        let mut unlisted = self.file.source().acme_names.lock().clone();
        for rule in &next.rules {
            if let Some(names) = unlisted.get_mut(&rule.name) {
                let listed: HashSet<_> = rule.acme_names.iter().collect();
                names.retain(|name| !listed.contains(name));
            }
        }
        unlisted.retain(|_, names| !names.is_empty());
        let Some(dir) = self.node.config.boot_plan.state_dir.clone() else { return };
        if unlisted.is_empty() {
            return;
        }
        let load = move || {
            let mut found = CertificatesByRule::new();
            for (rule, names) in unlisted {
                found
                    .insert(rule, names.iter().flat_map(|name| stored_plans(&dir, name)).collect());
            }
            found
        };
        self.file.source().add(spawn_blocking(load).await.unwrap_or_default());
    }

    fn acme_certificates(&self, rule: &RuleSpec) -> Vec<ServedPlan> {
        rule.acme_names.iter().filter_map(|name| self.acme.served_plan(name)).collect()
    }

    /// Offers the ACME certificates of the names that `next` no longer lists to the next installation.
    fn keep_unlisted_certificates(&self, next: &Plan) {
        let running = self.node.config.snapshot();
        for (old, new) in pair_rules(&running, next.rules.iter()) {
            let Some(old) = old else { continue };
            // With `on_demand`, such a name keeps its certificate as an on-demand name.
            if new.acme_on_demand || old.plan.acme_names == new.acme_names {
                continue;
            }
            let listed: HashSet<_> = new.acme_names.iter().collect();
            let unlisted = old.plan.acme_names.iter().filter(|name| !listed.contains(name));
            let issued = Vec::from_iter(unlisted.filter_map(|name| self.acme.served_plan(name)));
            if !issued.is_empty() {
                let mut stored = self.file.source().fallbacks.lock();
                stored.entry(old.plan.name.clone()).or_default().extend(issued);
                self.file.mark_changed();
            }
        }
    }
}

/// Discards the fallbacks that have expired, or whose replacements have become valid.
async fn prune(fallbacks: Weak<CertificateFallbacks>) {
    loop {
        tokio::time::sleep(PRUNE_INTERVAL).await;
        let Some(fallbacks) = fallbacks.upgrade() else { return };
        let stored: usize = fallbacks.file.source().fallbacks.lock().values().map(Vec::len).sum();
        if stored != fallbacks.in_use().len()
            && let Ok(_guard) = fallbacks.listeners.try_lock()
        {
            fallbacks.install(&fallbacks.node.config.snapshot());
        }
    }
}

impl Reloadable for Arc<CertificateFallbacks> {
    /// The hook must run before the ACME service forgets the removed names.
    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        if step != Reload::Load {
            return done();
        }
        if self.node.config.snapshot().rules.is_empty() && !plan.rules.is_empty() {
            return Box::pin(self.load_unlisted_certificates(plan));
        }
        self.keep_unlisted_certificates(plan);
        done()
    }
}

impl Service for Arc<CertificateFallbacks> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Reachable
            && let Some(channel) = self.channel.clone()
        {
            tasks.spawn("fallback peers", peers::serve(channel, Arc::downgrade(self)));
        }
        if step == Startup::Complete {
            tasks.spawn("certificate fallbacks", prune(Arc::downgrade(self)));
        }
        done()
    }

    fn startup_topic(&self) -> Option<Arc<dyn StartupTopic>> {
        Some(Arc::<CertificateFallbacks>::clone(self))
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        if step == Drain::Closed {
            return Box::pin(self.file.flush());
        }
        done()
    }

    fn report_loaded(&self, state: &mut LoadedState) {
        let (loaded, now_ms) = (self.node.config.snapshot(), time::unix_ms());
        for rule in &loaded.rules {
            let files = rule.plan.certificate_files();
            if files.iter().any(|served| !served.certificate.is_valid_at(now_ms)) {
                state.rules_needing_fallbacks.push(rule.plan.name.to_string());
            }
        }
    }

    fn check_upgrade<'a>(&'a self, step: UpgradeCheck<'a>) -> Hook<'a, Result<(), String>> {
        if let UpgradeCheck::Successor(next) = step {
            self.requested_rules.lock().clone_from(&next.services.rules_needing_fallbacks);
        }
        Box::pin(async { Ok(()) })
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        if let Upgrade::Import(state) = step
            && !state.fallback_certificates.is_empty()
        {
            self.file.source().add(restore(&state.fallback_certificates));
            self.install(&self.node.config.snapshot());
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.fallback_certificates = self.file.source().export();
        let running = self.node.config.snapshot();
        for name in self.requested_rules.lock().iter() {
            let Some(rule) = running.rule(&name.as_str().into()) else { continue };
            for served in
                rule.plan.certificate_files().iter().chain(&self.acme_certificates(&rule.plan))
            {
                state.fallback_certificates.push(SavedCertificate::new(&rule.plan.name, served));
            }
        }
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.file.clone())
    }

    fn problems(&self) -> Vec<Problem> {
        let first =
            self.current().iter().flat_map(|(rule, kept)| warnings::kept(rule, kept)).next();
        Vec::from_iter(ProblemCode::FallbackCertificate.report(first))
    }
}

/// Offers the `certificates` of the rules that `next` lacks to its TLS rules that have none. Another
/// process or node may have served them under another name, on the given `addresses`.
fn follow_renames(
    certificates: &mut CertificatesByRule,
    addresses: &AddressesByRule,
    next: &Snapshot,
) {
    let names: HashSet<_> = next.rules.iter().map(|rule| &rule.plan.name).collect();
    let removed = Vec::from_iter(certificates.extract_if(.., |name, _| !names.contains(name)));
    for rule in next.rules.iter().filter(|rule| rule.tls.is_some()) {
        let mut offered: Vec<ServedPlan> = Vec::new();
        for (name, orphans) in &removed {
            let shares_address = addresses
                .get(name)
                .is_some_and(|old| old.iter().any(|address| rule.plan.listen.contains(address)));
            // An on-demand rule keeps every name, so it would also serve those of a deleted rule.
            if shares_address || !rule.plan.acme_on_demand {
                offered.extend(orphans.iter().cloned());
            }
        }
        certificates.entry(rule.plan.name.clone()).or_insert(offered);
    }
}

/// Pairs each of `rules` with the running rule of the same name or, after a rename, the same address.
fn pair_rules<'a>(
    running: &'a Snapshot,
    rules: impl Iterator<Item = &'a RuleSpec>,
) -> Vec<(Option<&'a Rule>, &'a RuleSpec)> {
    let (by_name, mut by_address) = (rules_by_name(running), HashMap::new());
    for rule in running.rules.iter().filter(|rule| rule.tls.is_some()) {
        by_address.extend(rule.plan.listen.iter().map(|address| (*address, rule)));
    }
    let mut pairs = Vec::new();
    for new in rules {
        let same_address = new.listen.iter().find_map(|address| by_address.get(address));
        let old = by_name.get(&new.name).or(same_address).copied();
        pairs.push((old.map(|old| &**old), new));
    }
    pairs
}
