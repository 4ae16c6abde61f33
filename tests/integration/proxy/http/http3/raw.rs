//! A client that writes arbitrary bytes to QUIC streams.

use std::net::SocketAddr;

use quinn::{ConnectionError, ReadError, ReadToEndError, RecvStream, SendStream};
use tidegate_http::h3::qpack::{self, SectionEncoder};
use tokio::time::timeout;

use crate::support::TEST_TIMEOUT;
use crate::support::http3::connect_quic;

pub(super) const GET: [(&str, &str); 4] =
    [(":method", "GET"), (":scheme", "https"), (":authority", "a"), (":path", "/")];
pub(super) const POST: [(&str, &str); 4] = [(":method", "POST"), GET[1], GET[2], GET[3]];

pub(super) struct RawClient {
    pub(super) connection: quinn::Connection,
    pub(super) control: SendStream,
}

pub(super) struct RawStream {
    pub(super) send: SendStream,
    pub(super) receive: RecvStream,
}

impl RawClient {
    /// Connects, and sends empty settings.
    pub(super) async fn connect(
        address: SocketAddr,
        tls: rustls::ClientConfig,
        transport: quinn::TransportConfig,
    ) -> RawClient {
        let (_, connection) = connect_quic(address, tls, transport).await.unwrap();
        let mut control = connection.open_uni().await.unwrap();
        control.write_all(b"\0\x04\0").await.unwrap();
        RawClient { connection, control }
    }

    /// Sends `bytes` on a new stream, and leaves it open.
    pub(super) async fn open(&self, bytes: &[u8]) -> RawStream {
        let opened = timeout(TEST_TIMEOUT, self.connection.open_bi()).await;
        let (mut send, receive) = opened.expect("no stream available in time").unwrap();
        // The server may stop an invalid request at any point.
        let _ = timeout(TEST_TIMEOUT, send.write_all(bytes)).await.expect("the stream is blocked");
        RawStream { send, receive }
    }

    /// Sends `bytes` on a new stream, and ends it.
    pub(super) async fn send(&self, bytes: &[u8]) -> RawStream {
        let mut stream = self.open(bytes).await;
        let _ = stream.send.finish();
        stream
    }

    /// Waits for the server to close the connection, and returns its error code.
    pub(super) async fn close_code(&self) -> u64 {
        match timeout(TEST_TIMEOUT, self.connection.closed()).await.expect("still open") {
            ConnectionError::ApplicationClosed(close) => close.error_code.into_inner(),
            error => panic!("{error}"),
        }
    }
}

impl RawStream {
    /// The status of the response, or the error code if the stream is reset.
    pub(super) async fn outcome(&mut self) -> Result<u16, u64> {
        let read = timeout(TEST_TIMEOUT, self.receive.read_to_end(usize::MAX)).await;
        let bytes = match read.expect("no response in time") {
            Err(ReadToEndError::Read(ReadError::Reset(code))) => return Err(code.into_inner()),
            read => read.unwrap(),
        };
        let (header_len, mut status) = (1 + (1_usize << (bytes[1] >> 6)), 0);
        let decoded = qpack::decode(&bytes[header_len..], |field| {
            status = str::from_utf8(field.value).unwrap().parse().unwrap();
            false
        });
        decoded.unwrap();
        Ok(status)
    }
}

/// A HEADERS frame with the `pseudo` headers and then the `fields`.
pub(super) fn headers(pseudo: &[(&str, &str)], fields: &[(&str, &str)]) -> Vec<u8> {
    let mut encoder = SectionEncoder::default();
    pseudo.iter().chain(fields).for_each(|(name, value)| encoder.field(name, value.as_bytes()));
    encoder.into_frame()
}
