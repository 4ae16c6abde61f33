//! A notification and its request body. The serialized names are a wire format.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_admin::problems::{Problem, ProblemCode, Severity};
use tidegate_base::common::text::printable;
use tidegate_base::common::time;
use tidegate_config::plan::webhook::MessageFormat;

/// Maximum number of problems that a message lists.
const MAX_LISTED: usize = 20;
/// Maximum length of a problem's text, which keeps a full ledger within one response to a peer.
const MAX_TEXT_BYTES: usize = 400;
/// Maximum length of the problems in the Slack format. Discord accepts 2,000 characters in total.
const MAX_SLACK_LIST_BYTES: usize = 1500;
/// Maximum length of the cluster's name in a message's text.
const MAX_CLUSTER_NAME: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum EventType {
    #[serde(rename = "problem.started")]
    Started,
    #[serde(rename = "problem.resolved")]
    Resolved,
    #[serde(rename = "notify.test")]
    Test,
}

/// A problem as it is stored and replicated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Alert {
    pub(super) key: String,
    pub(super) level: Severity,
    pub(super) text: String,
    /// The runbook heading.
    pub(super) help: String,
    /// Why the problem has ended, if its node or backend has not recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) closed: Option<String>,
    /// `None` in an alert that 0.7.0 or earlier has stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<AlertOrigin>,
}

/// The subject of an alert, and the place where it was seen.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct AlertOrigin {
    /// A string, so that the codes of newer versions are kept.
    code: String,
    subject: String,
    /// The peer that saw the problem, if the sender did not.
    pub(super) only_on: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) event: EventType,
    pub(super) created_ms: u64,
    /// The node that observed the event.
    node: String,
    pub(super) alerts: Vec<Alert>,
    /// The number of further problems.
    omitted: usize,
}

impl From<&Problem> for Alert {
    /// Escapes control characters, because the text can quote a backend or a CA.
    fn from(problem: &Problem) -> Alert {
        let mut text = printable(&problem.text, MAX_TEXT_BYTES);
        while text.len() > MAX_TEXT_BYTES + '…'.len_utf8() {
            text.pop();
        }
        Alert {
            key: problem.key.clone(),
            level: problem.level,
            text,
            help: problem.help.clone(),
            closed: None,
            origin: Some(AlertOrigin {
                code: problem.code.name().to_owned(),
                subject: printable(&problem.subject, MAX_TEXT_BYTES),
                only_on: problem.only_on.clone(),
            }),
        }
    }
}

impl Alert {
    /// The entry in the `problems` of a JSON message.
    fn to_json(&self) -> Value {
        let origin = self.origin.as_ref();
        let mut entry = json!({
            "key": self.key,
            "code": origin.map_or(ProblemCode::Unknown.name(), |origin| origin.code.as_str()),
            "subject": origin.map_or("", |origin| origin.subject.as_str()),
            "level": self.level,
            "text": self.text,
            "help": self.help,
        });
        if let Some(reason) = &self.closed {
            entry["closed"] = json!(reason);
        }
        entry
    }
}

impl Message {
    pub(super) fn new(event: EventType, alerts: &[Alert], node: &str, now_ms: u64) -> Message {
        Message {
            event,
            created_ms: now_ms,
            node: node.to_owned(),
            alerts: alerts.iter().take(MAX_LISTED).cloned().collect(),
            omitted: alerts.len().saturating_sub(MAX_LISTED),
        }
    }

    pub(super) fn body(&self, format: MessageFormat, cluster: Option<&str>) -> Value {
        match format {
            MessageFormat::Json => json!({
                "type": self.event,
                "timestamp": time::rfc3339(self.created_ms),
                "data": {
                    "node": self.node,
                    "cluster": cluster,
                    "text": self.text(self.alerts.len(), cluster),
                    "problems": Vec::from_iter(self.alerts.iter().map(Alert::to_json)),
                    "omitted": self.omitted,
                },
            }),
            MessageFormat::Slack => json!({
                "text": slack_escape(&self.text(count_fitting(self.event, &self.alerts), cluster)),
                "mrkdwn": false,
                "unfurl_links": false,
                "unfurl_media": false,
            }),
            MessageFormat::Teams => teams_card(&self.text(self.alerts.len(), cluster)),
        }
    }

    /// The first `listed` problems, followed by the node and the time, because delivery can be late.
    fn text(&self, listed: usize, cluster: Option<&str>) -> String {
        let mut text = String::new();
        if self.event == EventType::Test {
            text += "Test: problems will be reported here\n";
        }
        for alert in &self.alerts[..listed] {
            text += &line(self.event, alert);
        }
        let omitted = self.omitted.saturating_add(self.alerts.len() - listed);
        if omitted > 0 {
            text += &format!("and {omitted} more\n");
        }
        text += &format!("(tidegate on {}", self.node);
        if let Some(cluster) = cluster {
            text += &format!(" in cluster {}", printable(cluster, MAX_CLUSTER_NAME));
        }
        format!("{text}, {})", time::http_date(self.created_ms))
    }
}

/// Builds a value for `webhook-id`. IDs sort by `version`.
pub(super) fn message_id(version: u64, nonce: u64) -> String {
    format!("msg_{version:016x}{nonce:016x}")
}

/// The number of leading `alerts` that one message can list in every format.
pub(super) fn count_fitting(event: EventType, alerts: &[Alert]) -> usize {
    let mut length = 0;
    for (index, alert) in alerts.iter().enumerate() {
        length += slack_escape(&line(event, alert)).len();
        if index == MAX_LISTED || length > MAX_SLACK_LIST_BYTES {
            return index;
        }
    }
    alerts.len()
}

fn line(event: EventType, alert: &Alert) -> String {
    let label = match (event, alert.level) {
        (EventType::Resolved, _) => "Resolved",
        (_, Severity::Bad) => "Critical",
        _ => "Warning",
    };
    match &alert.closed {
        Some(reason) => format!("Closed without recovery: {}; {reason}\n", alert.text),
        None => format!("{label}: {}\n", alert.text),
    }
}

/// Slack uses angle brackets for mentions and links.
fn slack_escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Builds a message with one Adaptive Card. A `TextRun` shows its text as it is, whereas a `TextBlock`
/// would interpret Markdown.
fn teams_card(text: &str) -> Value {
    let paragraph = |line: &str| json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": line }] });
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "body": Vec::from_iter(text.lines().map(paragraph)),
            },
        }],
    })
}
