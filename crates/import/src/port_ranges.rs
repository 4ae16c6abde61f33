//! Port ranges of listeners. A range is translated port by port, because conditions and backends can
//! depend on the port. The ports that end up in one rule are then joined again.

use std::net::SocketAddr;

use crate::values;

/// Fewer consecutive ports are written as a list.
const MIN_JOINED_PORTS: usize = 3;

/// Parses a listen address whose port may be a range, as in `:30000-30999`. The result is never empty.
pub(crate) fn expand(text: &str) -> Option<Vec<SocketAddr>> {
    let Some((first, last)) = text.rsplit_once('-') else {
        return Some(vec![values::listen_address(text)?]);
    };
    let first = values::listen_address(first)?;
    let ports = first.port()..=last.parse::<u16>().ok()?;
    if first.port() == 0 || ports.is_empty() {
        return None;
    }
    Some(ports.map(|port| SocketAddr::new(first.ip(), port)).collect())
}

/// Formats the items of `listen`, with consecutive ports as ranges.
pub(crate) fn join(addresses: &[SocketAddr]) -> Vec<String> {
    let is_next = |left: &SocketAddr, right: &SocketAddr| {
        left.ip() == right.ip() && left.port().checked_add(1) == Some(right.port())
    };
    let mut items = Vec::new();
    for run in addresses.chunk_by(is_next) {
        match run {
            [first, .., last] if run.len() >= MIN_JOINED_PORTS => {
                items.push(format!("{first}-{}", last.port()));
            }
            _ => items.extend(run.iter().map(SocketAddr::to_string)),
        }
    }
    items
}
