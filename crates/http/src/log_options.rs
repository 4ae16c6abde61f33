//! The access log's `add_fields`, `redact_query`, `unmask`, `skip` and `only`.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::auth::api_keys::KeyId;
use tidegate_base::auth::jwt::ClaimPath;
use tidegate_base::common::redact::{MASK, Mask, SecretNames};
use tidegate_base::networks::geoip::GeoIp;

use crate::headers::trace_context::{TraceId, with_trace_id_text};
use crate::message::RequestHead;
use crate::message::field_name::is_token;
use crate::message::header_list::HeaderList;
use crate::route::{MatchPlan, Router, RouterError};
use crate::template::extended::ExtendedTemplate;
use crate::template::{TemplateError, Values, named_placeholders};
use crate::uri::path::{interpretations, normalize};

/// An added field is truncated to this many bytes, which bounds the memory of queued lines.
const MAX_FIELD_LEN: usize = 4096;

/// The names and values of the added fields of one line. An absent value is empty.
pub type AddedFields = Box<[(Arc<str>, String)]>;

/// Selects and extends the contents of the access log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogOptions {
    /// `add_fields`, in the order in which they are written.
    pub fields: Vec<(Arc<str>, FieldTemplate)>,
    /// The databases for `{asn}` and `{country}`.
    pub geoip: GeoIp,
    /// The values that are masked for all rules.
    pub secrets: SecretNames,
    /// The requests that are not logged.
    pub skip: Vec<SkipMatch>,
    /// The lines that are kept. `None` keeps all of them.
    pub only: Option<LineFilter>,
}

/// The conditions of `only`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineFilter {
    /// Inclusive ranges of HTTP statuses.
    pub statuses: Vec<(u16, u16)>,
    /// The duration above which a line is kept.
    pub slower_than: Option<Duration>,
}

impl LineFilter {
    /// Whether a line meets either condition. Only HTTP requests have a `status`.
    pub fn keeps(&self, status: Option<u16>, total: Duration) -> bool {
        if self.slower_than.is_some_and(|threshold| total > threshold) {
            return true;
        }
        let Some(status) = status else { return false };
        self.statuses.iter().any(|&(from, to)| (from..=to).contains(&status))
    }
}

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
    KeyId,
    Claim(Arc<str>),
    Plan,
}

/// The verified attributes of a request that the added fields can show.
#[derive(Debug, Default)]
pub struct VerifiedValues {
    /// The path and the value of each claim that a field uses.
    pub claims: Vec<(Arc<str>, String)>,
    /// The plan that the rate limits selected.
    pub plan: String,
    /// The ID of the API key.
    pub key_id: Option<KeyId>,
}

impl VerifiedValues {
    fn claim(&self, path: &str) -> &str {
        self.claims.iter().find(|(known, _)| &**known == path).map_or("", |(_, value)| value)
    }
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
        // URL parsers read `//static/admin` as a host and the path `/admin`.
        if self.skip.is_empty() || head.path.starts_with("//") {
            return false;
        }
        let matches =
            |path: &str| self.skip.iter().any(|entry| entry.router.find(head, path).is_some());
        if !normalize(head.path).is_ok_and(|path| matches(&path)) {
            return false;
        }
        let Some(others) = interpretations(head.path, None) else { return false };
        others.iter().all(|other| matches(&other.path))
    }

    /// Whether an added field uses the request or response header `name`.
    pub fn uses_header(&self, name: &str) -> bool {
        let mut headers = self.fields.iter().flat_map(|(_, template)| template.headers());
        headers.any(|used| used.eq_ignore_ascii_case(name))
    }

    /// The paths of the claims that the added fields use.
    pub fn claims(&self) -> impl Iterator<Item = &Arc<str>> {
        let variables = self.fields.iter().flat_map(|(_, template)| template.0.variables());
        variables.filter_map(|variable| match variable {
            Variable::Claim(path) => Some(path),
            _ => None,
        })
    }

    /// Renders the added fields. `mask` applies to the headers, and `values` must be masked already.
    pub fn render(
        &self,
        values: &Values<'_>,
        [request, response]: [&HeaderList; 2],
        mask: Mask<'_>,
        rejected_by: &str,
        trace_id: Option<&TraceId>,
        verified: &VerifiedValues,
    ) -> AddedFields {
        let render = |(name, template): &(Arc<str>, FieldTemplate)| {
            let mut out = Vec::new();
            template.0.write(&mut out, values, |out, variable| match variable {
                Variable::RequestHeader(name) => write_header(out, request, name, mask),
                Variable::ResponseHeader(name) => write_header(out, response, name, mask),
                Variable::Host => out.extend_from_slice(values.host.as_bytes()),
                Variable::RejectedBy => out.extend_from_slice(rejected_by.as_bytes()),
                Variable::TraceId => with_trace_id_text(trace_id, |id| out.extend(id.bytes())),
                Variable::KeyId => {
                    out.extend(verified.key_id.iter().flat_map(|id| id.to_string().into_bytes()))
                }
                Variable::Claim(path) => out.extend_from_slice(verified.claim(path).as_bytes()),
                Variable::Plan => out.extend_from_slice(verified.plan.as_bytes()),
                Variable::Path => out.extend_from_slice(values.path.as_bytes()),
            });
            out.truncate(MAX_FIELD_LEN);
            (Arc::clone(name), String::from_utf8_lossy(&out).into_owned())
        };
        self.fields.iter().map(render).collect()
    }
}

impl FieldTemplate {
    /// Parses the value of an added field.
    ///
    /// # Errors
    /// The text is not a valid template, or uses regex captures.
    pub fn parse(text: &str) -> Result<Self, String> {
        let template = ExtendedTemplate::parse(text, |word| match word.split_once(':') {
            Some(("claim", path)) if ClaimPath::parse(path).is_ok() => {
                Some(Variable::Claim(path.into()))
            }
            Some((_, name)) if !is_token(name) => None,
            Some(("header", name)) if name.eq_ignore_ascii_case("host") => Some(Variable::Host),
            Some(("header", name)) => Some(Variable::RequestHeader(name.to_owned())),
            Some(("response_header", name)) => Some(Variable::ResponseHeader(name.to_owned())),
            None if word == "key_id" => Some(Variable::KeyId),
            None if word == "plan" => Some(Variable::Plan),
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
        if template.has_path_captures() {
            Err("a log field cannot use regex captures".to_owned())
        } else {
            Ok(FieldTemplate(template))
        }
    }

    /// The names of the request and response headers in the field.
    pub fn headers(&self) -> impl Iterator<Item = &str> {
        self.0.variables().filter_map(|variable| match variable {
            Variable::RequestHeader(name) | Variable::ResponseHeader(name) => Some(name.as_str()),
            _ => None,
        })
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

/// Writes the masked values of the header `name`, separated by commas.
fn write_header(out: &mut Vec<u8>, headers: &HeaderList, name: &str, mask: Mask<'_>) {
    let copies = headers.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
    for (index, field) in copies.enumerate() {
        if index > 0 {
            out.extend_from_slice(b", ");
        }
        let value = String::from_utf8_lossy(field.value);
        if mask.hides_header(name, &value) {
            out.extend_from_slice(MASK.as_bytes());
        } else {
            out.extend_from_slice(mask.header_value(&value).as_bytes());
        }
    }
}
