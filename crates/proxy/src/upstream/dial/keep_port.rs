//! Connects to a backend on the port that the client used.
//!
//! A hash alone would separate an FTP client's data connections from its control connection when a
//! backend is drained, undrained or added. An open connection to the configured port therefore ties
//! its client to that backend, like a sticky cookie.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::balance::{HashBalanceFactor, Policy};
use tidegate_base::common::{ClientAddr, time};

use super::Dialed;
use crate::upstream::backend::Lease;
use crate::upstream::connect::{Connection, Preamble};
use crate::upstream::pool::Pool;
use crate::upstream::selection::subset::BackendFilter;
use crate::upstream::selection::{SelectionParams, WaitContext, WaitingDialError};

impl Pool {
    /// Like [`Pool::dial_waiting`], but connects to the port of `listener`, the local address of
    /// the client's connection. Only attempts on a backend's configured port affect its health.
    pub(crate) async fn dial_keeping_port<'a>(
        self: &'a Arc<Self>,
        listener: SocketAddr,
        client: ClientAddr,
        filter: Option<BackendFilter<'a>>,
        preamble: Preamble<'a>,
        wait_context: WaitContext<'a>,
    ) -> Result<Dialed, WaitingDialError> {
        let deadline = self.dial_deadline(&wait_context, time::now());
        // A configured load bound allows a client's connections to reach several backends.
        let ties_clients = self.plan().policy == Policy::ConsistentHash
            && self.plan().hash_factor == Some(HashBalanceFactor::UNBOUNDED);
        let tie =
            if ties_clients { self.inner().client_ties.lock().get(&client.ip()) } else { None };
        let params =
            SelectionParams { filter, sticky: tie.as_deref(), ..self.selection_params(client) };
        let mut selection = self.select(params, wait_context)?;
        let mut connect = Duration::ZERO;
        loop {
            let mut lease = selection.next_attempt().await?;
            let deadline = selection.extend_deadline(deadline);
            let is_configured_port = lease.address().tcp_or_unspecified().port() == listener.port();
            let result = if is_configured_port {
                self.connect(&lease, preamble.into(), deadline).await
            } else {
                self.connect_to_port_of(listener, lease.backend(), preamble, deadline).await
            };
            match result {
                Ok(Connection { stream, session, connect_time }) => {
                    if is_configured_port {
                        lease.report(Ok(()));
                        // A client whose backend is merely full still has its sessions there.
                        if ties_clients && !selection.is_sticky_overflow {
                            self.tie_client(client.ip(), &mut lease);
                        }
                    }
                    selection.report_connected();
                    connect += connect_time;
                    let (attempts, queued) =
                        (selection.failure_count() + 1, selection.queue_time());
                    return Ok(Dialed { stream, session, lease, attempts, queued, connect });
                }
                Err(error) => {
                    connect += error.connect_time();
                    selection.skip_backend(lease, error, connect, is_configured_port)?;
                }
            }
        }
    }

    /// Sends the further connections of `client` to the backend of `lease`, while that is held.
    fn tie_client(&self, client: IpAddr, lease: &mut Lease) {
        let mut ties = self.inner().client_ties.lock();
        let tie = match ties.get(&client) {
            Some(tie) if lease.is_for_backend(&tie) => tie,
            _ => Arc::new(lease.sticky_backend()),
        };
        ties.insert(client, &tie);
        drop(ties);
        lease.hold_tie(tie);
    }
}
