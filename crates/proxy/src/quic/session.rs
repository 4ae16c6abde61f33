//! The task of a QUIC connection: handshake, admission, HTTP/3 and close.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use quinn_proto::VarInt;
use tidegate_base::common::ClientAddr;
use tidegate_limits::Permit;

use super::connection::QuicConnection;
use super::driver::{Driver, H3_NO_ERROR};
use super::handshake;
use crate::http::{HttpRule, serve_http3};
use crate::listener::admission;
use crate::listener::client_checks::{AddressRole, check_address};
use crate::listener::context::HandshakeSlot;
use crate::outcome::{Outcome, Reason};
use crate::session_record::SessionRecord;
use crate::survey::live_connection::Activity;
use crate::worker::registry::CloseReason;

const H3_EXCESSIVE_LOAD: VarInt = VarInt::from_u32(0x107);
/// A descriptor that is never open. The buffers of the shared socket belong to no single connection.
const NO_KERNEL_BUFFERS: RawFd = RawFd::MAX;

/// Serves one connection, and logs it.
pub(super) fn serve(
    mut driver: Driver,
    mut record: SessionRecord,
    slot: HandshakeSlot,
    http: Arc<HttpRule>,
) -> impl Future<Output = ()> {
    let router = Arc::clone(&driver.endpoint.router);
    // An `async fn` would store its arguments twice.
    async move {
        let registry = &record.listener.worker.registry;
        let mut handle = registry.register_socket(record.client.ip(), NO_KERNEL_BUFFERS);
        handle.set_local_address(driver.local.ip());
        record.registry_index = handle.index();
        let outcome = {
            let (connection, memory) = (driver.connection.clone(), record.memory().clone());
            let steps = pin!(run(&connection, &mut record, slot, driver.local, http));
            let mut driven = pin!(driver.run(steps, memory));
            let abortable = pin!(poll_fn(|cx| match router.is_aborted() {
                true => Poll::Ready(Ok(Outcome::from(CloseReason::Shutdown))),
                false => driven.as_mut().poll(cx),
            }));
            match handle.run_until_closed(abortable).await {
                Ok(Ok(outcome) | Err(outcome)) => outcome,
                Err(reason) => Outcome::from(reason),
            }
        };
        // The process may exit as soon as the record is dropped, so the client is notified first.
        driver.close(match outcome.reason {
            Reason::ClientCap | Reason::RuleCap | Reason::MemoryCut => H3_EXCESSIVE_LOAD,
            _ => H3_NO_ERROR,
        });
        record.finish(outcome);
        drop((handle, record));
        if !router.is_aborted() {
            Box::pin(driver.linger()).await;
        }
    }
}

/// Runs the steps of a connection. `Err` means that the client was not admitted.
async fn run(
    connection: &QuicConnection,
    record: &mut SessionRecord,
    slot: HandshakeSlot,
    local: SocketAddr,
    http: Arc<HttpRule>,
) -> Result<Outcome, Outcome> {
    let info = Box::pin(handshake::complete(connection, record, &slot, local)).await?;
    let permit = admit(record, record.client.ip()).await?;
    drop(slot);
    record.serves_requests = true;
    let record = &*record;
    tokio::select! {
        biased;
        outcome = follow_migrations(connection, record, permit) => Err(outcome),
        outcome = serve_http3(connection, &info, record, http) => Ok(outcome),
        never = poll_fn(|_| report_current_address(connection, record)) => match never {},
    }
}

/// Replaces the original client address in the report that this poll has made to the admin API.
fn report_current_address(connection: &QuicConnection, record: &SessionRecord) -> Poll<Infallible> {
    if record.is_report_requested() {
        let client = ClientAddr(connection.0.lock().peer);
        record.listener.worker.registry.update_report(|report| {
            if let Some(live) = report {
                live.client = client;
            }
        });
    }
    Poll::Pending
}

/// Applies the current bans, access lists and connection limits to a validated address.
async fn admit(record: &SessionRecord, peer: IpAddr) -> Result<Option<Permit>, Outcome> {
    let rule = record.reloaded_rule(&record.rule).unwrap_or_else(|| Arc::clone(&record.rule));
    check_address(
        &record.listener.worker.snapshot.load(),
        &rule,
        peer,
        AddressRole::of_peer(&rule, peer),
    )?;
    let Some(caps) = &rule.caps else { return Ok(None) };
    let request = match caps.acquire(peer) {
        Ok(permit) => return Ok(Some(permit)),
        Err(denial) => Box::pin(admission::request_until_granted(caps, peer, denial)),
    };
    let result = record.with_activity(Activity::Waiting, request).await.map_err(Outcome::from);
    result
        .map(Some)
        .inspect_err(|outcome| admission::record_cap_rejection(caps, peer, outcome.reason))
}

/// Admits the client again whenever its IP address changes. Resolves only if it is rejected.
async fn follow_migrations(
    connection: &QuicConnection,
    record: &SessionRecord,
    mut permit: Option<Permit>,
) -> Outcome {
    let mut admitted = record.client.ip();
    loop {
        admitted = poll_fn(move |_| {
            let peer = connection.0.lock().peer.ip();
            if peer == admitted { Poll::Pending } else { Poll::Ready(peer) }
        })
        .await;
        record.listener.worker.registry.set_client(record.registry_index, admitted);
        // Both addresses count toward the rule's limit, so the old permit is released first.
        drop(permit);
        permit = match Box::pin(admit(record, admitted)).await {
            Ok(permit) => permit,
            Err(outcome) => return outcome,
        };
    }
}
