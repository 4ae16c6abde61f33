//! HTTP rules on complete nodes.

mod alt_svc;
mod ambiguous_requests;
mod backend_readings;
mod block;
mod cache;
mod cache_explain;
mod cors;
mod decoded_paths;
mod grpc;
mod outranked_limits;
mod purges;
mod quic;
pub(super) mod raw_http;
mod retries;
mod routing;
