//! Validation of the `http3:` section. `listeners` checks its UDP ports for conflicts.

use tidegate_proxy::plan::http_plan::Http3Plan;

use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// Builds the rule's HTTP/3 settings, and reports the keys that QUIC cannot work with.
pub(super) fn plan(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Http3Plan> {
    let (rule, config) = (context.rule, context.rule.http3.as_ref()?);
    let field = context.field("http3");
    if rule.tls.is_none() && !diagnostics.positions.is_rejected(&context.field("tls")) {
        let hint = "add `tls:` with a certificate or `acme`, or remove `http3`";
        diagnostics.error(&field, "requires TLS, because QUIC is always encrypted", hint);
    }
    if rule.proxy_protocol.accept {
        let message =
            "cannot be used with `proxy_protocol.accept`, because QUIC has no PROXY header";
        diagnostics.error(&field, message, "remove one of them");
    }
    if rule.listen.iter().flatten().any(|listen| listen.0.first().port() == 0) {
        let message = "cannot be used with port 0, because TCP and UDP would get different ports";
        diagnostics.error(&field, message, "write a fixed port in `listen`");
    }
    Some(Http3Plan { advertise_port: config.advertise_port, advertise_for: config.advertise_for.0 })
}
