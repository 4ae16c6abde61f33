//! Patterns for values that are written as text, such as durations and addresses.
//!
//! The schema table names only the parser of such a value, and function pointers cannot be compared
//! reliably. A format is therefore recognized by samples that its parsers accept and reject.

use serde_json::{Value, json};

use crate::error::Problem;

pub(super) type Parser = fn(&str) -> Result<(), Problem>;

pub(super) struct Format {
    valid_samples: &'static [&'static str],
    invalid_sample: &'static str,
    /// Catches common mistakes. It may match text that the parser rejects, but not the reverse.
    pub(super) pattern: &'static str,
    /// The range of unquoted numbers that are valid too.
    number_range: Option<(f64, f64)>,
}

const FORMATS: &[Format] = &[
    // Window of a rate limit. It can also be a duration, so it precedes that format.
    Format {
        valid_samples: &["calendar_month"],
        invalid_sample: "calendar_week",
        pattern: r"^(calendar_month|0+|([0-9.]+ *([a-zµ]+) *)+)$",
        number_range: Some((0.0, 0.0)),
    },
    // Duration or `off`.
    Format {
        valid_samples: &["30s", "off"],
        invalid_sample: "30x",
        pattern: r"^(off|no|false|([0-9.]+ *([a-zµ]+) *)+)$",
        number_range: None,
    },
    // Duration.
    Format {
        valid_samples: &["30s"],
        invalid_sample: "30x",
        pattern: r"^(0+|([0-9.]+ *([a-zµ]+) *)+)$",
        number_range: Some((0.0, 0.0)),
    },
    // Size.
    Format {
        valid_samples: &["4KiB"],
        invalid_sample: "4KiX",
        pattern: r"^[0-9][0-9.]* *(B|[KMGT]iB?)?$",
        number_range: Some((0.0, i64::MAX as f64)),
    },
    // Backend or peer.
    Format {
        valid_samples: &["example.com:80"],
        invalid_sample: "example.com",
        pattern: r"^([A-Za-z]+://[^/]+|[^/]+:[0-9]+|unix:/.+|(srv|kubernetes|consul):.+)$",
        number_range: None,
    },
    // Listen address of a rule. It can also be a single address, so it precedes that format.
    Format {
        valid_samples: &["192.0.2.1:80-81"],
        invalid_sample: "192.0.2.1:81-80",
        pattern: r"^(([0-9.]*|\[.+\]|\*|localhost):)?[0-9]+(-[0-9]+)?$",
        number_range: Some((0.0, 65_535.0)),
    },
    // Listen address.
    Format {
        valid_samples: &["192.0.2.1:80"],
        invalid_sample: "example.com:80",
        pattern: r"^(([0-9.]*|\[.+\]|\*|localhost):)?[0-9]+$",
        number_range: Some((0.0, 65_535.0)),
    },
    // Network, or the name of a list of networks.
    Format {
        valid_samples: &["192.0.2.0/24"],
        invalid_sample: "192.0.2.0/99",
        pattern: r"^([0-9A-Fa-f:.]+(/[0-9]+)?|[A-Za-z][A-Za-z0-9_.-]*)$",
        number_range: None,
    },
    // Sign-in page. It can also be a path, so it precedes that format.
    Format {
        valid_samples: &["https://{host}/?a={url}"],
        invalid_sample: "https://{host}/{url}",
        pattern: "/",
        number_range: None,
    },
    // Request path.
    Format { valid_samples: &["/a"], invalid_sample: "a", pattern: "^/", number_range: None },
    // TLS version.
    Format {
        valid_samples: &["1.3"],
        invalid_sample: "1.1",
        pattern: r"^1\.[23]$",
        number_range: Some((1.2, 1.3)),
    },
];

/// The ways to write a value for `parser`, or `None` if it has no known format.
pub(super) fn forms_for(parser: Parser) -> Option<Vec<Value>> {
    let format = recognize(parser)?;
    let text = json!({ "type": "string", "pattern": format.pattern });
    let number = |(min, max)| json!({ "type": "number", "minimum": min, "maximum": max });
    Some([text].into_iter().chain(format.number_range.map(number)).collect())
}

/// Identifies the format that `parser` reads, by testing it with each format's samples.
pub(super) fn recognize(parser: Parser) -> Option<&'static Format> {
    FORMATS.iter().find(|format| {
        format.valid_samples.iter().all(|sample| parser(sample).is_ok())
            && parser(format.invalid_sample).is_err()
    })
}

/// The JSON Schemas of a percentage. Without `%`, a number up to 1 could be a fraction or a
/// percentage, so only 0 is allowed in that range.
pub(super) fn percentage() -> Vec<Value> {
    vec![
        json!({ "type": "string", "pattern": r"^(100(\.0*)?|[0-9]{0,2}(\.[0-9]*)?) *%$" }),
        json!({ "type": "number", "exclusiveMinimum": 1, "maximum": 100 }),
        json!({ "const": 0 }),
    ]
}
