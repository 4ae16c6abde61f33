//! The TCP and UDP servers of a `stream` block.

use serde_json::{Value, json};

use super::catalog::Context;
use super::scope::Scope;
use super::upstream::Kind;
use super::{listener, upstream};
use crate::directive::{Directive, Finding};
use crate::output::Output;
use crate::values;

pub(super) fn translate(stream: &Scope<'_>, output: &mut Output) {
    for block in stream.block.children("server") {
        let scope = stream.enter(block, Context::StreamServer, output);
        listener::add_access_log(&scope, output);
        for listen in block.children("listen") {
            let Some(address) = listener::address(listen, output) else { continue };
            match rule(&scope, listen, output) {
                Ok(rule) => {
                    output.add_rule(&format!("stream-{}", address.port()), address, rule, listen)
                }
                // A rule needs backends, so the port stays closed.
                Err(finding) => output.report_blocking(finding),
            }
        }
    }
}

/// Translates a stream server into the TCP or UDP rule for one `listen` directive. Fails if it has
/// no usable backend. Untranslatable access or TLS settings make the rule reject all clients.
fn rule(scope: &Scope<'_>, listen: &Directive, output: &mut Output) -> Result<Value, Finding> {
    let pass = scope.get("proxy_pass").ok_or_else(|| scope.block.unsupported("backends"))?;
    let kind = if listen.has("udp") { Kind::Udp } else { Kind::Tcp };
    let mut rule = upstream::translate(scope, pass, pass.arg(0), kind, output)?;
    rule["protocol"] = if listen.has("udp") { "udp" } else { "tcp" }.into();
    rule["idle_timeout"] =
        values::from_milliseconds(scope.milliseconds("proxy_timeout", output).unwrap_or(600_000));
    if let Some(responses) = scope.get("proxy_responses")
        && listen.has("udp")
    {
        rule["udp"]["responses"] =
            output.or_report(values::number(responses.arg(0)), responses, "udp.responses");
    }
    if scope.value("proxy_protocol") == "on" {
        rule["proxy_protocol"]["send"] = "v1".into();
    }
    if listen.has("proxy_protocol") {
        rule["proxy_protocol"]["accept"] = true.into();
    }
    listener::apply(&mut rule, scope.access().map(|access| json!({ "access": access })), output);
    if listen.has("ssl") {
        listener::apply(&mut rule, listener::tls(&[scope], listen), output);
    }
    listener::apply(&mut rule, listener::admission(scope, listen.has("ssl"), output), output);
    if let Some(finding) = &scope.blocker {
        output.close_existing(&mut rule, finding.clone());
    }
    Ok(rule)
}
