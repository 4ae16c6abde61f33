//! Schemas for the fields whose Rust types allow more values than the API does. For example, a state
//! is a `String`, so that a client can show the states that later versions add.

use schemars::JsonSchema;
use schemars::r#gen::SchemaGenerator;
use schemars::schema::Schema;
use serde_json::json;

/// Declares types for `#[schemars(with = "...")]`. An `inline` schema has no name in the file.
macro_rules! schema_types {
    (inline: $inline:literal; $($name:ident $schema:tt)*) => {$(
        pub(crate) enum $name {}

        impl JsonSchema for $name {
            fn is_referenceable() -> bool {
                !$inline
            }

            fn schema_name() -> String {
                stringify!($name).to_owned()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                serde_json::from_value(json!($schema)).unwrap()
            }
        }
    )*};
}

schema_types! {
    inline: true;
    AnyObject { "type": "object", "additionalProperties": true }
    Connection { "$ref": "#/components/schemas/Connection" }
    Timestamp { "type": "string", "format": "date-time" }
    Weight { "type": "integer", "minimum": 0, "maximum": u16::MAX }
}

schema_types! {
    inline: false;
    BackendState { "type": "string", "enum": ["up", "down", "drain", "ejected", "standby"] }
    CertificateKind {
        "type": "string",
        "enum": ["certificate", "authority", "revocation_list", "ocsp_response"]
    }
    ChangeKind { "type": "string", "enum": ["added", "changed", "removed"] }
    CircuitState { "type": "string", "enum": ["closed", "open", "half_open"] }
    LimitAlgorithm { "type": "string", "enum": ["token_bucket", "fixed_window"] }
    LimitScope { "type": "string", "enum": ["cluster", "node"] }
    LimitUnit { "type": "string", "enum": ["connections", "requests"] }
    MemberState { "type": "string", "enum": ["alive", "suspect", "failed", "left"] }
    OrderFailure {
        "type": "string",
        "enum": ["unavailable", "rate_limited", "validation", "account_invalid", "rejected", "local"]
    }
    OverrideKind { "type": "string", "enum": ["drain", "add", "remove", "weight", "split"] }
    Protocol { "type": "string", "enum": ["http", "tcp", "udp"] }
    RenewalSource { "type": "string", "enum": ["lifetime", "ca", "operator", "retry"] }
    Vote { "type": "string", "enum": ["up", "down"] }
    StatusRates {
        "type": "object",
        "description": "HTTP responses per second by status class, from `1xx` to `5xx`. \
            Classes without responses are omitted.",
        "additionalProperties": { "type": "number" }
    }
}
