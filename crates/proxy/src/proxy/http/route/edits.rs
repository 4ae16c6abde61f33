//! The compiled header edits and path rewrite of a route.

use std::borrow::Cow;
use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::http::authority::Authority;
use crate::http::edits::Edits;
use crate::http::field_name::names_equal;
use crate::http::overrides::PATH_HEADERS;
use crate::http::path;
use crate::http::template::{Template, TemplateError, Values};
use crate::proxy::auth_plan::AuthMethod;
use crate::proxy::http::plan_error::HttpPlanError;
use crate::proxy::http_plan::{HeaderEdits, HttpOptions};

/// Header edits with the templates for their values.
#[derive(Default)]
pub(in crate::proxy::http) struct RouteEdits {
    pub(in crate::proxy::http) edits: Arc<Edits>,
    values: Vec<Template>,
}

/// `strip_prefix` and `rewrite_prefix`.
pub(in crate::proxy::http) struct PrefixRewrite {
    pub(in crate::proxy::http) strip: String,
    pub(in crate::proxy::http) replacement: String,
}

impl RouteEdits {
    /// Compiles the configured header edits and their value templates, and validates a `Host` value.
    pub(in crate::proxy::http) fn new(plan: &HeaderEdits) -> Result<Self, HttpPlanError> {
        fn names(edits: &[(String, String)]) -> Vec<&str> {
            edits.iter().map(|(name, _)| name.as_str()).collect()
        }
        let remove: Vec<_> = plan.remove.iter().map(String::as_str).collect();
        let edits = Edits::new(&names(&plan.set), &names(&plan.add), &remove)?;
        let values = plan.set.iter().chain(&plan.add).map(|(name, value)| parse_value(name, value));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let host = plan.set.iter().zip(&values).find(|((name, _), _)| names_equal(name, "host"));
        match host {
            Some(((_, host_text), value)) if !can_be_host(value) => {
                Err(HttpPlanError::HostValue(host_text.clone()))
            }
            _ => Ok(RouteEdits { edits: Arc::new(edits), values }),
        }
    }

    /// Like [`RouteEdits::new`], and also removes the headers that no client may send.
    pub(super) fn for_requests(
        plan: &HeaderEdits,
        options: &HttpOptions,
    ) -> Result<Self, HttpPlanError> {
        let mut compiled = RouteEdits::new(plan)?;
        let edits = Arc::make_mut(&mut compiled.edits);
        edits.also_remove(options.reserved_headers.iter().map(String::as_str));
        if let Some(auth) = &options.auth {
            edits.also_remove(auth.backend_headers().iter().map(String::as_str));
            edits.also_remove(auth.hide_credentials.then_some("Authorization"));
            if matches!(auth.by, AuthMethod::Forward(_)) {
                // The backend must serve the path that the auth service evaluated.
                edits.also_remove(PATH_HEADERS);
            }
        }
        Ok(compiled)
    }

    /// The highest capture group that a value uses, or 0.
    pub(in crate::proxy::http) fn max_group(&self) -> usize {
        self.values.iter().map(Template::max_group).max().unwrap_or(0)
    }

    /// Writes the value of the edit at `index`.
    pub(in crate::proxy::http) fn write(
        &self,
        out: &mut Vec<u8>,
        index: usize,
        values: &Values<'_>,
    ) {
        if let Some(value) = self.values.get(index) {
            value.write(out, values);
        }
    }
}

impl PrefixRewrite {
    pub(super) fn new(strip: Option<&str>, replacement: Option<&str>) -> Option<Self> {
        let replacement = replacement.unwrap_or_default().to_owned();
        Some(PrefixRewrite { strip: strip?.to_owned(), replacement })
    }

    pub(in crate::proxy::http) fn replace<'p>(&self, path: &'p str) -> Cow<'p, str> {
        path::replace_prefix(path, &self.strip, &self.replacement).unwrap_or(Cow::Borrowed(path))
    }
}

/// Parses the value for the header `name`. Captures get the encoding that this header needs.
fn parse_value(name: &str, value: &str) -> Result<Template, TemplateError> {
    let template = Template::parse(value)?;
    match template.max_group() {
        1.. if names_equal(name, "host") => Ok(template.for_host()),
        1.. if names_equal(name, "location") => Template::parse_redirect(value),
        _ => Ok(template),
    }
}

/// Whether `value` can expand to a valid host. An empty value leaves the client's `Host` in place.
fn can_be_host(value: &Template) -> bool {
    let placeholder = "a";
    let sample = Values {
        scheme: placeholder,
        host: placeholder,
        path: "/",
        query: None,
        client: Ipv4Addr::LOCALHOST.into(),
        identity: placeholder,
        request_id: placeholder,
        captures: None,
    };
    let mut host = Vec::new();
    value.write(&mut host, &sample);
    host.is_empty() || Authority::parse(&host).is_some()
}
