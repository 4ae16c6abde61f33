//! The access log's `add_fields`, `redact_query` and `skip`.

use std::borrow::Cow;
use std::sync::Arc;

use super::extended_template::ExtendedTemplate;
use super::field_name::{is_alias, is_token};
use super::header_list::HeaderList;
use super::key_values::{mask_query, mask_query_if};
use super::message::RequestHead;
use super::path::{interpretations, normalize};
use super::route::{MatchPlan, Router, RouterError};
use super::template::{TemplateError, Values, named_placeholders};
use super::trace_context::{TraceId, with_trace_id_text};
use crate::base::percent::percent_decode;
use crate::base::redact::{MASK, Syntax, redact_userinfo};
use crate::base::secrecy::{names_scheme, names_secret};

/// An added field is truncated to this many bytes, which bounds the memory of queued lines.
const MAX_FIELD_LEN: usize = 4096;

/// Common headers whose names suggest a credential, although they contain none.
const PUBLIC_HEADERS: [&str; 3] = ["idempotency-key", "surrogate-key", "x-cache-key"];

/// Ordinary words that contain the name of a credential, such as `auth` or `sid`.
const PUBLIC_WORDS: &[&str] = &["author", "authority", "keyword", "keywords", "side", "residency"];

/// The last words of the headers in which an auth service describes the user.
const USER_WORDS: &[&str] = &["email", "user", "username", "group", "groups", "role", "roles"];

/// The names and values of the added fields of one line. An absent value is empty.
pub type AddedFields = Box<[(Arc<str>, String)]>;

/// Selects and extends the contents of the access log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogOptions {
    /// `add_fields`, in the order in which they are written.
    pub fields: Vec<(Arc<str>, FieldTemplate)>,
    /// The values that are masked for all rules.
    pub secrets: SecretNames,
    /// The requests that are not logged.
    pub skip: Vec<SkipMatch>,
}

/// The names of the values that the log masks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecretNames {
    /// Query parameters.
    pub parameters: Vec<Box<str>>,
    /// Request and response headers.
    pub headers: Vec<Box<str>>,
}

/// Masks the secrets of the log and those of one rule.
#[derive(Clone, Copy)]
pub struct LogMask<'a>(pub [&'a SecretNames; 2]);

/// The value of an added field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldTemplate(ExtendedTemplate<Variable>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Variable {
    RequestHeader(String),
    ResponseHeader(String),
    /// The `Host` header, or its HTTP/2 equivalent.
    Host,
    /// Unlike the `{path}` of a header, it is empty for a TCP connection.
    Path,
    /// The limit that rejected the request. The combined format has no field for it.
    RejectedBy,
    TraceId,
}

/// One entry of `skip`.
#[derive(Clone, Debug)]
pub struct SkipMatch {
    plans: Vec<MatchPlan>,
    router: Router,
}

impl LogOptions {
    /// Whether the request is left out of the log. Every interpretation of its path must match, so
    /// that a client cannot hide a request for another resource.
    #[inline]
    pub fn skips(&self, head: &RequestHead<'_>) -> bool {
        let matches =
            |path: &str| self.skip.iter().any(|entry| entry.router.find(head, path).is_some());
        !self.skip.is_empty()
            // URL parsers read `//static/admin` as a host and the path `/admin`.
            && !head.path.starts_with("//")
            && normalize(head.path).is_ok_and(|path| matches(&path))
            && interpretations(head.path, None)
                .is_some_and(|all| all.iter().all(|other| matches(&other.path)))
    }

    /// Whether an added field uses the request or response header `name`.
    pub fn uses_header(&self, name: &str) -> bool {
        let mut variables = self.fields.iter().flat_map(|(_, template)| template.0.variables());
        variables.any(|variable| match variable {
            Variable::RequestHeader(used) | Variable::ResponseHeader(used) => {
                used.eq_ignore_ascii_case(name)
            }
            Variable::Host | Variable::Path | Variable::RejectedBy | Variable::TraceId => false,
        })
    }

    /// Renders the added fields. `mask` applies to the headers, and `values` must be masked already.
    pub fn render(
        &self,
        values: &Values<'_>,
        [request, response]: [&HeaderList; 2],
        mask: LogMask<'_>,
        rejected_by: &str,
        trace_id: Option<&TraceId>,
    ) -> AddedFields {
        let render = |(name, template): &(Arc<str>, FieldTemplate)| {
            let mut out = Vec::new();
            template.0.write(&mut out, values, |out, variable| match variable {
                Variable::RequestHeader(name) => mask.write_header(out, request, name),
                Variable::ResponseHeader(name) => mask.write_header(out, response, name),
                Variable::Host => out.extend_from_slice(values.host.as_bytes()),
                Variable::RejectedBy => out.extend_from_slice(rejected_by.as_bytes()),
                Variable::TraceId => with_trace_id_text(trace_id, |id| out.extend(id.bytes())),
                Variable::Path => out.extend_from_slice(values.path.as_bytes()),
            });
            out.truncate(MAX_FIELD_LEN);
            (Arc::clone(name), String::from_utf8_lossy(&out).into_owned())
        };
        self.fields.iter().map(render).collect()
    }
}

impl SecretNames {
    /// No secrets.
    pub const NONE: &'static Self = &Self { parameters: Vec::new(), headers: Vec::new() };

    /// Collects the keys of rate limits: `query:NAME`, `cookie:NAME` or the name of a header.
    pub fn from_limit_keys<'k>(keys: impl IntoIterator<Item = &'k str>) -> Self {
        let mut names = SecretNames::default();
        for key in keys {
            match key.split_once(':') {
                Some(("query", name)) => names.parameters.push(name.into()),
                // Cookies are always masked.
                Some(_) => {}
                None => names.headers.push(key.into()),
            }
        }
        names
    }
}

impl LogMask<'_> {
    /// Masks the secret parameters of `query`.
    pub fn query(self, query: &str) -> Cow<'_, str> {
        let [first, second] = self.0.map(|names| &names.parameters);
        match mask_query(query, first) {
            Cow::Borrowed(query) => mask_query(query, second),
            Cow::Owned(query) => mask_query(&query, second).into_owned().into(),
        }
    }

    /// Like [`Self::query`], but also masks unlisted parameters that look like credentials, by the
    /// same rules as headers.
    pub fn query_credentials(self, query: &str) -> String {
        let is_secret = |name: &[u8], value: &[u8]| {
            let value = String::from_utf8_lossy(value);
            names_credential(&String::from_utf8_lossy(&percent_decode(name)))
                || is_credential(&value)
                || has_jwt_segment(&value)
        };
        mask_query_if(&self.query(query), is_secret).into_owned()
    }

    /// Masks the secret parameters in the path, the query and the fragment of `url`.
    pub fn url(self, url: &str) -> Cow<'_, str> {
        if self.0.iter().all(|names| names.parameters.is_empty()) || !url.contains(['=', '%']) {
            return url.into();
        }
        let (path, rest) = url.split_at(url.find(['?', '#']).unwrap_or(url.len()));
        let (separator, query) = rest.split_at(rest.len().min(1));
        // A segment can have path parameters, or be an encoded URL.
        let segments = Vec::from_iter(path.split('/').map(|segment| self.query(segment)));
        format!("{}{separator}{}", segments.join("/"), self.query(query)).into()
    }

    /// Whether the name or the value of a header marks it as a credential.
    pub fn hides_header(self, name: &str, value: &str) -> bool {
        is_credential(value) || self.is_secret_header(name)
    }

    /// Writes the masked values of the header `name`, separated by commas.
    fn write_header(self, out: &mut Vec<u8>, headers: &HeaderList, name: &str) {
        let copies = headers.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
        for (index, field) in copies.enumerate() {
            if index > 0 {
                out.extend_from_slice(b", ");
            }
            let value = String::from_utf8_lossy(field.value);
            if self.hides_header(name, &value) {
                out.extend_from_slice(MASK.as_bytes());
            } else {
                let value = redact_userinfo(&value, Syntax::Valid);
                out.extend_from_slice(self.url(&value).as_bytes());
            }
        }
    }

    fn is_secret_header(self, name: &str) -> bool {
        names_credential(name)
            || self.0.iter().flat_map(|names| &names.headers).any(|secret| is_alias(name, secret))
    }
}

impl FieldTemplate {
    /// Parses the value of an added field.
    ///
    /// # Errors
    /// The text is not a valid template, or uses regex captures.
    pub fn parse(text: &str) -> Result<Self, String> {
        let template = ExtendedTemplate::parse(text, |word| match word.split_once(':') {
            Some((_, name)) if !is_token(name) => None,
            Some(("header", name)) if name.eq_ignore_ascii_case("host") => Some(Variable::Host),
            Some(("header", name)) => Some(Variable::RequestHeader(name.to_owned())),
            Some(("response_header", name)) => Some(Variable::ResponseHeader(name.to_owned())),
            None if word == "trace_id" => Some(Variable::TraceId),
            None if word == "rejected_by" => Some(Variable::RejectedBy),
            _ => (word == "path").then_some(Variable::Path),
        });
        let template = template.map_err(|error| match error {
            TemplateError::Unknown { word, meant: None } => {
                format!("`{{{word}}}` is unknown: use one of {}", named_placeholders())
            }
            error => error.to_string(),
        })?;
        match template.has_path_captures() {
            true => Err("a log field cannot use regex captures".to_owned()),
            false => Ok(FieldTemplate(template)),
        }
    }
}

impl SkipMatch {
    /// Matches the requests that any of `plans` matches.
    ///
    /// # Errors
    /// There are too many regular expressions.
    pub fn new(plans: Vec<MatchPlan>) -> Result<Self, RouterError> {
        Ok(SkipMatch { router: Router::new(plans.clone())?, plans })
    }
}

impl PartialEq for SkipMatch {
    fn eq(&self, other: &Self) -> bool {
        self.plans == other.plans
    }
}

/// Like [`names_secret`], but with fewer false positives, because masking a harmless header or
/// parameter makes a log field useless or changes a mirrored request.
fn names_credential(name: &str) -> bool {
    let is_in = |list: &[&str], word: &str| list.iter().any(|item| item.eq_ignore_ascii_case(word));
    let describes_user = name.rsplit(['-', '_']).next().is_some_and(|word| is_in(USER_WORDS, word));
    let is_public = |word: &str| {
        is_in(PUBLIC_WORDS, word)
            || describes_user && is_in(&["auth", "authenticated", "authentik", "webauth"], word)
    };
    // As a substring, `sig` would also match `design`.
    let is_secret = |word: &str| word.eq_ignore_ascii_case("sig") || names_secret(word);
    name.split(['-', '_', '.', '[', ']']).any(|word| is_secret(word) && !is_public(word))
        && !PUBLIC_HEADERS.iter().any(|public| is_alias(name, public))
}

/// Whether `value` contains a JWT, or is an authentication scheme with credentials.
fn is_credential(value: &str) -> bool {
    let is_plain_word = |word: &str| word.bytes().skip(1).all(|byte| byte.is_ascii_lowercase());
    let has_scheme = value.split_once(' ').is_some_and(|(scheme, rest)| {
        // `Basic` credentials are Base64, but the token of another scheme can be any word.
        let is_prose = scheme.eq_ignore_ascii_case("basic") && rest.split(' ').all(is_plain_word);
        names_scheme(scheme) && !is_prose
    });
    has_scheme
        || value
            .split([' ', ',', ';', '"'])
            .any(|word| is_jwt(word) || word.split_once('=').is_some_and(|(_, rest)| is_jwt(rest)))
}

/// Whether a segment of `path` is a JWT, as in a password reset link.
pub fn has_jwt_segment(path: &str) -> bool {
    path.split('/').any(is_jwt)
}

fn is_jwt(word: &str) -> bool {
    word.starts_with("eyJ") && word.matches('.').count() >= 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_without_a_name_are_masked_only_if_they_are_secret() {
        let names = SecretNames { headers: Vec::new(), parameters: vec!["ssn".into()] };
        let mask = LogMask([&names, SecretNames::NONE]);
        assert_eq!(mask.query("a=1&%2Fp%3Fssn%3D111&ssn"), "a=1&***&ssn");
        let hidden = "eyJh.e30.c2ln&next=%2Freset%2FeyJh.e30.c2ln";
        assert_eq!(mask.query_credentials(hidden), "***&next=***");
        let public = "token&token%20ring&%2Fp%3Fa%3D1&";
        assert_eq!(mask.query_credentials(public), public);
    }

    #[test]
    fn secret_before_the_first_equals_sign_is_masked() {
        let names = SecretNames { headers: Vec::new(), parameters: vec!["ssn".into()] };
        let mask = LogMask([&names, SecretNames::NONE]);
        for (query, expected) in [
            ("%2Fp%3Fssn%3D111%26page=2", "***"),
            ("/reset/eyJh.e30.c2ln?lang=en", "***"),
            ("eyJh.e30.c2ln=", "***"),
            ("v=1;eyJh.e30.c2ln", "v=***"),
            ("ssn=;111", "ssn=***"),
            ("/docs/keys?page=2", "/docs/keys?page=2"),
        ] {
            assert_eq!(mask.query_credentials(query), expected);
        }
    }

    #[test]
    fn listed_parameters_in_a_path_are_masked() {
        let names = SecretNames { headers: Vec::new(), parameters: vec!["ssn".into()] };
        let mask = LogMask([&names, SecretNames::NONE]);
        assert_eq!(mask.url("/login/%2Fp%3Fssn%3D111/a?ssn=111"), "/login/***/a?ssn=***");
        assert_eq!(mask.url("/p;ssn=111/a"), "/p;ssn=***/a");
        assert_eq!(mask.url("//ssn/a%20b;v=1/#ssn"), "//ssn/a%20b;v=1/#ssn");
    }

    #[test]
    fn parameters_and_headers_have_the_same_credential_names() {
        let mask = LogMask([SecretNames::NONE; 2]);
        for name in ["refresh_token", "accessToken", "secret", "sig", "X-Amz-Signature"] {
            assert!(mask.hides_header(name, "a"), "{name}");
            assert_eq!(mask.query_credentials(&format!("{name}=a&b=c")), format!("{name}=***&b=c"));
        }
        let hidden = "t%6Fken=a&user[pwd]=a&next=%2F%3Fsecret%3Da&t=eyJh.e30.c2ln";
        assert_eq!(mask.query_credentials(hidden), "t%6Fken=***&user[pwd]=***&next=***&t=***");
        let public = "keyword=token&filter%5Bauthor%5D=a&design=a&idempotency_key=a&next=%2Fauth";
        assert_eq!(mask.query_credentials(public), public);
    }

    #[test]
    fn only_credentials_are_masked() {
        for name in ["Authorization", "X-Auth", "X-Auth-Request-Access-Token", "X-Author-Key"] {
            assert!(names_credential(name), "{name}");
        }
        for name in ["X-Author", "X-Auth-Request-Email"] {
            assert!(!names_credential(name), "{name}");
        }
        for value in ["Basic YTpi", "Bearer word", "eyJhbGc=.eyJzdWI=.c2ln", "id=eyJh.e30.c2ln"] {
            assert!(is_credential(value), "{value}");
        }
        for value in ["Basic plan", "Basic Plan", "www.example.com"] {
            assert!(!is_credential(value), "{value}");
        }
    }
}
