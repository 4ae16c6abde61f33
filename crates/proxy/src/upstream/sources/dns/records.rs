//! The addresses of a host name, or the records of an SRV name.

use std::net::IpAddr;

use tidegate_net::resolver::SrvRecord;

/// The records of a name. Only one of the lists is in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::upstream) struct Records {
    pub(in crate::upstream) addresses: Vec<IpAddr>,
    pub(in crate::upstream) srv: Vec<SrvRecord>,
    /// See [`tidegate_net::Resolved::is_container`].
    pub(in crate::upstream) is_container: bool,
}

impl Records {
    /// Every IP address. Several SRV records can list the same address.
    pub(in crate::upstream) fn ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let targets = self.srv.iter().flat_map(|record| &record.addresses);
        self.addresses.iter().chain(targets).copied()
    }

    /// Keeps only the addresses for which `is_kept` returns true.
    pub(in crate::upstream) fn retain(&mut self, is_kept: impl Fn(&IpAddr) -> bool) {
        self.addresses.retain(&is_kept);
        for record in &mut self.srv {
            record.addresses.retain(&is_kept);
        }
    }
}
