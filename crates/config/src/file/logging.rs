//! The `log:` and `access_log:` sections.

use std::collections::BTreeMap;

use tidegate_http::log_options::FieldTemplate;
use tidegate_proxy::access_log::is_built_in_field;

use super::*;
use crate::error::{Problem, quote};
use crate::schema::parsers::{log_level, non_empty, parameter_name};

section! {
    struct Log {
        level: String = "info".to_owned() => optional(Text(log_level));
        format: LogFormat = LogFormat::Text => optional(LogFormat::KIND);
    }
}

keywords! { enum LogFormat { Text = "text", Json = "json" } }

section! {
    struct AccessLog {
        /// `stdout`, `off`, a syslog address or a path.
        output: Option<String> => optional(PATH);
        format: AccessLogFormat = AccessLogFormat::Json => optional(AccessLogFormat::KIND);
        only: Option<LogOnly>
            => guard(AnyOf(&["status", "slower_than"], LogOnly::KEYS), "every line is logged");
        add_fields: BTreeMap<String, String> => optional(Kind::Pairs(field_name, field_template));
        redact_query: Items<String>
            => guard(OneOrMore(&Text(exact_name)), "the parameters are logged in full");
        redact_headers: Items<String>
            => guard(OneOrMore(&Text(exact_name)), "the headers are not masked");
        unmask: Items<String> => optional(OneOrMore(&Text(exact_name)));
        skip: Items<Match> => optional(List(&Section(Match::REQUEST_KEYS)));
    }
}

section! {
    /// The `access_log:` of a route.
    struct RouteAccessLog {
        output: Option<String> => required(PATH);
        format: Option<AccessLogFormat> => optional(AccessLogFormat::KIND);
    }
}

keywords! { enum AccessLogFormat { Json = "json", Text = "text", Combined = "combined" } }

section! {
    struct LogOnly {
        status: Items<Scalar<StatusRange>>
            => guard(OneOrMore(&Text(any::<StatusRange>)), "no line is logged for its status");
        slower_than: Option<Scalar<Duration>> => optional(DURATION);
    }
}

/// The text after `syslog:`, if `output` selects syslog. Other values with that prefix, such as
/// nginx's `syslog:server=…`, remain file names.
pub(crate) fn syslog_address(output: &str) -> Option<&str> {
    let (scheme, rest) = output.trim().split_once(':')?;
    let is_address = rest.is_empty() || rest.starts_with('/');
    (scheme.eq_ignore_ascii_case("syslog") && is_address).then_some(rest)
}

/// The name of an added field, which every format can write without escaping.
fn field_name(text: &str) -> Result<(), Problem> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if !(1..=64).contains(&text.len()) || !text.bytes().all(is_allowed) {
        let message = format!("{} is not a valid field name", quote(text));
        return Err(Problem::new(message, "use up to 64 letters, digits, `_`, `-` and `.`"));
    }
    if is_built_in_field(text) {
        let message = format!("{} is a built-in field", quote(text));
        return Err(Problem::new(message, "choose another name"));
    }
    Ok(())
}

fn field_template(text: &str) -> Result<(), Problem> {
    non_empty(text)?;
    let hint = "for a header, write `{header:NAME}` or `{response_header:NAME}`; \
                for billing, write `{claim:NAME}` or `{plan}`";
    FieldTemplate::parse(text).map(drop).map_err(|message| Problem::new(message, hint))
}

fn exact_name(text: &str) -> Result<(), Problem> {
    if text.contains(['*', ',', '=', '&', '?', '%']) {
        let message = format!("{} is not a single name", quote(text));
        return Err(Problem::new(message, "list each name, without wildcards or percent-encoding"));
    }
    parameter_name(text)
}
