//! Relays bytes between a client and its backend until the session ends.

use std::sync::Arc;

use tidegate_limits::{ClientPacer, Permit};
use tidegate_net::{self as net, MaybeTlsStream, RelayEnd, RelayExtras, RelayOptions};

use super::Connected;
use super::session_watch::SessionWatch;
use crate::session_record::SessionRecord;
use crate::survey::live_connection::Activity;
use crate::upstream::CutReason;

/// The resources of a relay. They are kept in one struct because separately movable parts would
/// each need a drop flag in the future.
struct RelayState<'a> {
    client: MaybeTlsStream,
    upstream: MaybeTlsStream,
    session: SessionWatch<'a>,
    pacer: Option<Box<ClientPacer>>,
    permit: Option<Box<Permit>>,
}

impl RelayState<'_> {
    /// Closes both connections after the relay has ended with `end`, and returns the final result.
    async fn close(self, end: RelayEnd) -> RelayEnd {
        let RelayState { client, upstream, session, permit, .. } = self;
        // The client's descriptor closes first, and may be reused while the session is still open.
        if matches!(end, RelayEnd::Failed { side: net::Side::Client, .. }) {
            session.record.listener.worker.registry.forget_socket(session.record.registry_index);
        }
        net::close_both(end, (client, permit), (upstream, session.lease)).await
    }
}

impl Connected {
    /// Relays until the session ends. `Err` means that the backend's sessions were cut, and both
    /// connections are reset.
    pub(crate) fn relay(
        self,
        record: &SessionRecord,
    ) -> impl Future<Output = Result<RelayEnd, CutReason>> {
        let Connected { client, upstream, lacks_nodelay, lease, sample, pacer, _permit: permit } =
            self;
        let session = SessionWatch { record, lease, sample: sample.into() };
        let mut state = RelayState { client, upstream, session, pacer, permit };
        async move {
            // Borrow the whole struct. Otherwise the block captures only the fields that it uses,
            // and the permit is released before the relay starts.
            let borrowed = &mut state;
            let RelayState { client, upstream, session, pacer, .. } = borrowed;
            let session = &*session;
            let pacer = pacer.as_deref();
            let upload = pacer.and_then(|pacer| pacer.upload()).map(Arc::as_ref);
            let download = pacer.and_then(|pacer| pacer.download()).map(Arc::as_ref);
            let rule = &session.record.rule;
            let options = RelayOptions {
                idle_timeout: rule.plan.idle_timeout,
                keepalive: Some(&rule.pool.plan().tcp.keepalive),
                upload: [upload, session.lease.upload()],
                download: [download, session.lease.download()],
                one_task: true,
            };
            let extras = RelayExtras { sets_nodelay: lacks_nodelay, ..RelayExtras::default() };
            let end = match (client, upstream) {
                (MaybeTlsStream::Bare(client), MaybeTlsStream::Bare(upstream)) => {
                    net::relay_with_extras(client, upstream, options, extras, session).await
                }
                // Boxed, so that plaintext connections do not pay for the TLS relay's memory.
                (client, upstream) => {
                    Box::pin(net::relay_with_extras(client, upstream, options, extras, session))
                        .await
                }
            };
            let session = &state.session;
            // The relay also ends with `Idle` when the backend's sessions are closed by force.
            if let (RelayEnd::Idle, Some(reason)) = (&end, session.cut_reason()) {
                return Err(reason);
            }
            session.report_early_close(&end, &state.client);
            let record = session.record;
            Ok(match end {
                // The remaining side may need a long time to read what was already sent.
                RelayEnd::Failed { .. } => {
                    record.with_activity(Activity::Closing, Box::pin(state.close(end))).await
                }
                end => end,
            })
        }
    }
}
