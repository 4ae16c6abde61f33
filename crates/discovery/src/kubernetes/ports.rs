//! Selects the port of an EndpointSlice. A slice has the names and target ports of its Service, but
//! not the Service's own port numbers.

use std::sync::Arc;

use serde::Deserialize;

use crate::listing::parse_json;

/// A port of a slice or of a Service.
#[derive(Clone, Deserialize)]
pub(super) struct Port {
    name: Option<String>,
    #[serde(default, deserialize_with = "port_number")]
    port: Option<u16>,
}

#[derive(Default)]
pub(super) struct PortSelector {
    /// A port name or number. `None` selects the only port.
    pub(super) wanted: Option<Arc<str>>,
    pub(super) service_port: ServicePort,
    /// The target port that was last in use.
    pub(super) previous: Option<u16>,
}

/// The result of looking up the configured number in the Service.
#[derive(Default, PartialEq)]
pub(super) enum ServicePort {
    #[default]
    Missing,
    /// The name is empty for the unnamed port of a Service with one port.
    Named(String),
    Unreadable(String),
}

impl ServicePort {
    /// Finds the port `number` in a Service document.
    pub(super) fn parse(body: &[u8], number: u16) -> Result<ServicePort, String> {
        let service: ServiceObject = parse_json(body)?;
        let port = service.spec.ports.into_iter().flatten().find(|port| port.port == Some(number));
        Ok(port.map_or(Self::Missing, |port| Self::Named(port.name.unwrap_or_default())))
    }
}

impl PortSelector {
    pub(super) fn number(&self) -> Option<u16> {
        self.wanted.as_ref()?.parse().ok()
    }

    /// Selects a slice's port without reading the Service: its only port if none is configured, or
    /// else the port with the configured number or name. A headless service may declare no ports,
    /// and then accepts any number.
    pub(super) fn select_directly(&self, ports: &[Port]) -> Option<u16> {
        let numbers: Vec<u16> = ports.iter().filter_map(|port| port.port).collect();
        let Some(wanted) = &self.wanted else {
            // TCP and UDP can share a number.
            let first = *numbers.first()?;
            let is_unambiguous = numbers.iter().all(|number| *number == first);
            return is_unambiguous.then_some(first);
        };
        if let Some(number) = self.number()
            && (numbers.is_empty() || numbers.contains(&number))
        {
            return Some(number);
        }
        find_named(ports, wanted)
    }

    /// The target of the Service port that has the configured number.
    pub(super) fn select_by_service(&self, ports: &[Port]) -> Option<u16> {
        let ServicePort::Named(name) = &self.service_port else { return None };
        find_named(ports, name)
    }

    /// The previous port, if the slice still has it and the API has not ruled it out. A Service that
    /// gains a second port or becomes unreadable thus keeps its traffic.
    pub(super) fn select_previous(&self, ports: &[Port]) -> Option<u16> {
        if self.wanted.is_some() && !matches!(self.service_port, ServicePort::Unreadable(_)) {
            return None;
        }
        self.previous.filter(|previous| ports.iter().any(|port| port.port == Some(*previous)))
    }

    /// Why the configuration does not identify a port.
    pub(super) fn error(&self) -> String {
        match (&self.wanted, &self.service_port) {
            (None, _) => "the service does not have exactly one port (set `port`)".to_owned(),
            (Some(port), ServicePort::Unreadable(cause)) => {
                format!("`{port}` is not a target port, and the Service cannot be read: {cause}")
            }
            (Some(port), _) => format!("the service has no port `{port}`"),
        }
    }
}

fn find_named(ports: &[Port], name: &str) -> Option<u16> {
    ports.iter().find(|port| port.name.as_deref().unwrap_or_default() == name)?.port
}

#[derive(Deserialize)]
struct ServiceObject {
    spec: ServiceSpec,
}

#[derive(Deserialize)]
struct ServiceSpec {
    ports: Option<Vec<Port>>,
}

/// Deserializes a port number. A number that is out of range becomes 0, whose instances are later
/// ignored, so that one invalid slice does not invalidate the whole response.
fn port_number<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<u16>, D::Error> {
    Ok(Option::<i64>::deserialize(input)?.map(|number| number.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_a_port_by_name_or_number() {
        let ports = [("udp", 53), ("tcp", 53), ("http", 80)]
            .map(|(name, port)| Port { name: Some(name.to_owned()), port: Some(port) });
        for (count, wanted, expected) in [
            (3, Some("http"), Some(80)),
            (3, Some("80"), Some(80)),
            (3, Some("81"), None),
            (3, None, None),
            (2, None, Some(53)),
            (0, Some("81"), Some(81)),
        ] {
            let selector = PortSelector { wanted: wanted.map(Arc::from), ..Default::default() };
            assert_eq!(selector.select_directly(&ports[..count]), expected, "{count} {wanted:?}");
        }
    }
}
