//! The placeholders that only header edits have.

use super::{Part, Template, TemplateError};
use crate::message::field_name::is_token;

/// A placeholder whose value the caller of [`Template::write_with`] supplies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EditVariable {
    /// `{header:NAME}`, with the name in lowercase.
    Header(String),
    /// `{backend}`.
    Backend,
    /// `{backend}` in the `Host` header, which cannot contain the path of a Unix socket.
    BackendHost,
    /// `{backend_host}`.
    ConfiguredHost,
    /// `{trace_id}`.
    TraceId,
}

impl EditVariable {
    fn parse(word: &str) -> Option<Self> {
        match word.strip_prefix("header:") {
            Some(name) if is_token(name) => Some(EditVariable::Header(name.to_ascii_lowercase())),
            None if word == "backend" => Some(EditVariable::Backend),
            None if word == "backend_host" => Some(EditVariable::ConfiguredHost),
            None if word == "trace_id" => Some(EditVariable::TraceId),
            _ => None,
        }
    }
}

impl Template {
    /// Parses the value of a header edit.
    ///
    /// # Errors
    /// As for [`Template::parse`].
    pub fn parse_edit(text: &str) -> Result<Self, TemplateError> {
        Template::parse_with(text, EditVariable::parse)
    }

    /// The placeholders of the template that only header edits have.
    pub fn edit_variables(&self) -> impl Iterator<Item = &EditVariable> {
        self.parts.iter().filter_map(|part| match part {
            Part::Edit(variable) => Some(&**variable),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::template::Values;

    #[test]
    fn copied_cookies_stay_separate_only_in_a_cookie_header() {
        let values = Values {
            scheme: "http",
            host: "a",
            path: "/",
            query: None,
            client: std::net::Ipv4Addr::LOCALHOST.into(),
            geoip: tidegate_base::networks::geoip::GeoIp::NONE,
            identity: "",
            request_id: "",
            captures: None,
        };
        for (header, text, expected) in [
            ("Cookie", "{header:Cookie}; c=3", "a=1; b=2; c=3"),
            ("Cookie", "{header:X-Other}", "a=1%3B b=2"),
            ("Set-Cookie", "{header:Cookie}", "a=1%3B b=2"),
        ] {
            let template = Template::parse_edit(text).unwrap().for_header(header);
            let mut out: Vec<u8> = Vec::new();
            template.write_with(&mut out, &values, &|out, _| out.extend_from_slice(b"a=1; b=2"));
            assert_eq!(out, expected.as_bytes(), "{header}: {text}");
        }
    }
}
