//! The list of gossip protocols, and the code that calls them.

use std::time::Instant;

use tidegate_limits::CapKey;

use super::{GossipMachine, MachineDeps, Setup};
use crate::backends::{circuits, loads, verdicts};
use crate::cache::{addresses, purges};
use crate::limits::requests::RequestId;
use crate::membership::identity::Identity;
use crate::protocol::{Context, Datagram, LocalNode, MemberEvent, Outbox, Protocol, Received};
use crate::wire::Reason;
use crate::wire::records::Record;
use crate::{bandwidth, floating_ips, overrides, permits, tickets};

macro_rules! protocols {
    ($($field:ident: $protocol:ty,)+) => {
        /// The state of every protocol.
        pub(super) struct Protocols {
            $(pub(super) $field: $protocol,)+
        }

        impl Protocols {
            const COUNT: usize = [$(stringify!($field)),+].len();

            pub(super) fn new(setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
                Protocols { $($field: <$protocol>::new(setup, deps, now),)+ }
            }

            fn all(&mut self) -> [&mut dyn Protocol; Protocols::COUNT] {
                [$(&mut self.$field),+]
            }
        }
    };
}

// Protocols run in this order, so the last one is the first to run out of traffic budget.
protocols! {
    floating_ips: floating_ips::FloatingIpProtocol,
    bandwidth: bandwidth::BandwidthProtocol,
    permits: permits::PermitProtocol,
    verdicts: verdicts::VerdictProtocol,
    circuits: circuits::CircuitProtocol,
    overrides: overrides::OverrideProtocol,
    tickets: tickets::TicketProtocol,
    purges: purges::PurgeProtocol,
    cache_addresses: addresses::CacheAddressProtocol,
    loads: loads::LoadProtocol,
}

impl GossipMachine {
    /// Passes a member's record to the protocol that recognizes it.
    pub(super) fn dispatch(
        &mut self,
        now: Instant,
        from: Identity,
        record: &Record,
    ) -> Result<(), Reason> {
        self.with_protocols(now, |protocols, cx| {
            for protocol in protocols.all() {
                match protocol.receive(cx, from, record) {
                    Received::Handled => return Ok(()),
                    Received::Rejected(reason) => return Err(reason),
                    Received::Unrecognized => {}
                }
            }
            // The record is well formed, but is not valid in a datagram of this kind.
            Err(Reason::Undecodable)
        })
    }

    pub(super) fn notify_protocols(&mut self, now: Instant, event: MemberEvent<'_>) {
        self.for_each_protocol(now, |protocol, cx| protocol.on_member_event(cx, event));
    }

    /// Polls every protocol, and records their earliest deadline.
    pub(super) fn poll_protocols(&mut self, now: Instant) {
        let mut earliest = None;
        self.for_each_protocol(now, |protocol, cx| {
            earliest = protocol.poll(cx).into_iter().chain(earliest).min();
        });
        self.schedule.protocol_deadline = earliest;
    }

    /// Starts a worker's request for permits.
    pub(super) fn request_permits(&mut self, now: Instant, id: RequestId, key: CapKey, cap: u32) {
        self.with_protocols(now, |protocols, cx| {
            protocols.permits.request_permit(cx, id, key, cap)
        });
    }

    /// Calls `call` for each protocol. Each one sees the budget that the previous ones left.
    pub(super) fn for_each_protocol(
        &mut self,
        now: Instant,
        mut call: impl FnMut(&mut dyn Protocol, &mut Context<'_>),
    ) {
        for index in 0..Protocols::COUNT {
            self.with_protocols(now, |protocols, cx| call(protocols.all()[index], cx));
        }
    }

    /// Calls `call` with a context, then sends the datagrams that it queued.
    fn with_protocols<T>(
        &mut self,
        now: Instant,
        call: impl FnOnce(&mut Protocols, &mut Context<'_>) -> T,
    ) -> T {
        let mut cx = Context {
            now,
            unix_ms: self.unix_ms(now),
            local: self.local_node(),
            pace: self.pace(),
            members: &self.roster,
            ownership: &mut self.ownership,
            requests: &mut self.requests,
            rng: &mut self.rng,
            sessions: self.datagrams.sessions.as_ref(),
            outbox: Outbox {
                datagrams: Vec::new(),
                outputs: &mut self.outputs,
                budget: &mut self.datagrams.send_budget,
                traffic: &mut self.datagrams.traffic,
            },
        };
        let result = call(&mut self.protocols, &mut cx);
        let datagrams = cx.outbox.datagrams;
        for Datagram { kind, to, payload, priority } in datagrams {
            for peer in to {
                self.send(now, kind, peer, &payload, priority);
            }
        }
        result
    }

    /// Returns the summary of this node's state that the gossip protocols can read.
    pub(super) fn local_node(&self) -> LocalNode {
        LocalNode {
            actor: self.setup.actor,
            address: self.driver.identity().address,
            is_leaving: self.is_leaving(),
            has_left: self.has_left(),
            plaintext: self.datagrams.uses_plaintext(),
            degraded: self.driver.health.is_degraded(),
            impaired: self.is_impaired(),
            cluster_size: self.cluster_size.alive,
        }
    }
}
