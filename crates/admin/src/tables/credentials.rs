//! The results of `tidegate api-keys list --store` and `tidegate tokens list`.

use super::layout::{Table, Width};
use crate::api::credentials::{AdminToken, ApiKeyList};
use crate::api::key_usage::BucketUsage;

/// Renders one row per key. The usage column appears only if the list has usage.
pub fn render_api_keys(list: &ApiKeyList, width: Width) -> String {
    let mut header = vec!["ID", "USER", "~CLAIMS", "EXPIRES"];
    if !list.usage.is_empty() {
        header.push("USED");
    }
    let mut table = Table::new(&header);
    for key in &list.keys {
        let mut row = vec![
            key.id.clone(),
            key.user.clone(),
            cell(key.claims.iter().map(|(name, value)| format!("{name}={value}"))),
            cell(key.expires.clone()),
        ];
        row.extend(list.usage.get(&key.user).map(|buckets| cell(buckets.iter().map(usage_text))));
        table.rows.push(row);
    }
    table.render(width)
}

/// Renders one row per token.
pub fn render_tokens(tokens: Vec<AdminToken>, width: Width) -> String {
    let mut table = Table::new(&["NAME", "ROLE", "STORE", "CREATED"]);
    for AdminToken { name, role, store, created } in tokens {
        table.rows.push(vec![name, role, cell(store), created]);
    }
    table.render(width)
}

fn usage_text(BucketUsage { limit, node, used, quota, .. }: &BucketUsage) -> String {
    match node {
        Some(node) => format!("{limit} on {node}: {used} of {quota}"),
        None => format!("{limit}: {used} of {quota}"),
    }
}

fn cell(items: impl IntoIterator<Item = String>) -> String {
    let items = Vec::from_iter(items);
    if items.is_empty() { "-".to_owned() } else { items.join(", ") }
}
