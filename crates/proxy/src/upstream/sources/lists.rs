//! Where a pool's backends come from, and how the lists of several sources are merged.
//!
//! ```text
//! Config ─┐                        ┌─ IP address ──────────────┐
//!         ├─→ listed backends ─────┤                           ├─→ one backend per address
//! Admin  ─┘                        └─ host name ─→ Lookup ─────┘
//! ```
//!
//! Each source reports its complete list, which replaces only its own previous list. Any source may
//! list host names: the pool starts a [`Source::Lookup`] source for each of them. An SRV name is a host
//! name whose records also supply ports, weights and priorities, and a Unix socket is treated like
//! an IP address. A service is a name whose addresses come from [`super::discovery`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{BackendSocket, Endpoint, Service};
use tidegate_net::resolver::SrvRecord;

use super::discovery::{Instance, ServiceState};
use super::dns::Records;
use super::target::Target;
use crate::upstream::plan::BackendPlan;

/// The origin of some of a pool's backends. If two sources list the same endpoint, the settings of
/// the earlier variant apply.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Source {
    /// The pool's plan.
    Config,
    /// `tidegate backend add`.
    Admin,
    /// The DNS records or service instances of a name that another source lists. TLS and other
    /// settings come from the entry that lists the name.
    Lookup(Endpoint),
}

/// For each address that several entries list, the entries to which it was not assigned.
pub(in crate::upstream) type Aliases = BTreeMap<BackendSocket, Vec<Alias>>;

/// An entry that lists an address of another entry.
#[derive(Debug)]
pub(in crate::upstream) struct Alias {
    pub(in crate::upstream) name: Endpoint,
    /// Whether draining `name` drains the address. Only a service of the same rank does so: during
    /// maintenance, a drained host name or backup often points to the backend that still serves.
    pub(in crate::upstream) can_drain: bool,
    /// Whether `name` keeps the address in service if its owner is drained.
    pub(in crate::upstream) takes_over: bool,
}

/// The latest report of every source. Reports are boxed, because most slots of the map are empty.
#[derive(Debug, Default)]
pub(in crate::upstream) struct Sources(HashMap<Source, Box<Report>>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Report {
    backends: Vec<BackendPlan>,
    /// Used instead of `backends` for an SRV name.
    srv_records: Vec<SrvRecord>,
    /// Used instead of `backends` for a service.
    instances: Arc<[Instance]>,
    /// See [`ServiceState::is_unlisted`].
    is_unlisted: bool,
    /// See [`Records::is_container`].
    is_container: bool,
    /// The start of an unbroken series of lookups that denied the name's records.
    denied_since: Option<Instant>,
    /// The error of the last refresh. The list is then the last successful result.
    error: Option<String>,
}

impl Sources {
    /// Replaces the list of `source` and clears its error. Returns whether anything changed.
    pub(in crate::upstream) fn set(&mut self, source: Source, backends: Vec<BackendPlan>) -> bool {
        self.replace(source, Report { backends, ..Report::default() })
    }

    /// Replaces the addresses of the host name `name`. Returns whether anything changed.
    pub(in crate::upstream) fn set_addresses(
        &mut self,
        name: &Endpoint,
        addresses: &[SocketAddr],
        is_container: bool,
    ) -> bool {
        let backends = addresses.iter().copied().map(BackendPlan::new).collect();
        let report = Report { backends, is_container, ..Report::default() };
        self.replace(Source::Lookup(name.clone()), report)
    }

    /// Whether the addresses of the host name `name` are those of containers.
    pub(in crate::upstream) fn is_container(&self, name: &Endpoint) -> bool {
        self.lookup(name).is_some_and(|report| report.is_container)
    }

    /// Replaces the records of the SRV name `name`. Returns whether anything changed.
    pub(in crate::upstream) fn set_srv(
        &mut self,
        name: &Endpoint,
        srv_records: Vec<SrvRecord>,
    ) -> bool {
        let unavailable = || "the SRV record declares the service unavailable".to_owned();
        let error = srv_records.is_empty().then(unavailable);
        let report = Report { srv_records, error, ..Report::default() };
        self.replace(Source::Lookup(name.clone()), report)
    }

    /// Stores the state of the service `name`. Returns whether this is its first report or its
    /// instances have changed.
    pub(in crate::upstream) fn set_service(
        &mut self,
        name: &Endpoint,
        state: ServiceState,
    ) -> bool {
        if state == ServiceState::default() {
            return false;
        }
        let is_first = self.is_pending(name);
        let report = self.0.entry(Source::Lookup(name.clone())).or_default();
        let mut has_changed = report.is_unlisted != state.is_unlisted;
        report.is_unlisted = state.is_unlisted;
        if let Some(instances) = state.instances
            && instances != report.instances
        {
            report.instances = instances;
            has_changed = true;
        }
        report.error = state.error;
        if report.error.is_none() && report.instances.is_empty() {
            report.error = Some("the service has no instances".to_owned());
        }
        is_first || has_changed
    }

    /// The services whose instances the API no longer lists.
    pub(in crate::upstream) fn unlisted_services(&self) -> HashSet<&Endpoint> {
        let names = self.0.iter().filter_map(|(source, report)| match source {
            Source::Lookup(name) if report.is_unlisted => Some(name),
            _ => None,
        });
        names.collect()
    }

    /// The last known instances of the service `name`.
    pub(in crate::upstream) fn instances(&self, name: &Endpoint) -> &[Instance] {
        self.lookup(name).map_or(&[], |report| &report.instances)
    }

    /// The last known records of the host name or SRV name `name`.
    pub(in crate::upstream) fn records(&self, name: &Endpoint) -> Records {
        let addresses = self.addresses(name).iter().map(SocketAddr::ip).collect();
        Records {
            addresses,
            srv: self.srv_records(name).to_vec(),
            is_container: self.is_container(name),
        }
    }

    /// Keeps only the addresses of `name` for which `is_kept` returns true. The name's error and the
    /// expiry of its other addresses are not affected.
    pub(in crate::upstream) fn retain_addresses(
        &mut self,
        name: &Endpoint,
        is_kept: impl Fn(&IpAddr) -> bool,
    ) {
        let Some(report) = self.0.get_mut(&Source::Lookup(name.clone())) else { return };
        report.backends.retain(|record| {
            record.address.literal().is_some_and(|address| is_kept(&address.ip()))
        });
        for record in &mut report.srv_records {
            record.addresses.retain(&is_kept);
        }
    }

    /// Records a lookup of the host name or SRV name `name` that found nothing. Returns the time until
    /// its records expire, or `None` if it has none or they are kept indefinitely.
    pub(in crate::upstream) fn hold_records(
        &mut self,
        name: &Endpoint,
        is_denied: bool,
        expire_after: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let report = self.0.get_mut(&Source::Lookup(name.clone()))?;
        let has_records = !report.backends.is_empty() || !report.srv_records.is_empty();
        let is_expiring = is_denied && has_records && !expire_after.is_zero();
        report.denied_since = is_expiring.then_some(report.denied_since.unwrap_or(now));
        Some(expire_after.saturating_sub(now.saturating_duration_since(report.denied_since?)))
    }

    /// The last known records of the SRV name `name`.
    pub(in crate::upstream) fn srv_records(&self, name: &Endpoint) -> &[SrvRecord] {
        self.lookup(name).map_or(&[], |report| &report.srv_records)
    }

    fn replace(&mut self, source: Source, report: Report) -> bool {
        let report = Box::new(report);
        let changed = self.0.get(&source) != Some(&report);
        self.0.insert(source, report);
        changed
    }

    /// Records that `source` could not be refreshed, and keeps its list. Returns whether this is
    /// the first failure since its last success.
    pub(in crate::upstream) fn set_error(&mut self, source: Source, error: String) -> bool {
        self.0.entry(source).or_default().error.replace(error).is_none()
    }

    /// Whether `source` has reported a list or an error.
    pub(in crate::upstream) fn has_reported(&self, source: &Source) -> bool {
        self.0.contains_key(source)
    }

    /// Whether `endpoint` is a host name whose first lookup has not finished.
    pub(in crate::upstream) fn is_pending(&self, endpoint: &Endpoint) -> bool {
        endpoint.fixed_address().is_none() && self.lookup(endpoint).is_none()
    }

    /// The error of the last lookup of the host name `endpoint`, if it failed.
    pub(in crate::upstream) fn lookup_error(&self, endpoint: &Endpoint) -> Option<&str> {
        self.lookup(endpoint)?.error.as_deref()
    }

    /// The host names and SRV names whose last lookup failed.
    pub(in crate::upstream) fn unresolved_names(&self) -> Vec<String> {
        let names = self.0.iter().filter_map(|(source, report)| {
            let Source::Lookup(name) = source else { return None };
            (report.error.is_some() && name.service().is_none()).then(|| name.to_string())
        });
        names.collect()
    }

    /// Whether the last lookup of any name or service failed.
    pub(in crate::upstream) fn has_failed_lookup(&self) -> bool {
        let mut lookups = self.0.iter().filter(|(source, _)| matches!(source, Source::Lookup(_)));
        lookups.any(|(_, report)| report.error.is_some())
    }

    /// Describes each host name and SRV name whose last lookup failed.
    pub(in crate::upstream) fn dns_failures(&self) -> Vec<String> {
        let failures = self.0.iter().filter_map(|(source, report)| {
            let (Source::Lookup(name), Some(error)) = (source, &report.error) else { return None };
            let effect = match self.records(name).ips().next() {
                None => "receives no traffic",
                Some(_) => "keeps its last known addresses",
            };
            name.service().is_none().then(|| format!("backend {name} {effect}: {error}"))
        });
        failures.collect()
    }

    /// The known addresses of the host name `endpoint`.
    pub(in crate::upstream) fn addresses(&self, endpoint: &Endpoint) -> Vec<SocketAddr> {
        let records = self.lookup(endpoint).into_iter().flat_map(|report| &report.backends);
        records.filter_map(|record| record.address.literal()).collect()
    }

    fn targets(&self, plan: &BackendPlan) -> Vec<Target> {
        if let Some(address) = plan.address.fixed_address() {
            return vec![Target::new(plan, address)];
        }
        if plan.address.srv_name().is_some() {
            return Target::from_srv(plan, self.srv_records(&plan.address));
        }
        if plan.address.service().is_some() {
            return Target::from_instances(plan, self.instances(&plan.address));
        }
        let addresses = self.addresses(&plan.address).into_iter();
        addresses.map(|address| Target::new(plan, BackendSocket::Tcp(address))).collect()
    }

    /// Every listed backend in order, with the addresses that it serves.
    ///
    /// An address is assigned to one entry only: the first with the lowest rank. Among equal ranks,
    /// a host name or IP address that is the current `owner` keeps it, so that a DNS update cannot
    /// change the name or weight of another backend. Services often overlap by design, so their
    /// settings must not depend on the order of the responses. A tagged service takes precedence,
    /// or else the untagged service would hide all of its instances.
    ///
    /// A `drained` DNS name yields an address to an undrained entry with no more addresses than
    /// its own, because the name then points to another backend. A longer list is a group that
    /// contains the drained backend. This ignores `owner`, which a new process does not know.
    pub(in crate::upstream) fn merge<'a>(
        &self,
        drained: &HashSet<Endpoint>,
        owner: impl Fn(&BackendSocket) -> Option<&'a Endpoint>,
    ) -> (Vec<(BackendPlan, Vec<Target>)>, Aliases) {
        let with_targets = |plan: &BackendPlan| (plan.clone(), self.targets(plan));
        let mut merged: Vec<_> = self.listed().into_iter().map(with_targets).collect();
        // Strictly ascending addresses, as in a single service, have no duplicates.
        let all_targets = merged.iter().flat_map(|(_, targets)| targets);
        if all_targets.is_sorted_by(|left, right| left.address < right.address) {
            return (merged, Aliases::new());
        }
        // Large lists arrive sorted, so sorting finds duplicates faster than hashing would.
        let mut claims = Vec::new();
        for (index, (_, targets)) in merged.iter().enumerate() {
            let numbered = targets.iter().enumerate();
            claims.extend(numbered.map(|(offset, target)| (&target.address, (index, offset))));
        }
        claims.sort();
        let (mut duplicates, mut aliases) = (HashSet::new(), Aliases::new());
        for claims in claims.chunk_by(|a, b| a.0 == b.0).filter(|claims| claims.len() > 1) {
            let address = claims[0].0;
            let positions = || claims.iter().map(|(_, position)| *position);
            let incumbent = owner(address).filter(|name| name.service().is_none());
            let takes_over = |from: usize, to: usize| {
                let (name, other) = (&merged[from].0.address, &merged[to].0.address);
                name.service().is_none()
                    && name.fixed_address().is_none()
                    && name != other
                    && !drained.contains(other)
                    && merged[to].1.len() <= merged[from].1.len()
            };
            let winner = positions().min_by_key(|&(index, offset)| {
                let (plan, targets) = &merged[index];
                let has_tag =
                    matches!(plan.address.service(), Some(Service::Consul { tag: Some(_), .. }));
                let yields = drained.contains(&plan.address)
                    && positions().any(|(other, _)| takes_over(index, other));
                // The smallest key wins, and `false` sorts before `true`.
                (yields, targets[offset].rank, incumbent != Some(&plan.address), !has_tag)
            });
            let others = || positions().filter(|position| Some(*position) != winner);
            duplicates.extend(others());
            let rank = |(index, offset): (usize, usize)| merged[index].1[offset].rank;
            let alias = |position: (usize, usize)| {
                let name = merged[position.0].0.address.clone();
                let can_drain =
                    name.service().is_some() && winner.map(rank) == Some(rank(position));
                let takes_over = winner.is_some_and(|(index, _)| takes_over(index, position.0));
                Alias { name, can_drain, takes_over }
            };
            aliases.insert(address.clone(), others().map(alias).collect());
        }
        for (index, (_, targets)) in merged.iter_mut().enumerate() {
            let mut offsets = 0..;
            targets.retain(|_| offsets.next().is_some_and(|at| !duplicates.contains(&(index, at))));
        }
        (merged, aliases)
    }

    /// The listed host names, SRV names and services.
    pub(in crate::upstream) fn names(&self) -> Vec<Endpoint> {
        let endpoints = self.listed().into_iter().map(|plan| &plan.address);
        endpoints.filter(|name| name.fixed_address().is_none()).cloned().collect()
    }

    /// Drops the DNS results of all names except `names`.
    pub(in crate::upstream) fn retain_lookups(&mut self, names: &HashSet<Endpoint>) {
        self.0.retain(|source, _| !matches!(source, Source::Lookup(name) if !names.contains(name)));
    }

    /// The lists that a replacement pool starts with. Errors and empty lists are left out, so that
    /// a reload waits for a new lookup of each unresolved name.
    pub(in crate::upstream) fn inherited(&self) -> Sources {
        let non_empty = self.0.iter().filter(|(_, report)| {
            !report.backends.is_empty()
                || !report.srv_records.is_empty()
                || !report.instances.is_empty()
        });
        let copies = non_empty.map(|(source, report)| {
            (source.clone(), Box::new(Report { error: None, ..Report::clone(report) }))
        });
        Sources(copies.collect())
    }

    /// The backends that the configuration and the admin API list, before DNS resolution. If both
    /// list an endpoint, only the configuration's entry is returned.
    fn listed(&self) -> Vec<&BackendPlan> {
        let mut listed = Vec::new();
        let mut earlier: HashSet<&Endpoint> = HashSet::new();
        for source in [Source::Config, Source::Admin] {
            if let Some(report) = self.0.get(&source) {
                let backends = &report.backends;
                listed.extend(backends.iter().filter(|plan| !earlier.contains(&plan.address)));
                earlier.extend(backends.iter().map(|plan| &plan.address));
            }
        }
        listed
    }

    /// The latest DNS result for `name`, or `None` if its first lookup has not finished.
    fn lookup(&self, name: &Endpoint) -> Option<&Report> {
        self.0.get(&Source::Lookup(name.clone())).map(Box::as_ref)
    }
}
