//! The requests and responses of the credential store.

mod keys;
mod tokens;

use base64ct::{Base64UrlUnpadded, Encoding as _};
use serde::{Deserialize, Serialize};
use tidegate_base::auth::api_keys::KeyHash;
use tidegate_base::common::text::is_identifier;
use tidegate_credentials::Command;

pub use self::keys::{
    ApiKey, ApiKeyList, ApiKeyQuery, ApiKeyRequest, ImportKeysRequest, ImportedKey,
    ImportedRevocation, NewApiKey, RemoveUserRequest, RevokeKeysRequest, SetKeysRequest,
};
pub(crate) use self::tokens::TOKEN_PREFIX;
pub use self::tokens::{
    AdminToken, NewToken, RevokeTokenRequest, TokenList, TokenRequest, TokenRole,
};
use super::commands::CommandError;
use crate::api_types::MissingNode;
use crate::query::Query;

/// Maximum number of items in one page of a list.
pub const MAX_PAGE_ITEMS: usize = 1000;
/// Maximum size of a body with the claims of one user.
pub const MAX_BODY_BYTES: usize = 64 << 10;
/// Maximum size of the body of an import.
pub const MAX_IMPORT_BYTES: usize = 16 << 20;
const DEFAULT_PAGE_ITEMS: usize = 100;

/// A validated change.
pub struct StoreChange {
    /// What to change.
    pub command: Command,
    /// The number of disks that must have the change. `None` selects the default.
    pub min_copies: Option<usize>,
}

/// A change that adds a credential, and the secret for the response.
pub type Issuance = (StoreChange, String);

/// The result of a change of the credential store.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StoreReceipt {
    /// The number of keys or tokens that were added, changed or revoked.
    pub count: usize,
    /// The number of nodes that have the change on disk.
    pub copies: usize,
    /// The other nodes. They fetch the change when they return.
    pub missing: Vec<MissingNode>,
    /// Probable mistakes in the request, such as a plan that no limit defines.
    pub warnings: Vec<String>,
}

/// A part of a list that is ordered by name and hash.
pub struct Page {
    after: Option<(String, KeyHash)>,
    limit: usize,
}

impl StoreChange {
    fn new(query: &Query, command: Command) -> Result<Self, CommandError> {
        match command {
            Command::Keys(..) => query.reject_unknown(&["store", "min_copies"])?,
            _ => query.reject_unknown(&["min_copies"])?,
        }
        Ok(StoreChange { command, min_copies: parse_count(query, "min_copies")? })
    }
}

impl Page {
    /// The name and the hash of the last item of the previous page.
    pub fn after(&self) -> Option<(&str, KeyHash)> {
        self.after.as_ref().map(|(name, hash)| (name.as_str(), *hash))
    }

    /// Takes one page from `items`, and returns it with the cursor of the next page.
    fn take<T>(
        &self,
        mut items: impl Iterator<Item = (KeyHash, T)>,
        name: impl Fn(&T) -> &str,
    ) -> (Vec<(KeyHash, T)>, Option<String>) {
        let page: Vec<_> = items.by_ref().take(self.limit).collect();
        let next = match (page.last(), items.next()) {
            (Some((hash, item)), Some(_)) => {
                Some(format!("{hash}.{}", Base64UrlUnpadded::encode_string(name(item).as_bytes())))
            }
            _ => None,
        };
        (page, next)
    }

    /// Reads `after` and `limit`. `known` lists all parameters of the operation.
    pub(crate) fn parse(query: &Query, known: &[&str]) -> Result<Self, CommandError> {
        query.reject_unknown(known)?;
        let limit = parse_count(query, "limit")?.unwrap_or(DEFAULT_PAGE_ITEMS);
        if limit > MAX_PAGE_ITEMS {
            return Err(invalid(format!("`limit` must be at most {MAX_PAGE_ITEMS}")));
        }
        let after = query.get("after").map(|cursor| {
            parse_cursor(cursor).ok_or_else(|| invalid("`after` must be the `next` of a response"))
        });
        Ok(Page { after: after.transpose()?, limit })
    }
}

fn parse_cursor(cursor: &str) -> Option<(String, KeyHash)> {
    let (hash, name) = cursor.split_once('.')?;
    let name = String::from_utf8(Base64UrlUnpadded::decode_vec(name).ok()?).ok()?;
    Some((name, KeyHash::parse(hash)?))
}

fn parse_count(query: &Query, name: &str) -> Result<Option<usize>, CommandError> {
    match query.get(name).map(str::parse::<usize>) {
        None => Ok(None),
        Some(Ok(count @ 1..)) => Ok(Some(count)),
        Some(_) => Err(invalid(format!("`{name}` must be a number above 0"))),
    }
}

/// Checks the name of a store or a token, which is the value of `field`.
fn parse_name(field: &str, name: &str) -> Result<String, CommandError> {
    if is_identifier(name) {
        return Ok(name.to_owned());
    }
    Err(invalid(format!(
        "`{field}` needs up to 64 letters, digits, `-`, `_` and `.`, starting with a letter"
    )))
}

fn invalid(message: impl Into<String>) -> CommandError {
    CommandError::Invalid(message.into())
}
