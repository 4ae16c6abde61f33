//! `tidegate api-keys` with `--store`.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args};
use tidegate_admin::api::credentials::{
    ApiKeyList, ApiKeyRequest, MAX_PAGE_ITEMS, RemoveUserRequest, RevokeKeysRequest, SetKeysRequest,
};
use tidegate_admin::operations::{AddApiKey, GetApiKeys, RemoveApiUser, RevokeApiKeys, SetApiKeys};
use tidegate_admin::tables::render_api_keys;

use super::{StoreChangeArgs, StoreClient, key_count};
use crate::admin_api::NodeArgs;
use crate::console::{CliError, print, print_note, terminal_width};

#[derive(Args, Debug)]
#[command(group = node_options())]
pub(crate) struct StoreArg {
    /// Use this credential store instead of a file
    #[arg(id = "store", long, value_name = "NAME", conflicts_with = "file")]
    pub(crate) name: Option<String>,
}

/// Creates a key, and prints it.
pub(crate) fn add(
    store: &str,
    user: &str,
    settings: &[(String, String)],
    args: &StoreChangeArgs,
) -> Result<(), CliError> {
    let mut client = args.client()?;
    let added = client.call::<AddApiKey>(&[("store", Some(store))], &request(user, settings))?;
    print(&format!("{}\n", added.key))?;
    print_note(format_args!("added the key with ID {}; it cannot be shown again", added.id));
    client.report(added.receipt);
    Ok(())
}

pub(crate) fn set(
    store: &str,
    user: Option<&str>,
    id: Option<String>,
    settings: &[(String, String)],
    args: &StoreChangeArgs,
) -> Result<(), CliError> {
    let mut client = args.client()?;
    let mut claims: BTreeMap<_, _> = settings.iter().cloned().collect();
    let user = user.map(|user| user.trim().to_owned());
    let request = SetKeysRequest { user, id, expires: claims.remove("expires"), claims };
    let receipt = client.call::<SetApiKeys>(&[("store", Some(store))], &request)?;
    print(&format!("changed {}\n", key_count(client.report(receipt))))
}

pub(crate) fn revoke(
    store: &str,
    user: Option<String>,
    id: Option<String>,
    args: &StoreChangeArgs,
) -> Result<(), CliError> {
    let (mut client, request) = (args.client()?, RevokeKeysRequest { user, id });
    let receipt = client.call::<RevokeApiKeys>(&[("store", Some(store))], &request)?;
    match client.report(receipt) {
        0 => print("already revoked\n"),
        count => print(&format!("revoked {}\n", key_count(count))),
    }
}

pub(crate) fn remove(store: &str, user: &str, args: &StoreChangeArgs) -> Result<(), CliError> {
    let mut client = args.client()?;
    let request = RemoveUserRequest { user: user.trim().to_owned() };
    let receipt = client.call::<RemoveApiUser>(&[("store", Some(store))], &request)?;
    print(&format!("revoked {}, and cleared the claims\n", key_count(client.report(receipt))))
}

pub(crate) fn list(
    store: &str,
    user: Option<&str>,
    has_usage: bool,
    node: &NodeArgs,
) -> Result<(), CliError> {
    print(&render_api_keys(&fetch_all(store, user, has_usage, node)?, terminal_width()))
}

/// Combines all pages of a list.
pub(super) fn fetch_all(
    store: &str,
    user: Option<&str>,
    has_usage: bool,
    node: &NodeArgs,
) -> Result<ApiKeyList, CliError> {
    let (mut client, mut all) = (StoreClient::new(node)?, ApiKeyList::default());
    let limit = MAX_PAGE_ITEMS.to_string();
    loop {
        let parameters = [
            ("store", Some(store)),
            ("user", user),
            ("usage", has_usage.then_some("true")),
            ("limit", Some(&limit)),
            ("after", all.next.as_deref()),
        ];
        let page = client.call::<GetApiKeys>(&parameters, &())?;
        for missing in page.missing {
            client.warn(format!("the usage may be incomplete: {} {}", missing.node, missing.why));
        }
        all.keys.extend(page.keys);
        all.usage.extend(page.usage);
        all.next = page.next;
        if all.next.is_none() {
            return Ok(all);
        }
    }
}

/// A command that names a node but no store must not edit a local file instead.
fn node_options() -> ArgGroup {
    let options = ArgGroup::new("node_options").args(["admin", "admin_ca", "token_file"]);
    options.multiple(true).requires("store").conflicts_with("file")
}

fn request(user: &str, settings: &[(String, String)]) -> ApiKeyRequest {
    let mut claims: BTreeMap<_, _> = settings.iter().cloned().collect();
    ApiKeyRequest { user: user.trim().to_owned(), expires: claims.remove("expires"), claims }
}
