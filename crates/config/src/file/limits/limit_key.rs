//! `rate_limit.key`: what a limit counts by.

use tidegate_limits::geoip::GeoAttribute;

use crate::error::{Problem, quote};
use crate::file::*;
use crate::schema::parsers::{cookie_name, header_name};

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "WrittenKey", into = "WrittenKey")]
pub(crate) enum LimitKey {
    Client,
    Rule,
    Identity,
    User,
    /// The client's autonomous system or country.
    Geo(GeoAttribute),
    /// The value of the header with this lowercase name.
    Header(String),
    Cookie(String),
    Query(String),
    /// The claim with this path in a verified token.
    Claim(String),
    /// Two or more of the other keys.
    Combination(Vec<LimitKey>),
}

/// `fair_by` takes the keys of a rate limit. It has no `ipv4_prefix`, so it also takes `subnet`.
pub(in crate::file) const FAIR_BY: Kind = OneOrMore(&Words(&{
    let mut words = [Word::Name("subnet"); LimitKey::WORDS.len()];
    words.copy_from_slice(LimitKey::WORDS);
    words[LimitKey::WORDS.len() - 1] = Word::Name("subnet");
    words
}));

/// A single key, or the list of the parts of a combination.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum WrittenKey {
    One(String),
    List(Items<String>),
}

impl LimitKey {
    pub(in crate::file) const KIND: Kind = OneOrMore(&Words(LimitKey::WORDS));

    const WORDS: &[Word] = &[
        Word::Name("client"),
        Word::Name("rule"),
        Word::Name("identity"),
        Word::Name("user"),
        Word::Name("asn"),
        Word::Name("country"),
        Word::Prefix("header:", "\"header:NAME\"", header_name),
        Word::Prefix("cookie:", "\"cookie:NAME\"", cookie_name),
        Word::Prefix("query:", "\"query:NAME\"", parameter_name),
        Word::Prefix("claim:", "\"claim:NAME\"", super::plans::claim_name),
        // `FAIR_BY` replaces this last entry.
        Word::Mistake("subnet", "write `key: client` with `ipv4_prefix: 24`"),
    ];

    /// The parts of a combination, or else this key alone.
    pub(crate) fn parts(&self) -> &[LimitKey] {
        match self {
            LimitKey::Combination(parts) => parts,
            key => std::slice::from_ref(key),
        }
    }

    /// Parses one part. The schema has already rejected unknown values.
    pub(crate) fn parse(text: &str) -> Self {
        match (text, text.split_once(':')) {
            ("rule", _) => LimitKey::Rule,
            ("identity", _) => LimitKey::Identity,
            ("user", _) => LimitKey::User,
            ("asn", _) => LimitKey::Geo(GeoAttribute::Asn),
            ("country", _) => LimitKey::Geo(GeoAttribute::Country),
            (_, Some(("header", name))) => LimitKey::Header(name.to_ascii_lowercase()),
            (_, Some(("cookie", name))) => LimitKey::Cookie(name.to_owned()),
            (_, Some(("query", name))) => LimitKey::Query(name.to_owned()),
            (_, Some(("claim", path))) => LimitKey::Claim(path.to_owned()),
            _ => LimitKey::Client,
        }
    }
}

impl std::fmt::Display for LimitKey {
    /// Separates the parts of a combination with commas.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LimitKey::Client => f.write_str("client"),
            LimitKey::Rule => f.write_str("rule"),
            LimitKey::Identity => f.write_str("identity"),
            LimitKey::User => f.write_str("user"),
            LimitKey::Geo(attribute) => f.write_str(attribute.name()),
            LimitKey::Header(name) => write!(f, "header:{name}"),
            LimitKey::Cookie(name) => write!(f, "cookie:{name}"),
            LimitKey::Query(name) => write!(f, "query:{name}"),
            LimitKey::Claim(path) => write!(f, "claim:{path}"),
            LimitKey::Combination(parts) => {
                f.write_str(&parts.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
            }
        }
    }
}

impl From<WrittenKey> for LimitKey {
    fn from(written: WrittenKey) -> Self {
        let mut parts: Vec<_> = match written {
            WrittenKey::One(text) => return LimitKey::parse(&text),
            // Validation rejects this.
            WrittenKey::List(texts) if texts.is_empty() => return LimitKey::Combination(Vec::new()),
            WrittenKey::List(texts) => {
                texts.iter().flatten().map(|text| LimitKey::parse(text)).collect()
            }
        };
        match parts.len() {
            0 | 1 => parts.pop().unwrap_or(LimitKey::Client),
            _ => LimitKey::Combination(parts),
        }
    }
}

impl From<LimitKey> for WrittenKey {
    fn from(key: LimitKey) -> Self {
        match key {
            LimitKey::Combination(parts) => {
                WrittenKey::List(parts.iter().map(|part| Some(part.to_string())).collect())
            }
            key => WrittenKey::One(key.to_string()),
        }
    }
}

/// Checks the name of a query parameter, which is written without percent-encoding.
fn parameter_name(text: &str) -> Result<(), Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~$[]".contains(&byte);
    if text.is_empty() || text.len() > 64 || !text.bytes().all(is_allowed) {
        let message = format!("{} is not a valid parameter name", quote(text));
        return Err(Problem::new(message, "write up to 64 letters, digits and `-_.~$[]`"));
    }
    Ok(())
}
