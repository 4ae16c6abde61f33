//! The `patroni` check, which reads a member's role from the body of an HTTP response.

use http_body_util::BodyExt as _;
use hyper::Response;
use hyper::body::Incoming;
use tidegate_base::health::read_patroni_status;

use super::{CheckOutcome, MAX_BODY_BYTES};

pub(super) async fn evaluate(response: Response<Incoming>) -> CheckOutcome {
    let status = response.status().as_u16();
    let mut body = response.into_body();
    let mut received = Vec::new();
    // Patroni ends the body by closing the connection, which can be an error under TLS. A body that
    // is really truncated is not valid JSON.
    while received.len() < MAX_BODY_BYTES
        && let Some(Ok(frame)) = body.frame().await
    {
        received.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    match read_patroni_status(status, &received) {
        Ok((report, description)) => CheckOutcome::Stated(report, description),
        Err(message) => CheckOutcome::Unhealthy(message),
    }
}
