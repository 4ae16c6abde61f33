//! Connects to a backend on the port that the client used.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::{ClientAddr, time};

use super::Dialed;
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
        let params = SelectionParams { filter, ..self.selection_params(client) };
        let mut selection = self.select(params, wait_context)?;
        let mut connect = Duration::ZERO;
        loop {
            let lease = selection.next_attempt().await?;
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
}
