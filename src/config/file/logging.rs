//! The `log:` and `access_log:` sections.

use super::*;
use crate::config::schema::parsers::log_level;

section! {
    struct Log {
        level: String = "info".to_owned() => optional(Text(log_level));
        format: LogFormat = LogFormat::Text => optional(LogFormat::KIND);
    }
}

keywords! { enum LogFormat { Text = "text", Json = "json" } }

section! {
    struct AccessLog {
        /// `stdout`, `off` or a path.
        output: Option<String> => optional(PATH);
        format: AccessLogFormat = AccessLogFormat::Json => optional(AccessLogFormat::KIND);
    }
}

keywords! { enum AccessLogFormat { Json = "json", Text = "text", Combined = "combined" } }
