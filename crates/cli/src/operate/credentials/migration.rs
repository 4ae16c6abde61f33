//! `tidegate api-keys import` and `export`, which convert between a keys file and a store.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidegate_admin::api::credentials::{
    ImportKeysRequest, ImportedKey, ImportedRevocation, MAX_PAGE_ITEMS,
};
use tidegate_admin::operations::ImportApiKeys;
use tidegate_base::auth::api_keys::{ApiKeys, KeyHash};
use tidegate_base::common::text::table::format_row;

use super::api_keys::fetch_all;
use super::{StoreChangeArgs, StoreClient, key_count};
use crate::admin_api::NodeArgs;
use crate::console::{CliError, failed, print};

/// Sends the revocations and the keys of a file in batches. An interrupted import can be repeated.
pub(crate) fn import(store: &str, file: &ApiKeys, args: &StoreChangeArgs) -> Result<(), CliError> {
    check_claims_agree(file)?;
    let (mut client, mut added) = (args.client()?, 0);
    import_revocations(store, file, &mut client)?;
    let mut keys = file.rows().map(|(hash, values)| imported_key(file, hash, values)).peekable();
    while keys.peek().is_some() {
        let request = ImportKeysRequest {
            keys: keys.by_ref().take(MAX_PAGE_ITEMS).collect(),
            revoked: Vec::new(),
        };
        let receipt = client.call::<ImportApiKeys>(&[("store", Some(store))], &request)?;
        added += client.report(receipt);
    }
    let skipped = match file.count() - added {
        0 => String::new(),
        count => format!(", and skipped {count} as known or revoked"),
    };
    print(&format!("imported {}{skipped}\n", key_count(added)))
}

/// Prints the keys that are not revoked as a keys file.
pub(crate) fn export(store: &str, node: &NodeArgs) -> Result<(), CliError> {
    let keys = fetch_all(store, None, false, node)?.keys;
    // A misspelled name must not produce a file that locks out every client.
    if keys.is_empty() {
        return Err(failed(format!("the store `{store}` has no keys")));
    }
    let names: BTreeSet<_> =
        keys.iter().flat_map(|key| key.claims.keys()).map(String::as_str).collect();
    let header = ["sha256", "user", "expires"].into_iter().chain(names.iter().copied());
    let mut text = format_row(header, ',') + "\n";
    for key in &keys {
        let cells = [&*key.sha256, &*key.user, key.expires.as_deref().unwrap_or_default()];
        let claims = names.iter().map(|&name| key.claims.get(name).map_or("", String::as_str));
        text += &(format_row(cells.into_iter().chain(claims), ',') + "\n");
    }
    print(&text)
}

fn import_revocations(
    store: &str,
    file: &ApiKeys,
    client: &mut StoreClient,
) -> Result<(), CliError> {
    let marks = Vec::from_iter(file.marks().as_slice().iter().filter(|mark| mark.is_revoked));
    let mut count = 0;
    for batch in marks.chunks(MAX_PAGE_ITEMS) {
        let revoked = batch.iter().map(|mark| ImportedRevocation {
            sha256: mark.hash.to_string(),
            time_ms: Some(mark.time_ms),
        });
        let request = ImportKeysRequest { keys: Vec::new(), revoked: revoked.collect() };
        let receipt = client.call::<ImportApiKeys>(&[("store", Some(store))], &request)?;
        count += client.report(receipt);
    }
    if count > 0 {
        print(&format!("permanently revoked {} that the file had revoked\n", key_count(count)))?;
    }
    Ok(())
}

/// Checks the complete file, because the node can compare only the keys of one batch.
fn check_claims_agree(file: &ApiKeys) -> Result<(), CliError> {
    let mut claims_by_user = HashMap::new();
    for (_, values) in file.rows() {
        let [user, claims @ .., _expires] = &values[..] else { continue };
        let earlier = claims_by_user.insert(user.clone(), claims.to_vec());
        if earlier.is_some_and(|earlier| earlier != claims) {
            return Err(failed(format!(
                "the keys of `{user}` have different claims, but a store keeps claims per user; \
                 make the rows equal, or give them different users"
            )));
        }
    }
    Ok(())
}

fn imported_key(file: &ApiKeys, hash: KeyHash, values: Vec<String>) -> ImportedKey {
    let cells = file.value_names().map(str::to_owned).zip(values);
    let mut claims: BTreeMap<_, _> = cells.filter(|(_, value)| !value.is_empty()).collect();
    ImportedKey {
        sha256: hash.to_string(),
        user: claims.remove("user").unwrap_or_default(),
        expires: claims.remove("expires"),
        claims,
    }
}
