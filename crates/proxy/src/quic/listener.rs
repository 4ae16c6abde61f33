//! The node's handle to the endpoints of one listen address.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use tidegate_base::common::ListenAddr;
use tidegate_net::datagram::steer_by_connection_id;

use super::LOG_TARGET;
use super::endpoint::{Endpoint, QuicSockets};
use super::receiver::Receiver;
use super::router::QuicRouter;
use crate::listener::context::ListenerContext;
use crate::worker::context::WorkerContext;

/// A QUIC listener. It keeps running when this handle is dropped.
#[derive(Debug)]
pub struct QuicListener<G> {
    group: Weak<G>,
    endpoints: Vec<Weak<Endpoint>>,
}

impl<G: QuicSockets> QuicListener<G> {
    /// Pairs the sockets of `group` with `workers`, and returns the task that each worker must run.
    pub(crate) fn new(
        address: ListenAddr,
        group: &Arc<G>,
        router: &Arc<QuicRouter>,
        workers: impl Iterator<Item = Arc<WorkerContext>>,
    ) -> io::Result<(Self, Vec<Receiver>)> {
        if let Some(member) = group.sockets().first()
            && let Err(error) = steer_by_connection_id(member, group.sockets().len())
        {
            tracing::info!(target: LOG_TARGET, %address, %error, "the kernel cannot steer QUIC packets; workers will forward them");
        }
        let mut receivers = Vec::new();
        for (index, (socket, worker)) in group.sockets().iter().zip(workers).enumerate() {
            let (number, inbox) = router.register(address)?;
            let context = Arc::new(ListenerContext::new(worker, address));
            let endpoint = Endpoint::new(
                number,
                context,
                Arc::clone(router),
                (Arc::<G>::clone(group) as _, index),
            )?;
            receivers.push(Receiver {
                endpoint: Arc::new(endpoint),
                socket: socket.try_clone()?,
                inbox,
            });
        }
        let endpoints = receivers.iter().map(|task| Arc::downgrade(&task.endpoint)).collect();
        Ok((QuicListener { group: Arc::downgrade(group), endpoints }, receivers))
    }

    /// The sockets, or `None` if they have been closed.
    pub fn group(&self) -> Option<Arc<G>> {
        self.group.upgrade()
    }

    /// Refuses new connections and drains the open ones. The sockets close after the last connection,
    /// including those of old processes.
    pub fn close(&self) {
        for endpoint in self.endpoints.iter().filter_map(Weak::upgrade) {
            endpoint.is_closed.store(true, Relaxed);
            endpoint.receiver.wake();
            endpoint.context.worker.registry.wake_all();
        }
    }

    /// Stops reading the sockets, and drains the open connections. The listener that takes over the
    /// sockets forwards their datagrams.
    pub fn hand_over(&self) {
        for endpoint in self.endpoints.iter().filter_map(Weak::upgrade) {
            endpoint.is_handed_over.store(true, Relaxed);
        }
        self.close();
    }
}
