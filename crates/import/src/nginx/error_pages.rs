//! `error_page` directives that name a static HTML file.

use serde_json::Value;

use super::catalog::is_page;
use super::scope::Scope;
use super::tls_features::TLS_STATUSES;
use crate::directive::is_listed;
use crate::matcher::is_plain_path;
use crate::output::Output;

/// The errors that tidegate generates. `error_pages` accepts no other status.
const STATUSES: &str = "400 401 403 404 405 408 413 414 417 429 431 501 502 503 504 505 508";
const ADVICE: &str = "use `error_pages` for tidegate's own errors, or `respond.body`";

/// Adds `error_pages` to a route that has its action. `pages` are the server's page locations.
pub(super) fn add(route: &mut Value, scope: &Scope<'_>, pages: &[&Scope<'_>], output: &mut Output) {
    // The first directive for a status wins.
    for directive in scope.all("error_page").iter().rev() {
        let mut statuses = directive.words();
        let uri = statuses.pop().unwrap_or_default();
        // These errors occur before routing, and the listener reports them.
        statuses.retain(|status| !is_listed(TLS_STATUSES, status));
        if statuses.iter().all(|status| status.starts_with('=')) {
            continue;
        }
        // nginx itself never responds with 404 where it proxies or redirects.
        if statuses == ["404"] && route["respond"] != 404 {
            continue;
        }
        let Some(file) = file(uri, &statuses, pages) else {
            output.report(directive.finding(ADVICE));
            continue;
        };
        // `error_pages` does not apply to a fixed response.
        if directive.has(&route["respond"].to_string()) && !is_page(scope.block) {
            output.report(directive.finding(ADVICE));
        }
        for status in statuses.into_iter().filter(|status| is_listed(STATUSES, status)) {
            route["error_pages"][status] = file.as_str().into();
        }
    }
}

/// Returns the file that nginx sends for these statuses, if it also keeps the status.
fn file(uri: &str, statuses: &[&str], pages: &[&Scope<'_>]) -> Option<String> {
    let page = pages.iter().find(|page| page.block.peek() == ["=", uri])?;
    let is_guarded = page.get("allow").is_some() || page.get("auth_basic").is_some();
    for &status in statuses {
        // A rejected client would not receive a guarded page.
        if !(is_listed(STATUSES, status) || status == "500")
            || (is_guarded && is_listed("401 403", status))
        {
            return None;
        }
    }
    // A relative root starts from nginx's prefix, which the configuration does not contain.
    let root = page.value("root");
    let file = format!("{}{uri}", root.trim_end_matches('/'));
    (root.starts_with('/') && is_plain_path(uri) && !file.contains('$')).then_some(file)
}
