//! Turns admin API commands into overrides: selects the affected backends, validates the command
//! against the running configuration, and describes its effect.

mod consequences;
mod forget;
mod scope;
mod undrain;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use tokio::time::timeout;

use self::scope::{NamedPool, Scope, list};
use self::undrain::undrained;
use super::instance::Node;
use super::overlay;
use crate::admin::commands::{BackendSelector, Command, CommandError};
use crate::base::events::EventKind;
use crate::base::{Endpoint, RuleName, time};
use crate::cluster::overrides::{OverrideKey, OverrideValue, format_client};
use crate::config::{Plan, is_loop};
use crate::upstream::PoolPlan;

/// The log target of this file, which operators may use in `log.level`.
const LOG: &str = "tidegate::node::orders";

/// Time allowed for resolving a new backend's hostname.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);

/// The overrides to issue, their lifetime (`None` for no expiry), and a description of the effect.
type PlannedCommand = (Vec<(OverrideKey, OverrideValue)>, Option<Duration>, String);

/// The event kind and subject that a command produces.
fn event_of(command: &Command) -> (EventKind, String) {
    let backend = |selector: &BackendSelector| selector.backend.to_string();
    match command {
        Command::Ban { client, .. } => (EventKind::ClientBanned, format_client(*client)),
        Command::Unban { client } => (EventKind::ClientUnbanned, format_client(*client)),
        Command::Drain { selector, .. } => (EventKind::BackendDrained, backend(selector)),
        Command::Forget { node } => (EventKind::NodeLeft, node.clone()),
        Command::Undrain(selector) => (EventKind::BackendUndrained, backend(selector)),
        Command::Add { selector, .. }
        | Command::Remove { selector, .. }
        | Command::SetWeight { selector, .. } => (EventKind::BackendChanged, backend(selector)),
    }
}

impl Node {
    /// Issues `command` to the whole cluster and returns a description of its effect.
    ///
    /// # Errors
    /// The command is invalid or conflicts with the running configuration.
    pub(super) async fn run_command(&self, command: Command) -> Result<String, CommandError> {
        let (kind, subject) = event_of(&command);
        let added = match &command {
            Command::Add { selector, .. } => self.addresses_of(&selector.backend).await,
            _ => Vec::new(),
        };
        let (overrides, length, message) = match command {
            Command::Ban { client, length, cut } => self.ban(client, length, cut),
            Command::Forget { node } => return self.forget_node(&node, kind).await,
            Command::Unban { client } => self.unban(client)?,
            Command::Drain { selector, keep_last, cut } => {
                self.drain_backend(&selector, keep_last, cut)?
            }
            Command::Undrain(selector) => self.undrain_backend(&selector)?,
            Command::Add { selector, weight } => self.add_backend(&selector, &added, weight)?,
            Command::Remove { selector, keep_last } => self.remove_backend(&selector, keep_last)?,
            Command::SetWeight { selector, weight, keep_last } => {
                self.set_backend_weight(&selector, weight, keep_last)?
            }
        };
        for (key, _) in &overrides {
            if let OverrideKey::Drain(target) | OverrideKey::Backend(target) = key
                && !target.fits()
            {
                let problem = "is too long for an override; give the route a shorter `name`";
                return Err(CommandError::Conflict(format!("`{}` {problem}", target.rule)));
            }
        }
        let bans = overrides.iter().any(|(key, _)| matches!(key, OverrideKey::Client(_)));
        let hint = if bans {
            "remove some bans, or ban whole networks instead"
        } else {
            "undrain or remove some backends, or move the changes into the configuration file"
        };
        self.overrides
            .issue(time::now(), time::unix_ms(), &overrides, length)
            .map_err(|full| CommandError::Conflict(format!("{full}: {hint}")))?;
        // Apply the override now, so that the caller's next request sees it. The background tasks
        // run slightly later.
        match bans {
            true => self.apply_bans_now(),
            false => self.apply_backends_now(),
        }
        tracing::info!(target: LOG, "command accepted: {message}");
        // Only the issuing node emits the event, although every node applies the override.
        self.rule_deps.events.tell(kind, subject, &message);
        let lifts = overrides.iter().all(|(_, value)| *value == OverrideValue::Lifted);
        let loss_warning = if lifts { None } else { self.persistence_warning() };
        Ok(message + &loss_warning.unwrap_or_default())
    }

    fn ban(&self, client: IpNet, length: Option<Duration>, cut: bool) -> PlannedCommand {
        let duration = match length {
            Some(length) => format!(" for {}", humantime::format_duration(length)),
            None => " permanently".to_owned(),
        };
        let ended = if cut { "; its open connections are closed" } else { "" };
        let message = format!("{} is banned{duration}{ended}", format_client(client));
        (vec![(OverrideKey::Client(client), OverrideValue::Ban { cut })], length, message)
    }

    fn unban(&self, client: IpNet) -> Result<PlannedCommand, CommandError> {
        let key = OverrideKey::Client(client);
        if self.overrides.active(time::now(), &key).is_none() {
            let around: Vec<String> = self
                .bans()
                .iter()
                .filter(|ban| ban.client.contains(&client))
                .map(|ban| format_client(ban.client))
                .collect();
            let problem = format!("{} is not banned", format_client(client));
            return Err(CommandError::NotFound(match around.first() {
                Some(wider) => {
                    format!("{problem} individually, but is part of the banned network {wider}")
                }
                None => format!("{problem}; list bans with `tidegate bans`"),
            }));
        }
        let message = format!("{} is no longer banned", format_client(client));
        Ok((vec![(key, OverrideValue::Lifted)], None, message))
    }

    fn drain_backend(
        &self,
        selector: &BackendSelector,
        keep_last: bool,
        cut: bool,
    ) -> Result<PlannedCommand, CommandError> {
        let (file, backend) = (self.plan(), &selector.backend);
        let (scope, having) = (Scope::by(selector, &file).pools()?, self.pools_with(backend));
        let pools = pools_named(&having, &scope);
        if pools.is_empty() {
            return Err(self.unknown_backend(backend, &scope));
        }
        let drain = |pool: &NamedPool<'_>| {
            let fingerprint = overlay::fingerprint(pool.configured(backend));
            (OverrideKey::Drain(pool.target(backend)), OverrideValue::Drain { fingerprint, cut })
        };
        let refused = self.check_last(&pools, backend, keep_last)?;
        let ended = if cut { "; its open connections are closed" } else { "" };
        let within = names(&pools);
        let message = format!("{backend} is drained in {within}{ended}{refused}");
        Ok((pools.iter().map(drain).collect(), None, message))
    }

    fn undrain_backend(&self, selector: &BackendSelector) -> Result<PlannedCommand, CommandError> {
        let (file, backend) = (self.plan(), &selector.backend);
        let scope = Scope::by(selector, &file);
        // Search the drain overrides, so that a drain can be lifted after its backend was removed
        // from the file.
        let mut entries = self.backend_overrides();
        entries.retain(|entry| scope.includes(&entry.target.rule));
        let done = undrained(backend, entries, &file, &self.resolved_names());
        if done.overrides.is_empty() {
            let problem =
                format!("{backend} is not drained; list drained backends with `tidegate status`");
            return Err(CommandError::NotFound(problem));
        }
        let pools = list(done.pools.into_iter());
        let mut message = format!("{backend} is back in service in {pools}");
        if !done.rest.is_empty() {
            let rest = list(done.rest.into_iter());
            message += &format!("; the other addresses of its hostname stay drained: {rest}");
        }
        Ok((done.overrides, None, message))
    }

    /// Resolves a new backend. Returns no addresses if the lookup fails or times out.
    async fn addresses_of(&self, backend: &Endpoint) -> Vec<SocketAddr> {
        let asked = self.rule_deps.resolver.resolve(&backend.host);
        match timeout(NAME_TIMEOUT, asked).await {
            Ok(Ok(found)) => {
                found.addresses.iter().map(|ip| SocketAddr::new(*ip, backend.port)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// `addresses` are the backend's resolved addresses.
    fn add_backend(
        &self,
        selector: &BackendSelector,
        addresses: &[SocketAddr],
        weight: Option<u32>,
    ) -> Result<PlannedCommand, CommandError> {
        let (file, running) = (self.plan(), self.running_plan());
        let pool = Scope::by(selector, &file).pool_to_add_to()?;
        let (backend, name) = (&selector.backend, &pool.plan.rule);
        let (names, active_pool) = (self.resolved_names(), overlay::pool_named(&running, name));
        let known_as = |backend: &Endpoint| {
            let mut either = [Some(backend), names.name_of(name, backend)].into_iter().flatten();
            either.find(|one| active_pool.is_some_and(|pool| has(pool, one))).cloned()
        };
        // A hostname is a duplicate if the pool already has all of its addresses.
        let by_address = || {
            let all: Option<Vec<_>> =
                addresses.iter().map(|address| known_as(&(*address).into())).collect();
            all?.into_iter().next()
        };
        if let Some(known) = known_as(backend).or_else(by_address) {
            let as_known = if known == *backend { String::new() } else { format!(", as {known}") };
            let problem = format!(
                "{name} already has {backend}{as_known}; change its weight with `tidegate \
                 backend weight {} {known} …`",
                pool.options()
            );
            return Err(CommandError::Conflict(problem));
        }
        let listens =
            |address: &SocketAddr| pool.rule.listen.iter().any(|listen| is_loop(*listen, *address));
        let own = addresses.iter().any(listens);
        if own {
            return Err(CommandError::Invalid(format!(
                "{backend} is the listener of {} itself, which would create a loop",
                pool.rule.name
            )));
        }
        // A backend that an override removed is still in the file, so restore it with its
        // configured weight or the new one.
        let value = match (pool.configured(backend), weight) {
            (None, weight) => OverrideValue::Add { weight: weight.unwrap_or(1) },
            (Some(known), Some(weight)) if weight != known.weight => {
                OverrideValue::Weight { weight, fingerprint: overlay::fingerprint(Some(known)) }
            }
            (Some(_), _) => OverrideValue::Lifted,
        };
        let message = format!("{backend} was added to {name}");
        Ok((vec![(OverrideKey::Backend(pool.target(backend)), value)], None, message))
    }

    fn remove_backend(
        &self,
        selector: &BackendSelector,
        keep_last: bool,
    ) -> Result<PlannedCommand, CommandError> {
        let (file, running) = (self.plan(), self.running_plan());
        let selector = &self.as_configured(selector, &file, &running)?;
        let pools = self.pools_of_one_rule(selector, &file, &running)?;
        let backend = &selector.backend;
        let last = |pool: &&NamedPool<'_>| {
            let running = overlay::pool_named(&running, &pool.plan.rule);
            // A pool without backends in the file may become empty again.
            !pool.plan.backends.is_empty()
                && running.is_none_or(|pool| pool.backends.iter().all(|b| b.address == *backend))
        };
        if let Some(pool) = pools.iter().find(last) {
            let others =
                if pools.len() > 1 { ", or select other routes with `--route`" } else { "" };
            let problem = format!(
                "{backend} is the last backend of {}; add another first{others}",
                pool.plan.rule
            );
            return Err(CommandError::Conflict(problem));
        }
        let remove = |pool: &NamedPool<'_>| {
            let value = match pool.configured(backend) {
                Some(known) => {
                    OverrideValue::Remove { fingerprint: overlay::fingerprint(Some(known)) }
                }
                None => OverrideValue::Lifted,
            };
            (OverrideKey::Backend(pool.target(backend)), value)
        };
        let refused = self.check_last(&pools, backend, keep_last)?;
        let message = format!(
            "{backend} was removed from {}; its open connections continue{refused}",
            names(&pools)
        );
        Ok((pools.iter().map(remove).collect(), None, message))
    }

    fn set_backend_weight(
        &self,
        selector: &BackendSelector,
        weight: u32,
        keep_last: bool,
    ) -> Result<PlannedCommand, CommandError> {
        let (file, running) = (self.plan(), self.running_plan());
        let selector = &self.as_configured(selector, &file, &running)?;
        let pools = self.pools_of_one_rule(selector, &file, &running)?;
        let backend = &selector.backend;
        let weigh = |pool: &NamedPool<'_>| {
            let value = match pool.configured(backend) {
                Some(known) if known.weight == weight => OverrideValue::Lifted,
                Some(known) => {
                    OverrideValue::Weight { weight, fingerprint: overlay::fingerprint(Some(known)) }
                }
                None => OverrideValue::Add { weight },
            };
            (OverrideKey::Backend(pool.target(backend)), value)
        };
        let refused = match weight {
            0 => self.check_last(&pools, backend, keep_last)?,
            _ => String::new(),
        };
        let message = format!("{backend} has weight {weight} in {}{refused}", names(&pools));
        Ok((pools.iter().map(weigh).collect(), None, message))
    }

    /// The configured plan with the overrides applied.
    pub(super) fn running_plan(&self) -> Plan {
        let (plan, now) = (self.plan(), time::now());
        self.overrides.with_store(|store| overlay::apply(&plan, store, now))
    }

    /// Replaces an address in `selector` with the backend's configured hostname, if that hostname
    /// has no other address.
    fn as_configured(
        &self,
        selector: &BackendSelector,
        file: &Plan,
        running: &Plan,
    ) -> Result<BackendSelector, CommandError> {
        let (backend, names) = (&selector.backend, self.resolved_names());
        let scope = Scope::by(selector, file).pools()?;
        let mut selector = selector.clone();
        if pools_named(&names_with(running, backend), &scope).is_empty() {
            let mut found = scope.iter().filter_map(|pool| names.same_as(&pool.plan.rule, backend));
            selector.backend = found.next().unwrap_or(backend).clone();
        }
        Ok(selector)
    }

    /// The selected pools that contain the backend. They must all belong to one rule.
    fn pools_of_one_rule<'a>(
        &self,
        selector: &'a BackendSelector,
        file: &'a Plan,
        running: &Plan,
    ) -> Result<Vec<NamedPool<'a>>, CommandError> {
        let scope = Scope::by(selector, file).pools()?;
        let pools = pools_named(&names_with(running, &selector.backend), &scope);
        let mut rules: Vec<String> = pools.iter().map(|pool| pool.rule.name.to_string()).collect();
        rules.dedup();
        match &rules[..] {
            [] => Err(self.unknown_backend(&selector.backend, &scope)),
            [_] => Ok(pools),
            several => Err(CommandError::Invalid(format!(
                "{} is a backend of several rules; select one with `--rule`: {}",
                selector.backend,
                several.join(", ")
            ))),
        }
    }

    /// The names of the pools that contain the backend, by hostname or by resolved address.
    fn pools_with(&self, backend: &Endpoint) -> HashSet<RuleName> {
        let mut pools = self.resolved_names().pools_with(backend);
        pools.extend(names_with(&self.running_plan(), backend));
        pools
    }

    fn unknown_backend(&self, backend: &Endpoint, scope: &[NamedPool<'_>]) -> CommandError {
        let scope: HashSet<&RuleName> = scope.iter().map(|pool| &pool.plan.rule).collect();
        let names = self.resolved_names();
        // One address of a hostname can be drained, but not removed or reweighted.
        let found = scope.iter().find_map(|pool| Some((pool, names.name_of(pool, backend)?)));
        if let Some((pool, name)) = found {
            return CommandError::Conflict(format!(
                "{backend} is one of several addresses of {name} in {pool}; use the hostname \
                 to remove or reweight it"
            ));
        }
        let running = self.running_plan();
        let pools = running.rules.iter().flat_map(overlay::pools);
        let known = pools.filter(|pool| scope.contains(&pool.rule)).flat_map(|pool| {
            pool.backends.iter().map(|known| format!("{} ({})", known.address, pool.rule))
        });
        CommandError::NotFound(format!("unknown backend {backend}; available: {}", list(known)))
    }
}

fn has(pool: &PoolPlan, backend: &Endpoint) -> bool {
    overlay::configured(pool, backend).is_some()
}

/// The names of the pools of `plan` that have the backend.
fn names_with(plan: &Plan, backend: &Endpoint) -> HashSet<RuleName> {
    let having = plan.rules.iter().flat_map(overlay::pools).filter(|pool| has(pool, backend));
    having.map(|pool| pool.rule.clone()).collect()
}

fn pools_named<'a>(names: &HashSet<RuleName>, pools: &[NamedPool<'a>]) -> Vec<NamedPool<'a>> {
    pools.iter().filter(|pool| names.contains(&pool.plan.rule)).copied().collect()
}

fn names(pools: &[NamedPool<'_>]) -> String {
    list(pools.iter().map(|pool| pool.plan.rule.to_string()))
}
