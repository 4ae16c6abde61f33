//! Parses `Cache-Control` (RFC 9111, section 5.2) and `CDN-Cache-Control` (RFC 9213).

use std::time::Duration;

use sfv::{BareItem, Dictionary, ListEntry, Parser};

use super::{parse_digits, values};
use crate::message::head::is_token_byte;
use crate::message::header_list::Fields;

/// Stands in for any larger number of seconds (RFC 9111, section 1.2.2).
const MAX_SECONDS: u64 = 1 << 31;

/// The words in the names of standard response directives, with and without their hyphens.
const DIRECTIVE_WORDS: &str = "age cache error if immutable max maxage must no nocache nostore private \
    proxy public revalidate s smax smaxage stale store transform understand while";

/// The cache directives of a request or a response. Unknown directives are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "each field is the directive of the same name")]
pub struct Directives {
    pub max_age: Option<Duration>,
    pub s_maxage: Option<Duration>,
    pub stale_while_revalidate: Option<Duration>,
    pub stale_if_error: Option<Duration>,
    pub min_fresh: Option<Duration>,
    pub max_stale: Option<Duration>,
    pub no_store: bool,
    pub no_cache: bool,
    /// Also set by a `private` or `no-cache` that lists headers. Those headers must not reach other
    /// clients, which a revalidation does not ensure.
    pub private: bool,
    pub public: bool,
    pub must_revalidate: bool,
    pub proxy_revalidate: bool,
    pub must_understand: bool,
    pub only_if_cached: bool,
    /// A `max-age` or `s-maxage` with a punctuation mistake. It limits a lifetime, but grants none.
    pub max_lifetime: Option<Duration>,
}

impl Directives {
    /// Parses all `Cache-Control` lines in `fields`.
    pub fn from_cache_control(fields: Fields<'_>) -> Directives {
        let mut directives = Directives::default();
        values(fields, "cache-control").for_each(|line| directives.add_line(line));
        directives
    }

    /// Parses `CDN-Cache-Control`. Returns `None` if it is absent, empty or malformed, in which case
    /// `Cache-Control` applies.
    pub fn from_cdn_cache_control(fields: Fields<'_>) -> Option<Directives> {
        let lines = Vec::from_iter(values(fields, "cdn-cache-control"));
        let dictionary: Dictionary = Parser::new(&lines.join(&b',')).parse().ok()?;
        let mut directives = Directives::default();
        for (name, entry) in &dictionary {
            let item = match entry {
                ListEntry::Item(item) => Some(&item.bare_item),
                ListEntry::InnerList(_) => None,
            };
            let seconds = match item {
                Some(BareItem::Boolean(false)) => continue,
                Some(BareItem::Integer(number)) => u64::try_from(i64::from(*number)).ok(),
                _ => None,
            };
            // `no-cache` with an argument names headers that must not be reused. The whole response
            // is then treated as private.
            directives.private |=
                name.as_str() == "no-cache" && item != Some(&BareItem::Boolean(true));
            directives.add(name.as_str().as_bytes(), seconds);
        }
        (!dictionary.is_empty()).then_some(directives)
    }

    /// Adds the restrictions that a mistake in `CDN-Cache-Control` would hide, such as an uppercase
    /// letter or a semicolon in place of a comma. `is_valid` means that the header could be parsed.
    pub(super) fn add_cdn_restrictions(&mut self, fields: Fields<'_>, is_valid: bool) {
        let members =
            values(fields, "cdn-cache-control").flat_map(|line| split_directives(line, false));
        // In a structured field, `=?0` means false, and turns the directive off.
        members.filter(|member| !member.ends_with(b"=?0")).for_each(|member| {
            // A valid `s-maxage` overrides `max-age`, so only a malformed lifetime is a limit.
            let max_lifetime = self.max_lifetime;
            self.add_restrictions(member);
            if is_valid {
                self.max_lifetime = max_lifetime;
            }
        });
    }

    /// Adds the directives in one `Cache-Control` line.
    pub fn add_line(&mut self, line: &[u8]) {
        // It is unclear where the other directives of such a line start, so they grant no lifetime.
        let has_unclosed_quote = has_unclosed_quote(line);
        self.no_cache |= has_unclosed_quote;
        for directive in split_directives(line, has_unclosed_quote) {
            let name_len = directive.iter().take_while(|byte| is_token_byte(**byte)).count();
            let (name, rest) = directive.split_at(name_len);
            let seconds = match rest {
                // Without an argument, `max-stale` accepts any age.
                [] if name.eq_ignore_ascii_case(b"max-stale") => Some(MAX_SECONDS),
                [b'=', b'"', digits @ .., b'"'] | [b'=', digits @ ..] => parse_digits(digits),
                _ => None,
            };
            let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
            // `no-cache="name"` restricts single headers, but is applied to the whole response.
            self.private |= is("no-cache") && rest.trim_ascii_start().starts_with(b"=");
            let is_unclear_permission = !rest.is_empty() && (is("public") || is("must-understand"));
            let is_known = !is_unclear_permission && self.add(name, seconds);
            match rest {
                _ if is_known && (rest.is_empty() || seconds.is_some()) => {}
                // The quoted argument of an extension may contain any text.
                [b'=', b'"', text @ .., b'"'] if !is_known && !text.contains(&b'"') => {
                    self.add_restrictions(name);
                }
                // An unknown or malformed directive may still contain a restriction.
                _ => self.add_restrictions(directive),
            }
        }
    }

    /// Adds the directives in `text` that restrict reuse, whatever the punctuation around or in them.
    fn add_restrictions(&mut self, text: &[u8]) {
        let mut text = text.to_ascii_lowercase();
        let names = text.split_mut(|byte| !byte.is_ascii_alphanumeric() && !b"-_".contains(byte));
        // Each extension becomes one unknown word, so that its neighbors stay apart.
        for name in names {
            if is_extension(name) {
                name.fill(b'x');
            }
        }
        let words = words_and_numbers(&text);
        for start in 0..words.len() {
            match &words[start..] {
                [b"private", ..] => self.private = true,
                [b"nostore", ..] | [b"no", b"store", ..] => self.no_store = true,
                [b"nocache", ..] | [b"no", b"cache", ..] => self.no_cache = true,
                // `must_revalidate` would also allow sharing with clients that have credentials.
                [b"must" | b"proxy", b"revalidate", ..] => self.proxy_revalidate = true,
                [b"maxage" | b"smaxage", number, ..] | [b"max" | b"smax", b"age", number, ..] => {
                    let limit = delta_seconds(parse_digits(number).unwrap_or(0));
                    self.max_lifetime = Some(self.max_lifetime.map_or(limit, |max| max.min(limit)));
                }
                _ => {}
            }
        }
    }

    /// Adds one directive. `seconds` is `None` if its argument is absent or not a number. Invalid and
    /// conflicting durations resolve toward the shorter lifetime (RFC 9111, section 4.2.1).
    /// Returns whether the name is known.
    fn add(&mut self, name: &[u8], seconds: Option<u64>) -> bool {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        let durations = [
            ("max-age", &mut self.max_age),
            ("s-maxage", &mut self.s_maxage),
            ("stale-while-revalidate", &mut self.stale_while_revalidate),
            ("stale-if-error", &mut self.stale_if_error),
            ("min-fresh", &mut self.min_fresh),
            ("max-stale", &mut self.max_stale),
        ];
        if let Some((_, slot)) = durations.into_iter().find(|(known, _)| is(known)) {
            let duration = delta_seconds(seconds.unwrap_or(0));
            *slot = Some(slot.map_or(duration, |earlier| earlier.min(duration)));
            return true;
        }
        let flags = [
            ("no-store", &mut self.no_store),
            ("no-cache", &mut self.no_cache),
            ("private", &mut self.private),
            ("public", &mut self.public),
            ("must-revalidate", &mut self.must_revalidate),
            ("proxy-revalidate", &mut self.proxy_revalidate),
            ("must-understand", &mut self.must_understand),
            ("only-if-cached", &mut self.only_if_cached),
        ];
        let Some((_, flag)) = flags.into_iter().find(|(known, _)| is(known)) else { return false };
        *flag = true;
        true
    }
}

/// Splits `text` into runs of letters and runs of digits, and drops everything else.
fn words_and_numbers(text: &[u8]) -> Vec<&[u8]> {
    let runs = text.chunk_by(|left, right| {
        left.is_ascii_alphabetic() == right.is_ascii_alphabetic()
            && left.is_ascii_digit() == right.is_ascii_digit()
    });
    runs.filter(|run| run[0].is_ascii_alphanumeric()).collect()
}

/// Converts a number of seconds from a header, which may be arbitrarily large.
pub(super) fn delta_seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds.min(MAX_SECONDS))
}

/// Whether a lowercase `name` has a word that no standard directive has, as in `x-private-ext`. Wrong
/// punctuation alone cannot produce such a name.
fn is_extension(name: &[u8]) -> bool {
    let is_known = |word: &[u8]| DIRECTIVE_WORDS.split(' ').any(|known| known.as_bytes() == word);
    let mut words = name.split(|byte| !byte.is_ascii_alphabetic());
    name.first().is_some_and(u8::is_ascii_alphabetic)
        && words.any(|word| !word.is_empty() && !is_known(word))
}

/// Splits a line at the separators outside quoted strings. Two mistakes must not hide `private` or
/// `no-store`: a semicolon also separates, and quotes are ignored if one of them is unclosed.
fn split_directives(line: &[u8], has_unclosed_quote: bool) -> impl Iterator<Item = &[u8]> {
    let mut quotes = QuoteState::default();
    let is_separator = move |byte: &u8| {
        quotes.advance(*byte);
        matches!(byte, b',' | b';') && (has_unclosed_quote || !quotes.is_quoted)
    };
    line.split(is_separator).map(<[u8]>::trim_ascii)
}

fn has_unclosed_quote(line: &[u8]) -> bool {
    let mut quotes = QuoteState::default();
    line.iter().for_each(|byte| quotes.advance(*byte));
    quotes.is_quoted
}

/// Tracks whether a position in a header value is inside a quoted string.
#[derive(Default)]
struct QuoteState {
    is_quoted: bool,
    is_escaped: bool,
}

impl QuoteState {
    fn advance(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = self.is_quoted,
            b'"' => self.is_quoted = !self.is_quoted,
            _ => {}
        }
    }
}
