//! Commands that come through this node's admin listener, turned into overrides: which backends
//! each concerns, whether it fits the running configuration, and its effect in words.

mod consequences;
mod forget;
mod meant;
mod undrained;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use tokio::time::timeout;

use self::meant::{Meant, NamedPool, list};
use self::undrained::undrained;
use super::instance::Node;
use super::overlay;
use crate::admin::commands::{BackendSelector, Command, CommandError};
use crate::base::events::EventKind;
use crate::base::{Endpoint, RuleName, time};
use crate::cluster::overrides::{OverrideKey, OverrideValue, format_client};
use crate::config::{Plan, is_loop};
use crate::upstream::PoolPlan;

/// The target of this file's log events, as `log.level` names it.
const LOG: &str = "tidegate::node::orders";

/// How long a command waits for the addresses of a name.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);

/// The overrides to issue, for how long (`None`: until lifted), and their effect in words.
type PlannedCommand = (Vec<(OverrideKey, OverrideValue)>, Option<Duration>, String);

/// The kind of event that a command is, and its subject.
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
    /// Carries out `command` on every node, and says in words what it did.
    ///
    /// # Errors
    /// Why not, in words.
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
                self.weigh_backend(&selector, weight, keep_last)?
            }
        };
        for (key, _) in &overrides {
            if let OverrideKey::Drain(target) | OverrideKey::Backend(target) = key
                && !target.fits()
            {
                let problem = "is too long a name for an override: give the route a shorter `name`";
                return Err(CommandError::Conflict(format!("`{}` {problem}", target.rule)));
            }
        }
        let bans = overrides.iter().any(|(key, _)| matches!(key, OverrideKey::Client(_)));
        let remedy = if bans {
            "unban some, or ban networks"
        } else {
            "undrain or remove some, or write them into the file"
        };
        self.overrides
            .issue(time::now(), time::unix_ms(), &overrides, length)
            .map_err(|full| CommandError::Conflict(format!("{full}: {remedy}")))?;
        // Whoever asks this node next sees it: the tasks that follow overrides come a moment later.
        match bans {
            true => self.apply_bans_at_once(),
            false => self.apply_backends_at_once(),
        }
        tracing::info!(target: LOG, "command accepted: {message}");
        // Told here alone: it is one event, although all nodes follow.
        self.rule_deps.events.tell(kind, subject, &message);
        let lifts = overrides.iter().all(|(_, value)| *value == OverrideValue::Lifted);
        let forgotten = if lifts { None } else { self.forgets_overrides() };
        Ok(message + &forgotten.unwrap_or_default())
    }

    fn ban(&self, client: IpNet, length: Option<Duration>, cut: bool) -> PlannedCommand {
        let so_long = match length {
            Some(length) => format!(" for {}", humantime::format_duration(length)),
            None => " until it is lifted".to_owned(),
        };
        let ended = if cut { ", live connections are cut" } else { "" };
        let message = format!("{} is banned{so_long}{ended}", format_client(client));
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
                Some(wider) => format!("{problem} by itself; {wider} is, which it belongs to"),
                None => format!("{problem}; `tidegate bans` lists who is"),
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
        let (meant, having) = (Meant::by(selector, &file).pools()?, self.pools_with(backend));
        let pools = those_in(&having, &meant);
        if pools.is_empty() {
            return Err(self.unknown_backend(backend, &meant));
        }
        let drain = |pool: &NamedPool<'_>| {
            let fingerprint = overlay::fingerprint(pool.configured(backend));
            (OverrideKey::Drain(pool.target(backend)), OverrideValue::Drain { fingerprint, cut })
        };
        let refused = self.check_last(&pools, backend, keep_last)?;
        let ended = if cut { ", live connections are cut" } else { "" };
        let within = names(&pools);
        let message = format!("{backend} takes no new connections in {within}{ended}{refused}");
        Ok((pools.iter().map(drain).collect(), None, message))
    }

    fn undrain_backend(&self, selector: &BackendSelector) -> Result<PlannedCommand, CommandError> {
        let (file, backend) = (self.plan(), &selector.backend);
        let meant = Meant::by(selector, &file);
        // From the drains themselves, so that one can be lifted after its backend has left the
        // file.
        let mut entries = self.backend_overrides();
        entries.retain(|entry| meant.includes(&entry.target.rule));
        let done = undrained(backend, entries, &file, &self.resolved_names());
        if done.overrides.is_empty() {
            let problem = format!("{backend} is not drained; `tidegate status` lists what is");
            return Err(CommandError::NotFound(problem));
        }
        let places = list(done.places.into_iter());
        let mut message = format!("{backend} takes connections again in {places}");
        if !done.rest.is_empty() {
            let rest = list(done.rest.into_iter());
            message += &format!("; the other addresses of its name stay drained: {rest}");
        }
        Ok((done.overrides, None, message))
    }

    /// Where a new backend is, as far as the name servers say so in time.
    async fn addresses_of(&self, backend: &Endpoint) -> Vec<SocketAddr> {
        let asked = self.rule_deps.resolver.resolve(&backend.host);
        match timeout(NAME_TIMEOUT, asked).await {
            Ok(Ok(found)) => {
                found.addresses.iter().map(|ip| SocketAddr::new(*ip, backend.port)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// `addresses` are those that the backend has.
    fn add_backend(
        &self,
        selector: &BackendSelector,
        addresses: &[SocketAddr],
        weight: Option<u32>,
    ) -> Result<PlannedCommand, CommandError> {
        let (file, running) = (self.plan(), self.running_plan());
        let pool = Meant::by(selector, &file).pool_for_one_more()?;
        let (backend, name) = (&selector.backend, &pool.plan.rule);
        let (names, at_work) = (self.resolved_names(), overlay::pool_named(&running, name));
        let known_as = |backend: &Endpoint| {
            let mut either = [Some(backend), names.name_of(name, backend)].into_iter().flatten();
            either.find(|one| at_work.is_some_and(|pool| has(pool, one))).cloned()
        };
        // A name is there when all that it leads to is.
        let by_address = || {
            let all: Option<Vec<_>> =
                addresses.iter().map(|address| known_as(&(*address).into())).collect();
            all?.into_iter().next()
        };
        if let Some(known) = known_as(backend).or_else(by_address) {
            let as_known = if known == *backend { String::new() } else { format!(", as {known}") };
            let problem = format!(
                "{name} has {backend} already{as_known}; change its share with `tidegate backend weight {} {known} …`",
                pool.options()
            );
            return Err(CommandError::Conflict(problem));
        }
        let listens =
            |address: &SocketAddr| pool.rule.listen.iter().any(|listen| is_loop(*listen, *address));
        let own = addresses.iter().any(listens);
        if own {
            return Err(CommandError::Invalid(format!(
                "{backend} is {}'s own listener: a loop",
                pool.rule.name
            )));
        }
        // A backend that an override removed is still in the file: it comes back as configured
        // there, or with another weight.
        let value = match (pool.configured(backend), weight) {
            (None, weight) => OverrideValue::Add { weight: weight.unwrap_or(1) },
            (Some(known), Some(weight)) if weight != known.weight => {
                OverrideValue::Weight { weight, fingerprint: overlay::fingerprint(Some(known)) }
            }
            (Some(_), _) => OverrideValue::Lifted,
        };
        let message = format!("{backend} is a backend of {name}");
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
            // Where the file has none, there may be none again.
            !pool.plan.backends.is_empty()
                && running.is_none_or(|pool| pool.backends.iter().all(|b| b.address == *backend))
        };
        if let Some(pool) = pools.iter().find(last) {
            let others = if pools.len() > 1 { ", or name others with `--route`" } else { "" };
            let problem = format!(
                "{backend} is the last backend of {}: nothing would serve it; add another first{others}",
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
            "{backend} is no longer a backend of {}; its live connections go on{refused}",
            names(&pools)
        );
        Ok((pools.iter().map(remove).collect(), None, message))
    }

    fn weigh_backend(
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

    /// The plan of the file with the overrides applied.
    pub(super) fn running_plan(&self) -> Plan {
        let (plan, now) = (self.plan(), time::now());
        self.overrides.with_store(|store| overlay::apply(&plan, store, now))
    }

    /// `selector` with the name that the backend is configured by, where it has the only address of
    /// that name: then both mean the same.
    fn as_configured(
        &self,
        selector: &BackendSelector,
        file: &Plan,
        running: &Plan,
    ) -> Result<BackendSelector, CommandError> {
        let (backend, names) = (&selector.backend, self.resolved_names());
        let meant = Meant::by(selector, file).pools()?;
        let mut selector = selector.clone();
        if those_in(&names_with(running, backend), &meant).is_empty() {
            let mut found = meant.iter().filter_map(|pool| names.same_as(&pool.plan.rule, backend));
            selector.backend = found.next().unwrap_or(backend).clone();
        }
        Ok(selector)
    }

    /// The pools of the one rule that has the backend.
    fn pools_of_one_rule<'a>(
        &self,
        selector: &'a BackendSelector,
        file: &'a Plan,
        running: &Plan,
    ) -> Result<Vec<NamedPool<'a>>, CommandError> {
        let meant = Meant::by(selector, file).pools()?;
        let pools = those_in(&names_with(running, &selector.backend), &meant);
        let mut rules: Vec<String> = pools.iter().map(|pool| pool.rule.name.to_string()).collect();
        rules.dedup();
        match &rules[..] {
            [] => Err(self.unknown_backend(&selector.backend, &meant)),
            [_] => Ok(pools),
            several => Err(CommandError::Invalid(format!(
                "{} is a backend of several rules: name one with `--rule`: {}",
                selector.backend,
                several.join(", ")
            ))),
        }
    }

    /// The names of the pools that have the backend, by its name or by an address of that name.
    fn pools_with(&self, backend: &Endpoint) -> HashSet<RuleName> {
        let mut pools = self.resolved_names().pools_with(backend);
        pools.extend(names_with(&self.running_plan(), backend));
        pools
    }

    fn unknown_backend(&self, backend: &Endpoint, meant: &[NamedPool<'_>]) -> CommandError {
        let meant: HashSet<&RuleName> = meant.iter().map(|pool| &pool.plan.rule).collect();
        let names = self.resolved_names();
        // An address of a name can be drained, but only the name is a backend.
        let found = meant.iter().find_map(|pool| Some((pool, names.name_of(pool, backend)?)));
        if let Some((pool, name)) = found {
            return CommandError::Conflict(format!(
                "{backend} is one of several addresses of {name} in {pool}: only the name can be removed or weighed"
            ));
        }
        let running = self.running_plan();
        let pools = running.rules.iter().flat_map(overlay::pools);
        let known = pools.filter(|pool| meant.contains(&pool.rule)).flat_map(|pool| {
            pool.backends.iter().map(|known| format!("{} ({})", known.address, pool.rule))
        });
        CommandError::NotFound(format!("no backend {backend} here; there are: {}", list(known)))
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

fn those_in<'a>(names: &HashSet<RuleName>, pools: &[NamedPool<'a>]) -> Vec<NamedPool<'a>> {
    pools.iter().filter(|pool| names.contains(&pool.plan.rule)).copied().collect()
}

fn names(pools: &[NamedPool<'_>]) -> String {
    list(pools.iter().map(|pool| pool.plan.rule.to_string()))
}
