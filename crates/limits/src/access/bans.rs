//! Client bans. They are checked first for every new connection, so a lookup must be almost free
//! with no bans and cheap with 60,000.

use std::net::IpAddr;

use ipnet::IpNet;

use super::networks::Networks;

/// An immutable snapshot of the active bans. Lookups do not lock or allocate.
#[derive(Clone, Debug, Default)]
pub struct Bans {
    banned: Networks<()>,
    /// The bans that also close existing connections.
    disconnecting: Networks<()>,
}

impl Bans {
    /// Builds the snapshot. Each network has a flag that is set if its ban closes existing
    /// connections.
    pub fn new(bans: impl IntoIterator<Item = (IpNet, bool)> + Clone) -> Self {
        let disconnecting = bans.clone().into_iter().filter(|(_, disconnects)| *disconnects);
        Bans {
            disconnecting: Networks::new(disconnecting.map(|(network, _)| (network, ()))),
            banned: Networks::new(bans.into_iter().map(|(network, _)| (network, ()))),
        }
    }

    /// Whether `client` is banned.
    pub fn refuses(&self, client: IpAddr) -> bool {
        self.banned.find(client).is_some()
    }

    /// Whether the existing connections of `client` must be closed.
    pub fn cuts(&self, client: IpAddr) -> bool {
        self.disconnecting.find(client).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bans(entries: &[(&str, bool)]) -> Bans {
        let networks: Vec<(IpNet, bool)> =
            entries.iter().map(|(net, disconnects)| (net.parse().unwrap(), *disconnects)).collect();
        Bans::new(networks)
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn only_banned_clients_are_rejected() {
        assert!(!Bans::default().refuses(ip("10.0.0.1")));
        let bans = bans(&[("203.0.113.7/32", false), ("2001:db8::/32", false)]);
        assert!(bans.refuses(ip("203.0.113.7")) && bans.refuses(ip("::ffff:203.0.113.7")));
        assert!(bans.refuses(ip("2001:db8::5")) && !bans.refuses(ip("203.0.113.8")));
    }

    #[test]
    fn narrow_ban_does_not_override_wider_disconnecting_ban() {
        let bans = bans(&[("10.0.0.0/8", true), ("10.0.0.1/32", false), ("9.9.9.9/32", false)]);
        assert!(bans.cuts(ip("10.0.0.1")) && bans.refuses(ip("10.0.0.1")));
        assert!(!bans.cuts(ip("9.9.9.9")) && bans.refuses(ip("9.9.9.9")));
    }
}
