//! The `--advertise` option of `join` and `restore`.

use std::net::{IpAddr, SocketAddr};

/// An address to advertise, with or without a port.
#[derive(Clone, Copy, Debug)]
pub(super) enum Advertised {
    Ip(IpAddr),
    Socket(SocketAddr),
}

impl Advertised {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        match (text.parse::<IpAddr>(), text.parse::<SocketAddr>()) {
            (Ok(ip), _) => Ok(Self::Ip(ip)),
            (_, Ok(address)) => Ok(Self::Socket(address)),
            _ => Err("expected an IP address with an optional port, such as `10.0.0.1`"),
        }
    }

    pub(super) fn with_default_port(self, port: u16) -> SocketAddr {
        match self {
            Self::Ip(ip) => SocketAddr::new(ip, port),
            Self::Socket(address) => address,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_optional() {
        for (given, expected) in [
            ("10.0.0.2", "10.0.0.2:7946"),
            ("fd00::2", "[fd00::2]:7946"),
            ("10.0.0.2:1", "10.0.0.2:1"),
        ] {
            let address = Advertised::parse(given).unwrap().with_default_port(7946);
            assert_eq!(address.to_string(), expected);
        }
        assert!(Advertised::parse("lb2").is_err());
    }
}
