//! Emulates other versions in a cluster: an independent implementation of the wire format of
//! c80ac89, the first release, and a future version that extends every record.

use std::cell::Cell;

use foca::{Codec, Header, Message};
use tidegate_base::common::hex;
use tidegate_cluster::membership::codec::SwimCodec;
use tidegate_cluster::membership::identity::Identity;
use tidegate_cluster::wire::stream::MAX_FRAME_PAYLOAD;
use tidegate_cluster::wire::{Kind, MAX_PAYLOAD};

/// The wire format version that a simulated node reads and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NodeVersion {
    /// Exactly the format of c80ac89.
    Released,
    /// The current format without the zone record, like 0.6.0.
    WithoutZones,
    /// The current code.
    #[default]
    Current,
    /// Appends extra fields, and sends a record type that no other version knows.
    Future,
}

/// All three versions, assigned to hosts in turn.
pub(crate) const ALL_VERSIONS: &[NodeVersion] =
    &[NodeVersion::Released, NodeVersion::Future, NodeVersion::Current];

thread_local! {
    /// Replaces the default versions on this thread.
    static SELECTED: Cell<Option<&'static [NodeVersion]>> = const { Cell::new(None) };
    /// Set by [`keep_first_release`]. Each test has its own thread.
    static KEEPS_FIRST_RELEASE: Cell<bool> = const { Cell::new(false) };
}

/// The versions to assign to simulated hosts: all three in a mixed-version run, and otherwise only
/// the current version.
pub(crate) fn default_versions() -> &'static [NodeVersion] {
    match SELECTED.get() {
        Some(versions) => versions,
        None if std::env::var_os("SIM_VERSIONS").is_some() => ALL_VERSIONS,
        None => &[NodeVersion::Current],
    }
}

/// Runs a test in clusters of several versions.
pub(crate) fn with_mixed_versions(test: impl FnOnce()) {
    with_versions(ALL_VERSIONS, test);
}

/// Omits the first release from the clusters that `run` creates, for a guarantee that needs later
/// records or fields. A mixed-version run still includes the future version. `SIM_VERSIONS=all`
/// omits nothing, and thus shows which tests can use [`keep_first_release`].
pub(crate) fn without_first_release<T>(run: impl FnOnce() -> T) -> T {
    if KEEPS_FIRST_RELEASE.get()
        || std::env::var_os("SIM_VERSIONS").is_some_and(|value| value == "all")
    {
        return run();
    }
    let versions = default_versions();
    with_versions(versions.strip_prefix(&[NodeVersion::Released]).unwrap_or(versions), run)
}

/// Disables [`without_first_release`] for the calling test. Use it if the test's guarantee holds with
/// the first release, although other tests with the same fixture need later records.
pub(crate) fn keep_first_release() {
    KEEPS_FIRST_RELEASE.set(true);
}

fn with_versions<T>(versions: &'static [NodeVersion], run: impl FnOnce() -> T) -> T {
    let previous = SELECTED.replace(Some(versions));
    let result = run();
    SELECTED.set(previous);
    result
}

/// Converts a payload to what the receiver reads, given the versions of the sender and receiver.
/// Fails the test on bytes that c80ac89 could not write or read.
pub(crate) fn translate(
    [sender, receiver]: [NodeVersion; 2],
    kind: Kind,
    payload: &[u8],
) -> Vec<u8> {
    let sent = match sender {
        NodeVersion::Released => as_released(kind, payload),
        NodeVersion::WithoutZones => without_zones(kind, payload),
        NodeVersion::Current => payload.to_vec(),
        NodeVersion::Future => as_future(kind, payload),
    };
    match receiver {
        NodeVersion::Released => as_released(kind, &sent),
        NodeVersion::WithoutZones => without_zones(kind, &sent),
        NodeVersion::Current | NodeVersion::Future => sent,
    }
}

/// Strips the zone records.
fn without_zones(kind: Kind, payload: &[u8]) -> Vec<u8> {
    const ZONE_RECORD_TYPE: u8 = 19;
    let strip = |records: &[u8]| {
        let mut out = Vec::new();
        for (record_type, body) in split_records(records)? {
            if record_type != ZONE_RECORD_TYPE {
                put_record(&mut out, record_type, body);
            }
        }
        Some(out)
    };
    let stripped = match kind {
        Kind::Swim => transform_swim_message(payload, &|part, _| Some(part.to_vec()), &strip),
        _ => strip(payload),
    };
    stripped.expect("a valid payload")
}

/// Strips the records and fields that the first release does not know. Panics if that release could
/// not decode the payload.
fn as_released(kind: Kind, payload: &[u8]) -> Vec<u8> {
    let converted = match kind {
        Kind::Swim => transform_swim_message(payload, &released_part, &released_records),
        _ => released_records(payload),
    };
    converted.unwrap_or_else(|| panic!("c80ac89 does not read this {kind:?}: {}", hex(payload)))
}

/// Extends a payload like a future version. It is left unchanged if the result would not fit.
fn as_future(kind: Kind, payload: &[u8]) -> Vec<u8> {
    let extend_part = |part: &[u8], _: &str| Some([part, EXTRA_BYTES].concat());
    let (sent, max_len) = match kind {
        Kind::Swim => (
            transform_swim_message(payload, &extend_part, &|item| Some(future_records(item))),
            MAX_PAYLOAD,
        ),
        Kind::PushPull => (Some(future_records(payload)), MAX_FRAME_PAYLOAD),
        _ => (Some(future_records(payload)), MAX_PAYLOAD),
    };
    sent.filter(|sent| sent.len() <= max_len).unwrap_or_else(|| payload.to_vec())
}

/// The bytes that the future version appends to every record.
const EXTRA_BYTES: &[u8] = b"more";
/// A record type that only the future version knows.
const UNKNOWN_RECORD_TYPE: u8 = 250;
/// The types of the records whose last fields are omitted if false or empty: `Usage` (`recent` and
/// later), `PermitReport` (`queues`), `PermitGrants` (`rivals`) and `Purges` (`is_soft`).
const TYPES_WITH_OMITTED_FIELD: [u8; 4] = [26, 60, 61, 92];

/// Rewrites records as a future version would send them: prepends a record of an unknown type, and
/// appends extra bytes to each record.
fn future_records(payload: &[u8]) -> Vec<u8> {
    let mut out = vec![UNKNOWN_RECORD_TYPE, 0, EXTRA_BYTES.len() as u8];
    out.extend_from_slice(EXTRA_BYTES);
    for (record_type, body) in split_records(payload).unwrap_or_default() {
        // A version that appends a field must also write the omitted fields before it.
        let omitted: &[u8] =
            if TYPES_WITH_OMITTED_FIELD.contains(&record_type) { &[0, 0, 0, 0] } else { &[] };
        put_record(&mut out, record_type, &[body, omitted, EXTRA_BYTES].concat());
    }
    out
}

/// Keeps only the records and fields that c80ac89 knows.
fn released_records(payload: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    for (record_type, body) in split_records(payload)? {
        if let Some((_, shape)) = RECORDS.iter().find(|(known, _)| *known == record_type) {
            put_record(&mut out, record_type, &released_part(body, shape)?);
        }
    }
    Some(out)
}

/// Splits a payload into (record type, body) pairs. Returns `None` if a record is truncated.
fn split_records(mut payload: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut records = Vec::new();
    while let [record_type, high, low, rest @ ..] = payload {
        let (body, rest) = rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())?;
        records.push((*record_type, body));
        payload = rest;
    }
    payload.is_empty().then_some(records)
}

/// Appends a record: a type byte, a 16-bit big-endian length and the body.
fn put_record(out: &mut Vec<u8>, record_type: u8, body: &[u8]) {
    out.push(record_type);
    out.extend_from_slice(&(body.len() as u16).to_be_bytes());
    out.extend_from_slice(body);
}

/// Transforms one part of a message, given its shape.
type PartTransform<'a> = &'a dyn Fn(&[u8], &str) -> Option<Vec<u8>>;

/// Rewrites a SWIM membership message of the `foca` crate. `part` transforms the header and each
/// member entry, and `item` transforms each piggybacked broadcast. Returns `None` if the message is
/// malformed or a transform fails.
fn transform_swim_message(
    payload: &[u8],
    part: PartTransform<'_>,
    item: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let placeholder = Identity::unknown(([0, 0, 0, 0], 0).into());
    let header: Header<Identity> = SwimCodec::new(placeholder).decode_header(payload).ok()?;
    let (mut rest, mut out) = (payload, Vec::new());
    let copy = |rest: &mut &[u8], out: &mut Vec<u8>, shape| {
        let (length, tail) = rest.split_first()?;
        let (body, tail) = tail.split_at_checked((*length).into())?;
        let body = part(body, shape)?;
        out.push(body.len() as u8);
        out.extend_from_slice(&body);
        *rest = tail;
        Some(())
    };
    copy(&mut rest, &mut out, HEADER)?;
    if header.message != Message::Broadcast && rest.len() >= 2 {
        let (count, tail) = rest.split_first_chunk::<2>()?;
        out.extend_from_slice(count);
        rest = tail;
        for _ in 0..u16::from_be_bytes(*count) {
            copy(&mut rest, &mut out, MEMBER)?;
        }
    }
    while let Some((length, tail)) = rest.split_first_chunk::<2>() {
        let (body, tail) = tail.split_at_checked(u16::from_be_bytes(*length).into())?;
        let body = item(body)?;
        // Drop items of unknown types.
        if !body.is_empty() {
            out.extend_from_slice(&(body.len() as u16).to_be_bytes());
            out.extend_from_slice(&body);
        }
        rest = tail;
    }
    Some(out)
}

/// The prefix of `body` that the first release decodes, or `None` if it would reject the body.
/// `shape` is the field layout in the notation of `skip_shape`, with uppercase abbreviations.
fn released_part(body: &[u8], shape: &str) -> Option<Vec<u8>> {
    let shape = shape.replace('M', META).replace('S', STAMP).replace('I', IDENTITY);
    let shape = shape.replace('A', ADDRESS).replace('C', COUNTS).replace('R', REPORT);
    let mut rest = body;
    skip_shape(&shape, &mut rest)?;
    Some(body[..body.len() - rest.len()].to_vec())
}

/// Consumes bytes according to a shape: `n` is a number, `b` a byte, `o` 0 or 1, `f` and `d` four
/// and eight bytes, `t` a string or bytes, `?(…)` an option, `*(…)` a list, and `<…|…>` an enum.
fn skip_shape(shape: &str, rest: &mut &[u8]) -> Option<()> {
    let mut offset = 0;
    while let Some(symbol) = shape[offset..].chars().next() {
        let group = || &shape[offset + 2..offset + group_end(&shape[offset..], '(', ')')];
        offset += match symbol {
            'n' => {
                read_varint(rest)?;
                1
            }
            'b' | 'f' | 'd' => {
                let length = [('b', 1), ('f', 4), ('d', 8)].iter().find(|(c, _)| *c == symbol)?.1;
                *rest = rest.get(length..)?;
                1
            }
            'o' => {
                read_varint(rest).filter(|number| *number < 2)?;
                1
            }
            't' => {
                let length = read_varint(rest)?;
                *rest = rest.get(usize::try_from(length).ok()?..)?;
                1
            }
            '?' | '*' => {
                let count = read_varint(rest).filter(|count| symbol == '*' || *count < 2)?;
                for _ in 0..count {
                    skip_shape(group(), rest)?;
                }
                group().len() + 3
            }
            '<' => {
                let end = group_end(&shape[offset..], '<', '>');
                let variant = usize::try_from(read_varint(rest)?).ok()?;
                skip_shape(variants(&shape[offset + 1..offset + end]).get(variant)?, rest)?;
                end + 1
            }
            other => panic!("no shape: {other}"),
        };
    }
    Some(())
}

/// The offset in `shape` of the `close` bracket that matches the first `open` bracket.
fn group_end(shape: &str, open: char, close: char) -> usize {
    let mut depth = 0;
    let is_group_end = |(_, c): &(usize, char)| {
        depth += i32::from(*c == open) - i32::from(*c == close);
        *c == close && depth == 0
    };
    shape.char_indices().find(is_group_end).expect("it ends").0
}

/// Splits a shape into its top-level alternatives, which may be nested.
fn variants(shape: &str) -> Vec<&str> {
    let mut depth = 0;
    let is_separator = |c: char| {
        depth += i32::from(c == '<') - i32::from(c == '>');
        c == '|' && depth == 0
    };
    shape.split(is_separator).collect()
}

/// Reads a bincode varint: one byte, or a marker followed by 2, 4 or 8 bytes.
fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let (first, tail) = rest.split_first()?;
    let length = match first {
        251 => 2,
        252 => 4,
        253 => 8,
        254.. => return None,
        small => {
            *rest = tail;
            return Some((*small).into());
        }
    };
    let (bytes, tail) = tail.split_at_checked(length)?;
    *rest = tail;
    Some(bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

// The shapes of the released format, in the notation of `skip_shape`. `released_part` expands the
// uppercase letters.
const ADDRESS: &str = "<bbbbn|bbbbbbbbbbbbbbbbn>";
const IDENTITY: &str = "nnAn";
const META: &str = "nnntttt?(A)";
const STAMP: &str = "nnnt?(n)?(n)";
const COUNTS: &str = "<dd|nn>";
const REPORT: &str = "dnnn?(f)";
const MEMBER: &str = "In<||>";
const HEADER: &str = "InI<b|b|Ib|Ib|Ib|Ib|||||>";

/// Every record that c80ac89 knows.
const RECORDS: [(u8, &str); 34] = [
    (1, "InM"),
    (2, "nnAAtnn"),
    (3, "nnt"),
    (4, "M"),
    (5, ""),
    (7, "nn"),
    (9, ""),
    (10, "nn"),
    (11, "nno"),
    (12, "*(In<||>)"),
    (13, "nnonnn"),
    (20, "nnC*(R)"),
    (21, "nn*(dfnf)"),
    (22, "n*(df)"),
    (23, "nnCR"),
    (24, "nod"),
    (30, "nn"),
    (31, "nnnn"),
    (40, "nn"),
    (41, "t"),
    (42, "t?(o)S"),
    (43, "tt?(n)S"),
    (44, "tt<|n|n|nn>S"),
    (50, "nnn*(nonnnn)"),
    (51, "nn*(nn)"),
    (60, "n*(nnnnnnnnnb)"),
    (61, "n*(nnnnb)"),
    (62, "nn"),
    (63, "nnnn*(nnn)"),
    (64, "o"),
    (65, "n*(nnno)"),
    (66, "n*(nn)"),
    (70, "nnnno"),
    (71, "nbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"),
];
