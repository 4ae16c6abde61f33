//! A listen address whose port may be a range.

use std::net::SocketAddr;

use tidegate_proxy::plan::ListenRange;

use super::ConfigScalar;
use super::address::{EXAMPLE_PORT, parse_listen_address};
use crate::error::{Problem, quote};

impl ConfigScalar for ListenRange {
    /// Any listen address, optionally followed by a last port: `0.0.0.0:30000-30999`.
    fn parse(text: &str) -> Result<Self, Problem> {
        parse_listen_range(text, EXAMPLE_PORT)
    }

    fn canonical(&self) -> String {
        self.to_string()
    }
}

/// Parses a listen address with an optional last port. Hints suggest `example_port`.
pub(crate) fn parse_listen_range(text: &str, example_port: u16) -> Result<ListenRange, Problem> {
    if let Some((first, last_port)) = text.rsplit_once('-')
        && let Ok(first) = SocketAddr::parse(first)
    {
        let range = last_port.parse().ok().and_then(|last| ListenRange::new(first, last));
        return range.ok_or_else(|| {
            let message = format!("{} has an invalid port range", quote(text));
            let hint = "write ascending ports from 1 to 65535: `0.0.0.0:30000-30999`";
            Problem::new(message, hint)
        });
    }
    parse_listen_address(text, example_port).map(ListenRange::from)
}
