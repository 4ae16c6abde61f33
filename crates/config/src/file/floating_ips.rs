//! The items of `floating_ips:`.

use std::net::IpAddr;

use super::*;
use crate::error::{Problem, quote};

section! {
    struct FloatingIp {
        address: Option<Scalar<IpAddr>> => required(Text(any::<IpAddr>));
        /// Skipped if unset, so that the digest of other entries equals that of 0.8.0.
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String> => optional(IDENTIFIER);
        interface: Option<String> => optional(Text(interface_name)).node_specific();
        nodes: Items<String> => optional(OneOrMore(&NAME));
        preempt: bool => optional(Bool);
        on_change: Option<PathBuf> => optional(PATH);
    }
}

impl ConfigScalar for IpAddr {
    fn parse(text: &str) -> Result<Self, Problem> {
        text.parse().map(|address: IpAddr| address.to_canonical()).map_err(|_| {
            let hint =
                "write an address without a port or prefix length: `10.0.0.100`, `fd00::100`";
            Problem::new(format!("{} is not an IP address", quote(text)), hint)
        })
    }

    fn canonical(&self) -> String {
        self.to_string()
    }
}

/// Applies the kernel's rules for interface names.
fn interface_name(text: &str) -> Result<(), Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/:".contains(&byte);
    if (1..=15).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(());
    }
    let message = format!("{} is not an interface name", quote(text));
    Err(Problem::new(message, "write the name of a network interface of this host, such as `eth0`"))
}
