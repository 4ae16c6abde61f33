//! The operations on admin tokens.

use serde::{Deserialize, Serialize};
use tidegate_base::auth::api_keys::{KeyHash, generate_secret};
use tidegate_base::common::time;
use tidegate_credentials::{Command, Token, Tokens};

use super::{Issuance, Page, StoreChange, StoreReceipt, invalid, parse_name};
use crate::api::commands::{CommandError, parse_body};
use crate::query::Query;

pub(crate) const TOKEN_PREFIX: &str = "tga_";

/// What a token grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenRole {
    /// Every operation.
    Admin,
    /// Metrics and status views.
    Read,
    /// Status views, splits, drains and changes of backends.
    Deploy,
    /// Status views, the limits of single clients, `tail` and `explain`.
    Support,
    /// The operations on the API keys of the store with this name.
    ApiKeys(String),
}

/// The settings of a new admin token.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The name that events show, and by which the token is revoked.
    pub name: String,
    /// `read`, `deploy`, `support`, `api-keys` or `admin`.
    pub role: String,
    /// The store whose keys the role `api-keys` manages.
    pub store: Option<String>,
}

/// Selects the token to revoke.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RevokeTokenRequest {
    /// The token's name.
    pub name: String,
}

/// A token that has just been created.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NewToken {
    /// The token, which cannot be retrieved again.
    pub token: String,
    /// The nodes that have the token.
    #[serde(flatten)]
    pub receipt: StoreReceipt,
}

/// One page of the tokens that are not revoked.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenList {
    /// The tokens, ordered by name.
    pub tokens: Vec<AdminToken>,
    /// The value of `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// An admin token in the credential store.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AdminToken {
    /// The token's name.
    pub name: String,
    /// `read`, `deploy`, `support`, `api-keys` or `admin`. Later versions may add roles.
    pub role: String,
    /// The store whose keys the role `api-keys` manages.
    pub store: Option<String>,
    /// The creation time.
    #[cfg_attr(test, schemars(with = "crate::schema_types::Timestamp"))]
    pub created: String,
}

impl TokenRole {
    /// The role of `token`. A role from a later version grants nothing.
    pub(crate) fn of(token: &Token) -> Option<Self> {
        match (token.role.as_str(), &token.store) {
            ("admin", None) => Some(TokenRole::Admin),
            ("read", None) => Some(TokenRole::Read),
            ("deploy", None) => Some(TokenRole::Deploy),
            ("support", None) => Some(TokenRole::Support),
            ("api-keys", Some(store)) => Some(TokenRole::ApiKeys(store.clone())),
            _ => None,
        }
    }
}

impl TokenRequest {
    /// Parses the request, and generates the token.
    pub(crate) fn parse(query: &Query, body: &[u8]) -> Result<Issuance, CommandError> {
        let Self { name, role, store } = parse_body(body)?;
        let store = store.map(|store| parse_name("store", &store)).transpose()?;
        let token =
            Token { name: parse_name("name", &name)?, role, store, created_ms: time::unix_ms() };
        if TokenRole::of(&token).is_none() {
            return Err(invalid(
                "`role` must be `api-keys` with a `store`, or `read`, `deploy`, `support` or `admin` \
                 without one",
            ));
        }
        let secret = generate_secret(TOKEN_PREFIX);
        let command = Command::CreateToken(KeyHash::of(secret.as_bytes()), token);
        Ok((StoreChange::new(query, command)?, secret))
    }
}

impl RevokeTokenRequest {
    pub(crate) fn parse(query: &Query, body: &[u8]) -> Result<StoreChange, CommandError> {
        StoreChange::new(query, Command::RevokeToken(parse_body::<Self>(body)?.name))
    }
}

impl TokenList {
    /// Returns one `page` of `tokens`.
    pub fn select(tokens: &Tokens, page: &Page) -> Self {
        let (tokens, next) = page.take(tokens.list(page.after()).into_iter(), |token| &token.name);
        let tokens = tokens.into_iter().map(|(_, Token { name, role, store, created_ms })| {
            AdminToken { name, role, store, created: time::rfc3339(created_ms) }
        });
        TokenList { tokens: tokens.collect(), next }
    }
}
