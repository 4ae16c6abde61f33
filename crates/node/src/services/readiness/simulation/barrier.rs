//! Runs the startup barrier of each host, and checks the states that it reports.

use std::time::Duration;

use rand::RngExt as _;

use super::host::HOSTS;
use super::world::{Checked, World};
use crate::barrier::search::{Absence, DEADLINE, Request, Response};

impl World {
    /// A topic may settle only with the revocations of a settled host, or of all hosts that have
    /// been running since this one started.
    pub(super) fn step_barrier(&mut self, index: usize) -> Checked {
        let (now, members) = (self.clock.now, self.hosts[index].members());
        let barrier = &mut self.hosts[index].process_mut().barrier;
        let was_settled = barrier.search.lowest().is_settled();
        let due = Vec::from_iter(barrier.requests.extract_if(.., |(due, _)| now >= *due));
        let responses =
            due.into_iter().map(|(_, request)| Some((request, self.serve(index, request))));
        for response in Vec::from_iter(responses).into_iter().chain([None]) {
            let barrier = &mut self.hosts[index].process_mut().barrier;
            for request in barrier.search.step(&members, response, now, &mut self.barrier_rng) {
                let delay = Duration::from_millis(self.barrier_rng.random_range(0..400));
                barrier.requests.push((now + delay, request));
            }
        }
        let process = self.hosts[index].process();
        let barrier = &process.barrier;
        if now >= process.started + DEADLINE && !barrier.search.is_over(now) {
            return Err(format!("host {index} keeps its listeners closed after the deadline"));
        }
        let is_missed = |peer: &usize| {
            self.hosts[*peer].process().started <= process.started
                && !barrier.sources.contains(peer)
        };
        let has_settled = !was_settled && barrier.search.lowest().is_settled();
        match self.running().into_iter().find(is_missed) {
            Some(peer) if has_settled && !barrier.has_settled_source => {
                Err(format!("host {index} settles without the revocations of host {peer}"))
            }
            _ => Ok(()),
        }
    }

    fn serve(&mut self, index: usize, request: Request) -> Response {
        let id = match request {
            Request::Probe(id) | Request::Fetch(id, ..) => id,
            Request::CheckAbsent(_) => return Response::Absent(self.absence(index)),
        };
        let peer = self.hosts.iter().find(|host| host.disk.id == id);
        let Some(peer) = peer.filter(|peer| self.can_talk(index, peer.index)) else {
            return Response::Unreachable;
        };
        let remote = &peer.process().barrier;
        if matches!(request, Request::Probe(_)) {
            return Response::States(remote.search.states(self.clock.now));
        }
        let (sources, is_settled) = (remote.sources.clone(), remote.search.lowest().is_settled());
        let local = &mut self.hosts[index].process_mut().barrier;
        local.sources.extend(sources);
        local.has_settled_source |= is_settled;
        Response::Fetched
    }

    /// A stopped host refuses connections from its own segment.
    fn absence(&self, index: usize) -> Absence {
        let members = self.peers(index);
        let mut absent = (0..HOSTS).filter(|peer| *peer != index && !members.contains(peer));
        let refuses = |peer: usize| {
            let peer = &self.hosts[peer];
            peer.process.is_none() && peer.segment == self.hosts[index].segment
        };
        if absent.all(refuses) { Absence::Stopped } else { Absence::MayRun }
    }
}
