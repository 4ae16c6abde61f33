//! The admin routes in the code, in docs/openapi.yaml and in docs/reference/admin-api.md are the same.
//! tests/e2e/manual/schemas/admin_api.rs checks the methods and responses against running nodes.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};
use tidegate_admin::View;
use tidegate_admin::operations::{Effect, OperationId};

use super::root;

/// The files that `Route::find` takes its paths from.
const ROUTING_FILES: [&str; 4] =
    ["operations/mod.rs", "routes/route.rs", "assets.rs", "manual/mod.rs"];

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
        let source = read(&format!("crates/admin/src/{file}"));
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

/// With `UPDATE_DOCS=1`, this adds the entries of new paths. Parameters, examples and further
/// responses are then written by hand.
#[test]
fn openapi_entries_follow_the_declared_operations() {
    let paths = Value::Object(openapi_paths());
    for &(id, summary) in OperationId::ALL {
        let (path, method) = (id.spec().path, id.spec().method().as_str().to_lowercase());
        let derived = json!({ path: { method: derive_entry(id, summary) } });
        let yaml = serde_yaml::to_string(&derived).unwrap().replace('\n', "\n  ");
        if paths.get(path).is_none() && std::env::var_os("UPDATE_DOCS").is_some() {
            let end = format!("\n  {}\n\ncomponents:", yaml.trim_end());
            let text = read("docs/openapi.yaml").replacen("\ncomponents:", &end, 1);
            fs::write(root().join("docs/openapi.yaml"), text).unwrap();
        } else {
            assert!(includes(&paths, &derived), "docs/openapi.yaml must include:\n  {yaml}");
        }
    }
}

fn derive_entry(id: OperationId, summary: &str) -> Value {
    let link = |kind: &str, name: &str| json!({ "$ref": format!("#/components/{kind}/{name}") });
    let content = |schema: Value| json!({ "application/json": { "schema": schema } });
    let (spec, mut name) = (id.spec(), format!("{id:?}"));
    name[..1].make_ascii_lowercase();
    let mut entry = json!({ "operationId": name, "summary": summary.trim() });
    let mut schema = link("schemas", spec.schema);
    let mut errors = vec![("401", "Unauthorized"), ("403", "Forbidden")];
    if View::of(id).is_some() {
        entry["parameters"] = json!([link("parameters", "nodes")]);
        schema = json!({ "oneOf": [schema, link("schemas", &format!("{}ByNode", spec.schema))] });
        errors.push(("400", "BadRequest"));
    }
    if let Some(body) = spec.body {
        let content = content(link("schemas", body));
        entry["requestBody"] = json!({ "required": true, "content": content });
        errors.extend([("400", "BadRequest"), ("408", "Timeout"), ("413", "TooLarge")]);
    }
    errors.extend((spec.effect == Effect::Change).then_some(("409", "Conflict")));
    entry["responses"][spec.status.as_str()] =
        json!({ "description": "Success.", "content": content(schema) });
    for (status, name) in errors {
        entry["responses"][status] = link("responses", name);
    }
    entry
}

/// The file may add keys and alternative schemas, and reword descriptions.
fn includes(written: &Value, derived: &Value) -> bool {
    let Some(fields) = derived.as_object() else { return written == derived };
    written["oneOf"][0] == *derived
        || fields.iter().all(|(key, value)| key == "description" || includes(&written[key], value))
}
