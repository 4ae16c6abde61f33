//! Closes the routes and rules that an untranslated directive might have protected.
//!
//! A closed route keeps its settings and has only a mark until the output is written. Its settings
//! are therefore laid out like those of an open route, and work once they are uncommented.

use serde_json::{Value, json};

use crate::directive::Finding;
use crate::values;
use crate::yaml::{self, COMMENT, DISABLED};

/// The key of the mark. `tidegate check` recognizes the comment that it becomes.
const MARK: &str = "# closed";

/// Marks a route or rule as closed. An earlier cause is kept.
pub(crate) fn mark(settings: &mut Value, cause: &Finding) {
    if !is_marked(settings) {
        settings[MARK] = format!("CLOSED by {cause}").into();
    }
}

pub(crate) fn is_marked(settings: &Value) -> bool {
    settings.get(MARK).is_some()
}

/// Makes a marked rule deny all clients, and makes its marked routes respond with 503.
pub(crate) fn enforce(rule: &mut Value) {
    if let Some(comment) = yaml::remove(rule, MARK) {
        rule[COMMENT] = comment;
        rule[DISABLED] = json!({ "access": rule["access"] });
        rule["access"] = values::deny_all();
    }
    enforce_in_routes(rule);
}

fn enforce_in_routes(parent: &mut Value) {
    for route in parent.get_mut("routes").and_then(Value::as_array_mut).into_iter().flatten() {
        enforce_in_routes(route);
        if let Some(comment) = yaml::remove(route, MARK) {
            let [name, conditions] = ["name", "match"].map(|key| yaml::remove(route, key));
            let translation = route.take();
            *route = json!({ COMMENT: comment, "name": name, "match": conditions, "respond": 503, DISABLED: translation });
        }
    }
}
