//! The sockets and state that a new process receives before it loads its configuration.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::version::version;
use tidegate_cluster::InheritedIdentity;
use tidegate_cluster::overrides::Overrides;
use tidegate_config::Plan;
use tidegate_net::datagram::socket_limit;
use tidegate_net::descriptors::grow_descriptor_table;
use tidegate_net::socket_registry::{SocketGroup, SocketRegistry};
use tidegate_net::tls::TicketKeys;
use tidegate_proxy::upstream::{Carryover, SharedCarryover};

use super::launch::startup_path;
use super::link::{Incoming, Link, Requests, Responder};
use super::protocol::{HelloReply, Offer, PROTOCOL_VERSION, Request};
use super::state;
use crate::admin::servers::GeneratedToken;
use crate::admission::OwnerRecord;
use crate::change::usage_ids::PreviousUsage;

pub(super) const PREDECESSOR_GONE: &str = "the running process canceled the upgrade";

/// The connection to the running process, and the state that it has offered.
pub(crate) struct Takeover {
    pub(super) link: Arc<Link>,
    pub(super) requests: Mutex<Option<Requests>>,
    /// The request that this process is working on.
    pub(super) pending: Mutex<Option<Responder>>,
    pub(super) offer: Box<Offer>,
    sockets: SocketRegistry,
    state_lock: Mutex<Option<File>>,
    pub(super) previous_version: Mutex<String>,
}

impl Takeover {
    /// The admin token that the running process has generated, if any.
    pub(crate) fn admin_token(&self) -> Option<GeneratedToken> {
        self.offer.admin_token.clone()
    }

    /// The state directory of the running process, if that is a default directory.
    pub(crate) fn default_state_dir(&self) -> Option<&Path> {
        self.offer.default_state_dir.as_deref()
    }

    /// Receives the offer of the running process over `socket`.
    pub(crate) async fn accept(socket: OwnedFd) -> Result<Arc<Takeover>, String> {
        let (link, mut requests) = Link::open(socket).map_err(|error| error.to_string())?;
        let Incoming { request, responder, .. } = requests.recv().await.ok_or(PREDECESSOR_GONE)?;
        if !matches!(request, Request::Hello { protocol: PROTOCOL_VERSION }) {
            let reason =
                "the running version uses another upgrade protocol; restart the node instead";
            responder.fail(reason.to_owned()).await;
            return Err(reason.to_owned());
        }
        responder.reply(HelloReply { version: version().to_owned() }).await;
        let Some(Incoming { request: Request::Prepare(offer), attachments, responder }) =
            requests.recv().await
        else {
            return Err(PREDECESSOR_GONE.to_owned());
        };
        if !offer.udp_listeners.is_empty() {
            // Datagrams wait while the sockets of their flows arrive. A failure only prolongs that.
            let _ = grow_descriptor_table(2 * socket_limit());
        }
        let mut descriptors = attachments.descriptors.into_iter();
        let groups = offer.sockets.iter().map(|&(description, count)| SocketGroup {
            description,
            sockets: descriptors.by_ref().take(count).collect(),
        });
        let sockets = SocketRegistry::with_inherited(groups.collect());
        let state_lock = descriptors.next().map(File::from);
        Ok(Arc::new(Takeover {
            link,
            requests: Mutex::new(Some(requests)),
            pending: Mutex::new(Some(responder)),
            offer,
            sockets,
            state_lock: Mutex::new(state_lock),
            previous_version: Mutex::default(),
        }))
    }

    /// The binary to start at the next upgrade.
    pub(crate) fn binary(takeover: Option<&Takeover>) -> io::Result<PathBuf> {
        takeover.map_or_else(startup_path, |takeover| Ok(takeover.offer.binary.clone()))
    }

    /// The cluster that the state of the running process belongs to.
    pub(crate) fn owner_record(&self) -> Option<OwnerRecord> {
        self.offer.owner.clone()
    }

    /// Duplicates the lock of the running process's state directory, if it has one.
    pub(crate) fn duplicate_lock(&self) -> Option<File> {
        self.state_lock.lock().as_ref()?.try_clone().ok()
    }

    /// How the running process counts the usage of its rate limits. Returns `None` if `plan` moves
    /// the node to a cluster with another label, whose salt that usage must not replace.
    pub(crate) fn usage(&self, plan: &Plan) -> Option<PreviousUsage> {
        let label = plan.cluster.as_ref().map(|cluster| cluster.label.as_str());
        if self.offer.limits.label().zip(label).is_some_and(|(old, new)| old != new) {
            return None;
        }
        Some(PreviousUsage::Known(self.offer.usage_ids.clone()))
    }

    /// A registry with the sockets of the running process.
    pub(crate) fn sockets(&self) -> SocketRegistry {
        self.sockets.clone()
    }

    /// The addresses, health and learned limits of the running process's backends.
    pub(crate) fn carryover(&self) -> SharedCarryover {
        Arc::new(Mutex::new(Carryover {
            lookups: self.offer.lookups.clone(),
            health: self.offer.health.clone(),
            adaptive_limits: self.offer.adaptive_limits.clone(),
        }))
    }

    /// Copies the overrides and ticket secrets of the running process, and returns its identity.
    pub(crate) fn inherit(
        &self,
        overrides: &Overrides,
        tickets: &TicketKeys,
    ) -> Result<InheritedIdentity, String> {
        state::import_state(&self.offer.overrides, overrides)?;
        state::import_tickets(&self.offer.tickets, tickets);
        Ok(InheritedIdentity {
            node: self.offer.node,
            address: self.offer.address,
            state_lock: self.state_lock.lock().take(),
        })
    }

    /// Reports to the running process why this process cannot take over.
    pub(crate) async fn fail(&self, reason: String) {
        let pending = self.pending.lock().take();
        if let Some(responder) = pending {
            responder.fail(reason).await;
        }
    }
}
