//! Finds the headers that `Connection` declares hop-by-hop (RFC 9110, section 7.6.1).

use crate::message::field_name::{equals_lowercase, is_always_end_to_end, names_equal};
use crate::message::{Field, MAX_FIELDS, MAX_TOTAL_FIELDS};

/// A bit set of the indexes of the fields that `Connection` lists and may remove.
#[derive(Clone, Copy, Default)]
pub(crate) struct ConnectionListed(u128);

const _: () = assert!(MAX_TOTAL_FIELDS <= 128, "every field index needs a bit");

impl ConnectionListed {
    #[inline]
    pub(crate) fn contains(self, index: usize) -> bool {
        self.0 != 0 && self.0 >> (index % 128) & 1 == 1
    }
}

/// Returns a bit set of the indexes of the fields that `Connection` lists as hop-by-hop. Usually
/// there are none.
#[inline]
pub(crate) fn listed_in_connection(fields: &[Field<'_>]) -> ConnectionListed {
    if fields.iter().any(may_list_fields) {
        find_listed_fields(fields)
    } else {
        ConnectionListed::default()
    }
}

#[inline]
fn may_list_fields(field: &Field<'_>) -> bool {
    // The exact comparison is cheaper, and matches what most peers send.
    equals_lowercase(field.name, b"connection")
        && field.value != b"keep-alive"
        && !is_control_option(field.value)
}

/// Finds the fields that `Connection` names as hop-by-hop. Bit N of the result stands for the field
/// at index N, so only the first 128 fields can be marked.
#[cold]
fn find_listed_fields(fields: &[Field<'_>]) -> ConnectionListed {
    let mut hop_by_hop = ConnectionListed::default();
    let lists = fields.iter().filter(|field| may_list_fields(field)).map(|field| field.value);
    // A head cannot have more fields than this, so a longer list would only waste time.
    for option in lists.flat_map(list_tokens).take(MAX_FIELDS) {
        let Ok(name) = std::str::from_utf8(option) else { continue };
        if is_control_option(option) || is_always_end_to_end(name) {
            continue;
        }
        for (index, field) in fields.iter().enumerate().take(128) {
            if names_equal(field.name, name) {
                hop_by_hop.0 |= 1 << index;
            }
        }
    }
    hop_by_hop
}

/// Whether a `Connection` option controls the connection instead of naming a header to remove.
#[inline(never)]
fn is_control_option(option: &[u8]) -> bool {
    [&b"keep-alive"[..], b"close", b"upgrade"]
        .iter()
        .any(|known| option.eq_ignore_ascii_case(known))
}

/// The elements of a list, without whitespace and parameters.
pub(super) fn list_tokens(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',')
        .map(|element| element.split(|byte| *byte == b';').next().unwrap_or_default())
        .map(<[u8]>::trim_ascii)
        .filter(|element| !element.is_empty())
}
