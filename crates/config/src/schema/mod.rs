//! The types that describe a configuration key: whether it may be written, and the kind of its
//! value. The keys themselves are declared in `file.rs` and `file/`.

pub(crate) mod acme;
pub(crate) mod parsers;
pub(crate) mod walk;

use std::time::Duration;

use parsers::{any, bytes, name, non_empty, timeout};

use crate::error::Problem;

/// One key of a section.
#[derive(Clone, Copy)]
pub(crate) struct Key {
    pub(crate) name: &'static str,
    pub(crate) presence: Presence,
    /// Whether a TCP rule rejects the key.
    pub(crate) http_only: bool,
    /// Whether the digest omits the key, because nodes may differ in it.
    pub(crate) node_specific: bool,
}

impl Key {
    /// A key without a name. `section!` adds the name of the field.
    const fn new(presence: Presence) -> Key {
        Key { name: "", presence, http_only: false, node_specific: false }
    }

    pub(crate) const fn http_only(self) -> Key {
        Key { http_only: true, ..self }
    }

    pub(crate) const fn node_specific(self) -> Key {
        Key { node_specific: true, ..self }
    }

    /// The kind of the value.
    pub(crate) fn kind(&self) -> &Kind {
        match &self.presence {
            Presence::Optional(kind)
            | Presence::Guard(kind, _)
            | Presence::Required(kind)
            | Presence::RequiredUnless(kind, _) => kind,
        }
    }
}

/// Whether a key may or must be written.
#[derive(Clone, Copy)]
pub(crate) enum Presence {
    /// Optional. An empty value is treated as absent.
    Optional(Kind),
    /// Optional, but the default gives the least protection. An empty value is an error, because
    /// the user would get less protection than intended.
    Guard(Kind, Guard),
    /// Required. A list must not be empty.
    Required(Kind),
    /// Required unless one of the named keys is set. A list may be empty.
    RequiredUnless(Kind, &'static [&'static str]),
}

/// Describes a protective key, for the error that is reported when it is empty.
#[derive(Clone, Copy)]
pub(crate) struct Guard {
    /// The consequence of leaving the key unset.
    pub(crate) consequence: &'static str,
    /// A sibling key and its value (`None` for any value) that make an empty value safe.
    pub(crate) unless: Option<(&'static str, Option<&'static str>)>,
}

/// The type of a value.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// `true` or `false`.
    Bool,
    /// An integer within these bounds.
    Int(u64, u64),
    /// A scalar of this kind, or `auto`.
    OrAuto(&'static Kind),
    /// A number above 0, fractions allowed.
    Rate,
    /// A percentage.
    Ratio,
    /// A string that is trimmed and then checked by this function.
    Text(fn(&str) -> Result<(), Problem>),
    /// A string that this function checks without trimming.
    Verbatim(fn(&str) -> Result<(), Problem>),
    /// Like [`Kind::Verbatim`], but never displayed or hashed.
    Secret(fn(&str) -> Result<(), Problem>),
    /// A file or directory path, relative to the configuration's directory.
    Path,
    /// One of these words.
    Words(&'static [Word]),
    /// A list.
    List(&'static Kind),
    /// A list that is not empty.
    NonEmptyList(&'static Kind),
    /// A single value or a list.
    OneOrMore(&'static Kind),
    /// A mapping with these keys.
    Section(&'static [Key]),
    /// A mapping that must contain at least one of the named keys.
    AnyOf(&'static [&'static str], &'static [Key]),
    /// A mapping, or the value of its first key as a shorthand.
    Shorthand(&'static [Key]),
    /// A mapping, or a string that this function accepts.
    TextOr(fn(&str) -> Result<(), Problem>, &'static [Key]),
    /// Names and values, checked by these functions. Names must be unique, ignoring case.
    Pairs(fn(&str) -> Result<(), Problem>, fn(&str) -> Result<(), Problem>),
    /// Like [`Kind::Pairs`], but a name may have a list of values, or a mapping with these keys.
    PairsOfMore(fn(&str) -> Result<(), Problem>, fn(&str) -> Result<(), Problem>, &'static [Key]),
    /// A mapping from names that this function accepts to values of the given kind.
    Map(fn(&str) -> Result<(), Problem>, &'static Kind),
    /// A single scalar, or a [`Kind::Map`] of such scalars.
    OneOrMap(fn(&str) -> Result<(), Problem>, &'static Kind),
}

impl Kind {
    /// Whether this is a section that starts with a secret `key`. A list of such sections may
    /// also be written as a mapping from the secrets to the remaining keys.
    pub(crate) fn is_keyed_by_secret(&self) -> bool {
        matches!(
            self,
            Kind::Section([
                Key { name: "key", presence: Presence::Required(Kind::Secret(_)), .. },
                ..
            ])
        )
    }
}

/// An accepted keyword.
#[derive(Clone, Copy)]
pub(crate) enum Word {
    Name(&'static str),
    /// Another load balancer's keyword, and its tidegate equivalent.
    Alias(&'static str, &'static str),
    /// A likely mistake, and the hint with which it is rejected.
    Mistake(&'static str, &'static str),
    /// A prefix, its display form, and the function that checks the text after the prefix.
    Prefix(&'static str, &'static str, fn(&str) -> Result<(), Problem>),
}

pub(crate) const fn optional(kind: Kind) -> Key {
    Key::new(Presence::Optional(kind))
}

/// Declares an optional protective key, which is an error if present without a value.
/// `consequence` describes the effect of leaving it unset.
pub(crate) const fn guard(kind: Kind, consequence: &'static str) -> Key {
    Key::new(Presence::Guard(kind, Guard { consequence, unless: None }))
}

/// Like [`guard`], but an empty value is allowed if a sibling key has the given value.
pub(crate) const fn guard_unless(
    kind: Kind,
    sibling: (&'static str, Option<&'static str>),
    consequence: &'static str,
) -> Key {
    Key::new(Presence::Guard(kind, Guard { consequence, unless: Some(sibling) }))
}

pub(crate) const fn required(kind: Kind) -> Key {
    Key::new(Presence::Required(kind))
}

pub(crate) const fn required_unless(kind: Kind, siblings: &'static [&'static str]) -> Key {
    Key::new(Presence::RequiredUnless(kind, siblings))
}

pub(crate) const COUNT: Kind = Kind::Int(1, u32::MAX as u64);
/// A count that may be 0.
pub(crate) const COUNT_OR_NONE: Kind = Kind::Int(0, u32::MAX as u64);
pub(crate) const PORT: Kind = Kind::Int(1, 65_535);
pub(crate) const DURATION: Kind = Kind::Text(any::<Duration>);
/// A nonzero timeout. With 0, every operation would time out.
pub(crate) const TIMEOUT: Kind = Kind::Text(timeout);
/// The window of a rate limit.
pub(crate) const WINDOW: Kind = Kind::Text(parsers::window);
pub(crate) const BYTES: Kind = Kind::Text(bytes);
pub(crate) const NAME: Kind = Kind::Text(name);
pub(crate) const IDENTIFIER: Kind = Kind::Text(parsers::identifier);
pub(crate) const PATH: Kind = Kind::Path;
pub(crate) const NON_EMPTY: Kind = Kind::Verbatim(non_empty);

/// The keys with these names. An unknown name is a compile error.
pub(crate) const fn select<const N: usize>(keys: &[Key], names: [&str; N]) -> [Key; N] {
    let (mut selected, mut i) = ([keys[0]; N], 0);
    while i < N {
        selected[i] = keys[index_of(keys, names[i])];
        i += 1;
    }
    selected
}

/// Reorders `N` keys: for each pair, the first key moves up to just before the second.
pub(crate) const fn move_before<const N: usize>(keys: &[Key], pairs: &[(&str, &str)]) -> [Key; N] {
    let (mut keys, mut i) = (*keys.first_chunk::<N>().unwrap(), 0);
    while i < pairs.len() {
        let (mut from, to) = (index_of(&keys, pairs[i].0), index_of(&keys, pairs[i].1));
        while from > to {
            keys.swap(from, from - 1);
            from -= 1;
        }
        i += 1;
    }
    keys
}

const fn index_of(keys: &[Key], name: &str) -> usize {
    let mut index = 0;
    // `==` on strings is not available in a `const fn`.
    while !keys[index].name.eq_ignore_ascii_case(name) {
        index += 1;
    }
    index
}
