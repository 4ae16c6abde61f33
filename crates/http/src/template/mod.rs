//! Templates with request placeholders, for redirect targets and header values.
//!
//! | Placeholder | Value |
//! | --- | --- |
//! | `{scheme}` | `http` or `https`, as used by the client |
//! | `{host}` | the host as received; see below for its port |
//! | `{path}` | the path as received, without the query |
//! | `{query}` | the query with its `?`, or nothing |
//! | `{uri}` | the path, and any query after a `?` |
//! | `{client}` | the client's address |
//! | `{asn}`, `{country}` | the client's autonomous system and country, or nothing |
//! | `{identity}` | the name in the client certificate, or nothing |
//! | `{request_id}` | the request ID |
//! | `{1}` to `{9}` | a group of the route's `path_regex`, percent-encoded |
//!
//! `{{` and `}}` are literal braces. `{query}` starts with `&` after `?x=1`, and has no separator
//! after a bare `?`.
//!
//! A port is only meaningful for its scheme. `{host}` therefore includes the client's port if the
//! template keeps the client's scheme (`{scheme}://{host}`, or not a URL), and omits it if the
//! scheme changes: `https://{host}{path}` redirects `http://example.com:8080/a` to
//! `https://example.com/a`. An explicit port, as in `https://{host}:8443`, replaces the client's
//! port.
//!
//! Control characters in values are percent-encoded, such as `%0D`.

mod capture;
pub mod captures;
mod edit;
pub(crate) mod extended;

use std::io::Write;
use std::net::IpAddr;

use capture::Position;
use captures::Captures;
pub use edit::EditVariable;
use tidegate_base::networks::geoip::{GeoAttribute, GeoIp};

use crate::route::split_port;
use crate::uri::path::{decode, encode, is_pchar, is_unreserved};

/// A parsed template with placeholders in braces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    parts: Vec<Part>,
    kind: Kind,
}

/// The values of the placeholders.
#[derive(Clone, Copy, Debug)]
pub struct Values<'v> {
    /// `http` or `https`.
    pub scheme: &'v str,
    /// The host as received, including any port. Never empty in a redirect: the local address is
    /// used if the request has no host.
    pub host: &'v str,
    /// The path as received.
    pub path: &'v str,
    /// The query without its `?`, if any.
    pub query: Option<&'v str>,
    /// The client address.
    pub client: IpAddr,
    /// The databases in which the client is looked up.
    pub geoip: &'v GeoIp,
    /// The name in the client certificate, or empty.
    pub identity: &'v str,
    /// The request ID.
    pub request_id: &'v str,
    /// The groups of the route's `path_regex`, if it has any.
    pub captures: Option<&'v Captures>,
}

/// Why a template is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// An unknown placeholder.
    #[error("`{{{word}}}` is unknown: {}", remedy(.meant))]
    Unknown {
        /// The text between the braces.
        word: String,
        /// The suggested replacement.
        meant: Option<&'static str>,
    },
    /// An unmatched brace.
    #[error("`{{` and `}}` must enclose a variable name; double them to get literal braces")]
    UnmatchedBrace,
    /// A control character, such as a newline.
    #[error("control characters are not allowed")]
    ControlCharacter,
    /// The target is not a URL or path, like `example.com{path}`, which browsers treat as relative.
    #[error("a redirect needs a URL like `https://{{host}}{{path}}` or a path like `/new`")]
    NotAUrl,
    /// The client could choose the host of the redirect, as in `https://{path}`.
    #[error("`{{{0}}}` cannot be used as the host")]
    UnsafeHost(&'static str),
    /// A capture could extend the host of a URL, as in `https://example.com{1}`.
    #[error("`{{{0}}}` could change the host of the URL; write a `/` before it")]
    CaptureInHost(usize),
    /// The route has no `path_regex`, or one of its expressions has too few groups.
    #[error(
        "`{{{0}}}` needs a route whose every `path_regex` has at least {0} groups in parentheses"
    )]
    MissingGroup(usize),
    /// A `rewrite` is not an absolute path, or has a fragment or a dot segment.
    #[error("a rewrite needs a path like `/new/{{1}}`, without a host, `#`, `.` or `..`")]
    NotAPath,
    /// A `rewrite` uses a value that is not part of the request target.
    #[error("a rewrite can use only `{{1}}` to `{{9}}`, `{{path}}`, `{{query}}` and `{{uri}}`")]
    NotInTarget,
}

/// The kind of text that the template produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Header,
    /// A `Cookie` header.
    Cookie,
    /// A `Set-Cookie` header.
    SetCookie,
    /// A redirect to a host that the template names.
    Url,
    /// A redirect within the requested host.
    Path,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Scheme,
    Host(PortPolicy),
    Path,
    /// The query, with the separator that precedes it.
    Query(&'static str),
    Client,
    Geo(GeoAttribute),
    Identity,
    RequestId,
    /// A group of `path_regex`, or the path for 0.
    Capture(usize, Position),
    Edit(Box<EditVariable>),
}

/// When `{host}` includes the client's port.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PortPolicy {
    Always,
    Never,
    /// Only if the client used this scheme.
    IfScheme(&'static str),
}

const PLACEHOLDERS: [&str; 10] = [
    "scheme",
    "host",
    "path",
    "query",
    "uri",
    "asn",
    "country",
    "client",
    "identity",
    "request_id",
];

/// Placeholder names from other load balancers, and their equivalents here.
const ALIASES: &[(&str, &str)] = &[
    ("url", "`{scheme}://{host}{path}{query}`"),
    ("request_uri", "`{uri}`"),
    ("args", "`{query}`"),
    ("proto", "`{scheme}`"),
    ("protocol", "`{scheme}`"),
    ("hostname", "`{host}`"),
    ("http_host", "`{host}`"),
    ("ip", "`{client}`"),
    ("client_ip", "`{client}`"),
    ("remote_addr", "`{client}`"),
    ("user", "`{identity}`"),
    ("id", "`{request_id}`"),
    ("hostport", "`{host}`"),
    ("remote_host", "`{client}`"),
    ("?query", "`{query}`"),
    ("http.request.scheme", "`{scheme}`"),
    ("http.request.host", "`{host}`"),
    ("http.request.hostport", "`{host}`"),
    ("http.request.uri", "`{uri}`"),
    ("http.request.uri.path", "`{path}`"),
    ("http.request.uri.query", "`{query}`"),
    ("http.request.remote.host", "`{client}`"),
    ("http.request.uuid", "`{request_id}`"),
];

impl Template {
    /// Parses a header value template.
    ///
    /// # Errors
    /// The text has an unknown placeholder, an unmatched brace or a control character.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        Template::parse_with(text, |_| None)
    }

    /// Splits `text` into literals and placeholders. `{{` and `}}` are literal braces, `{1}` to
    /// `{9}` are captures, and `edit_variable` recognizes the additional names of header edits.
    fn parse_with(
        text: &str,
        edit_variable: fn(&str) -> Option<EditVariable>,
    ) -> Result<Self, TemplateError> {
        if text.bytes().any(|byte| byte.is_ascii_control()) {
            return Err(TemplateError::ControlCharacter);
        }
        let (mut parts, mut literal, mut rest) = (Vec::new(), String::new(), text);
        while let Some(brace) = rest.find(['{', '}']) {
            literal.push_str(&rest[..brace]);
            let from_brace = &rest[brace..];
            if from_brace.starts_with("{{") || from_brace.starts_with("}}") {
                literal.push_str(&from_brace[..1]);
                rest = &from_brace[2..];
                continue;
            }
            let (word, after) = from_brace
                .strip_prefix('{')
                .and_then(|word| word.split_once('}'))
                .ok_or(TemplateError::UnmatchedBrace)?;
            let before = &text[..text.len() - from_brace.len()];
            if !literal.is_empty() {
                parts.push(Part::Text(std::mem::take(&mut literal)));
            }
            if let &[digit @ b'1'..=b'9'] = word.as_bytes() {
                parts.push(capture::parse(usize::from(digit - b'0'), &parts)?);
                rest = after;
                continue;
            }
            if let Some(variable) = edit_variable(word) {
                parts.push(Part::Edit(Box::new(variable)));
                rest = after;
                continue;
            }
            // `{uri}` consists of two parts.
            if word == "uri" {
                parts.push(Part::Path);
            }
            parts.push(match find_placeholder(word)? {
                "scheme" => Part::Scheme,
                "host" => Part::Host(port_policy(before, after)),
                "path" => Part::Path,
                "query" => Part::Query(match before.split_once('?') {
                    None => "?",
                    Some((_, "")) => "",
                    Some(_) => "&",
                }),
                "uri" => Part::Query("?"),
                "client" => Part::Client,
                "asn" => Part::Geo(GeoAttribute::Asn),
                "country" => Part::Geo(GeoAttribute::Country),
                "identity" => Part::Identity,
                // `find_placeholder` has rejected unknown names, so only `request_id` remains.
                _ => Part::RequestId,
            });
            rest = after;
        }
        literal.push_str(rest);
        if !literal.is_empty() {
            parts.push(Part::Text(literal));
        }
        Ok(Template { parts, kind: Kind::Header })
    }

    /// The output of a header template without placeholders.
    #[inline]
    pub fn as_constant(&self) -> Option<&str> {
        match (&self.parts[..], self.kind) {
            ([Part::Text(text)], Kind::Header | Kind::Cookie | Kind::SetCookie) => Some(text),
            _ => None,
        }
    }

    /// Parses a redirect target. For any client input, the output is a valid URI on a host that the
    /// template names. Leading slashes are merged, because browsers would treat a path such as
    /// `//evil.example` as a host.
    ///
    /// # Errors
    /// The template is invalid, is not a URL or path, or would let the client choose the host.
    pub fn parse_redirect(text: &str) -> Result<Self, TemplateError> {
        let mut template = Template::parse(text)?;
        let host = match text.split_once("://") {
            Some((scheme, host)) if is_scheme(scheme) => Some(host),
            _ => text.strip_prefix("//"),
        };
        template.kind = match host {
            Some(host) if host.is_empty() || host.starts_with(['/', '?', '#']) => {
                return Err(TemplateError::NotAUrl);
            }
            Some(host) => {
                let word = host.strip_prefix('{').and_then(|host| host.split('}').next());
                match word.and_then(|word| PLACEHOLDERS.into_iter().find(|known| *known == word)) {
                    None | Some("host") => Kind::Url,
                    Some(word) => return Err(TemplateError::UnsafeHost(word)),
                }
            }
            None if text.starts_with('/') || template.parts.first() == Some(&Part::Path) => {
                Kind::Path
            }
            None => return Err(TemplateError::NotAUrl),
        };
        let mut has_query = false;
        for part in &mut template.parts {
            has_query |= part.starts_query();
            match part {
                Part::Text(text) => {
                    let mut uri = Vec::new();
                    write_uri(&mut uri, text, |byte| is_pchar(byte) || b"/?#[]".contains(&byte));
                    *text = uri.into_iter().map(char::from).collect();
                }
                Part::Capture(_, position) => {
                    *position = if has_query { Position::Query } else { Position::Path };
                }
                _ => {}
            }
        }
        Ok(template)
    }

    /// Adapts the template to the header `name`. In a cookie header, a `;` in a placeholder's value
    /// is percent-encoded, because it would start another attribute or cookie.
    pub fn for_header(mut self, name: &str) -> Self {
        if name.eq_ignore_ascii_case("set-cookie") {
            self.kind = Kind::SetCookie;
        } else if name.eq_ignore_ascii_case("cookie") {
            self.kind = Kind::Cookie;
        }
        self
    }

    /// Renders the template with `values`.
    pub fn write(&self, out: &mut Vec<u8>, values: &Values<'_>) {
        self.write_with(out, values, &|_, _| {});
    }

    /// Like [`Template::write`], for a header edit.
    pub fn write_with(
        &self,
        out: &mut Vec<u8>,
        values: &Values<'_>,
        write_variable: &dyn Fn(&mut Vec<u8>, &EditVariable),
    ) {
        let start = out.len();
        for part in &self.parts {
            let part_start = out.len();
            match part {
                Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                Part::Scheme => out.extend_from_slice(values.scheme.as_bytes()),
                Part::Host(port) => {
                    let host = if port.keeps_port(values.scheme) {
                        values.host
                    } else {
                        split_port(values.host).0
                    };
                    write_uri(out, host, |byte| is_unreserved(byte) || b"[]:".contains(&byte));
                }
                Part::Path => {
                    // `*` is not a valid URL path.
                    let path = if values.path.starts_with('/') { values.path } else { "/" };
                    write_uri(out, path, |byte| is_pchar(byte) || byte == b'/');
                }
                Part::Query(separator) => {
                    if let Some(query) = values.query.filter(|q| !q.is_empty() || *separator == "?")
                    {
                        out.extend_from_slice(separator.as_bytes());
                        write_uri(out, query, |byte| is_pchar(byte) || b"/?".contains(&byte));
                    }
                }
                // Writing to a vector cannot fail.
                Part::Client => _ = write!(out, "{}", values.client),
                Part::Geo(attribute) => {
                    if let Some(value) = values.geoip.lookup(*attribute, values.client) {
                        _ = write!(out, "{value}");
                    }
                }
                Part::Identity => self.write_text(out, values.identity),
                Part::RequestId => self.write_text(out, values.request_id),
                Part::Capture(group, position) => position.write(out, start, *group, values),
                Part::Edit(variable) => write_variable(out, variable),
            }
            if self.encodes_semicolons(part) {
                encode_semicolons(out, part_start);
            }
        }
        // Merge leading slashes, because browsers would read `//name` as a host.
        if self.kind == Kind::Path
            || out[start..].starts_with(b"//") && self.is_path_with_captures()
        {
            let slashes = out[start..].iter().take_while(|byte| **byte == b'/').count();
            out.drain(start..start + slashes.saturating_sub(1));
        }
    }

    /// Whether a `;` in the output of `part` must be percent-encoded, because it would start
    /// another cookie or attribute.
    fn encodes_semicolons(&self, part: &Part) -> bool {
        match part {
            Part::Text(_) => false,
            // The client's cookies stay separate in a new `Cookie` header.
            Part::Edit(variable) if self.kind == Kind::Cookie => {
                !matches!(&**variable, EditVariable::Header(name) if name == "cookie")
            }
            _ => matches!(self.kind, Kind::Cookie | Kind::SetCookie),
        }
    }

    /// Writes a placeholder's value. `Kind::Header` percent-encodes only control characters.
    /// Redirects (`Kind::Url` and `Kind::Path`) percent-encode everything except unreserved
    /// characters.
    fn write_text(&self, out: &mut Vec<u8>, text: &str) {
        for &byte in text.as_bytes() {
            let is_allowed = match self.kind {
                Kind::Header | Kind::Cookie | Kind::SetCookie => !byte.is_ascii_control(),
                Kind::Url | Kind::Path => is_unreserved(byte),
            };
            if is_allowed {
                out.push(byte);
            } else {
                out.extend(encode(byte));
            }
        }
    }
}

impl PortPolicy {
    fn keeps_port(&self, scheme: &str) -> bool {
        match self {
            PortPolicy::Always => true,
            PortPolicy::Never => false,
            PortPolicy::IfScheme(required) => *required == scheme,
        }
    }
}

/// Percent-encodes bytes that are not `allowed`, keeping existing escapes.
fn write_uri(out: &mut Vec<u8>, text: &str, allowed: impl Fn(u8) -> bool) {
    let bytes = text.as_bytes();
    for (index, &byte) in bytes.iter().enumerate() {
        if allowed(byte) || byte == b'%' && decode(&bytes[index..]).is_some() {
            out.push(byte);
        } else {
            out.extend(encode(byte));
        }
    }
}

/// Percent-encodes each `;` in `out[start..]`.
fn encode_semicolons(out: &mut Vec<u8>, start: usize) {
    if out.get(start..).is_some_and(|value| value.contains(&b';')) {
        for byte in out.split_off(start) {
            match byte {
                b';' => out.extend(encode(byte)),
                _ => out.push(byte),
            }
        }
    }
}

fn is_scheme(text: &str) -> bool {
    text == "{scheme}"
        || text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

/// Decides whether a `{host}` placeholder includes the client's port, from the template text
/// `before` and `after` it. The port is dropped if the template sets a port or another scheme.
fn port_policy(before: &str, after: &str) -> PortPolicy {
    let url = before.rsplit_once("://").filter(|(_, host)| !host.contains(['/', '?', '#']));
    match url.map(|(scheme, _)| scheme.to_ascii_lowercase()) {
        _ if after.starts_with(':') => PortPolicy::Never,
        Some(scheme) if scheme.ends_with("{scheme}") => PortPolicy::Always,
        Some(scheme) if scheme.ends_with("https") => PortPolicy::IfScheme("https"),
        Some(scheme) if scheme.ends_with("http") => PortPolicy::IfScheme("http"),
        Some(_) => PortPolicy::Never,
        None => PortPolicy::Always,
    }
}

/// Looks up a placeholder name. For an unknown name, the error suggests the equivalent of an nginx
/// or Caddy variable, or else the closest spelling.
fn find_placeholder(text: &str) -> Result<&'static str, TemplateError> {
    if let Some(word) = PLACEHOLDERS.into_iter().find(|word| *word == text) {
        return Ok(word);
    }
    let lower = text.trim().trim_start_matches('$').to_ascii_lowercase().replace('-', "_");
    Err(TemplateError::Unknown { word: text.to_owned(), meant: suggest_placeholder(&lower) })
}

/// The replacement for the unknown placeholder `name`: the equivalent of another proxy's variable,
/// or else a similarly spelled placeholder.
fn suggest_placeholder(name: &str) -> Option<&'static str> {
    if let Some((_, meant)) = ALIASES.iter().find(|(alias, _)| *alias == name) {
        return Some(*meant);
    }
    let (distance, nearest) =
        PLACEHOLDERS.into_iter().map(|word| (strsim::levenshtein(name, word), word)).min()?;
    // A name that differs in more than half of its characters is not a misspelling.
    if distance * 2 <= nearest.len() { Some(nearest) } else { None }
}

/// The hint in the error for an unknown placeholder: the suggested replacement `meant`, or else the
/// list of all placeholders.
fn remedy(meant: &Option<&'static str>) -> String {
    match meant {
        Some(meant) if meant.starts_with('`') => format!("write {meant}"),
        Some(meant) => format!("write `{{{meant}}}`"),
        None => format!("use one of `{{1}}` to `{{9}}`, {}", named_placeholders()),
    }
}

/// Whether the text of a template contains `placeholder`, which includes its braces.
pub fn has_placeholder(template: &str, placeholder: &str) -> bool {
    // `{{` is an escaped brace, which starts no placeholder.
    template.replace("{{", "").contains(placeholder)
}

/// Lists the placeholders other than captures, for an error message.
pub(crate) fn named_placeholders() -> String {
    PLACEHOLDERS.map(|word| format!("`{{{word}}}`")).join(", ")
}

#[cfg(test)]
mod tests;
