//! Validation of `require` and `client_ip_header`.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_http::forward::client_ip_header::ClientIpHeader;
use tidegate_http::message::field_name::Role;
use tidegate_http::required_headers::RequiredHeader;

use crate::error::quote;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::secret_values::{has_variable, is_redacted};

/// Builds the headers that the rule's `require.headers` demands, and reports unusable entries.
pub(super) fn required_headers(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Arc<Vec<RequiredHeader>> {
    let Some(require) = &context.rule.require else { return Arc::default() };
    let field = context.field("require.headers");
    let is_valid = diagnostics.positions.has(&field)
        && !diagnostics.positions.is_rejected(&context.field("require"));
    if require.headers.is_empty() && is_valid {
        diagnostics.error(
            &field,
            "is empty, so no header is required",
            "add a header and its value",
        );
    }
    let (mut headers, mut seen) = (Vec::new(), HashSet::new());
    for (name, values) in &require.headers {
        let (field, role) = (format!("{field}.{name}"), Role::of(name));
        if values.is_empty() {
            diagnostics.error(&field, "is empty, so no request can match", "add a value");
        } else if !seen.insert(name.to_ascii_lowercase()) {
            diagnostics.error(&field, "appears twice", "write one name with a list of values");
        } else if role == Role::Host {
            diagnostics.error(&field, "cannot be required", "use `match.host` in the routes");
        } else if role.is_connection_specific() {
            diagnostics.error(&field, "is a hop-by-hop or framing header", "use another header");
        }
        if values.iter().flatten().any(|value| value == "true") {
            let message = "looks like a test for any value, but is used literally as the secret";
            diagnostics.warn(&field, message, "write the exact value that requests must have");
        }
        let is_guessable = |value: &str| value == "*" || has_variable(value);
        if values.iter().flatten().any(|value| is_guessable(value)) {
            let message = "looks like a wildcard or a variable, but would be used literally, so \
                           anyone could guess it";
            let hint = "write the secret itself, or an environment variable as `${NAME}`";
            diagnostics.unsafe_setting(&field, message, hint);
        }
        // The output of `config show` must load, but anyone can guess its placeholders.
        let secrets =
            values.iter().flatten().filter(|value| !is_redacted(value) && !is_guessable(value));
        headers.push(RequiredHeader::new(name, secrets));
    }
    Arc::new(headers)
}

/// Builds the rule's `client_ip_header`, through which a CDN reports the client's address.
pub(super) fn client_ip_header(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<ClientIpHeader>> {
    let config = context.rule.client_ip_header.as_ref()?;
    let (name, from) = (config.name.clone()?, diagnostics.networks.resolve(&config.from));
    let hint = match Role::of(&name) {
        Role::EndToEnd | Role::RealIp | Role::ForwardedOther => None,
        Role::ForwardedFor | Role::Forwarded => {
            Some("remove `client_ip_header`, and list the networks in `trusted_proxies`")
        }
        _ => Some("write the header of your CDN, such as `CF-Connecting-IP`"),
    };
    if let Some(hint) = hint {
        let message = format!("{} does not contain a single address", quote(&name));
        diagnostics.error(&context.field("client_ip_header.name"), message, hint);
    }
    if from.iter().any(|network| network.prefix_len() == 0) {
        let message = "lets any client choose its address, and exempts all clients from `auto_ban`";
        let hint = "list only the networks of your CDN";
        diagnostics.warn(&context.field("client_ip_header.from"), message, hint);
    }
    Some(Arc::new(ClientIpHeader { name, from }))
}
