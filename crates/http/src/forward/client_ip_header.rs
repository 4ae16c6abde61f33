//! `client_ip_header`: the header in which a CDN reports the client's address.
//!
//! The CDN is trusted for this header only. Unlike a trusted proxy, it may pass on `X-Forwarded-*`
//! headers that a client wrote.

use std::borrow::Cow;
use std::net::IpAddr;

use tidegate_base::networks::set::NetworkSet;

use super::client::{Origin, parse_address};
use crate::message::Field;
use crate::message::field_name::is_alias;

/// The header, and the networks that may send it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientIpHeader {
    /// The name of the header.
    pub name: String,
    /// The networks of the CDN.
    pub from: NetworkSet,
}

impl ClientIpHeader {
    /// Whether `address` belongs to the CDN.
    pub fn is_sender(&self, address: IpAddr) -> bool {
        self.from.contains(address)
    }

    /// Sets the client of `origin` if the CDN has reported it. Returns `fields` without unverified
    /// copies of the header, which a backend might trust.
    pub fn apply<'a, 'f>(
        &self,
        origin: &mut Origin<'_>,
        fields: &'a [Field<'f>],
    ) -> Cow<'a, [Field<'f>]> {
        let mut is_verified = false;
        if let Some(client) = self.reported_address(fields)
            && self.is_from_cdn(origin, fields)
        {
            origin.client = client;
            origin.is_client_from_cdn = true;
            is_verified = true;
        }
        let is_kept = |field: &Field<'_>| {
            !is_alias(field.name, &self.name)
                || (is_verified && field.name.eq_ignore_ascii_case(&self.name))
        };
        if fields.iter().all(is_kept) {
            return Cow::Borrowed(fields);
        }
        fields.iter().copied().filter(is_kept).collect()
    }

    /// Whether the CDN sent the request, directly or through trusted proxies.
    fn is_from_cdn(&self, origin: &Origin<'_>, fields: &[Field<'_>]) -> bool {
        let hops = || origin.verified_hops(fields).into_iter().filter_map(parse_address);
        self.is_sender(origin.connection.peer)
            || self.is_sender(origin.client)
            || hops().any(|hop| self.is_sender(hop))
    }

    /// The address in the header. If there are several, the client may have written any of them.
    fn reported_address(&self, fields: &[Field<'_>]) -> Option<IpAddr> {
        let mut copies = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(&self.name));
        let (Some(field), None) = (copies.next(), copies.next()) else { return None };
        parse_address(str::from_utf8(field.value).ok().filter(|text| !text.contains(','))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forward::client::{Connection, Scheme};
    use crate::h1::request::parse_request;
    use crate::message::head::{FieldStorage, HeadLimits};

    #[test]
    fn only_a_single_address_from_the_cdn_is_used_and_forwarded() {
        let (cdn, proxy, other) = ("192.0.2.1", "10.0.0.1", "198.51.100.1");
        let from = vec!["192.0.2.0/24".parse().unwrap()];
        let header = ClientIpHeader {
            name: "C-IP".to_owned(),
            from: NetworkSet::new(String::new(), from, Vec::new()),
        };
        for (peer, headers, client, copies) in [
            (cdn, "c-ip: ::7", "::7", 1),
            (cdn, "C-IP: ::7|C_IP: ::8|X-Forwarded-For: ::9", "::7", 1),
            (cdn, "X-Forwarded-For: ::9", cdn, 0),
            (cdn, "C-IP: ::7|C-IP: ::8", cdn, 0),
            (cdn, "C-IP: ::7%a, ::8", cdn, 0),
            (cdn, "C-IP: unknown", cdn, 0),
            (other, "C-IP: ::7|X-Forwarded-For: 192.0.2.1", other, 0),
            (proxy, "C-IP: ::7|X-Forwarded-For: 192.0.2.1", "::7", 1),
            (proxy, "C-IP: ::7|X-Forwarded-For: 192.0.2.1, 198.51.100.1", other, 0),
        ] {
            let text = format!("GET / HTTP/1.1|Host: a|{headers}||").replace('|', "\r\n");
            let mut space = FieldStorage::new();
            let head = parse_request(text.as_bytes(), &mut space, &HeadLimits::default());
            let head = head.unwrap().unwrap();
            let connection =
                Connection { peer: peer.parse().unwrap(), scheme: Scheme::Http, port: 80 };
            let mut origin =
                Origin::new(connection, &head, &vec!["10.0.0.0/8".parse().unwrap()].into());
            let fields = header.apply(&mut origin, head.fields);
            let kept = fields.iter().filter(|field| is_alias(field.name, "c-ip")).count();
            assert_eq!((&*origin.client.to_string(), kept), (client, copies), "{peer} {headers}");
        }
    }
}
