//! HTTP without I/O: parsing, framing, routing and header forwarding.
//!
//! ```text
//!   bytes ─ request, response ─▶ checked head (message, framing) ─ path, route ─▶ route
//!                                  └─ client, forward, edits ─▶ bytes for the other side
//! ```
//!
//! Most HTTP proxy vulnerabilities are disagreements about where a message ends or which path it
//! names. Both are decided strictly and only in this module, and other code relies on the result.

pub mod accept;
pub mod authority;
pub mod body;
pub mod cache;
pub mod captures;
pub mod chunked;
pub mod client;
pub mod client_ip_header;
pub mod compression;
pub mod connection_auth;
pub mod cookie;
pub mod cost;
pub mod edits;
pub mod encode;
pub mod error;
pub mod error_page;
mod extended_template;
pub mod field_name;
pub mod forward;
mod forwarded;
pub mod framing;
pub mod groups;
pub mod grpc;
pub mod h2;
pub mod h3;
pub mod hash_by;
pub mod head;
pub mod header_list;
pub mod header_rewrites;
pub mod hops;
pub mod key_values;
mod latency;
pub mod local;
pub mod log_options;
pub mod message;
mod metrics;
pub mod overrides;
pub mod owned_head;
pub mod partial;
pub mod path;
pub mod query;
pub mod request;
pub mod request_id;
pub mod required_headers;
pub mod response;
pub mod retry;
pub mod reverse_prefix;
pub mod rewrite;
pub mod route;
pub mod routed_host;
pub mod sink;
mod stats;
pub mod status;
pub mod sticky_cookie;
pub mod template;
pub mod trace_context;
pub mod upgrade;
pub mod websocket;

pub use latency::LatencyCounts;
pub use stats::{RequestCounts, RequestStats};
