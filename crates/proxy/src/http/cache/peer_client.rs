//! Sends a request to another node's `cache_addr`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use tidegate_base::auth::PeerKeys;
use tidegate_http::cache::peer::PeerStream;
use tidegate_http::cache::peer::message::Message;
use tidegate_net::descriptor_budget::{Purpose, check_room};
use tidegate_net::{self as net, TcpOptions};
use tokio_rustls::TlsConnector;

/// Sends `message` on the `idle` or a new connection, and returns that with the first reply.
pub(super) async fn send(
    idle: Option<PeerStream>,
    (peer, tcp): (SocketAddr, &TcpOptions),
    keys: &PeerKeys,
    message: &Message,
) -> io::Result<(PeerStream, Message)> {
    let exchange = async |mut stream: PeerStream| {
        message.write(&mut stream).await?;
        let reply = Message::read(&mut stream).await?;
        io::Result::Ok((stream, reply))
    };
    // An idle connection fails if the peer has closed it or has restarted.
    if let Some(stream) = idle.filter(|stream| keys.trusts(stream.get_ref().1))
        && let Ok(accepted) = exchange(stream).await
    {
        return Ok(accepted);
    }
    check_room(Purpose::Backend)?;
    let socket = net::connect(peer, tcp).await?;
    let connector = TlsConnector::from(Arc::clone(&keys.client));
    exchange(Box::new(connector.connect(ServerName::from(peer.ip()), socket).await?)).await
}
