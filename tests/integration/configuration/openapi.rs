//! The admin routes in the code, in docs/openapi.yaml and in docs/reference/admin-api.md are the same.
//! tests/e2e/schemas/admin_api.rs checks the methods and responses against running nodes.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use super::root;

/// The files that `Route::find` takes its paths from.
const ROUTING_FILES: [&str; 10] = [
    "shared_config.rs",
    "routes/route.rs",
    "views.rs",
    "commands.rs",
    "connections.rs",
    "key_usage.rs",
    "purge.rs",
    "upgrade.rs",
    "assets.rs",
    "manual.rs",
];

fn read(file: &str) -> String {
    fs::read_to_string(root().join(file)).unwrap()
}

fn openapi_paths() -> serde_json::Map<String, Value> {
    let document: Value = serde_yaml::from_str(&read("docs/openapi.yaml")).unwrap();
    document["paths"].as_object().unwrap().clone()
}

#[test]
fn every_path_in_the_code_is_in_the_openapi_file() {
    let mut in_code = BTreeSet::new();
    for file in ROUTING_FILES {
        let source = read(&format!("src/admin/{file}"));
        let code = source.split("\nmod tests {").next().unwrap();
        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let literals = line.split('"').skip(1).step_by(2);
            in_code.extend(literals.filter(|text| text.starts_with('/')).map(str::to_owned));
        }
    }
    // The code matches `/docs/{page}` and `/dashboard/{file}` by their prefixes.
    let documented = openapi_paths().into_iter().filter(|(path, _)| path != "/docs/search");
    let documented = documented.map(|(path, _)| path.split('{').next().unwrap().to_owned());
    assert_eq!(in_code, documented.collect());
}

#[test]
fn admin_api_page_lists_every_openapi_operation() {
    let mut operations = BTreeSet::new();
    for (path, item) in openapi_paths() {
        let methods = item.as_object().unwrap().keys();
        operations.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let page = read("docs/reference/admin-api.md");
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let listed = rows.flat_map(|row| row.split('`').skip(1).step_by(2));
    let listed = listed.filter(|code| code.contains(" /")).map(str::to_owned);
    assert_eq!(operations, listed.collect());
}
