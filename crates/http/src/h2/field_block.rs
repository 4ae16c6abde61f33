//! A received header block, decoded and checked against RFC 9113, sections 8.2 and 8.3.

use std::ops::Range;

use super::frame::ErrorCode;
use super::hpack::{DecodedField, Decoder};
use crate::message::field_name::is_token;
use crate::message::header_list::{Fields, HeaderList};
use crate::message::sink::FieldSink as _;

/// A block that decodes to more than this is a compression bomb rather than an oversized message.
const MAX_DECODED_SIZE: usize = 1024 * 1024;
/// The limit on trailers, if the limit on a head is lower.
pub(crate) const MIN_TRAILER_LIMIT: usize = 64 * 1024;

/// The pseudo-headers of a request.
#[derive(Clone, Copy, Debug)]
pub enum Pseudo {
    /// `:method`
    Method,
    /// `:scheme`
    Scheme,
    /// `:authority`
    Authority,
    /// `:path`
    Path,
    /// `:protocol` (RFC 8441)
    Protocol,
}

/// The headers or trailers of a message.
#[derive(Debug, Default)]
pub struct FieldBlock {
    /// The regular fields, without whitespace around their values. `cookie` fields are joined into
    /// one, as HTTP/1 and applications expect (section 8.2.3).
    fields: HeaderList,
    /// The values of the [`Pseudo`] headers, concatenated.
    pseudo_text: String,
    pseudo_ranges: [Option<Range<u32>>; 5],
    status: Option<u16>,
    content_length: Option<u64>,
    size: usize,
    has_regular_field: bool,
    /// `te` has a value that a request must not have.
    has_invalid_te: bool,
    /// A field is invalid in any kind of message.
    is_malformed: bool,
    is_too_large: bool,
}

impl FieldBlock {
    /// Decodes `bytes`. Fields beyond `max_size` are discarded, but still update the `decoder`, so
    /// that an oversized message does not affect the rest of its connection.
    ///
    /// # Errors
    /// The connection must be closed with this code.
    pub fn decode(decoder: &mut Decoder, bytes: &[u8], max_size: usize) -> Result<Self, ErrorCode> {
        let mut builder = BlockBuilder::new(bytes.len(), max_size);
        let decoded = decoder.decode(bytes, |field| builder.push(field) <= MAX_DECODED_SIZE);
        decoded.map_err(|_| ErrorCode::COMPRESSION_ERROR)?;
        if builder.block.size > MAX_DECODED_SIZE {
            return Err(ErrorCode::ENHANCE_YOUR_CALM);
        }
        Ok(builder.finish())
    }

    /// The regular fields.
    pub fn fields(&self) -> Fields<'_> {
        self.fields.iter()
    }

    /// Takes the regular fields.
    pub fn into_fields(self) -> HeaderList {
        self.fields
    }

    /// The value of a request's pseudo-header.
    pub fn pseudo(&self, name: Pseudo) -> Option<&str> {
        let Range { start, end } = self.pseudo_ranges[name as usize].clone()?;
        self.pseudo_text.get(start as usize..end as usize)
    }

    /// The value of `:status`.
    pub fn status(&self) -> Option<u16> {
        self.status
    }

    /// The value of `content-length`.
    pub fn content_length(&self) -> Option<u64> {
        self.content_length
    }

    /// Whether the block exceeded its size limit, so that fields are missing.
    pub fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    /// Bytes of heap memory in use.
    pub fn allocated(&self) -> usize {
        self.fields.allocated() + self.pseudo_text.capacity()
    }

    /// Whether the block has a pseudo-header, which trailers must not have.
    pub fn has_pseudo_header(&self) -> bool {
        self.status.is_some() || self.has_request_pseudo_header()
    }

    /// Whether the block is a well-formed request (sections 8.3.1 and 8.5).
    pub fn is_request(&self) -> bool {
        let Some(method) = self.pseudo(Pseudo::Method) else { return false };
        let (scheme, path) = (self.pseudo(Pseudo::Scheme), self.pseudo(Pseudo::Path));
        let has_target = match (method == "CONNECT", self.pseudo(Pseudo::Protocol).is_some()) {
            // A plain CONNECT names only an authority.
            (true, false) => {
                scheme.is_none() && path.is_none() && self.pseudo(Pseudo::Authority).is_some()
            }
            // `:protocol` is valid only with CONNECT (RFC 8441).
            (false, true) => false,
            _ => scheme.is_some() && path.is_some_and(is_valid_path),
        };
        has_target
            && is_token(method)
            && self.status.is_none()
            && !(self.is_malformed || self.has_invalid_te)
    }

    /// Whether the block is a well-formed response. HTTP/2 has no status 101 (section 8.6).
    pub fn is_response(&self) -> bool {
        self.status.is_some_and(|status| status != 101)
            && !(self.is_malformed || self.has_request_pseudo_header())
    }

    /// Whether the regular fields are valid and complete.
    pub fn has_valid_fields(&self) -> bool {
        !(self.is_malformed || self.is_too_large)
    }

    fn has_request_pseudo_header(&self) -> bool {
        self.pseudo_ranges.iter().any(Option::is_some)
    }

    /// Stores `field`. Returns `None` if it makes the message malformed. `Cookie` fields are joined
    /// in `cookies` instead, because HTTP/2 may split that header.
    #[inline]
    fn add(&mut self, field: DecodedField<'_>, cookies: &mut Option<Vec<u8>>) -> Option<()> {
        let DecodedField { name, value, is_valid: true, .. } = field else { return None };
        if name.starts_with(':') {
            return self.add_pseudo(name, value);
        }
        self.has_regular_field = true;
        let value = value.trim_ascii();
        match name {
            "cookie" => {
                match cookies {
                    Some(joined) => joined.extend(b"; ".iter().chain(value)),
                    None => *cookies = Some(value.to_vec()),
                }
                return Some(());
            }
            "content-length" => {
                let length = parse_decimal(value)?;
                if *self.content_length.get_or_insert(length) != length {
                    return None;
                }
            }
            "te" => self.has_invalid_te |= !value.eq_ignore_ascii_case(b"trailers"),
            _ if is_connection_specific(name) => return None,
            _ => {}
        }
        self.fields.add(name, value);
        Some(())
    }

    /// Stores a pseudo-header. Returns `None` if it is unknown, repeated or out of order.
    fn add_pseudo(&mut self, name: &str, value: &[u8]) -> Option<()> {
        let pseudo = match name {
            _ if self.has_regular_field => return None,
            ":method" => Pseudo::Method,
            ":scheme" => Pseudo::Scheme,
            ":authority" => Pseudo::Authority,
            ":path" => Pseudo::Path,
            ":protocol" => Pseudo::Protocol,
            ":status" if value.len() == 3 && self.status.is_none() => {
                self.status = Some(parse_decimal(value).filter(|status| *status >= 100)? as u16);
                return Some(());
            }
            _ => return None,
        };
        let start = self.pseudo_text.len() as u32;
        if start == 0 {
            self.pseudo_text.reserve(128);
        }
        self.pseudo_text.push_str(str::from_utf8(value).ok()?);
        let range = start..self.pseudo_text.len() as u32;
        let is_repeated = self.pseudo_ranges[pseudo as usize].replace(range).is_some();
        if is_repeated { None } else { Some(()) }
    }
}

/// Collects the fields from an HPACK or QPACK decoder.
pub(crate) struct BlockBuilder {
    block: FieldBlock,
    cookies: Option<Vec<u8>>,
    max_size: usize,
}

impl BlockBuilder {
    #[inline]
    pub(crate) fn new(encoded_len: usize, max_size: usize) -> Self {
        let capacity = (4 * encoded_len).clamp(256, 4096);
        let fields = HeaderList {
            names: String::with_capacity(capacity / 2),
            values: Vec::with_capacity(capacity),
        };
        BlockBuilder {
            block: FieldBlock { fields, ..FieldBlock::default() },
            cookies: None,
            max_size,
        }
    }

    /// Adds `field`, unless the block is too large. Returns the size of all fields so far.
    #[inline]
    pub(crate) fn push(&mut self, field: DecodedField<'_>) -> usize {
        let block = &mut self.block;
        block.size += field.size;
        block.is_too_large = block.size > self.max_size;
        if !block.is_too_large {
            block.is_malformed |= block.add(field, &mut self.cookies).is_none();
        }
        block.size
    }

    /// Records that the remaining fields were not decoded.
    pub(crate) fn mark_too_large(&mut self) {
        self.block.is_too_large = true;
    }

    #[inline]
    pub(crate) fn finish(mut self) -> FieldBlock {
        if let Some(cookies) = self.cookies {
            self.block.fields.add("cookie", &cookies);
        }
        self.block
    }
}

/// Whether HTTP/2 forbids the header `name`, in any case (section 8.2.2).
#[inline]
pub(super) fn is_connection_specific(name: &str) -> bool {
    ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"]
        .iter()
        .any(|forbidden| name.eq_ignore_ascii_case(forbidden))
}

/// Whether `path` is an absolute path or `*`, and fits into an HTTP/1 request line.
fn is_valid_path(path: &str) -> bool {
    (path.starts_with('/') || path == "*") && path.bytes().all(|byte| byte > b' ')
}

fn parse_decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let mut number: u64 = 0;
    for byte in digits {
        let digit = char::from(*byte).to_digit(10)?;
        number = number.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    Some(number)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::hpack::Encoder;
    use super::*;

    pub(in crate::h2) const GET: [(&str, &str); 4] =
        [(":method", "GET"), (":scheme", "https"), (":authority", "a"), (":path", "/")];

    pub(in crate::h2) fn encode(encoder: &mut Encoder, fields: &[(&str, &str)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut block = encoder.start_block(&mut bytes);
        fields.iter().for_each(|(name, value)| block.field(name, value.as_bytes()));
        bytes
    }

    pub(in crate::h2) fn block(fields: &[(&str, &str)]) -> FieldBlock {
        let bytes = encode(&mut Encoder::default(), fields);
        FieldBlock::decode(&mut Decoder::default(), &bytes, 64 * 1024).unwrap()
    }

    #[test]
    fn joins_cookies_and_trims_values() {
        let block = block(&[("cookie", "f=1"), ("x", " y\t"), ("cookie", "g=2")]);
        let fields: Vec<_> = block.fields().map(|field| (field.name, field.value)).collect();
        assert_eq!(fields, [("x", &b"y"[..]), ("cookie", b"f=1; g=2")]);
    }

    #[test]
    fn connect_has_a_path_only_with_a_protocol() {
        let [_, scheme, authority, path] = GET;
        let (connect, protocol) = ((":method", "CONNECT"), (":protocol", "websocket"));
        assert!(block(&[connect, authority]).is_request());
        assert!(block(&[connect, protocol, scheme, authority, path]).is_request());
        assert!(!block(&[connect, scheme, authority, path]).is_request());
        assert!(!block(&[connect, protocol, authority]).is_request());
        assert!(!block(&[(":method", "A B"), scheme, authority, path]).is_request());
    }

    #[test]
    fn response_needs_exactly_one_valid_status() {
        assert!(block(&[(":status", "299"), ("te", "gzip")]).is_response());
        for status in ["101", "099", "20", "2000", "2x0", "+20"] {
            assert!(!block(&[(":status", status)]).is_response(), "{status}");
        }
        for extra in [(":status", "200"), (":path", "/"), ("connection", "close")] {
            assert!(!block(&[(":status", "200"), extra]).is_response(), "{extra:?}");
        }
    }

    #[test]
    fn oversized_block_still_updates_the_dynamic_table() {
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        let mut transfer = |fields: &[(&str, &str)]| {
            FieldBlock::decode(&mut decoder, &encode(&mut encoder, fields), 100).unwrap()
        };
        let oversized = transfer(&[("x", &"y".repeat(5000)), ("server", "z")]);
        assert!(oversized.is_too_large() && oversized.fields().next().is_none());
        assert_eq!(transfer(&[("server", "z")]).fields().value_of("server"), Some(&b"z"[..]));
    }
}
