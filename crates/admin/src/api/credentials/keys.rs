//! The operations on API keys. Each names its store in the query, so that a request can be
//! authorized before its body is read.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_base::auth::api_keys::{
    KEY_PREFIX, KeyHash, KeyId, Mark, Revocations, TableKey, expiry, generate_secret,
    is_misleading_claim, is_reserved_column,
};
use tidegate_base::common::text::steers;
use tidegate_credentials::{ClaimValues, Command, KeyCommand, NewKey, State};

use super::{Issuance, Page, StoreChange, StoreReceipt, invalid, parse_name};
use crate::api::commands::{CommandError, parse_body};
use crate::api::key_usage::BucketUsage;
use crate::api_types::MissingNode;
use crate::query::Query;

/// Maximum length of the name of a user or a claim.
const MAX_NAME_BYTES: usize = 512;

/// The settings of a new key.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ApiKeyRequest {
    /// The user name for rate limits and logs.
    pub user: String,
    /// The claims to set for all keys of the user. An empty value removes a claim.
    #[serde(default)]
    pub claims: BTreeMap<String, String>,
    /// The expiry time, such as `2030-01-31`, `2030-01-31T12:00:00Z` or `never`.
    pub expires: Option<String>,
}

/// The changes to all keys of a user, or to one key. `user` or `id` is required.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetKeysRequest {
    /// Selects the keys of this user.
    pub user: Option<String>,
    /// Selects the key with this ID. It cannot be combined with `claims`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The claims to set for all keys of the user. An empty value removes a claim.
    #[serde(default)]
    pub claims: BTreeMap<String, String>,
    /// The expiry time, such as `2030-01-31`, `2030-01-31T12:00:00Z` or `never`.
    pub expires: Option<String>,
}

/// Selects the account to end.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RemoveUserRequest {
    /// The user whose keys are revoked and whose claims are cleared.
    pub user: String,
}

/// Selects the keys to revoke. At least one field is required.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RevokeKeysRequest {
    /// Selects the keys of this user.
    pub user: Option<String>,
    /// Selects the key with this ID.
    pub id: Option<String>,
}

/// Keys that were created elsewhere.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ImportKeysRequest {
    /// The keys. Known and revoked keys are skipped.
    pub keys: Vec<ImportedKey>,
    /// The keys to revoke permanently, whether or not the store has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revoked: Vec<ImportedRevocation>,
}

/// One revocation of an import.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ImportedRevocation {
    /// The SHA-256 hash of the key, in hexadecimal.
    pub sha256: String,
    /// The time of the revocation, in Unix milliseconds. If a keys file has reinstated the key
    /// since then, the revocation is skipped.
    pub time_ms: Option<u64>,
}

/// One key of an import.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ImportedKey {
    /// The SHA-256 hash of the key, in hexadecimal.
    pub sha256: String,
    /// The key's user.
    pub user: String,
    /// The claims of a new user. A known user keeps the claims in the store.
    #[serde(default)]
    pub claims: BTreeMap<String, String>,
    /// The expiry time.
    pub expires: Option<String>,
}

/// A key that has just been created.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NewApiKey {
    /// The key, which cannot be retrieved again.
    pub key: String,
    /// The ID by which the key is listed, logged and revoked.
    pub id: String,
    /// The nodes that have the key.
    #[serde(flatten)]
    pub receipt: StoreReceipt,
}

/// One page of the keys that are not revoked.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApiKeyList {
    /// The keys, ordered by user.
    pub keys: Vec<ApiKey>,
    /// The value of `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
    /// With `usage=true`, the usage of each listed user in the limits that count by user or claim.
    pub usage: BTreeMap<String, Vec<BucketUsage>>,
    /// The nodes that did not report their usage.
    pub missing: Vec<MissingNode>,
}

/// A key in a store.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApiKey {
    /// The first 12 digits of `sha256`.
    pub id: String,
    /// The SHA-256 hash of the key, in hexadecimal.
    pub sha256: String,
    /// The key's user.
    pub user: String,
    /// The user's claims.
    pub claims: BTreeMap<String, String>,
    /// The expiry time, or `None` if the key does not expire.
    pub expires: Option<String>,
}

/// The parameters of a list of keys.
pub struct ApiKeyQuery {
    /// The name of the store.
    pub store: String,
    /// Whether to include the usage of each user.
    pub has_usage: bool,
    user: Option<String>,
    page: Page,
}

impl ApiKeyRequest {
    /// Parses a request to add a key, and generates that key.
    pub(crate) fn parse_add(query: &Query, body: &[u8]) -> Result<Issuance, CommandError> {
        let secret = generate_secret(KEY_PREFIX);
        let key = parse_body::<Self>(body)?.into_key(KeyHash::of(secret.as_bytes()))?;
        Ok((change(query, KeyCommand::Add(key))?, secret))
    }

    fn into_key(self, hash: KeyHash) -> Result<NewKey, CommandError> {
        check_name("`user`", &self.user)?;
        let expires_ms = parse_expiry(self.expires.as_deref().unwrap_or_default())?;
        Ok(NewKey { hash, user: self.user, claims: parse_claims(self.claims)?, expires_ms })
    }
}

impl SetKeysRequest {
    pub(crate) fn parse(query: &Query, body: &[u8]) -> Result<StoreChange, CommandError> {
        let Self { user, id, claims, expires } = parse_body(body)?;
        if claims.is_empty() && expires.is_none() {
            return Err(invalid("the body needs `claims` or `expires`"));
        }
        let expires_ms = expires.as_deref().map(parse_expiry).transpose()?;
        let command = match (id, expires_ms) {
            (Some(id), Some(expires_ms)) if claims.is_empty() => {
                KeyCommand::SetExpiry { id: parse_id(&id)?, user, expires_ms }
            }
            (Some(_), _) => {
                return Err(invalid("claims apply to all keys of a user; set them without an ID"));
            }
            (None, _) => {
                let user = user.ok_or_else(|| invalid("the body needs `id` or `user`"))?;
                KeyCommand::Set { user, claims: parse_claims(claims)?, expires_ms }
            }
        };
        change(query, command)
    }
}

impl RemoveUserRequest {
    pub(crate) fn parse(query: &Query, body: &[u8]) -> Result<StoreChange, CommandError> {
        change(query, KeyCommand::RemoveUser(parse_body::<Self>(body)?.user))
    }
}

impl RevokeKeysRequest {
    pub(crate) fn parse(query: &Query, body: &[u8]) -> Result<StoreChange, CommandError> {
        let command = match parse_body(body)? {
            Self { id: Some(id), user } => KeyCommand::RevokeKey(parse_id(&id)?, user),
            Self { id: None, user: Some(user) } => KeyCommand::RevokeUser(user),
            Self { id: None, user: None } => return Err(invalid("the body needs `id` or `user`")),
        };
        change(query, command)
    }
}

impl ImportKeysRequest {
    pub(crate) fn parse(query: &Query, body: &[u8]) -> Result<StoreChange, CommandError> {
        let request: Self = parse_body(body)?;
        let mut keys = Vec::new();
        for ImportedKey { sha256, user, claims, expires } in request.keys {
            let hash = parse_hash(&sha256, "keys", keys.len())?;
            let key = ApiKeyRequest { user, claims, expires }.into_key(hash);
            keys.push(
                key.map_err(|error| invalid(format!("key {}: {}", hash.id(), error.message())))?,
            );
        }
        let mut marks = Vec::new();
        for ImportedRevocation { sha256, time_ms } in request.revoked {
            let hash = parse_hash(&sha256, "revoked", marks.len())?;
            marks.push(Mark { hash, time_ms: time_ms.unwrap_or(u64::MAX), is_revoked: true });
        }
        change(query, KeyCommand::Import(keys, marks))
    }
}

impl ApiKeyQuery {
    pub(crate) fn parse(query: &Query) -> Result<Self, CommandError> {
        let page = Page::parse(query, &["store", "user", "usage", "after", "limit"])?;
        let has_usage = query.get("usage").map_or(Ok(false), str::parse::<bool>);
        Ok(ApiKeyQuery {
            store: store_name(query)?,
            has_usage: has_usage.map_err(|_| invalid("`usage` must be `true` or `false`"))?,
            user: query.get("user").map(str::to_owned),
            page,
        })
    }

    /// Returns the requested page, without usage.
    pub fn select(&self, state: &State, revocations: &Revocations) -> ApiKeyList {
        let Some(store) = state.stores.get(&self.store) else { return ApiKeyList::default() };
        let keys = store.keys(self.user.as_deref(), self.page.after());
        let keys = keys.filter(|(hash, _)| !revocations.is_marked(*hash));
        let (keys, next) = self.page.take(keys, |key| key.row.user());
        let keys = keys.iter().map(|(hash, key)| ApiKey::new(*hash, key)).collect();
        ApiKeyList { keys, next, ..ApiKeyList::default() }
    }
}

impl ApiKey {
    fn new(hash: KeyHash, key: &TableKey) -> Self {
        let claims = key.row.claims().filter(|(_, value)| !value.is_empty());
        ApiKey {
            id: hash.id(),
            sha256: hash.to_string(),
            user: key.row.user().to_owned(),
            claims: claims.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            expires: (key.expires_ms != expiry::NEVER).then(|| expiry::format(key.expires_ms)),
        }
    }
}

fn change(query: &Query, command: KeyCommand) -> Result<StoreChange, CommandError> {
    StoreChange::new(query, Command::Keys(store_name(query)?, command))
}

fn store_name(query: &Query) -> Result<String, CommandError> {
    let missing = || invalid("the URL needs the name of the store, as in `?store=customers`");
    parse_name("store", query.get("store").ok_or_else(missing)?)
}

/// Accepts the claims that a keys file can have, so that an export can be imported again.
fn parse_claims(written: BTreeMap<String, String>) -> Result<ClaimValues, CommandError> {
    let mut claims = ClaimValues::new();
    for (name, value) in written {
        check_name("the name of a claim", &name)?;
        let name = name.to_lowercase();
        if is_reserved_column(&name) {
            return Err(invalid(format!(
                "`{name}` is reserved, and cannot be the name of a claim"
            )));
        }
        // An empty value removes such a claim from a key that has it already.
        if is_misleading_claim(&name) && !value.is_empty() {
            return Err(invalid(format!(
                "`{name}` would only be a claim, and disable no key; set `expires`, or revoke the key"
            )));
        }
        if value.contains('\0') {
            return Err(invalid("the value of a claim contains a NUL character"));
        }
        if claims.insert(name, value).is_some() {
            return Err(invalid("the names of two claims differ only in case"));
        }
    }
    Ok(claims)
}

fn check_name(subject: &str, name: &str) -> Result<(), CommandError> {
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name == name.trim() && !name.contains(steers) {
        return Ok(());
    }
    Err(invalid(format!(
        "{subject} needs 1 to {MAX_NAME_BYTES} bytes, without invisible characters or surrounding spaces"
    )))
}

fn parse_id(text: &str) -> Result<KeyId, CommandError> {
    KeyId::parse(text).ok_or_else(|| invalid("`id` is not 12 hexadecimal digits"))
}

fn parse_hash(text: &str, list: &str, index: usize) -> Result<KeyHash, CommandError> {
    KeyHash::parse(text)
        .ok_or_else(|| invalid(format!("`{list}[{index}].sha256` is not 64 hexadecimal digits")))
}

fn parse_expiry(text: &str) -> Result<u64, CommandError> {
    let message = "`expires` is invalid; write `2030-01-31`, `2030-01-31T12:00:00Z` or `never`";
    expiry::parse(text).ok_or_else(|| invalid(message))
}
