//! Validation of `tls.plaintext`, the plain HTTP listeners of an HTTPS rule.

use tidegate_proxy::plan::{PlaintextAction, PlaintextPlan};

use crate::file::{self, ClientAuth, PlaintextMode, Protocol, values};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

const HTTPS_PORT: u16 = 443;

/// Builds the plan of the rule's plaintext listeners, if it has any.
pub(in crate::validate) fn plan(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Box<PlaintextPlan>> {
    let (rule, tls) = (context.rule, context.rule.tls.as_ref()?);
    // `protocol` and `udp` report the section on other rules.
    if rule.protocol != Protocol::Http {
        return None;
    }
    let config = tls.plaintext.as_ref()?;
    let action = match config.action {
        PlaintextMode::Redirect => {
            let port = config.https_port.unwrap_or_else(|| default_https_port(rule));
            match PlaintextAction::redirect_to_port(port) {
                Ok(action) => action,
                Err(error) => {
                    let field = context.field("tls.plaintext.https_port");
                    diagnostics.error(&field, error.to_string(), "write another port");
                    return None;
                }
            }
        }
        PlaintextMode::Serve => {
            check_serve(tls, config, context, diagnostics);
            PlaintextAction::Serve
        }
    };
    Some(Box::new(PlaintextPlan { listen: values(&config.listen), action }))
}

/// The port at which clients reach the rule's TLS listeners, as far as the rule reveals it.
fn default_https_port(rule: &file::Rule) -> u16 {
    if let Some(port) = rule.http3.as_ref().and_then(|http3| http3.advertise_port) {
        return port;
    }
    let ranges = values(&rule.listen);
    if ranges.iter().any(|range| range.address(HTTPS_PORT).is_some()) {
        return HTTPS_PORT;
    }
    // The port that replaces port 0 is unknown until the listener is bound.
    let mut ports = ranges.iter().map(|range| range.first().port());
    ports.find(|port| *port != 0).unwrap_or(HTTPS_PORT)
}

/// Reports the settings that conflict with `action: serve`.
fn check_serve(
    tls: &file::Tls,
    config: &file::Plaintext,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if tls.client_ca.is_some() && tls.client_auth != Some(ClientAuth::Optional) {
        let message = "`serve` would admit clients without the certificate that the rule requires";
        let hint = "write `action: redirect`, or `client_auth: optional`";
        diagnostics.error(&context.field("tls.plaintext.action"), message, hint);
    }
    if config.https_port.is_some() {
        let message = "has no effect, because `action: serve` does not redirect";
        diagnostics.warn(&context.field("tls.plaintext.https_port"), message, "remove it");
    }
}
