//! The messages between a standby and the holder. Their names and their layout are a wire format.
//!
//! The headers are JSON. The payload of a [`Batch`] is a sequence of records, with big-endian
//! integers, and addresses in the family of the floating IP:
//!
//! ```text
//! | flags 1 | client 4 or 16 | client port 2 | listen port 2 |
//! | backend 4 or 16 | backend port 2 | source port 2 | age in seconds 4 |     only with OPEN
//! ```

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;

use bytes::{Buf as _, BufMut as _};
use serde::{Deserialize, Serialize};
use tidegate_base::common::time;
use tidegate_net::socket_registry::Transport;

use super::flow::{Clock, Key, Target};

/// The ALPN name of the channel.
pub(super) const PROTOCOL: &[u8] = b"tidegate-flows/1";

/// The flow exists. Without this flag, it has ended.
const OPEN: u8 = 1;
const UDP: u8 = 2;
const PRESERVES_CLIENT: u8 = 4;

/// Requests the flows of a floating IP that the sender lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) address: IpAddr,
    /// The sender's name.
    pub(super) node: String,
    /// The `next` of the last batch that the sender has applied.
    pub(super) position: Option<Position>,
    /// The number of flows that the sender has.
    pub(super) flows: u64,
    /// Whether the sender's kernel has flows from an earlier process, which it offers as a list.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_inherited_flows: bool,
}

/// How much of a list a standby has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// Identifies the list. Each tenure of each process has its own.
    pub(super) list: u64,
    /// The number of the next change.
    pub(super) change: u64,
    /// The last flow received, while the whole list is being fetched.
    pub(super) after: Option<Key>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Response {
    /// The node has no list for the address.
    Unavailable,
    Batch(Batch),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    /// Whether the request's position was unusable, so that the whole list starts here.
    pub(super) is_first: bool,
    pub(super) next: Position,
    pub(super) sequel: Sequel,
    pub(super) status: CopyStatus,
    /// Whether the holder has yet to fetch the inherited flows of the request's sender.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_recovering: bool,
}

/// The state of the transfer after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Sequel {
    /// Another batch is ready.
    More,
    /// The list can change at any time.
    Changes,
    /// There are no flows, so the list stays empty for at least a second.
    Idle,
    /// The node has given up the address, and has sent all its flows.
    End,
}

/// The holder's view of its standbys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyStatus {
    /// The number of flows that every node in `up_to_date` has.
    pub(super) flows: u64,
    pub(super) up_to_date: Vec<String>,
}

/// A flow, with `None` if it has ended.
pub(super) type Record = (Key, Option<Target>);

/// Converts the records of one floating IP.
#[derive(Clone, Copy)]
pub(super) struct Codec {
    pub(super) address: IpAddr,
    pub(super) clock: Clock,
}

/// Decodes `payload` as the records of `address`, and encodes them again. It exists for fuzzing.
pub fn reencode_flow_records(address: IpAddr, payload: &[u8]) -> Option<Vec<u8>> {
    let now = time::now();
    let codec = Codec { address, clock: Clock(now) };
    Some(codec.encode(now, &codec.decode(now, payload)?))
}

impl Codec {
    pub(super) fn encode(self, now: Instant, records: &[Record]) -> Vec<u8> {
        let mut out = Vec::new();
        for (key, target) in records {
            let mut flags = if key.protocol == Transport::Udp { UDP } else { 0 };
            if let Some(target) = target {
                flags |= if target.preserves_client { OPEN | PRESERVES_CLIENT } else { OPEN };
            }
            out.put_u8(flags);
            self.put_ip(&mut out, key.client);
            out.put_u16(key.client_port);
            out.put_u16(key.listen_port);
            if let Some(target) = target {
                self.put_ip(&mut out, target.backend);
                out.put_u16(target.backend_port);
                out.put_u16(target.source_port);
                out.put_u32(self.clock.age(now, target.started));
            }
        }
        out
    }

    /// Returns `None` if `payload` is truncated or has an unknown flag.
    pub(super) fn decode(self, now: Instant, mut payload: &[u8]) -> Option<Vec<Record>> {
        let mut records = Vec::new();
        while !payload.is_empty() {
            records.push(self.get_record(now, &mut payload)?);
        }
        Some(records)
    }

    fn get_record(self, now: Instant, input: &mut &[u8]) -> Option<Record> {
        let flags = input.try_get_u8().ok()?;
        let key = Key {
            client: self.get_ip(input)?,
            client_port: input.try_get_u16().ok()?,
            listen_port: input.try_get_u16().ok()?,
            protocol: if flags & UDP == 0 { Transport::Tcp } else { Transport::Udp },
        };
        let preserves_client = match flags & !UDP {
            0 => return Some((key, None)),
            OPEN => false,
            other if other == OPEN | PRESERVES_CLIENT => true,
            _ => return None,
        };
        let target = Target {
            backend: self.get_ip(input)?,
            backend_port: input.try_get_u16().ok()?,
            source_port: input.try_get_u16().ok()?,
            preserves_client,
            started: self.clock.start(now, input.try_get_u32().ok()?.into()),
        };
        Some((key, Some(target)))
    }

    fn put_ip(self, out: &mut Vec<u8>, ip: Ipv6Addr) {
        let skipped = if self.address.is_ipv4() { 12 } else { 0 };
        out.put_slice(&ip.octets()[skipped..]);
    }

    fn get_ip(self, input: &mut &[u8]) -> Option<Ipv6Addr> {
        if self.address.is_ipv4() {
            Some(Ipv4Addr::from(input.try_get_u32().ok()?).to_ipv6_mapped())
        } else {
            Some(input.try_get_u128().ok()?.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const RECORDS: [u8; 30] = [
        7, 10, 0, 0, 50, 0x9c, 0x40, 0, 53, 10, 0, 0, 11, 0, 54, 0x9c, 0x41, 0, 0, 0, 90, //
        0, 10, 0, 0, 51, 0x9c, 0x40, 0, 80,
    ];

    #[test]
    fn records_have_a_stable_encoding() {
        let (now, address) = (time::now(), IpAddr::from([10, 0, 0, 100]));
        let codec = Codec { address, clock: Clock(now) };
        let records = codec.decode(now, &RECORDS).unwrap();
        let [(key, Some(target)), (ended, None)] = records[..] else { panic!("{records:?}") };
        let flow = target.expand(&key, address, Duration::ZERO);
        let addresses = [flow.key.client, flow.key.listen, flow.source, flow.backend];
        assert_eq!(
            addresses.map(|address| address.to_string()),
            ["10.0.0.50:40000", "10.0.0.100:53", "10.0.0.50:40001", "10.0.0.11:54"]
        );
        assert_eq!((key.protocol, ended.protocol), (Transport::Udp, Transport::Tcp));
        assert_eq!(codec.clock.age(now + Duration::from_secs(10), target.started), 100);
        assert_eq!(codec.encode(now, &records), RECORDS);
    }

    #[test]
    fn truncated_records_and_unknown_flags_are_rejected() {
        let address = IpAddr::from([10, 0, 0, 100]);
        for length in 0..=RECORDS.len() {
            let is_valid = reencode_flow_records(address, &RECORDS[..length]).is_some();
            assert_eq!(is_valid, [0, 21, 30].contains(&length), "{length}");
        }
        assert_eq!(reencode_flow_records(address, &[8, 10, 0, 0, 51, 0, 1, 0, 80]), None);
    }

    #[test]
    fn headers_have_a_stable_encoding() {
        let position = r#"{"list":7,"change":3,"after":{"client":"fd00::50","client_port":1,"listen_port":2,"protocol":"tcp"}}"#;
        let text =
            format!(r#"{{"address":"fd00::100","node":"b","position":{position},"flows":5}}"#);
        let request: Request = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string(&request).unwrap(), text);
        let text = format!(
            r#"{{"batch":{{"is_first":true,"next":{position},"sequel":"more","status":{{"flows":5,"up_to_date":["b"]}}}}}}"#
        );
        let response: Response = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string(&response).unwrap(), text);
    }
}
