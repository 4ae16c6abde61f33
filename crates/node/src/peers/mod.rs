//! Requests and TLS channels between nodes.

pub(crate) mod exchange;
pub(crate) mod fanout;
pub(crate) mod large_responses;
pub(crate) mod peer_calls;
pub(crate) mod peer_channels;
pub(crate) mod seeds;
