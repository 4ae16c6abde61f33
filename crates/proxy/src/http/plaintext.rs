//! Handles the requests on the `tls.plaintext` listeners of an HTTPS rule.
//!
//! Most steps need nothing from this module, because they take the scheme from the connection.

use tidegate_http::forward::client::Scheme;
use tidegate_http::message::error::HeadError;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::template::{Template, Values};

use super::error::ProxyError;
use super::filter::{Response, ResponseSource};
use super::request::Request;
use super::response::reply::Reply;
use crate::plan::{PlaintextAction, RuleSpec};

/// Unlike a 301, this status makes clients keep their method and body.
const REDIRECT_STATUS: u16 = 308;
const HSTS: &str = "Strict-Transport-Security";

/// The URL to which `rule` redirects the requests of a connection with `scheme`, if it does.
///
/// Forwarding headers are deliberately ignored. A rule that redirects may require client
/// certificates, so no header may exempt a request.
#[inline]
pub(super) fn redirect_target(rule: &RuleSpec, scheme: Scheme) -> Option<&Template> {
    match &rule.plaintext.as_ref()?.action {
        PlaintextAction::Redirect(target) if scheme == Scheme::Http => Some(target),
        _ => None,
    }
}

/// The redirect to HTTPS for `request`, if `rule` has one for its connection.
#[cold]
pub(super) fn redirect(rule: &RuleSpec, request: &Request) -> Option<Reply> {
    let target = redirect_target(rule, request.origin().connection.scheme)?;
    // A client could read the start of the path in `https:///path` as the host.
    if request.host().is_empty() {
        return Some(ProxyError::from(HeadError::Host).into());
    }
    // With this scheme, `{host}` omits the port, even if a trusted proxy has reported HTTPS.
    let values = Values { scheme: Scheme::Http.as_str(), ..request.template_values(None) };
    let mut location = Vec::new();
    target.write(&mut location, &values);
    Some(Reply::Redirect { status: REDIRECT_STATUS, location: location.into() })
}

/// Removes HSTS from the response to a plaintext request (RFC 6797, section 7.2). The rule's
/// `response_headers` and its backends serve both schemes, so either may have set the header.
#[inline]
pub(super) fn remove_hsts(rule: &RuleSpec, request: &Request, response: &mut Response<'_>) {
    if rule.plaintext.is_some() {
        remove_hsts_unless_https(request, response);
    }
}

#[inline(never)]
fn remove_hsts_unless_https(request: &Request, response: &mut Response<'_>) {
    let origin = request.origin();
    // A trusted proxy may have terminated TLS for the client.
    if origin.connection.scheme == Scheme::Https || origin.scheme == Scheme::Https {
        return;
    }
    response.exempt_from_edits(|name| names_equal(name, HSTS));
    let is_received = match response.source {
        ResponseSource::Backend(head) => {
            head.fields.iter().any(|field| names_equal(field.name, HSTS))
        }
        ResponseSource::Local(Reply::Relayed(relayed)) => {
            relayed.fields.iter().any(|field| names_equal(field.name, HSTS))
        }
        ResponseSource::Local(_) => false,
    };
    // The check spares most responses a copy of the edits.
    if is_received {
        response.edits.to_mut().also_remove([HSTS]);
    }
}
