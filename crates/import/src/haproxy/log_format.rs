//! Turns HAProxy's log-format strings into tidegate's templates.

use crate::values;

// These stand for properties of the listener. Literal text cannot produce them unescaped.
const PORT: &str = "{\0port}";
const IS_TLS: &str = "{\0tls}";

pub(super) fn depends_on_listener(template: &str) -> bool {
    template.contains(PORT) || template.contains(IS_TLS)
}

pub(super) fn uses_path(template: &str) -> bool {
    template.contains("{path}") || template.contains("{uri}")
}

/// Fills in the properties of a listener.
pub(super) fn for_listener(template: &str, port: u16, is_tls: bool) -> String {
    template.replace(PORT, &port.to_string()).replace(IS_TLS, if is_tls { "1" } else { "0" })
}

/// Translates a log-format string.
pub(super) fn template(mut text: &str) -> Option<String> {
    let mut template = String::new();
    while let Some((literal, rest)) = text.split_once('%') {
        let (name, rest) = match rest.strip_prefix('[') {
            Some(bracketed) => bracketed.split_once(']')?,
            None => rest.split_at_checked(if rest.starts_with('%') { 1 } else { 2 })?,
        };
        template.extend([values::literal(literal), sample(&name.to_ascii_lowercase())?]);
        text = rest;
    }
    Some(values::with_nested_uri(&(template + &values::literal(text))))
}

/// Translates a HAProxy sample fetch or log variable, such as `src` or `ci`, into a template
/// placeholder. Returns `None` if there is no equivalent.
fn sample(name: &str) -> Option<String> {
    let template = match name.trim_start_matches("req.") {
        "%" => "%",
        "src" | "ci" => "{client}",
        "dst_port" | "fp" => PORT,
        "ssl_fc" => IS_TLS,
        "unique-id" | "id" | "uuid" | "uuid()" => "{request_id}",
        "hdr(host)" | "fhdr(host)" => "{host}",
        "path" => "{path}",
        "pathq" | "capture.req.uri" => "{path}{query}",
        "ssl_fc,iif(https,http)" => "{scheme}",
        // `hdr` returns the last item. In a copy of the whole list, a client could forge an address.
        "hdr(x-forwarded-for)" => "{client}",
        "hdr(forwarded)" => return None,
        other => {
            let (fetch, header) = other.strip_suffix(')')?.split_once('(')?;
            let is_header = matches!(fetch, "hdr" | "fhdr") && values::is_token(header);
            return is_header.then(|| format!("{{header:{header}}}"));
        }
    };
    Some(template.to_owned())
}
