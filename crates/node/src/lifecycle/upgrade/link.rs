//! Requests and replies in both directions over the socket pair between two processes of a node.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::frame::{Attachments, Frame};
use super::protocol::Request;

/// Maximum number of frames that wait to be written, and of requests that wait to be handled.
const QUEUE_SIZE: usize = 4096;

/// The callers that wait for a reply, by request ID. `None` once the peer has closed the link.
type PendingCalls = Arc<Mutex<Option<HashMap<u64, oneshot::Sender<Vec<u8>>>>>>;

/// A frame, and a channel that is dropped once the frame has been written.
type Outgoing = (Frame, Option<oneshot::Sender<()>>);

/// The peer's requests. The channel closes when the peer exits.
pub(super) type Requests = mpsc::Receiver<Incoming>;

/// One end of the connection. Dropping it closes the socket.
#[derive(Debug)]
pub(super) struct Link {
    outgoing: mpsc::Sender<Outgoing>,
    pending: PendingCalls,
    last_id: AtomicU64,
    tasks: [JoinHandle<()>; 2],
}

/// A request from the peer.
pub(super) struct Incoming {
    pub(super) request: Request,
    pub(super) attachments: Attachments,
    pub(super) responder: Responder,
}

/// Sends the reply to one request.
#[derive(Debug)]
pub(super) struct Responder {
    id: u64,
    outgoing: mpsc::Sender<Outgoing>,
}

/// The reason why a call has no result.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CallError {
    #[error("the process closed its connection")]
    Closed,
    /// The peer replied with an error, or its reply is invalid.
    #[error("{0}")]
    Failed(String),
}

impl Link {
    /// Starts serving one end of a socket pair on the current runtime.
    pub(super) fn open(socket: OwnedFd) -> io::Result<(Arc<Link>, Requests)> {
        let socket = std::os::unix::net::UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        let (reader, writer) = UnixStream::from_std(socket)?.into_split();
        let (outgoing, queued) = mpsc::channel(QUEUE_SIZE);
        let (incoming, requests) = mpsc::channel(QUEUE_SIZE);
        let pending = Arc::new(Mutex::new(Some(HashMap::new())));
        let tasks = [
            tokio::spawn(read_frames(reader, Arc::clone(&pending), incoming, outgoing.clone())),
            tokio::spawn(write_frames(writer, queued)),
        ];
        Ok((Arc::new(Link { outgoing, pending, last_id: AtomicU64::new(0), tasks }), requests))
    }

    /// Sends `request` and waits for its reply. The caller sets a timeout.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<T, CallError> {
        self.call_with(request, Attachments::default()).await
    }

    /// [`Link::call`] with attachments.
    pub(super) async fn call_with<T: DeserializeOwned>(
        &self,
        request: &Request,
        attachments: Attachments,
    ) -> Result<T, CallError> {
        let frame = self.request_frame(request, attachments);
        let (sender, reply) = oneshot::channel();
        self.pending.lock().as_mut().ok_or(CallError::Closed)?.insert(frame.id, sender);
        let _registration = PendingCall { calls: &self.pending, id: frame.id };
        self.outgoing.send((frame, None)).await.map_err(|_| CallError::Closed)?;
        let body = reply.await.map_err(|_| CallError::Closed)?;
        let result: Result<T, String> = serde_json::from_slice(&body)
            .map_err(|error| CallError::Failed(format!("invalid reply: {error}")))?;
        result.map_err(CallError::Failed)
    }

    /// Sends a request that has no reply. It is dropped if the peer has stopped reading.
    pub(super) fn notify(&self, request: &Request, attachments: Attachments) {
        let _ = self.outgoing.try_send((self.request_frame(request, attachments), None));
    }

    fn request_frame(&self, request: &Request, attachments: Attachments) -> Frame {
        let id = self.last_id.fetch_add(1, Relaxed) + 1;
        Frame { is_reply: false, id, body: to_json(request), attachments }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Responder {
    /// Sends `reply`, and waits until it has been written or the link has closed.
    pub(super) async fn reply(self, reply: impl Serialize) {
        self.send(Ok(reply)).await;
    }

    /// Like [`Responder::reply`], for a request that failed.
    pub(super) async fn fail(self, reason: String) {
        self.send(Err::<(), _>(reason)).await;
    }

    /// Sends a reply or a failure.
    pub(super) async fn send(self, result: Result<impl Serialize, String>) {
        let frame =
            Frame { is_reply: true, id: self.id, body: to_json(&result), ..Frame::default() };
        let (sender, written) = oneshot::channel();
        if self.outgoing.send((frame, Some(sender))).await.is_ok() {
            let _ = written.await;
        }
    }
}

/// Forgets a call when its caller stops waiting.
struct PendingCall<'a> {
    calls: &'a PendingCalls,
    id: u64,
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.calls.lock().as_mut().map(|calls| calls.remove(&self.id));
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    // The message types always serialize. The peer would reject an empty body.
    serde_json::to_vec(value).unwrap_or_default()
}

/// Writes the queued frames until the link fails. Dropping `_written` signals to the sender that
/// its frame has been written.
async fn write_frames(mut writer: OwnedWriteHalf, mut queued: mpsc::Receiver<Outgoing>) {
    while let Some((frame, _written)) = queued.recv().await {
        if frame.write(&mut writer).await.is_err() {
            return;
        }
    }
}

/// Passes each reply to its waiting caller, and each request to `incoming`. When the link closes,
/// all pending and future calls fail.
async fn read_frames(
    mut reader: OwnedReadHalf,
    pending: PendingCalls,
    incoming: mpsc::Sender<Incoming>,
    outgoing: mpsc::Sender<Outgoing>,
) {
    while let Ok(Frame { is_reply, id, body, attachments }) = Frame::read(&mut reader).await {
        if is_reply {
            let caller = pending.lock().as_mut().and_then(|calls| calls.remove(&id));
            caller.map(|caller| caller.send(body));
            continue;
        }
        let responder = Responder { id, outgoing: outgoing.clone() };
        match serde_json::from_slice(&body) {
            Ok(request) => _ = incoming.send(Incoming { request, attachments, responder }).await,
            // Another version may send requests that this one does not know.
            Err(error) => responder.fail(format!("unsupported request: {error}")).await,
        }
    }
    *pending.lock() = None;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_pair() -> [(Arc<Link>, Requests); 2] {
        let (first, second) = std::os::unix::net::UnixStream::pair().unwrap();
        [first, second].map(|socket| Link::open(socket.into()).unwrap())
    }

    #[tokio::test]
    async fn replies_reach_their_callers_in_any_order_until_the_peer_exits() {
        let [(caller, _), (peer, mut requests)] = link_pair();
        let call = || caller.call::<u32>(&Request::ReopenLog);
        let respond = async {
            let first = requests.recv().await.unwrap();
            let second = requests.recv().await.unwrap();
            second.responder.fail("busy".to_owned()).await;
            first.responder.reply(1).await;
            drop(peer);
        };
        let (first, second, third, ()) = tokio::join!(biased; call(), call(), call(), respond);
        assert_eq!(first, Ok(1));
        assert_eq!(second, Err(CallError::Failed("busy".to_owned())));
        assert_eq!(third, Err(CallError::Closed));
        assert_eq!(call().await, Err(CallError::Closed));
    }

    #[tokio::test]
    async fn unknown_request_is_rejected_and_the_link_stays_open() {
        let (first, second) = UnixStream::pair().unwrap();
        let (_link, mut requests) = Link::open(first.into_std().unwrap().into()).unwrap();
        let (mut reader, mut writer) = second.into_split();
        for body in [r#"{"from_the_future":{}}"#, r#""reopen_log""#] {
            let frame = Frame { id: 9, body: body.into(), ..Frame::default() };
            frame.write(&mut writer).await.unwrap();
        }
        let reply = Frame::read(&mut reader).await.unwrap();
        assert!(
            String::from_utf8(reply.body).unwrap().starts_with(r#"{"Err":"unsupported request"#)
        );
        assert!(matches!(requests.recv().await.unwrap().request, Request::ReopenLog));
    }
}
