//! Queries name servers sequentially. They are never raced, because the first may know internal
//! names for which the others return NXDOMAIN.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicUsize, Ordering};

use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::rr::{Name, RecordType};

use super::ResolveError;
use super::answer::DnsAnswer;
use super::client::DnsClient;
use super::families::{Family, HostConnectivity};
use super::search::QueryFailure;
use super::settings::Settings;

/// The address at which the Docker daemon itself responds to the queries of a container.
const DOCKER_SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// The name servers from one version of `/etc/resolv.conf`. Each has a cache that honors TTLs.
#[derive(Debug)]
pub(super) struct NameServers {
    pub(super) settings: Settings,
    servers: Vec<DnsClient>,
    query_count: AtomicUsize,
}

impl NameServers {
    /// Creates a client for each server. If `cache` is false, nothing is cached.
    pub(super) fn new(settings: Settings, cache: bool) -> Result<Self, ResolveError> {
        let servers =
            settings.servers.iter().map(|server| DnsClient::new(*server, &settings, cache));
        let servers = servers.collect::<Result<_, _>>();
        let servers = servers.map_err(|error| ResolveError::Setup(error.to_string()))?;
        Ok(NameServers { settings, servers, query_count: AtomicUsize::new(0) })
    }

    /// Looks up the addresses of one family for exactly this name, using the first server that
    /// answers.
    pub(super) async fn query(
        &self,
        name: &Name,
        family: Family,
        connectivity: HostConnectivity,
    ) -> DnsAnswer {
        let record_type = match family {
            Family::V6 if self.settings.no_ipv6 => return DnsAnswer::NoRecords,
            _ if !connectivity.should_query(family) => return DnsAnswer::NoRecords,
            Family::V4 => RecordType::A,
            Family::V6 => RecordType::AAAA,
        };
        let (mut errors, mut code, mut is_docker_down) = (Vec::new(), None, false);
        for index in self.settings.query_order(self.query_count.fetch_add(1, Ordering::Relaxed)) {
            let error = match self.servers[index].lookup(name, record_type, &self.settings).await {
                Ok(found) => {
                    let record_ips =
                        found.answers().iter().filter_map(|record| record.data.ip_addr());
                    let family_ips: Vec<_> =
                        record_ips.filter(|ip| Family::of(*ip) == family).collect();
                    let no_records = family_ips.is_empty();
                    let addresses: Vec<_> =
                        family_ips.into_iter().filter(|ip| connectivity.can_reach(*ip)).collect();
                    return match addresses.is_empty() {
                        _ if no_records => DnsAnswer::NoRecords,
                        true => DnsAnswer::Unreachable,
                        false => {
                            DnsAnswer::Addresses { addresses, valid_until: found.valid_until() }
                        }
                    };
                }
                // Other servers do not know the names of containers.
                Err(error) if is_docker_down && name.iter().count() == 1 => error,
                Err(error) if error.is_nx_domain() && !errors.is_empty() => {
                    return DnsAnswer::FallbackNxDomain;
                }
                Err(error) if is_negative_answer(&error) => return DnsAnswer::NoRecords,
                Err(error) => error,
            };
            if let NetError::Dns(DnsError::ResponseCode(received)) = &error {
                code = Some(*received);
            }
            if self.settings.servers[index].ip() == DOCKER_SERVER {
                is_docker_down = matches!(&error, NetError::Io(error) if error.kind() == ErrorKind::ConnectionRefused);
            }
            // Record only the first error from each server.
            if errors.len() < self.servers.len() {
                errors.push(format!("{}: {error}", self.settings.servers[index]));
            }
        }
        DnsAnswer::Failed(QueryFailure { message: errors.join("; "), code, is_docker_down })
    }

    /// Drops the cached addresses of exactly this name.
    pub(super) fn forget_addresses(&self, name: &Name) {
        for server in &self.servers {
            server.forget(name, RecordType::A);
            server.forget(name, RecordType::AAAA);
        }
    }

    /// Looks up the CNAME record of exactly this name, using the first server that answers.
    #[cfg(feature = "node")]
    pub(super) async fn alias_target(&self, name: &Name) -> Result<Option<Name>, String> {
        use hickory_resolver::proto::rr::RData;

        let mut last_error = String::new();
        for index in self.settings.query_order(self.query_count.fetch_add(1, Ordering::Relaxed)) {
            match self.servers[index].lookup(name, RecordType::CNAME, &self.settings).await {
                Ok(found) => {
                    return Ok(found.answers().iter().find_map(|record| match &record.data {
                        RData::CNAME(target) if record.name == *name => Some(target.0.clone()),
                        _ => None,
                    }));
                }
                Err(error) if is_negative_answer(&error) => return Ok(None),
                Err(error) => last_error = format!("{}: {error}", self.settings.servers[index]),
            }
        }
        Err(last_error)
    }
}

/// Whether the server gave a negative answer (NXDOMAIN or NODATA). Referrals and other lame
/// responses arrive here as REFUSED.
fn is_negative_answer(error: &NetError) -> bool {
    matches!(error, NetError::Dns(DnsError::NoRecordsFound(_)))
}
