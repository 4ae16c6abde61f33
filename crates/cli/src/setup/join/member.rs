//! Sends the requests of `tidegate join` to the member that issued the invitation.

use std::net::IpAddr;
use std::time::Duration;

use tidegate_base::common::{Endpoint, time};
use tidegate_cluster::replication::join::{
    self, JoinRequest, JoinResponse, JoinToken, MAX_ATTEMPTS,
};
use tidegate_net::resolver::resolve_endpoint;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::console::{CliError, block_on, failed};

/// Time limit for connecting to one address, and for one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The member rejects a token immediately. If it closes the connection later than this, one of its
/// timeouts has expired, as can happen on an overloaded host.
const MAX_REJECTION_DELAY: Duration = Duration::from_millis(1500);
const MAX_TIMEOUTS: usize = 3;

/// Returns the member's response, and the address from which this host has reached the member.
pub(super) fn send(
    member: &Endpoint,
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<(JoinResponse, IpAddr), CliError> {
    for _ in 0..MAX_TIMEOUTS {
        if let Some(result) = block_on(attempt(member, token, request))?? {
            return Ok(result);
        }
    }
    Err(failed(format!("the exchange with {member} timed out; check the port, and try again")))
}

/// The error for a `response` other than the expected one.
pub(super) fn rejection(member: &Endpoint, response: JoinResponse) -> CliError {
    match response {
        JoinResponse::Rejected(reason) => failed(format!("{member} rejected this host: {reason}")),
        _ => failed(format!("{member} sent an unexpected response")),
    }
}

/// Sends the request once. Returns `None` if either end times out.
async fn attempt(
    member: &Endpoint,
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<Option<(JoinResponse, IpAddr)>, CliError> {
    let socket = connect(member).await.map_err(|error| {
        failed(format!(
            "cannot connect to {member}: {error}; check the address, and allow that port for \
             TCP and UDP between the nodes"
        ))
    })?;
    let local_ip = socket.local_addr().map_err(failed)?.ip();
    let started = time::now();
    match timeout(TIMEOUT, Box::pin(join::request(socket, token, request))).await {
        Ok(Ok(response)) => Ok(Some((response, local_ip))),
        // The member gives no reason to a client that it cannot authenticate.
        Ok(Err(_)) if time::now() - started < MAX_REJECTION_DELAY => Err(failed(format!(
            "{member} did not accept the token; run `tidegate invite` again, and use the \
             address that it prints\nA token works once, for an hour, and only until the node \
             that issued it restarts. After {MAX_ATTEMPTS} failed attempts, wait a minute."
        ))),
        _ => Ok(None),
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

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    #[test]
    fn late_close_is_retried_instead_of_blaming_the_token() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let member = Endpoint::from(listener.local_addr().unwrap());
        thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            drop(listener);
            socket.read_exact(&mut [0]).unwrap();
            thread::sleep(MAX_REJECTION_DELAY);
        });
        let token: JoinToken = format!("tgi_{:064}", 0).parse().unwrap();
        let result = send(&member, &token, &JoinRequest::Requirements);
        assert!(matches!(result, Err(CliError::Failed(text)) if text.contains("cannot connect")));
    }
}
