//! Sends the requests of `tidegate join` to the member that issued the invitation.

use std::net::IpAddr;
use std::time::Duration;

use tidegate_base::common::Endpoint;
use tidegate_cluster::replication::join::{
    self, JoinRequest, JoinResponse, JoinToken, MAX_ATTEMPTS,
};
use tidegate_net::resolver::resolve_endpoint;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::console::{CliError, block_on, failed};

/// Time limit for connecting to one address, and for one request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the member's response, and the address from which this host has reached the member.
pub(super) fn send(
    member: &Endpoint,
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<(JoinResponse, IpAddr), CliError> {
    block_on(async {
        let socket = connect(member).await.map_err(|error| {
            failed(format!(
                "cannot connect to {member}: {error}; check the address, and allow that port for \
                 TCP and UDP between the nodes"
            ))
        })?;
        let local_ip = socket.local_addr().map_err(failed)?.ip();
        match timeout(TIMEOUT, Box::pin(join::request(socket, token, request))).await {
            Ok(Ok(response)) => Ok((response, local_ip)),
            // The member gives no reason to a client that it cannot authenticate.
            Ok(Err(_)) => Err(failed(format!(
                "{member} did not accept the token; run `tidegate invite` again, and use the \
                 address that it prints\nA token works once, for an hour, and only until the node \
                 that issued it restarts. After {MAX_ATTEMPTS} failed attempts, wait a minute."
            ))),
            Err(_) => Err(failed(format!("{member} did not respond; check the address and port"))),
        }
    })?
}

/// The error for a `response` other than the expected one.
pub(super) fn rejection(member: &Endpoint, response: JoinResponse) -> CliError {
    match response {
        JoinResponse::Rejected(reason) => failed(format!("{member} rejected this host: {reason}")),
        _ => failed(format!("{member} sent an unexpected response")),
    }
}

async fn connect(member: &Endpoint) -> Result<TcpStream, String> {
    let mut last_error = "the name resolves to no address".to_owned();
    for address in resolve_endpoint(member).await.map_err(|error| error.to_string())? {
        last_error = match timeout(TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => return Ok(socket),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
    }
    Err(last_error)
}
