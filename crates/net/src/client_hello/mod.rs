//! An incremental ClientHello parser that extracts SNI and ALPN for routing, without taking part in
//! the handshake. The caller retries with more input until there is a result, and further input
//! never changes that result.
//!
//! With Encrypted Client Hello, the parser reads the outer ClientHello and returns its public name.
//! That is the right name for routing, because it leads to the server that can decrypt the inner
//! ClientHello.

use std::borrow::Cow;
use std::net::IpAddr;

/// Maximum size of a ClientHello in bytes, including record headers. A typical size is 1 to 2 KB.
pub const LARGEST_HELLO: usize = 16 * 1024;

/// The server name and application protocols in a ClientHello.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientHello {
    /// The server name (SNI), in lowercase and without a trailing dot. `None` if it is absent or an
    /// IP address.
    pub server_name: Option<String>,
    /// The offered ALPN protocols, in the client's order of preference.
    pub alpn: Vec<Vec<u8>>,
}

/// An error in parsing a ClientHello.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientHelloError {
    /// The input is not TLS.
    #[error("not a TLS handshake")]
    NotTls,
    /// The input starts like TLS but is invalid.
    #[error("the ClientHello is malformed: {0}")]
    Malformed(&'static str),
    /// The ClientHello is larger than [`LARGEST_HELLO`].
    #[error("the ClientHello is longer than {LARGEST_HELLO} bytes")]
    TooLarge,
}

const HANDSHAKE: u8 = 0x16;
const CLIENT_HELLO: u8 = 1;
const RECORD_HEADER_LEN: usize = 5;
const MESSAGE_HEADER_LEN: usize = 4;
const MAX_RECORD_PAYLOAD: usize = 1 << 14;
const SERVER_NAME: u16 = 0;
const HOST_NAME: u8 = 0;
const ALPN: u16 = 16;

/// Parses the ClientHello at the start of `bytes`, which must be everything that the client has
/// sent so far. Returns `None` if more input is needed.
///
/// # Errors
/// The input is invalid, regardless of what follows.
pub fn read_hello(bytes: &[u8]) -> Result<Option<ClientHello>, ClientHelloError> {
    let input = &bytes[..bytes.len().min(LARGEST_HELLO)];
    match read_handshake_message(input)? {
        Some(body) => parse_hello_body(&body).map(Some),
        None if input.len() == LARGEST_HELLO => Err(ClientHelloError::TooLarge),
        None => Ok(None),
    }
}

/// Returns the body of the first handshake message, reassembled if it spans several records.
fn read_handshake_message(bytes: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ClientHelloError> {
    let (mut rest, mut received) = (bytes, 0);
    let mut message_header = [0; MESSAGE_HEADER_LEN];
    while let Some(record) = Record::read(rest, rest.len() == bytes.len())? {
        for (slot, byte) in message_header.iter_mut().skip(received).zip(record.payload) {
            *slot = *byte;
        }
        received += record.payload.len();
        if received > 0 && message_header[0] != CLIENT_HELLO {
            return Err(ClientHelloError::Malformed("unexpected handshake message type"));
        }
        if received >= MESSAGE_HEADER_LEN {
            let body_len =
                u32::from_be_bytes([0, message_header[1], message_header[2], message_header[3]])
                    as usize;
            let message_len = MESSAGE_HEADER_LEN + body_len;
            if RECORD_HEADER_LEN + message_len > LARGEST_HELLO {
                return Err(ClientHelloError::TooLarge);
            }
            if received >= message_len {
                return Ok(Some(reassemble(bytes, message_len)));
            }
        }
        if !record.complete {
            break;
        }
        rest = &rest[RECORD_HEADER_LEN + record.payload.len()..];
    }
    Ok(None)
}

/// Concatenates the first `message_len` payload bytes and strips the message header. The caller has
/// checked that they are present.
fn reassemble(bytes: &[u8], message_len: usize) -> Cow<'_, [u8]> {
    let first = record_payload(bytes);
    if let Some(message) = first.get(..message_len) {
        return Cow::Borrowed(&message[MESSAGE_HEADER_LEN..]);
    }
    let (mut rest, mut reassembled) = (bytes, Vec::with_capacity(message_len));
    while reassembled.len() < message_len && rest.len() > RECORD_HEADER_LEN {
        let next = record_payload(rest);
        reassembled.extend_from_slice(&next[..next.len().min(message_len - reassembled.len())]);
        rest = &rest[RECORD_HEADER_LEN + next.len()..];
    }
    reassembled.drain(..MESSAGE_HEADER_LEN.min(reassembled.len()));
    Cow::Owned(reassembled)
}

/// Returns the available part of the first record's payload.
fn record_payload(bytes: &[u8]) -> &[u8] {
    let Some((header, rest)) = bytes.split_at_checked(RECORD_HEADER_LEN) else { return &[] };
    let length = usize::from(u16::from_be_bytes([header[3], header[4]]));
    &rest[..rest.len().min(length)]
}

/// A TLS record, possibly incomplete.
struct Record<'a> {
    payload: &'a [u8],
    complete: bool,
}

impl<'a> Record<'a> {
    /// Parses the TLS record at the start of `bytes`. Returns `None` if its header is incomplete.
    /// A wrong type or version means "not TLS" in the first record, and "malformed" in a later one.
    fn read(bytes: &'a [u8], is_first_record: bool) -> Result<Option<Self>, ClientHelloError> {
        let invalid = |context| {
            if is_first_record {
                ClientHelloError::NotTls
            } else {
                ClientHelloError::Malformed(context)
            }
        };
        if bytes.first().is_some_and(|kind| *kind != HANDSHAKE) {
            return Err(invalid("interrupted by a non-handshake record"));
        }
        // The minor version varies between clients and carries no meaning.
        if bytes.get(1).is_some_and(|major| *major != 3) {
            return Err(invalid("unknown record version"));
        }
        let Some(header) = bytes.get(..RECORD_HEADER_LEN) else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes([header[3], header[4]]));
        if length == 0 {
            return Err(ClientHelloError::Malformed("empty record"));
        }
        if length > MAX_RECORD_PAYLOAD {
            return Err(ClientHelloError::Malformed("record exceeds the maximum size"));
        }
        let payload = record_payload(bytes);
        Ok(Some(Record { payload, complete: payload.len() == length }))
    }
}

/// A reader for length-prefixed fields. `context` is the error message for an invalid length.
struct FieldReader<'a> {
    rest: &'a [u8],
    context: &'static str,
}

impl<'a> FieldReader<'a> {
    fn error(&self) -> ClientHelloError {
        ClientHelloError::Malformed(self.context)
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], ClientHelloError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or_else(|| self.error())?;
        self.rest = rest;
        Ok(taken)
    }

    fn read_u8(&mut self) -> Result<u8, ClientHelloError> {
        Ok(self.take(1)?[0])
    }

    fn read_u16(&mut self) -> Result<u16, ClientHelloError> {
        let bytes = self.take(2)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    /// Reads a field with a one-byte length prefix.
    fn read_u8_prefixed(&mut self) -> Result<&'a [u8], ClientHelloError> {
        let count = self.read_u8()?;
        self.take(count.into())
    }

    /// Reads a field with a two-byte length prefix.
    fn read_u16_prefixed(&mut self) -> Result<&'a [u8], ClientHelloError> {
        let count = self.read_u16()?;
        self.take(count.into())
    }

    /// Reads a non-empty list with a two-byte length prefix. The list must end the input.
    fn read_list(&mut self) -> Result<FieldReader<'a>, ClientHelloError> {
        let list = self.read_u16_prefixed()?;
        if list.is_empty() || !self.rest.is_empty() {
            return Err(self.error());
        }
        Ok(FieldReader { rest: list, context: self.context })
    }
}

/// Validates the fixed fields of a ClientHello body, then extracts SNI and ALPN from its
/// extensions.
fn parse_hello_body(body: &[u8]) -> Result<ClientHello, ClientHelloError> {
    let mut fields = FieldReader { rest: body, context: "truncated message" };
    if fields.read_u16()? >> 8 != 3 {
        return Err(ClientHelloError::Malformed("unknown protocol version"));
    }
    let _random = fields.take(32)?;
    if fields.read_u8_prefixed()?.len() > 32 {
        return Err(ClientHelloError::Malformed("session ID too long"));
    }
    let suites = fields.read_u16_prefixed()?;
    if suites.is_empty() || !suites.len().is_multiple_of(2) {
        return Err(ClientHelloError::Malformed("invalid cipher suite list"));
    }
    if fields.read_u8_prefixed()?.is_empty() {
        return Err(ClientHelloError::Malformed("invalid compression method list"));
    }
    // TLS 1.0 allows a ClientHello without extensions.
    if fields.rest.is_empty() {
        return Ok(ClientHello::default());
    }
    fields.context = "invalid extension list";
    let extensions = fields.read_u16_prefixed()?;
    if !fields.rest.is_empty() {
        return Err(fields.error());
    }
    read_extensions(FieldReader { rest: extensions, context: fields.context })
}

fn read_extensions(mut extensions: FieldReader<'_>) -> Result<ClientHello, ClientHelloError> {
    let (mut names, mut alpn) = (None, None);
    while !extensions.rest.is_empty() {
        let (kind, data) = (extensions.read_u16()?, extensions.read_u16_prefixed()?);
        // Other extensions, including GREASE, are left to the server.
        let duplicate = match kind {
            SERVER_NAME => names.replace(data).is_some(),
            ALPN => alpn.replace(data).is_some(),
            _ => false,
        };
        if duplicate {
            return Err(ClientHelloError::Malformed("duplicate extension"));
        }
    }
    Ok(ClientHello {
        server_name: names.map(read_server_name).transpose()?.flatten(),
        alpn: alpn.map(read_alpn).transpose()?.unwrap_or_default(),
    })
}

/// Parses the SNI extension. Returns `None` if it has no host name, or if that is an IP
/// address.
fn read_server_name(extension: &[u8]) -> Result<Option<String>, ClientHelloError> {
    let mut names =
        FieldReader { rest: extension, context: "invalid SNI extension" }.read_list()?;
    let mut found = None;
    while !names.rest.is_empty() {
        let (kind, name) = (names.read_u8()?, names.read_u16_prefixed()?);
        if kind == HOST_NAME && found.replace(name).is_some() {
            return Err(ClientHelloError::Malformed("multiple server names"));
        }
    }
    found.map_or(Ok(None), normalize_host_name)
}

/// Normalizes the name to lowercase without a trailing dot. Returns `None` for an IP address, which
/// RFC 6066 forbids but some clients send.
fn normalize_host_name(name: &[u8]) -> Result<Option<String>, ClientHelloError> {
    let invalid_name = ClientHelloError::Malformed("server name is not a valid DNS name");
    let name = str::from_utf8(name).map_err(|_| invalid_name)?;
    let name = name.strip_suffix('.').unwrap_or(name);
    if name.parse::<IpAddr>().is_ok() {
        return Ok(None);
    }
    let is_valid_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if name.len() > 253 || !name.split('.').all(is_valid_label) {
        return Err(invalid_name);
    }
    Ok(Some(name.to_ascii_lowercase()))
}

fn read_alpn(extension: &[u8]) -> Result<Vec<Vec<u8>>, ClientHelloError> {
    let mut protocols =
        FieldReader { rest: extension, context: "invalid ALPN extension" }.read_list()?;
    let mut offered = Vec::new();
    while !protocols.rest.is_empty() {
        let protocol = protocols.read_u8_prefixed()?;
        if protocol.is_empty() {
            return Err(protocols.error());
        }
        offered.push(protocol.to_vec());
    }
    Ok(offered)
}

#[cfg(test)]
mod tests;
