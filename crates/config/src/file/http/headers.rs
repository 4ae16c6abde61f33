//! The `request_headers:`, `response_headers:`, `require:` and `client_ip_header:` sections.

use std::collections::BTreeMap;

use crate::error::Problem;
use crate::file::*;
use crate::scalars::Statuses;
use crate::schema::parsers::{header_name, header_value, value_regex};

section! {
    struct Headers {
        set: BTreeMap<String, String> => optional(Kind::Pairs(header_name, header_value));
        add: BTreeMap<String, String> => optional(Kind::Pairs(header_name, header_value));
        remove: Items<String> => optional(OneOrMore(&Text(header_name)));
        by_status: Items<StatusHeaders>
            => optional(List(&Section(StatusHeaders::KEYS)));
        replace: Items<HeaderReplacement>
            => optional(List(&Section(HeaderReplacement::KEYS)));
        cookie_flags: Items<String>
            => guard(OneOrMore(&COOKIE_FLAG), "cookies get no flags");
    }
}

impl Headers {
    pub(in crate::file) const REQUEST_KEYS: &[Key] =
        &select(Headers::KEYS, ["set", "add", "remove"]);
}

section! {
    struct StatusHeaders {
        status: Items<Scalar<Statuses>> => required(OneOrMore(&Text(any::<Statuses>)));
        set: BTreeMap<String, String> => optional(Kind::Pairs(header_name, header_value));
        add: BTreeMap<String, String> => optional(Kind::Pairs(header_name, header_value));
        remove: Items<String> => optional(OneOrMore(&Text(header_name)));
    }
}

const COOKIE_FLAG: Kind = Words(&[
    Word::Name("Secure"),
    Word::Name("HttpOnly"),
    Word::Name("SameSite=Strict"),
    Word::Name("SameSite=Lax"),
    Word::Name("SameSite=None"),
    Word::Name("Partitioned"),
]);

section! {
    struct HeaderReplacement {
        name: Option<String> => required(Text(header_name));
        regex: Option<String> => required(Verbatim(value_regex));
        with: Option<String> => required(Verbatim(header_value));
    }
}

section! {
    struct Require {
        headers: BTreeMap<String, Items<String>>
            => required(Kind::Map(header_name, &OneOrMore(&Kind::Secret(required_value))));
    }
}

section! {
    struct ClientIpHeader {
        name: Option<String> => required(Text(header_name));
        from: NetworkEntries => required(NETWORKS);
    }
}

/// Checks a value under `require.headers`, which acts as a shared secret.
fn required_value(text: &str) -> Result<(), Problem> {
    if text.trim().is_empty() {
        let hint = "write the secret, or set the environment variable that contains it";
        return Err(Problem::new("is empty, so any client could send it", hint));
    }
    if text.trim_ascii() != text {
        let message = "starts or ends with whitespace, so no request can match";
        return Err(Problem::new(message, "remove the whitespace"));
    }
    header_value(text)
}
