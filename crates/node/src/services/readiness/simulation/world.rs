//! Models the network, gossip and replication between the hosts, and checks the invariants.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::time;

use super::host::{Clock, Disk, GossipKey, HOSTS, History, Host, address};
use crate::admission::{Evidence, SeedCheck};
use crate::services::readiness::key_evidence::KeySource;
use crate::services::readiness::machine::{FirstChange, Obstacle};
use crate::services::readiness::seed_reports::Need;
use crate::services::readiness::survey::ClusterView;

const TICK_MS: u64 = 100;

/// The text of a broken invariant.
pub(super) type Checked = Result<(), String>;

pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    pub(super) clock: Clock,
    pub(super) rng: StdRng,
    /// A separate generator, so that the barrier does not change the schedule of the faults.
    pub(super) barrier_rng: StdRng,
    /// The kinds of obstacles that have occurred.
    pub(super) seen: BTreeSet<String>,
    last_id: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let host = |index| Host {
            index,
            key: GossipKey::default(),
            key_source: KeySource::File,
            segment: 0,
            has_dns: true,
            disk: Disk::empty(index as u64),
            process: None,
        };
        World {
            hosts: (0..HOSTS).map(host).collect(),
            clock: Clock { now: time::now(), unix_ms: 1_000_000 },
            rng: StdRng::seed_from_u64(seed),
            barrier_rng: StdRng::seed_from_u64(!seed),
            seen: BTreeSet::new(),
            last_id: HOSTS as u64,
        }
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn restart(&mut self, index: usize) {
        self.stop(index);
        let seeds = Vec::from_iter((0..HOSTS).filter_map(|seed| self.inspect(index, seed)));
        let spare = Disk::empty(self.new_id());
        self.hosts[index].start(self.clock, &seeds, spare);
    }

    pub(super) fn stop(&mut self, index: usize) {
        self.hosts[index].process = None;
        self.drop_broken_links();
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..HOSTS).filter(|index| self.hosts[*index].process.is_some()).collect()
    }

    pub(super) fn peers(&self, index: usize) -> Vec<usize> {
        let peers = self.hosts[index].process.iter().flat_map(|process| &process.peers);
        peers.map(|(peer, _)| *peer).collect()
    }

    pub(super) fn obstacles(&self, index: usize) -> Vec<Obstacle> {
        let host = &self.hosts[index];
        host.process().machine.obstacles(&host.facts(self.clock.now))
    }

    /// Commits a first revision and a first API key on the running host `index`.
    pub(super) fn found_cluster(&mut self, index: usize) -> Checked {
        let history = History { revision: self.new_id(), restore: 0 };
        let disk = &mut self.hosts[index].disk;
        (disk.history, disk.has_api_keys) = (Some(history), true);
        self.spread_revisions()
    }

    pub(super) fn tick(&mut self) -> Checked {
        self.clock.now += Duration::from_millis(TICK_MS);
        self.clock.unix_ms += TICK_MS;
        self.drop_broken_links();
        let empty =
            Vec::from_iter((0..HOSTS).filter(|index| !self.hosts[*index].disk.has_api_keys));
        for index in self.running() {
            self.hosts[index].process_mut().empty_hosts.extend(&empty);
            let peer = self.rng.random_range(0..HOSTS);
            if self.rng.random_bool(0.3) {
                self.contact(index, peer)?;
            }
            if self.rng.random_bool(0.1) {
                self.do_background_work(index);
            }
            self.step_survey(index);
            self.step_barrier(index)?;
            self.check_readiness(index)?;
        }
        Ok(())
    }

    pub(super) fn can_reach(&self, from: usize, to: usize) -> bool {
        let (from, to) = (&self.hosts[from], &self.hosts[to]);
        from.index != to.index && to.process.is_some() && from.segment == to.segment
    }

    pub(super) fn can_talk(&self, from: usize, to: usize) -> bool {
        self.can_reach(from, to) && self.hosts[from].key == self.hosts[to].key
    }

    fn drop_broken_links(&mut self) {
        for index in self.running() {
            let kept = Vec::from_iter((0..HOSTS).filter(|peer| self.can_talk(index, *peer)));
            self.hosts[index].process_mut().peers.retain(|(peer, _)| kept.contains(peer));
        }
    }

    /// Sends a request to join from `a` to `b`.
    fn contact(&mut self, a: usize, b: usize) -> Checked {
        if !self.can_reach(a, b) || self.peers(a).contains(&b) {
            return Ok(());
        }
        if !self.can_talk(a, b) {
            self.hosts[b].process_mut().undecryptable += 1;
            return Ok(());
        }
        let trusts = [(a, b), (b, a)].map(|(own, peer)| {
            let record = self.hosts[own].process().ownership.record();
            record.trusted_nodes().contains(&self.hosts[peer].disk.id)
        });
        let admits = if trusts == [true; 2] {
            trusts
        } else if self.rng.random_bool(0.1) {
            // The queries for evidence time out.
            [(a, b), (b, a)].map(|(own, peer)| {
                let (host, id) = (&self.hosts[own], self.hosts[peer].disk.id);
                let local = host.local_node(self.clock);
                local.objection_to_silence(&host.evidence(self.clock), id, true).is_none()
            })
        } else {
            self.exchange_evidence(a, b)
        };
        if (trusts[0] || admits[0]) && (trusts[1] || admits[1]) {
            for (own, peer) in [(a, b), (b, a)] {
                let id = self.hosts[peer].disk.id;
                self.hosts[own].process_mut().peers.insert((peer, id));
                self.hosts[own].save_record();
            }
        }
        self.spread_revisions()
    }

    /// Returns whether `a` admits `b`, and whether `b` admits `a`.
    fn exchange_evidence(&mut self, a: usize, b: usize) -> [bool; 2] {
        let (of_a, of_b) = (self.hosts[a].evidence(self.clock), self.hosts[b].evidence(self.clock));
        [(a, &of_a, b, &of_b), (b, &of_b, a, &of_a)].map(|(index, own, peer, evidence)| {
            if let Some(check) = SeedCheck::new(own, address(peer), evidence)
                && self.excludes(index, check)
            {
                return false;
            }
            let local = self.hosts[index].local_node(self.clock);
            let ownership = &mut self.hosts[index].process_mut().ownership;
            let is_admitted = ownership.evaluate(&local, own, address(peer), evidence).is_ok();
            self.hosts[index].save_record();
            is_admitted
        })
    }

    fn excludes(&self, index: usize, mut check: SeedCheck<'_>) -> bool {
        for seed in check.select((0..HOSTS).map(address).collect()) {
            let response = self.inspect(index, self.host_at(seed).index);
            if response.is_some_and(|seed| check.record(&seed, self.clock.unix_ms)) {
                break;
            }
        }
        check.excludes_peer()
    }

    /// The evidence that the host `index` receives from its `seed`.
    fn inspect(&self, index: usize, seed: usize) -> Option<Evidence> {
        let is_reachable = self.hosts[index].has_dns && self.can_talk(index, seed);
        is_reachable.then(|| self.hosts[seed].evidence(self.clock))
    }

    /// Empty members store their cluster's revision immediately, and activate it later.
    fn spread_revisions(&mut self) -> Checked {
        for index in self.running() {
            let Some(history) = self.hosts[index].disk.history else { continue };
            for peer in self.peers(index) {
                match self.hosts[peer].disk.history {
                    Some(other) if other == history => {}
                    Some(_) => return Err(format!("hosts {index} and {peer} merge two clusters")),
                    None => {
                        // This passes the origin of a restore on.
                        self.exchange_evidence(index, peer);
                        self.hosts[peer].disk.history = Some(history);
                        return self.spread_revisions();
                    }
                }
            }
        }
        Ok(())
    }

    fn do_background_work(&mut self, index: usize) {
        let (peers, clock) = (self.peers(index), self.clock);
        let has_api_keys = peers.iter().any(|peer| self.hosts[*peer].disk.has_api_keys);
        let consulted = peers.first().map(|peer| self.hosts[*peer].evidence(clock));
        let host = &mut self.hosts[index];
        let (local, has_revision) = (host.local_node(clock), host.disk.history.is_some());
        host.disk.has_api_keys |= has_api_keys && host.process().has_rules;
        let process = host.process_mut();
        process.has_rules = has_revision;
        if let Some(member) = consulted
            && process.ownership.replaced_by().is_some()
        {
            process.ownership.consult(&local, &member);
        }
        process.ownership.verify(&local);
        host.save_record();
    }

    fn step_survey(&mut self, index: usize) {
        let now = self.clock.now;
        let process = self.hosts[index].process_mut();
        let due = process.requests.iter().position(|(due, _)| now >= *due);
        let request = due.map(|position| process.requests.remove(position).1);
        if request.is_none() && now < process.next_step {
            return;
        }
        let response = request.map(|request| self.respond(index, request));
        let host = &mut self.hosts[index];
        let (facts, members) = (host.facts(now), host.members());
        let process = host.process_mut();
        let undecryptable = process.undecryptable;
        let view = ClusterView {
            peers: &[],
            initial_peers: &[],
            address: address(index),
            members: &members,
            slowdown: 1,
            count_undecryptable: &|| undecryptable,
            is_confirmed_empty: false,
            is_forgotten: &|_| false,
        };
        let rng = &mut self.rng;
        for request in process.survey.step(&mut process.machine, &facts, &view, response, rng) {
            let max_delay_ms = if rng.random_bool(0.1) { 5000 } else { 200 };
            let delay = Duration::from_millis(rng.random_range(0..max_delay_ms));
            process.requests.push((now + delay, request));
        }
        process.next_step =
            process.survey.next_step(&facts, 1).unwrap_or(now + Duration::from_secs(1));
    }

    /// Ends the host's wait if that is due. A node may act as if the cluster were new only if every
    /// host has been empty.
    fn check_readiness(&mut self, index: usize) -> Checked {
        let host = &mut self.hosts[index];
        let (facts, process) = (host.facts(self.clock.now), host.process());
        let may_be_new = process.empty_hosts.len() == HOSTS;
        let has_state = process.has_rules && host.disk.has_api_keys;
        if facts.need.is_some() && !may_be_new {
            let change = process.machine.first_change(Need::Credentials, &facts);
            let is_rejected = matches!(change, FirstChange::Rejected(_));
            let apply = process.machine.first_change(Need::Rules, &facts);
            if !is_rejected || !facts.has_rules && apply != change {
                return Err(format!("host {index} accepts a first change: {change:?}, {apply:?}"));
            }
        }
        if process.machine.may_end_wait(&facts) {
            (host.disk.is_waiting, host.disk.has_found_no_state) =
                (false, !has_state && may_be_new);
        }
        let may_serve = has_state || host.disk.has_found_no_state;
        let obstacles = self.obstacles(index);
        if obstacles.is_empty() && !may_serve {
            return Err(format!("host {index} is ready without the cluster's rules or API keys"));
        }
        for obstacle in obstacles {
            self.seen.extend(format!("{obstacle:?}").split('(').next().map(str::to_owned));
        }
        Ok(())
    }
}
