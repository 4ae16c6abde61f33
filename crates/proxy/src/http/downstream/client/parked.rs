//! The compact form of an HTTP/1 client between two requests.

use std::io;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tidegate_http::forward::client::{Connection, Scheme};
use tidegate_net::MaybeTlsStream;

use super::parking::Parking;
use super::{ClientProtocol, HttpClient, Served};
use crate::http::downstream::client_info::ClientInfo;
use crate::listener::pending_close::PendingClose;
use crate::outcome::{Outcome, Reason, Side};
use crate::session_record::SessionRecord;

/// An HTTP/1 connection between two requests.
pub(crate) struct ParkedClient {
    stream: ParkedStream,
    parking: Parking,
    /// The end of the keep-alive timeout in nanoseconds since the listener opened, which is half the
    /// size of an `Instant`.
    deadline_ns: u64,
}

enum ParkedStream {
    /// The [`ClientInfo`] can be rebuilt from the session's record.
    WithoutInfo(MaybeTlsStream),
    WithInfo(Box<(MaybeTlsStream, ClientInfo)>),
}

impl HttpClient {
    /// Reduces an idle connection to the state that is needed to resume it. `deadline` is the end
    /// of its keep-alive timeout.
    pub(super) fn park(self, session: &SessionRecord, deadline: Instant) -> Served {
        let HttpClient { stream, info, parking, .. } = self;
        let Some((stream, _)) = stream.into_connection() else {
            // A multiplexed stream carries only one request.
            return Served::Closed(Outcome::new(Reason::Ok, Side::Proxy));
        };
        let stream = if info.has_only(connection_of(session, &stream)) {
            ParkedStream::WithoutInfo(stream)
        } else {
            ParkedStream::WithInfo(Box::new((stream, info)))
        };
        let offset = deadline.saturating_duration_since(session.listener.opened_at);
        let deadline_ns = u64::try_from(offset.as_nanos()).unwrap_or(u64::MAX);
        Served::Parked(ParkedClient { stream, parking, deadline_ns })
    }
}

impl ParkedClient {
    /// Waits until the client sends data or disconnects. This makes no system call.
    pub(crate) fn poll_input(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = match &self.stream {
            ParkedStream::WithoutInfo(stream) => stream,
            ParkedStream::WithInfo(parts) => &parts.0,
        };
        stream.socket().poll_read_ready(cx)
    }

    /// Continues [`HttpClient::serve`].
    pub(crate) fn resume(
        self,
        session: &mut SessionRecord,
    ) -> impl Future<Output = Result<Served, PendingClose>> {
        let ParkedClient { stream, parking, deadline_ns } = self;
        let (stream, info) = match stream {
            ParkedStream::WithoutInfo(stream) => {
                let info = ClientInfo::with_only(connection_of(session, &stream));
                (stream, info)
            }
            ParkedStream::WithInfo(parts) => *parts,
        };
        let deadline = session.listener.opened_at + Duration::from_nanos(deadline_ns);
        HttpClient { stream: stream.into(), info, protocol: ClientProtocol::Http1, parking }
            .serve(session, Some(deadline))
    }
}

fn connection_of(session: &SessionRecord, stream: &MaybeTlsStream) -> Connection {
    let scheme = if stream.tls_session().is_some() { Scheme::Https } else { Scheme::Http };
    Connection { peer: session.client.ip(), scheme, port: session.listener.address.0.port() }
}
