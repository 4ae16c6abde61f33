//! Response compression: encoding negotiation, eligibility, header changes and the encoders.
//!
//! ```text
//!   request ─ accepted, cross_site ─▶ coding ─┐
//!   response headers ─── eligible, types ─────┴─▶ change ─▶ head for the client
//!                                                   └─ encoder ─▶ its body
//! ```
//!
//! Compression must never make a response incorrect. If any check rules it out, the client receives
//! the body as the backend sent it.

mod accepted;
mod change;
mod cross_site;
mod eligible;
mod encoder;
mod types;

pub use change::Change;
pub(crate) use eligible::is_digest;
pub use encoder::Encoder;
pub use types::{TypeFault, Types};

use std::fmt;

use self::accepted::Accepted;
use super::cookie::is_cookies;
use super::field_name::same;
use super::head::elements;
use super::message::{Field, ResponseHead};

/// A content encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Coding {
    /// RFC 1952
    Gzip,
    /// RFC 7932
    Brotli,
    /// RFC 8878
    Zstd,
}

impl Coding {
    /// All encodings, ordered by compression ratio at equal CPU cost, best first.
    pub const ALL: [Self; 3] = [Self::Zstd, Self::Brotli, Self::Gzip];

    /// The name used in `Accept-Encoding` and `Content-Encoding`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Brotli => "br",
            Self::Zstd => "zstd",
        }
    }
}

impl fmt::Display for Coding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Which responses are compressed, and how.
#[derive(Clone, Debug, PartialEq)]
pub struct CompressionPlan {
    /// The enabled encodings; never empty. The order breaks ties in the client's preference.
    pub codings: Vec<Coding>,
    /// Responses with a known length below this many bytes are not compressed.
    pub min_size: u64,
    /// The media types to compress.
    pub types: Types,
}

impl Default for CompressionPlan {
    fn default() -> Self {
        Self { codings: Coding::ALL.to_vec(), min_size: 1024, types: Types::default() }
    }
}

impl CompressionPlan {
    /// Selects the encoding for a request to `host` with these `fields`. Returns `None` if the
    /// response must not be compressed.
    pub fn coding_for(&self, fields: &[Field<'_>], host: &str) -> Option<Coding> {
        let mut accepted = Accepted::default();
        let (mut has_cookies, mut transforms) = (false, true);
        for field in fields {
            if same(field.name, "accept-encoding") {
                accepted.add(field.value);
            } else if is_cookies(field) {
                has_cookies |= !field.value.is_empty();
            } else if same(field.name, "cache-control") {
                transforms &= !forbids_transforming(field.value);
            }
        }
        let coding = accepted.best(&self.codings).filter(|_| transforms)?;
        (!has_cookies || !cross_site::is_cross_site(fields, host)).then_some(coding)
    }

    /// The header changes for a response, if any. `coding` is the result of
    /// [`CompressionPlan::coding_for`]. `known` returns the request's `If-None-Match` tags and is
    /// only called for a 304.
    pub fn change(
        &self,
        head: &ResponseHead<'_>,
        coding: Option<Coding>,
        known: impl FnOnce() -> Vec<u8>,
    ) -> Option<Change> {
        if head.status == 304
            && coding.is_some()
            && let Some(change) = Change::of_revalidated(head.fields, &known())
        {
            return Some(change);
        }
        let eligible = eligible::is_eligible(self, head);
        // Many backends that compress their own responses omit `Vary`, which caches need.
        let varies = || eligible::is_coded(head.fields);
        let coding = coding.filter(|_| eligible && !eligible::is_of_another(head));
        (eligible || varies()).then(|| Change::of(head.fields, coding))
    }
}

/// Whether `Cache-Control` contains `no-transform`.
fn forbids_transforming(cache_control: &[u8]) -> bool {
    elements(cache_control).any(|directive| directive.eq_ignore_ascii_case(b"no-transform"))
}

#[cfg(test)]
mod tests;
