//! Patterns for values that are written as text, such as durations and addresses.
//!
//! The schema table names only the parser of such a value, and function pointers cannot be compared
//! reliably. A format is therefore recognized by samples that its parsers accept and reject.

use serde_json::{Value, json};

use crate::config::error::Problem;

pub(super) type Parser = fn(&str) -> Result<(), Problem>;

pub(super) struct Format {
    accepts: &'static str,
    rejects: &'static str,
    /// Catches common mistakes. It may match text that the parser rejects, but not the reverse.
    pub(super) pattern: &'static str,
    /// The range of unquoted numbers that are valid too.
    numbers: Option<(f64, f64)>,
}

const FORMATS: &[Format] = &[
    // Duration.
    Format {
        accepts: "30s",
        rejects: "30x",
        pattern: r"^(0+|([0-9.]+ *([a-zµ]+) *)+)$",
        numbers: Some((0.0, 0.0)),
    },
    // Size.
    Format {
        accepts: "4KiB",
        rejects: "4KiX",
        pattern: r"^[0-9][0-9.]* *(B|[KMGT]iB?)?$",
        numbers: Some((0.0, i64::MAX as f64)),
    },
    // Backend or peer.
    Format {
        accepts: "example.com:80",
        rejects: "example.com",
        pattern: r"^([A-Za-z]+://[^/]+|[^/]+:[0-9]+)$",
        numbers: None,
    },
    // Listen address.
    Format {
        accepts: "192.0.2.1:80",
        rejects: "example.com:80",
        pattern: r"^(([0-9.]*|\[.+\]|\*|localhost):)?[0-9]+$",
        numbers: Some((0.0, 65_535.0)),
    },
    // Network.
    Format {
        accepts: "192.0.2.0/24",
        rejects: "192.0.2.0/99",
        pattern: r"^[0-9A-Fa-f:.]+(/[0-9]+)?$",
        numbers: None,
    },
    // Request path.
    Format { accepts: "/a", rejects: "a", pattern: "^/", numbers: None },
    // TLS version.
    Format { accepts: "1.3", rejects: "1.1", pattern: r"^1\.[23]$", numbers: Some((1.2, 1.3)) },
];

/// The ways to write a value for `parser`, or `None` if it has no known format.
pub(super) fn of(parser: Parser) -> Option<Vec<Value>> {
    let format = recognize(parser)?;
    let text = json!({ "type": "string", "pattern": format.pattern });
    let number = |(min, max)| json!({ "type": "number", "minimum": min, "maximum": max });
    Some([text].into_iter().chain(format.numbers.map(number)).collect())
}

pub(super) fn recognize(parser: Parser) -> Option<&'static Format> {
    FORMATS.iter().find(|format| parser(format.accepts).is_ok() && parser(format.rejects).is_err())
}

/// Without `%`, a number up to 1 could be a fraction or a percentage, so only 0 is allowed.
pub(super) fn percentage() -> Vec<Value> {
    vec![
        json!({ "type": "string", "pattern": r"^(100(\.0*)?|[0-9]{0,2}(\.[0-9]*)?) *%$" }),
        json!({ "type": "number", "exclusiveMinimum": 1, "maximum": 100 }),
        json!({ "const": 0 }),
    ]
}
