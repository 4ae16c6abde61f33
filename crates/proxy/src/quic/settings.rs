//! The transport parameters of a connection, and the limits that grow with its use.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quinn_proto::coding::Codec as _;
use quinn_proto::crypto::rustls::QuicServerConfig;
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{Connection, Dir, ServerConfig, TransportConfig, VarInt};
use rustls::server::ResolvesServerCertUsingSni;
use tidegate_net::tls::provider;

use super::congestion::CongestionControl;
use crate::plan::http_plan::HttpOptions;

/// The receive window of a request until its body is being read. quinn first extends a window after an
/// eighth of [`MAX_STREAM_WINDOW`] was read, so this must be larger than that.
const INITIAL_STREAM_WINDOW: u32 = 256 << 10;
/// The same as for a distant HTTP/2 client.
const MAX_STREAM_WINDOW: u32 = 1 << 20;
/// This exceeds the sum of the stream windows unless `max_streams` is raised. Otherwise, waiting uploads
/// could exhaust it, and the upload that they wait for would never finish.
const CONNECTION_WINDOW: u32 = 512 << 20;
/// The bounds on unacknowledged response data.
const MIN_SEND_WINDOW: u64 = 256 << 10;
const MAX_SEND_WINDOW: u64 = 4 << 20;
/// HTTP/3 needs three. The rest is for extensions.
const MAX_UNIDIRECTIONAL_STREAMS: u32 = 8;
/// The minimum that RFC 9114 recommends. quinn allocates memory for every stream that a client may
/// open, so a higher limit is granted only on demand.
const INITIAL_STREAMS: u32 = 100;
/// The idle timeout exceeds `keep_alive` by this much, so that HTTP/3 can close gracefully first.
const IDLE_MARGIN: Duration = Duration::from_secs(30);
/// Short enough to keep NAT bindings alive.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(15);
const MIN_PING_INTERVAL: Duration = Duration::from_millis(250);
/// The ID of the `max_idle_timeout` transport parameter.
const MAX_IDLE_TIMEOUT: u64 = 1;
/// The ID of the transport parameter with the initial window of a request stream.
const INITIAL_MAX_STREAM_DATA_BIDI_REMOTE: u64 = 6;

/// The settings with which an endpoint decrypts first packets and issues Retry tokens.
pub(super) fn for_endpoint() -> io::Result<ServerConfig> {
    let tls = rustls::ServerConfig::builder_with_provider(Arc::clone(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
    let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
    Ok(ServerConfig::with_crypto(Arc::new(crypto)))
}

/// The QUIC stream limits, flow control windows and idle timeout for a connection with `options`.
pub(super) fn transport(
    options: &HttpOptions,
    congestion: Arc<CongestionControl>,
) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(options.max_streams.min(INITIAL_STREAMS).into())
        .max_concurrent_uni_streams(MAX_UNIDIRECTIONAL_STREAMS.into())
        .max_idle_timeout(options.keep_alive.saturating_add(IDLE_MARGIN).try_into().ok())
        .receive_window(CONNECTION_WINDOW.into())
        .stream_receive_window(MAX_STREAM_WINDOW.into())
        .send_window(MIN_SEND_WINDOW)
        .datagram_receive_buffer_size(None)
        .congestion_controller_factory(congestion);
    config
}

/// Encodes the server's transport parameters, with a smaller initial window than quinn would advertise.
///
/// quinn has one fixed window size for all streams. This way, a client learns of that size only from
/// a stream's first window update, so a request that waits in a queue buffers less.
pub(super) fn encode_parameters(parameters: &TransportParameters) -> Vec<u8> {
    let mut encoded: Vec<u8> = Vec::new();
    parameters.write(&mut encoded);
    if let Some(value) = find_parameter(&encoded, INITIAL_MAX_STREAM_DATA_BIDI_REMOTE) {
        // Both window sizes are encoded in four bytes.
        VarInt::from_u32(INITIAL_STREAM_WINDOW).encode(&mut &mut encoded[value]);
    }
    encoded
}

/// Raises the stream limit of a busy connection to `max_streams`, and ensures that the client can use
/// all of it. Call this before transmitting.
pub(super) fn grant_streams(connection: &mut Connection, max_streams: u32) {
    let open = connection.streams().remote_open_streams(Dir::Bi);
    let initial = u64::from(INITIAL_STREAMS);
    let is_raised = open > initial / 2 || connection.max_concurrent_streams(Dir::Bi) > initial;
    let limit = if is_raised { max_streams } else { max_streams.min(INITIAL_STREAMS) };
    connection.set_max_concurrent_streams(Dir::Bi, limit.into());
    // quinn withholds MAX_STREAMS until the new credit exceeds 1/8 of the limit, which long-lived
    // streams can prevent. With a limit of zero, it announces any new credit and revokes none.
    if open >= u64::from(limit - limit / 8) {
        connection.set_max_concurrent_streams(Dir::Bi, VarInt::from_u32(0));
        connection.set_max_concurrent_streams(Dir::Bi, limit.into());
    }
}

/// Sizes the send buffer by the congestion window, so that idle and slow clients hold little memory.
pub(super) fn adapt_send_window(connection: &mut Connection) {
    let window = connection.congestion_state().window().saturating_mul(2);
    connection.set_send_window(window.clamp(MIN_SEND_WINDOW, MAX_SEND_WINDOW));
}

/// The number of bytes that the open streams can buffer.
pub(super) fn max_unread(connection: &mut Connection) -> usize {
    let streams = connection.streams();
    let count = streams.remote_open_streams(Dir::Bi) + streams.remote_open_streams(Dir::Uni);
    (count * u64::from(MAX_STREAM_WINDOW)).min(CONNECTION_WINDOW.into()) as usize
}

/// The interval between PINGs that keeps the client's idle timeout from expiring.
pub(super) fn ping_interval(connection: &Connection) -> Duration {
    let interval = peer_idle_timeout(connection).map_or(MAX_PING_INTERVAL, |timeout| timeout / 3);
    interval.clamp(MIN_PING_INTERVAL, MAX_PING_INTERVAL)
}

fn peer_idle_timeout(connection: &Connection) -> Option<Duration> {
    // quinn exposes the validated parameters only through their encoding, which omits a zero timeout.
    let mut encoded: Vec<u8> = Vec::new();
    connection.crypto_session().transport_parameters().ok()??.write(&mut encoded);
    let mut value = encoded.get(find_parameter(&encoded, MAX_IDLE_TIMEOUT)?)?;
    Some(Duration::from_millis(VarInt::decode(&mut value).ok()?.into_inner()))
}

/// Locates the value of the parameter `wanted` in transport parameters that quinn has encoded.
fn find_parameter(encoded: &[u8], wanted: u64) -> Option<Range<usize>> {
    let mut rest = encoded;
    let number = |rest: &mut &[u8]| VarInt::decode(rest).ok().map(VarInt::into_inner);
    loop {
        let (id, length) = (number(&mut rest)?, number(&mut rest)?);
        if id == wanted {
            let start = encoded.len() - rest.len();
            return Some(start..start + length as usize);
        }
        rest = rest.get(length as usize..)?;
    }
}
