//! The receivers of notifications.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use tidegate_base::common::file::source_path::SourcePath;
use tidegate_base::common::hex;
use tidegate_net::tls::OriginatePlan;

use crate::scalars::ConfigScalar as _;
use crate::scalars::url::Url;

/// An item of `notify:`.
#[derive(Clone, PartialEq)]
pub struct WebhookPlan {
    /// The receiver's URL, which is a secret.
    pub url: Url,
    /// The format of the request body.
    pub format: MessageFormat,
    /// The cluster's name in messages.
    pub cluster_name: Option<String>,
    /// How long a problem must last before it is reported.
    pub after: Duration,
    /// The key that signs the messages.
    pub secret: Option<SigningSecret>,
    /// The TLS settings of an HTTPS URL.
    pub tls: Option<Arc<OriginatePlan>>,
}

/// The format of a webhook's request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageFormat {
    /// A Standard Webhooks payload.
    Json,
    /// A message for an incoming webhook of Slack.
    Slack,
    /// An Adaptive Card for a workflow of Microsoft Teams.
    Teams,
}

/// The contents of a webhook's `secret_file`.
#[derive(Clone, PartialEq)]
pub struct SigningSecret {
    /// The decoded HMAC key.
    pub key: Vec<u8>,
    pub(crate) file: SourcePath,
}

impl WebhookPlan {
    /// Identifies the receiver among nodes and in `state_dir`, without revealing its URL.
    pub fn id(&self) -> String {
        hex(&digest(&SHA256, self.url.canonical().as_bytes()).as_ref()[..8])
    }
}

impl fmt::Debug for WebhookPlan {
    /// Omits the URL and the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebhookPlan")
            .field("format", &self.format)
            .field("after", &self.after)
            .finish_non_exhaustive()
    }
}
