//! The response to `GET /v1/health/service/NAME`.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::Deserialize;
use tidegate_base::health::active::NameId;
use tidegate_proxy::upstream::Instance;

use crate::listing::{Listing, check_count, parse_json, zone_name};

/// The instances of a service that have the tag.
pub struct Health {
    entries: Vec<Entry>,
    critical: Vec<Entry>,
    is_unregistered: bool,
}

impl Health {
    /// Parses a response. As in Consul, tags are case-insensitive.
    pub fn parse(body: &[u8], tag: Option<&str>) -> Result<Health, String> {
        let mut entries: Vec<Entry> = parse_json(body)?;
        let is_unregistered = entries.is_empty();
        entries.retain(|entry| {
            let mut tags = entry.service.tags.iter().flatten();
            tag.is_none_or(|wanted| tags.any(|tag| tag.eq_ignore_ascii_case(wanted)))
        });
        let (critical, entries): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| {
            entry.has_check(|check| check.status == Status::Critical && !check.is_maintenance())
        });
        check_count(entries.len())?;
        Ok(Health { entries, critical, is_unregistered })
    }

    /// The instances, with the addresses of their hostnames from `hosts`. A DNS outage does not
    /// empty the list, because `hosts` contains the last known addresses.
    pub fn listing(&self, hosts: &HashMap<String, Vec<IpAddr>>) -> Result<Listing, String> {
        let ips_of = |entry: &Entry| {
            hosts.get(entry.host()).cloned().unwrap_or_else(|| Vec::from_iter(entry.ip()))
        };
        let mut listing = Listing { has_entries: !self.is_unregistered, ..Listing::default() };
        for entry in &self.critical {
            listing.unhealthy.extend(ips_of(entry).iter().map(|ip| entry.instance(*ip).address));
        }
        for entry in &self.entries {
            let ips = ips_of(entry);
            if ips.is_empty() {
                listing.ignored.add(entry.host(), "cannot be resolved");
            }
            listing.instances.extend(ips.iter().map(|ip| entry.instance(*ip)));
            check_count(listing.instances.len())?;
        }
        // Of several registrations with one address, keep one that is not draining, with the
        // highest weight.
        listing.instances.sort_by_key(|each| (each.address, each.draining, Reverse(each.weight)));
        listing.instances.dedup_by_key(|instance| instance.address);
        Ok(listing)
    }

    /// Whether the response was empty, regardless of tags and checks.
    pub(super) fn is_unregistered(&self) -> bool {
        self.is_unregistered
    }

    /// The hostnames to resolve. The name of a critical instance is included only if its addresses
    /// are already `known`.
    pub(super) fn hostnames(&self, known: &HashMap<String, Vec<IpAddr>>) -> HashSet<String> {
        let critical = self.critical.iter().filter(|entry| known.contains_key(entry.host()));
        let named = self.entries.iter().chain(critical).filter(|entry| entry.ip().is_none());
        named.map(|entry| entry.host().to_owned()).collect()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: Registration,
    service: Registration,
    checks: Option<Vec<Check>>,
}

impl Entry {
    fn host(&self) -> &str {
        if self.service.address.is_empty() { &self.node.address } else { &self.service.address }
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host().trim_matches(['[', ']']).parse().ok()
    }

    /// A service ID is unique only within its node.
    fn name(&self) -> Option<NameId> {
        let (node, id) = (self.node.node.as_ref()?, self.service.id.as_ref()?);
        Some(NameId::new(&format!("consul:{node}/{id}")))
    }

    fn has_check(&self, matches: impl Fn(&Check) -> bool) -> bool {
        self.checks.iter().flatten().any(matches)
    }

    /// Converts the entry to an instance at `ip`. An invalid port becomes 0, which the address
    /// filter rejects. An instance in maintenance is draining.
    fn instance(&self, ip: IpAddr) -> Instance {
        // `Passing` is 0 only if the registration has no weights.
        let weight = match self.service.weights.as_ref().filter(|weights| weights.passing > 0) {
            Some(weights) if self.has_check(|check| check.status == Status::Warning) => {
                weights.warning
            }
            Some(weights) => weights.passing,
            None => 1,
        };
        Instance {
            address: SocketAddr::new(ip.to_canonical(), self.service.port.try_into().unwrap_or(0)),
            name: self.name(),
            weight: weight.clamp(0, u16::MAX.into()) as u32,
            zone: self.service.zone().or_else(|| self.node.zone()),
            draining: self.has_check(Check::is_maintenance),
        }
    }
}

/// A node or a service instance. Numbers are wide, so that one invalid registration does not
/// invalidate the response.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Registration {
    /// The name of a node.
    node: Option<String>,
    #[serde(rename = "ID")]
    id: Option<String>,
    address: String,
    port: i64,
    tags: Option<Vec<String>>,
    weights: Option<Weights>,
    locality: Option<Locality>,
    meta: Option<Meta>,
}

impl Registration {
    fn zone(&self) -> Option<Arc<str>> {
        let locality = self.locality.as_ref().and_then(|locality| locality.zone.as_deref());
        locality.and_then(zone_name).or_else(|| zone_name(self.meta.as_ref()?.zone.as_ref()?))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Weights {
    passing: i64,
    warning: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Locality {
    zone: Option<String>,
}

#[derive(Deserialize)]
struct Meta {
    zone: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    #[serde(default, rename = "CheckID")]
    id: String,
    status: Status,
}

impl Check {
    fn is_maintenance(&self) -> bool {
        self.id == "_node_maintenance" || self.id.starts_with("_service_maintenance:")
    }
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Status {
    Passing,
    Warning,
    #[serde(other)]
    Critical,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn listing(service: &Value, checks: &[(&str, &str)]) -> Result<Listing, String> {
        let checks = checks.iter().map(|(id, status)| json!({ "CheckID": id, "Status": status }));
        let node = json!({ "Address": "192.0.2.1", "Meta": { "zone": "a" } });
        let entry = json!({ "Node": node, "Service": service, "Checks": Vec::from_iter(checks) });
        let hosts = HashMap::from([("a.test".to_owned(), vec![IpAddr::from([192, 0, 2, 2])])]);
        Health::parse(json!([entry, entry]).to_string().as_bytes(), Some("v2"))?.listing(&hosts)
    }

    #[test]
    fn unresolvable_instance_does_not_hide_the_failure_of_another() {
        let body = br#"[{"Node":{"Address":"gone.test"},"Service":{}},
            {"Node":{"Address":"192.0.2.1"},"Service":{},"Checks":[{"Status":"critical"}]}]"#;
        let listing = Health::parse(body, None).unwrap().listing(&HashMap::new()).unwrap();
        assert!(listing.instances.is_empty() && listing.unhealthy.len() == 1);
    }

    #[test]
    fn instance_is_named_by_its_node_and_service_id() {
        let body = br#"[{"Node":{"Node":"a","Address":"192.0.2.1"},"Service":{"ID":"db"}},
            {"Node":{"Address":"192.0.2.2"},"Service":{}}]"#;
        let listing = Health::parse(body, None).unwrap().listing(&HashMap::new()).unwrap();
        let names: Vec<_> = listing.instances.iter().map(|instance| instance.name).collect();
        assert_eq!(names, [Some(NameId::new("consul:a/db")), None]);
    }

    #[test]
    fn checks_set_the_weight_and_the_drain() {
        let service = json!({ "Tags": ["V2"], "Weights": { "Passing": 9, "Warning": 2 } });
        for (checks, expected) in [
            (&[("a", "passing")][..], Some((9, false))),
            (&[("a", "passing"), ("b", "warning")], Some((2, false))),
            (&[("_service_maintenance:a", "critical")], Some((9, true))),
            (&[("_node_maintenance", "critical")], Some((9, true))),
            (&[("_node_maintenance", "critical"), ("a", "critical")], None),
        ] {
            let Listing { instances, unhealthy, .. } = listing(&service, checks).unwrap();
            assert_eq!(unhealthy.is_empty(), expected.is_some());
            let found: Vec<_> = instances.iter().map(|each| (each.weight, each.draining)).collect();
            assert_eq!(found, expected.as_slice(), "{checks:?}");
        }
        let untagged = Listing { has_entries: true, ..Listing::default() };
        assert_eq!(listing(&json!({ "Tags": null }), &[]), Ok(untagged));
    }

    #[test]
    fn address_and_zone_default_to_the_node() {
        for (host, zone, expected) in [
            ("", "", "192.0.2.1:80 a"),
            ("a.test", "b", "192.0.2.2:80 b"),
            ("2001:db8::1", "", "[2001:db8::1]:80 a"),
            ("b.test", "", "b.test cannot be resolved"),
        ] {
            let service = json!({ "Address": host, "Port": 80, "Tags": ["v2"], "Locality": { "Zone": zone } });
            let Listing { mut instances, ignored, .. } = listing(&service, &[]).unwrap();
            let found = match instances.pop() {
                Some(instance) => format!("{} {}", instance.address, instance.zone.unwrap()),
                None => ignored.example.unwrap(),
            };
            assert_eq!(found, expected);
        }
    }
}
