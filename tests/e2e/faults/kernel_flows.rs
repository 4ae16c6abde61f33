//! A fixed schedule in which the connections of a kernel rule survive each failure of the node
//! that carries them.

use std::thread;
use std::time::{Duration, Instant};

use crate::floating_ips::site::V4;
use crate::harness::report;
use crate::kernel::applications::Applications;
use crate::kernel::crowd::Crowd;
use crate::kernel::failure::Failure;
use crate::kernel::lab::{Lab, address};
use crate::kernel::two_networks;

const CONNECTIONS: usize = 1_000;
const MAX_PAUSE: Duration = Duration::from_millis(1_500);
/// The time between the two failures of a round.
const SECOND_FAILURE_DELAY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// All hosts share one network, and the backends see the floating IP as the source.
    OneNetwork,
    /// The backends see the client's address, and reply through a gateway that is in a group with
    /// the floating IP. The client and the backends have stateful firewalls.
    TwoNetworks,
}

/// Each failure hits the current holder. A round starts when both standbys are up to date.
#[derive(Clone, Copy, Debug)]
enum Round {
    Single(Failure),
    /// The first node returns before the second failure, and may be the next holder.
    Consecutive(Failure, Failure),
    /// The first node stays away, so only one node remains.
    Overlapping(Failure, Failure),
}

const ROUNDS: [Round; 7] = [
    Round::Single(Failure::Kill),
    Round::Single(Failure::LinkLoss),
    Round::Single(Failure::Move),
    Round::Single(Failure::Stop),
    Round::Single(Failure::Upgrade),
    // The process that the upgrade started must have copied the flows that it adopted.
    Round::Overlapping(Failure::Kill, Failure::LinkLoss),
    Round::Consecutive(Failure::LinkLoss, Failure::Kill),
];

pub(super) fn run(layout: Layout) {
    let mut run = Run::start(layout);
    let mut rounds = ROUNDS.to_vec();
    if layout == Layout::TwoNetworks {
        rounds.push(Round::Single(Failure::BackendLinkLoss));
    }
    for round in rounds {
        run.wait_for_standbys();
        let second_failure_at = Instant::now() + SECOND_FAILURE_DELAY;
        let wait = || thread::sleep(second_failure_at.saturating_duration_since(Instant::now()));
        match round {
            Round::Single(failure) => run.fail_and_repair(failure),
            Round::Consecutive(first, second) => {
                run.fail_and_repair(first);
                wait();
                run.fail_and_repair(second);
            }
            Round::Overlapping(first, second) => {
                let absent = run.fail(first);
                wait();
                run.fail_and_repair(second);
                first.repair(&mut run.lab, absent);
            }
        }
    }
    run.wait_for_standbys();
    run.check("the last node has returned");
}

struct Run {
    crowd: Crowd,
    applications: Applications,
    lab: Lab,
    layout: Layout,
}

impl Run {
    fn start(layout: Layout) -> Run {
        let mut lab = match layout {
            Layout::OneNetwork => Lab::ethernet(3),
            Layout::TwoNetworks => two_networks::lab(3, "group: db"),
        };
        let target = address(V4, 5000);
        let mut applications = Applications::start(&lab);
        let mut rules = [applications.rules(), vec![lab.rule("crowd", target, "")]].concat();
        if layout == Layout::TwoNetworks {
            rules.iter_mut().for_each(|rule| *rule = two_networks::preserving(rule));
        }
        lab.start_floating(&rules);
        applications.connect(&lab);
        let crowd = Crowd::open(&lab.client.host(), target, CONNECTIONS);
        // Pauses from the time when the connections were being opened belong to no failure.
        assert_eq!(crowd.check().broken, 0);
        Run { crowd, applications, lab, layout }
    }

    fn wait_for_standbys(&self) {
        self.lab.wait_settled();
        self.lab.wait_copied(self.holder(), V4, CONNECTIONS + Applications::SESSIONS);
    }

    /// Injects `failure` on the holder, checks the connections, and returns the failed node.
    fn fail(&mut self, failure: Failure) -> usize {
        let holder = self.holder();
        failure.inject(&mut self.lab, holder);
        self.check(&format!("{failure:?} on n{holder}"));
        holder
    }

    fn fail_and_repair(&mut self, failure: Failure) {
        let failed = self.fail(failure);
        failure.repair(&mut self.lab, failed);
    }

    /// Checks that no connection has broken or paused for long since the previous check, and that
    /// the holder counts each of them.
    fn check(&mut self, event: &str) {
        let outcome = self.crowd.check();
        report(&format!("{event}: {outcome:?}"));
        assert_eq!(outcome.broken, 0, "{event}");
        assert!(outcome.longest_pause < MAX_PAUSE, "{event}: {outcome:?}");
        self.applications.assert_alive();
        self.lab.wait_active(self.holder(), "crowd", CONNECTIONS as u64);
    }

    fn holder(&self) -> usize {
        match self.layout {
            Layout::OneNetwork => self.lab.wait_holder(V4, |_| true),
            Layout::TwoNetworks => two_networks::wait_united(&self.lab),
        }
    }
}
