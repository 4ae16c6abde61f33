//! Writes small MaxMind DB files in the record layouts of the vendors.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

const STRING: u8 = 2;
const UINT16: u8 = 5;
const UINT32: u8 = 6;
const MAP: u8 = 7;
const ZERO_UINT64: [u8; 2] = [0, 2];
const EMPTY_ARRAY: [u8; 2] = [0, 4];
const SEPARATOR: [u8; 16] = [0; 16];

/// How a vendor names and encodes the fields of a record.
#[derive(Clone, Copy, Debug)]
pub enum Layout {
    /// GeoLite2 and DB-IP.
    MaxMind,
    /// IPinfo Lite, whose `country` is a name.
    IpinfoLite,
    /// IPinfo's older databases, whose `country` is a code.
    IpinfoLegacy,
}

#[derive(Clone, Copy)]
enum Link {
    Empty,
    Node(usize),
    Record(usize),
}

/// Encodes disjoint networks, each with its ASN and its country.
pub fn database(layout: Layout, networks: &[(&str, u32, &str)]) -> Vec<u8> {
    let (mut nodes, mut records) = (vec![[Link::Empty; 2]], Vec::new());
    for (network, asn, country) in networks {
        insert(&mut nodes, network, Link::Record(records.len()));
        records.extend(record(layout, *asn, country));
    }
    let tree = nodes.iter().flatten().map(|link| match link {
        Link::Empty => nodes.len(),
        Link::Node(index) => *index,
        Link::Record(offset) => nodes.len() + SEPARATOR.len() + offset,
    });
    let tree = Vec::from_iter(tree.flat_map(|link| (link as u32).to_be_bytes()));
    let metadata = map(&[
        ("binary_format_major_version", field(UINT16, &[2])),
        ("binary_format_minor_version", field(UINT16, &[])),
        ("build_epoch", ZERO_UINT64.into()),
        ("database_type", text("Test")),
        ("description", map(&[])),
        ("ip_version", field(UINT16, &[6])),
        ("languages", EMPTY_ARRAY.into()),
        ("node_count", field(UINT32, &(nodes.len() as u32).to_be_bytes())),
        ("record_size", field(UINT16, &[32])),
    ]);
    [&tree[..], &SEPARATOR, &records, b"\xab\xcd\xefMaxMind.com", &metadata].concat()
}

/// Writes the databases that the examples of the manual name.
pub fn write_examples(dir: &Path) {
    let bytes = database(Layout::MaxMind, &[("192.0.2.0/24", 64500, "DE")]);
    for name in ["asn.mmdb", "country.mmdb"] {
        fs::write(dir.join(name), &bytes).unwrap();
    }
}

fn insert(nodes: &mut Vec<[Link; 2]>, network: &str, record: Link) {
    let (address, length) = network.split_once('/').unwrap();
    let length: u32 = length.parse().unwrap();
    let (bits, length) = match address.parse().unwrap() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()), 96 + length),
        IpAddr::V6(ip) => (ip.to_bits(), length),
    };
    let side = |depth: u32| (bits >> (127 - depth)) as usize & 1;
    let mut node = 0;
    for depth in 0..length - 1 {
        if let Link::Node(next) = nodes[node][side(depth)] {
            node = next;
        } else {
            nodes[node][side(depth)] = Link::Node(nodes.len());
            node = nodes.len();
            nodes.push([Link::Empty; 2]);
        }
    }
    nodes[node][side(length - 1)] = record;
}

fn record(layout: Layout, asn: u32, country: &str) -> Vec<u8> {
    let asn_text = ("asn", text(&format!("AS{asn}")));
    match layout {
        Layout::MaxMind => map(&[
            ("autonomous_system_number", field(UINT32, &asn.to_be_bytes())),
            ("country", map(&[("geoname_id", field(UINT32, &[1])), ("iso_code", text(country))])),
        ]),
        Layout::IpinfoLite => {
            map(&[asn_text, ("country", text("Full name")), ("country_code", text(country))])
        }
        Layout::IpinfoLegacy => map(&[asn_text, ("country", text(country))]),
    }
}

fn map(entries: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = vec![(MAP << 5) | entries.len() as u8];
    for (key, value) in entries {
        bytes.extend(text(key));
        bytes.extend(value);
    }
    bytes
}

fn text(text: &str) -> Vec<u8> {
    field(STRING, text.as_bytes())
}

fn field(kind: u8, bytes: &[u8]) -> Vec<u8> {
    assert!(bytes.len() < 29, "a longer field needs an extended length");
    [&[(kind << 5) | bytes.len() as u8], bytes].concat()
}
