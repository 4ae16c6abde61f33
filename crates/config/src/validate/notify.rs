//! Validation of `notify:`, whose items can come from the node's file and from the shared rules.

use super::Diagnostics;
use super::tls::originate;
use crate::bundle::shared_rules::SharedRules;
use crate::file::{File, Webhook, WebhookFormat};
use crate::plan::webhook::{MessageFormat, WebhookPlan};
use crate::scalars::ConfigScalar as _;
use crate::scalars::url::Url;

/// Maximum number of webhooks in the node's file, and in the shared rules.
const MAX_WEBHOOKS: usize = 8;
const SLACK_ORIGIN: &str = "https://hooks.slack.com";
/// The ends of the hosts in the webhook URLs that Teams has created.
const TEAMS_HOSTS: [&str; 3] =
    [".api.powerplatform.com", ".logic.azure.com", ".webhook.office.com"];

/// The valid webhooks by origin.
#[derive(Default)]
pub(super) struct Webhooks {
    pub(super) local: Vec<WebhookPlan>,
    pub(super) shared: Vec<WebhookPlan>,
}

pub(super) fn plans<'a>(
    file: &File,
    shared: Option<&'a SharedRules>,
    diagnostics: &mut Diagnostics<'a>,
) -> Webhooks {
    let mut webhooks = Webhooks::default();
    for (index, section) in file.notify.iter().enumerate() {
        let Some(section) = section else { continue };
        let field = format!("notify[{index}]");
        let position = diagnostics.positions.fields.get(&field).copied();
        match shared {
            None => add(&mut webhooks.local, section, &field, diagnostics),
            Some(rules) if position.is_none_or(|position| rules.contains(position)) => {
                diagnostics.bundle = shared;
                add(&mut webhooks.shared, section, &field, diagnostics);
                diagnostics.bundle = None;
            }
            // The node has loaded this webhook already, and its files must not block an apply.
            Some(_) => {
                let counts = (diagnostics.errors.len(), diagnostics.warnings.len());
                add(&mut webhooks.local, section, &field, diagnostics);
                diagnostics.errors.truncate(counts.0);
                diagnostics.warnings.truncate(counts.1);
            }
        }
    }
    webhooks
}

fn add(
    list: &mut Vec<WebhookPlan>,
    section: &Webhook,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let Some(webhook) = plan(section, field, diagnostics) else { return };
    if list.iter().any(|other| other.id() == webhook.id()) {
        diagnostics.error(field, "has the same URL as an earlier webhook", "keep one of them");
    } else if list.len() == MAX_WEBHOOKS {
        let message = format!("exceeds the limit of {MAX_WEBHOOKS} webhooks");
        diagnostics.error(field, message, "let one receiver forward the messages");
    } else {
        list.push(webhook);
    }
}

fn plan(section: &Webhook, field: &str, diagnostics: &mut Diagnostics<'_>) -> Option<WebhookPlan> {
    let url = Url::parse(section.url.as_deref()?.trim()).ok()?;
    let origin = url.origin();
    let format = match section.format {
        None => default_format(&origin),
        Some(WebhookFormat::Json) => MessageFormat::Json,
        Some(WebhookFormat::Slack) => MessageFormat::Slack,
        Some(WebhookFormat::Teams) => MessageFormat::Teams,
    };
    if format == MessageFormat::Json && origin == SLACK_ORIGIN {
        diagnostics.warn(
            field,
            "Slack rejects messages in the `json` format",
            "write `format: slack`",
        );
    }
    let mut webhook = WebhookPlan {
        url,
        format,
        cluster_name: section.cluster_name.clone(),
        after: section.after.0,
        secret: None,
        tls: None,
    };
    if let Some(path) = &section.secret_file {
        let path = diagnostics.resolve_path(path);
        match diagnostics.cache.signing_secret(path) {
            Ok(secret) => webhook.secret = Some(secret),
            Err(problem) => {
                diagnostics.error(&format!("{field}.secret_file"), problem.message, problem.hint);
            }
        }
    }
    let tls_field = format!("{field}.tls");
    if section.tls.as_ref().is_some_and(|tls| tls.enabled != webhook.url.tls) {
        let hint = "use `https://` with TLS enabled, or `http://` without `tls`";
        diagnostics.error(&tls_field, "conflicts with the scheme of the URL", hint);
    } else if webhook.url.tls {
        let tls = section.tls.clone().unwrap_or_default();
        webhook.tls = Some(originate::plan(&tls, &tls_field, diagnostics)?);
    }
    Some(webhook)
}

/// The format that the receiver at `origin` displays. Teams accepts any JSON, and shows only cards.
fn default_format(origin: &str) -> MessageFormat {
    if origin == SLACK_ORIGIN {
        MessageFormat::Slack
    } else if TEAMS_HOSTS.iter().any(|end| origin.ends_with(end)) {
        MessageFormat::Teams
    } else {
        MessageFormat::Json
    }
}
