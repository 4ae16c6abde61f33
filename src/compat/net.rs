//! Networking and other system interfaces: socket options, listeners, relay and splice, TLS and DNS.

pub use tidegate_base::net::*;
#[doc(inline)]
pub use tidegate_http::transport::message_stream::{
    InboundStream, MessageStream, OutboundStream, ReceivedHead, RequestRejection, SharedStream,
};
