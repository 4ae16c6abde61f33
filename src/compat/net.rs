//! Networking and other system interfaces: socket options, listeners, relay and splice, TLS and DNS.

#[doc(inline)]
pub use tidegate_http::transport::message_stream::{
    InboundStream, MessageStream, OutboundStream, ReceivedHead, RequestRejection, SharedStream,
};
pub use tidegate_net::*;
