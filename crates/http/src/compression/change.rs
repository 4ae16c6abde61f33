//! The changes that compression makes to response headers.

use super::ContentEncoding;
use crate::message::field_name::names_equal;
use crate::message::head::elements;
use crate::message::{Field, Framing, ResponseHead};

/// The header changes for one response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderChanges {
    /// The encoding of the body; for HEAD, of the equivalent GET response. `None` if this response
    /// is not compressed, although it may be for other clients.
    pub encoding: Option<ContentEncoding>,
    /// The weak tag that replaces all `ETag` headers if one of them was strong.
    etag: Option<Vec<u8>>,
    /// Replaces the first `Vary` header, or is added. `None` if no change is needed.
    vary: Option<Vec<u8>>,
    /// The length of the compressed body, if it is known in advance.
    pub length: Option<u64>,
}

impl HeaderChanges {
    /// The changes for an eligible response with these `fields`.
    pub(super) fn new(fields: &[Field<'_>], encoding: Option<ContentEncoding>) -> Self {
        // A strong tag identifies exact bytes, which compression changes.
        let etag = if encoding.is_some() { strong_etag(fields) } else { None };
        Self { encoding, etag: etag.map(to_weak_etag), vary: updated_vary(fields), length: None }
    }

    /// The changes for a 304 if `if_none_match` contains the weak tag of a compressed response. A
    /// cache that receives a different tag does not update its entry and revalidates on every
    /// request.
    pub(super) fn for_not_modified(fields: &[Field<'_>], if_none_match: &[u8]) -> Option<Self> {
        let etag = to_weak_etag(strong_etag(fields)?);
        let client_has_etag = if_none_match.windows(etag.len()).any(|part| part == etag);
        client_has_etag.then(|| Self {
            encoding: None,
            etag: Some(etag),
            vary: updated_vary(fields),
            length: None,
        })
    }

    /// Returns `fields` with the changes applied.
    pub fn fields<'a>(&'a self, fields: &[Field<'a>]) -> Vec<Field<'a>> {
        let mut changed = Vec::with_capacity(fields.len() + 2);
        let (mut vary, mut etag) = (self.vary.as_deref(), self.etag.as_deref());
        for field in fields {
            let has_name = |name| names_equal(field.name, name);
            let value = if has_name("vary") {
                vary.take().unwrap_or(field.value)
            } else if has_name("etag") && self.etag.is_some() {
                // Only the first `ETag` is replaced, and any further ones are dropped.
                let Some(etag) = etag.take() else { continue };
                etag
            } else if self.encoding.is_some()
                && (has_name("content-length")
                    || has_name("content-encoding")
                    || has_name("accept-ranges"))
            {
                // These headers describe the uncompressed body.
                continue;
            } else {
                field.value
            };
            changed.push(Field { name: field.name, value });
        }
        if let Some(encoding) = self.encoding {
            changed.push(Field { name: "Content-Encoding", value: encoding.name().as_bytes() });
        }
        // The value is still here if the response had no `Vary` header to replace.
        if let Some(value) = vary {
            changed.push(Field { name: "Vary", value });
        }
        changed
    }

    /// Returns `head` with the `fields` produced by [`HeaderChanges::fields`]. A compressed body
    /// becomes chunked, unless its length is known in advance.
    pub fn head<'a>(&self, head: &ResponseHead<'a>, fields: &'a [Field<'a>]) -> ResponseHead<'a> {
        let body = match head.body {
            Framing::Length(_) | Framing::UntilClose if self.encoding.is_some() => {
                self.length.map_or(Framing::Chunked, Framing::Length)
            }
            body => body,
        };
        ResponseHead { fields, body, ..*head }
    }
}

/// The first strong `ETag`. An unquoted tag is invalid but counts, because a client may treat it as
/// strong.
fn strong_etag<'a>(fields: &[Field<'a>]) -> Option<&'a [u8]> {
    let mut tags =
        fields.iter().filter(|field| names_equal(field.name, "etag")).map(|field| field.value);
    tags.find(|tag| !tag.is_empty() && !tag.starts_with(b"W/"))
}

fn to_weak_etag(etag: &[u8]) -> Vec<u8> {
    [b"W/", etag].concat()
}

/// The new value of the first `Vary` header, or `None` if `Accept-Encoding` is already covered.
fn updated_vary(fields: &[Field<'_>]) -> Option<Vec<u8>> {
    let mut vary_fields = fields.iter().filter(|field| names_equal(field.name, "vary"));
    let covers_encoding =
        |name: &[u8]| name == b"*" || name.eq_ignore_ascii_case(b"accept-encoding");
    if vary_fields.clone().flat_map(|field| elements(field.value)).any(covers_encoding) {
        return None;
    }
    let mut text = match vary_fields.next().map(|field| field.value) {
        Some(first) if !first.is_empty() => [first, b", "].concat(),
        _ => Vec::new(),
    };
    text.extend_from_slice(b"Accept-Encoding");
    Some(text)
}
