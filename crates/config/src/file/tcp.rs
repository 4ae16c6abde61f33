//! The `tcp:` section.

use super::*;
use crate::schema::parsers::{keepalive_idle_time, keepalive_time};

section! {
    struct Tcp {
        nodelay: bool = true => optional(Bool);
        keepalive: Keepalive => optional(Section(Keepalive::KEYS));
        backlog: u32 = 4096 => optional(Int(1, 65_535));
        max_handshakes: u32 = 1024 => optional(COUNT);
    }
}

section! {
    /// The kernel accepts whole seconds up to 32767, and at most 127 probes.
    struct Keepalive {
        idle: Scalar<Duration> = seconds(60) => optional(Text(keepalive_idle_time));
        interval: Scalar<Duration> = seconds(10) => optional(Text(keepalive_time));
        count: u32 = 6 => optional(Int(1, 127));
    }
}
