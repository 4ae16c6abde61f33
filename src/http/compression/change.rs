//! The changes that compression makes to response headers.

use super::Coding;
use crate::http::field_name::same;
use crate::http::head::elements;
use crate::http::message::{Field, Framing, ResponseHead};

/// The header changes for one response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The encoding of the body; for HEAD, of the equivalent GET response. `None` if this response
    /// is not compressed, although it may be for other clients.
    pub coding: Option<Coding>,
    /// The weak tag that replaces all `ETag` headers if one of them was strong.
    etag: Option<Vec<u8>>,
    /// Replaces the first `Vary` header, or is added. `None` if no change is needed.
    vary: Option<Vec<u8>>,
}

impl Change {
    /// The changes for an eligible response with these `fields`.
    pub(super) fn of(fields: &[Field<'_>], coding: Option<Coding>) -> Self {
        let etag = coding.and_then(|_| strong_tag(fields));
        Self { coding, etag: etag.map(weak), vary: vary(fields) }
    }

    /// The changes for a 304 if `known`, the request's `If-None-Match`, contains the weak tag of a
    /// compressed response. A cache that receives a different tag does not update its entry and
    /// revalidates on every request.
    pub(super) fn of_revalidated(fields: &[Field<'_>], known: &[u8]) -> Option<Self> {
        let etag = weak(strong_tag(fields)?);
        let is_known = known.windows(etag.len()).any(|part| part == etag);
        is_known.then(|| Self { coding: None, etag: Some(etag), vary: vary(fields) })
    }

    /// Returns `fields` with the changes applied.
    pub fn fields<'a>(&'a self, fields: &[Field<'a>]) -> Vec<Field<'a>> {
        let mut changed = Vec::with_capacity(fields.len() + 2);
        let (mut vary, mut etag) = (self.vary.as_deref(), self.etag.as_deref());
        for field in fields {
            let is = |name| same(field.name, name);
            let value = if is("vary") {
                vary.take().unwrap_or(field.value)
            } else if is("etag") && self.etag.is_some() {
                let Some(etag) = etag.take() else { continue };
                etag
            } else if self.coding.is_some()
                && (is("content-length") || is("content-encoding") || is("accept-ranges"))
            {
                continue;
            } else {
                field.value
            };
            changed.push(Field { name: field.name, value });
        }
        let coding = self.coding.map(|coding| ("Content-Encoding", coding.name().as_bytes()));
        let new = [coding, vary.map(|vary| ("Vary", vary))];
        changed.extend(new.into_iter().flatten().map(|(name, value)| Field { name, value }));
        changed
    }

    /// Returns `head` with the `fields` produced by [`Change::fields`].
    pub fn head<'a>(&self, head: &ResponseHead<'a>, fields: &'a [Field<'a>]) -> ResponseHead<'a> {
        let body = match head.body {
            Framing::Length(_) | Framing::UntilClose if self.coding.is_some() => Framing::Chunked,
            body => body,
        };
        ResponseHead { fields, body, ..*head }
    }
}

/// The first strong `ETag`. An unquoted tag is invalid but counts, because a client may treat it as
/// strong.
fn strong_tag<'a>(fields: &[Field<'a>]) -> Option<&'a [u8]> {
    let mut tags = fields.iter().filter(|field| same(field.name, "etag")).map(|field| field.value);
    tags.find(|tag| !tag.is_empty() && !tag.starts_with(b"W/"))
}

fn weak(etag: &[u8]) -> Vec<u8> {
    [b"W/", etag].concat()
}

/// The new value of the first `Vary` header, or `None` if `Accept-Encoding` is already covered.
fn vary(fields: &[Field<'_>]) -> Option<Vec<u8>> {
    let mut all = fields.iter().filter(|field| same(field.name, "vary"));
    let says_enough = |name: &[u8]| name == b"*" || name.eq_ignore_ascii_case(b"accept-encoding");
    if all.clone().flat_map(|field| elements(field.value)).any(says_enough) {
        return None;
    }
    let mut text = match all.next().map(|field| field.value) {
        Some(first) if !first.is_empty() => [first, b", "].concat(),
        _ => Vec::new(),
    };
    text.extend_from_slice(b"Accept-Encoding");
    Some(text)
}
