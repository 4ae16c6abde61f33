//! `tidegate certificates show` and `tidegate certificates order`.

use serde::{Deserialize, Serialize};

use crate::api::commands::{CommandError, normalize_certificate_name, parse_body};
use crate::api_types::Certificate;

/// Maximum number of names in one [`OrderRequest`].
pub const MAX_ORDER_NAMES: usize = 100;
/// The size limit of an [`OrderRequest`], which allows for the longest host names.
pub const MAX_ORDER_BYTES: usize = 32 << 10;

/// Whether a name has a valid certificate and, if not, why.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NameReport {
    /// The name in canonical form.
    pub name: String,
    /// The result.
    pub state: NameState,
    /// The result as a sentence. It may contain untrusted text from the CA.
    pub summary: String,
    /// What the operator can do.
    pub hint: Option<String>,
    /// The rules that serve a valid certificate for the name.
    pub rules: Vec<String>,
    /// The name's ACME certificate or order, if it has one.
    pub acme: Option<Certificate>,
}

/// The result of a [`NameReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NameState {
    /// A valid certificate is served.
    Valid,
    /// No valid certificate covers the name, and none will be ordered.
    NotCovered,
    /// The name is not a host name.
    InvalidName,
    /// `ask` denies the name.
    Denied,
    /// `ask` made no decision.
    AskFailed,
    /// `max_names` is reached.
    MaxNames,
    /// A limit on orders is reached.
    OrderLimit,
    /// The latest order has failed.
    OrderFailed,
    /// The order is queued or running.
    Pending,
    /// The first visitor will start the order.
    Approved,
}

/// The names to order ahead of their first visitor.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct OrderRequest {
    /// Between 1 and 100 host names.
    pub names: Vec<String>,
}

/// The response to an [`OrderRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OrderedNames {
    /// One entry for each requested name.
    pub names: Vec<OrderedName>,
}

/// The result for one requested name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OrderedName {
    /// The name in canonical form.
    pub name: String,
    /// The result.
    pub result: OrderResult,
}

/// The result of an [`OrderedName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum OrderResult {
    /// The order is queued or running.
    Queued,
    /// The name already has a valid ACME certificate.
    Issued,
    /// An earlier order has failed, and will be retried.
    OrderFailed,
    /// The name is not a host name.
    InvalidName,
    /// `ask` denies the name.
    Denied,
    /// `ask` made no decision.
    AskFailed,
    /// `max_names` is reached.
    MaxNames,
}

impl OrderRequest {
    pub(crate) fn from_body(body: &[u8]) -> Result<OrderRequest, CommandError> {
        let OrderRequest { names } = parse_body(body)?;
        if !(1..=MAX_ORDER_NAMES).contains(&names.len()) {
            let message = format!("`names` must list between 1 and {MAX_ORDER_NAMES} names");
            return Err(CommandError::Invalid(message));
        }
        Ok(OrderRequest {
            names: names.iter().map(|name| normalize_certificate_name(name)).collect(),
        })
    }
}

impl OrderResult {
    /// Whether the name has or will get a certificate without further action.
    pub fn is_success(self) -> bool {
        matches!(self, OrderResult::Queued | OrderResult::Issued)
    }

    /// The result as the command prints it.
    pub fn description(self) -> &'static str {
        match self {
            OrderResult::Queued => "queued",
            OrderResult::Issued => "already has a certificate",
            OrderResult::OrderFailed => "an earlier order has failed, and will be retried",
            OrderResult::InvalidName => "not a valid host name",
            OrderResult::Denied => "denied by `ask`",
            OrderResult::AskFailed => "the `ask` request failed",
            OrderResult::MaxNames => "`max_names` is reached",
        }
    }
}
