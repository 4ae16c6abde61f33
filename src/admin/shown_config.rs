//! The configuration that a node runs, as its API shows it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::commands::CommandError;
use super::query::Query;

/// What of it is asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigQuery {
    /// Only what differs from its default.
    pub changed: bool,
    /// Only this rule.
    pub rule: Option<String>,
}

impl ConfigQuery {
    /// What the parameters of a request ask for.
    ///
    /// # Errors
    /// What is wrong with it, in words.
    pub(super) fn of(query: &Query) -> Result<ConfigQuery, CommandError> {
        let changed = match query.get("changed") {
            None | Some("false") => false,
            Some("" | "true") => true,
            Some(_) => {
                return Err(CommandError::Invalid(
                    "`changed` must be `true` or `false`".to_owned(),
                ));
            }
        };
        let rule = query.get("rule").filter(|rule| !rule.is_empty()).map(str::to_owned);
        Ok(ConfigQuery { changed, rule })
    }
}

/// `GET /api/v1/config`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShownConfig {
    /// The digest of the whole, as `GET /api/v1/status` has it.
    pub digest: String,
    /// The configuration, with its defaults and without secrets.
    pub config: serde_json::Value,
    /// Where each value that is not a default comes from, by its field: `rules[0].listen`.
    pub origins: BTreeMap<String, String>,
    /// The same with remarks, as a file has it: `GET /api/v1/config?format=yaml`.
    #[serde(skip)]
    pub yaml: String,
}
