//! Adapts the addresses of a saved node to the host that restores it.

use std::net::{IpAddr, SocketAddr};

use tidegate_cluster::is_public;

use super::{LISTENERS, host_setting_warning, remove, set};
use crate::file::Yaml;
use crate::scalars::ConfigScalar;

pub(super) const BIND_FIELD: &str = "cluster.bind_addr";

/// The host on which a backup is restored.
pub struct NewHost<'a> {
    /// The IP address of the saved node, if it was in a cluster.
    pub old_ip: Option<IpAddr>,
    /// The address that replaces `old_ip` in listeners, if one is known.
    pub ip: Option<IpAddr>,
    /// Tests whether the host can listen on an address.
    pub has_address: &'a dyn Fn(SocketAddr) -> bool,
    /// Further fields and their values, such as `state_dir`.
    pub settings: Vec<(&'static str, String)>,
}

impl NewHost<'_> {
    /// This host's equivalent of an address of the saved node, if it is known. A private address
    /// never becomes a public address.
    pub fn adapt_address(&self, address: SocketAddr) -> Option<SocketAddr> {
        if let Some(ip) = self.ip
            && Some(address.ip()) == self.old_ip
            && (is_public(address.ip()) || !is_public(ip))
        {
            return Some((ip, address.port()).into());
        }
        (self.has_address)(address).then_some(address)
    }

    /// Applies this host to `settings`. Returns a warning for each setting that has changed
    /// without a request, or that describes the saved host.
    pub(super) fn adapt(&self, settings: &mut Yaml) -> Vec<String> {
        let mut warnings = Vec::new();
        for field in LISTENERS.into_iter().chain([BIND_FIELD, "cluster.advertise_addr"]) {
            if self.settings.iter().all(|(other, _)| *other != field) {
                warnings.extend(self.adapt_field(settings, field));
            }
        }
        if self.ip != self.old_ip {
            if remove_interfaces(settings) {
                warnings.push(host_setting_warning("floating_ips.interface"));
            }
            if let Some(zone) = settings["cluster"]["zone"].as_str() {
                warnings.push(format!(
                    "`cluster.zone` is still {zone}; change it if this host is in another zone"
                ));
            }
        }
        for (field, value) in &self.settings {
            set(settings, field, value.as_str().into());
        }
        warnings
    }

    /// Moves or removes the address in `field`, and returns a warning if it has done so.
    fn adapt_field(&self, settings: &mut Yaml, field: &str) -> Option<String> {
        let saved = read_address(settings, field)?;
        match self.adapt_address(saved) {
            Some(address) if address == saved => None,
            Some(address) => {
                set(settings, field, address.to_string().into());
                Some(format!("`{field}` has moved from {saved} to {address}"))
            }
            None => {
                remove(settings, field);
                Some(format!(
                    "`{field}` was not copied, because this host has no known equivalent of \
                     {saved}; set it if this node needs it"
                ))
            }
        }
    }
}

/// The socket address in a field such as `admin.listen`.
pub(super) fn read_address(settings: &Yaml, field: &str) -> Option<SocketAddr> {
    let value = field.split('.').fold(settings, |section, key| &section[key]);
    <SocketAddr as ConfigScalar>::read(value.as_str()?).ok()
}

/// Removes the `interface` of every floating IP, and returns whether there was any.
fn remove_interfaces(settings: &mut Yaml) -> bool {
    let Some(Yaml::Sequence(entries)) = settings.get_mut("floating_ips") else { return false };
    entries.iter_mut().filter_map(|entry| remove(entry, "interface")).count() > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(old_ip: &str, ip: &str) -> NewHost<'static> {
        NewHost {
            old_ip: old_ip.parse().ok(),
            ip: ip.parse().ok(),
            has_address: &|address| address.ip().is_unspecified(),
            settings: Vec::new(),
        }
    }

    #[test]
    fn private_listener_never_moves_to_a_public_address() {
        for (old_ip, ip, moves) in [
            ("10.0.0.1", "10.8.0.1", true),
            ("10.0.0.1", "198.51.100.1", false),
            ("192.0.2.1", "198.51.100.1", true),
            ("192.0.2.1", "10.8.0.1", true),
        ] {
            let adapted = host(old_ip, ip).adapt_address(format!("{old_ip}:1").parse().unwrap());
            assert_eq!(adapted, moves.then(|| format!("{ip}:1").parse().unwrap()), "{old_ip} {ip}");
        }
    }

    #[test]
    fn every_changed_or_doubtful_setting_is_named() {
        let text = "{ admin: { listen: '10.1.0.1:1', health_endpoint: '0.0.0.0:2' }, \
                    cluster: { bind_addr: '10.0.0.1:3', zone: a }, floating_ips: [{ interface: a }] }";
        let mut settings = serde_yaml::from_str(text).unwrap();
        let warnings = host("10.0.0.1", "10.0.0.9").adapt(&mut settings);
        let fields = warnings.iter().filter_map(|warning| warning.split('`').nth(1));
        let expected = ["admin.listen", BIND_FIELD, "floating_ips.interface", "cluster.zone"];
        assert_eq!(Vec::from_iter(fields), expected);
    }
}
