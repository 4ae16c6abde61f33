//! The compiled header edits and path rewrite of a route.

use std::borrow::Cow;
use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::http::authority::Authority;
use crate::http::edits::Edits;
use crate::http::field_name::same;
use crate::http::overrides::PATH_HEADERS;
use crate::http::path;
use crate::http::template::{Template, Values};
use crate::proxy::auth_plan::AuthMethod;
use crate::proxy::http::fault::HttpFault;
use crate::proxy::http_plan::{HeaderEdits, HttpOptions};

/// Header edits with the templates for their values.
#[derive(Default)]
pub(in crate::proxy::http) struct RouteEdits {
    pub(in crate::proxy::http) edits: Arc<Edits>,
    values: Vec<Template>,
}

/// `strip_prefix` and `rewrite_prefix`.
pub(in crate::proxy::http) struct PrefixChange {
    pub(in crate::proxy::http) strip: String,
    pub(in crate::proxy::http) with: String,
}

impl RouteEdits {
    pub(in crate::proxy::http) fn new(plan: &HeaderEdits) -> Result<Self, HttpFault> {
        fn names(edits: &[(String, String)]) -> Vec<&str> {
            edits.iter().map(|(name, _)| name.as_str()).collect()
        }
        let remove: Vec<_> = plan.remove.iter().map(String::as_str).collect();
        let edits = Edits::new(&names(&plan.set), &names(&plan.add), &remove)?;
        let values = plan.set.iter().chain(&plan.add).map(|(_, value)| Template::parse(value));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let host = plan.set.iter().zip(&values).find(|((name, _), _)| same(name, "host"));
        match host {
            Some(((_, written), value)) if !can_be_host(value) => {
                Err(HttpFault::HostValue(written.clone()))
            }
            _ => Ok(RouteEdits { edits: Arc::new(edits), values }),
        }
    }

    /// Like [`RouteEdits::new`], and also removes the headers that no client may send.
    pub(super) fn for_requests(
        plan: &HeaderEdits,
        options: &HttpOptions,
    ) -> Result<Self, HttpFault> {
        let mut compiled = RouteEdits::new(plan)?;
        let edits = Arc::make_mut(&mut compiled.edits);
        edits.withhold(options.reserved_headers.iter().map(String::as_str));
        if let Some(auth) = &options.auth {
            edits.withhold(auth.backend_headers().iter().map(String::as_str));
            edits.withhold(auth.hide_credentials.then_some("Authorization"));
            if matches!(auth.by, AuthMethod::Forward(_)) {
                // The backend must serve the path that the auth service evaluated.
                edits.withhold(PATH_HEADERS);
            }
        }
        Ok(compiled)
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

impl PrefixChange {
    pub(super) fn new(strip: Option<&str>, with: Option<&str>) -> Option<Self> {
        let with = with.unwrap_or_default().to_owned();
        Some(PrefixChange { strip: strip?.to_owned(), with })
    }

    pub(in crate::proxy::http) fn replace<'p>(&self, path: &'p str) -> Cow<'p, str> {
        path::replace_prefix(path, &self.strip, &self.with).unwrap_or(Cow::Borrowed(path))
    }
}

/// Whether `value` can expand to a valid host. An empty value leaves the client's `Host` in place.
fn can_be_host(value: &Template) -> bool {
    let word = "a";
    let sample = Values {
        scheme: word,
        host: word,
        path: "/",
        query: None,
        client: Ipv4Addr::LOCALHOST.into(),
        identity: word,
        request_id: word,
    };
    let mut host = Vec::new();
    value.write(&mut host, &sample);
    host.is_empty() || Authority::parse(&host).is_some()
}
