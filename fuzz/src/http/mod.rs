//! HTTP messages, their headers and their bodies.

pub mod cache;
pub mod chunked;
pub mod coding;
pub mod cookie;
pub mod cost;
pub mod grpc;
pub mod http2;
pub mod http3;
pub mod hyper_peer;
pub mod path;
pub mod request;
pub mod response;
pub mod trace_context;

use super::parse_with_prefixes;
