//! Sites that `certbot --nginx` has set up. That plugin cannot renew once tidegate has port 80.

use std::collections::BTreeSet;

use serde_json::json;

use crate::directive::{Directive, Position};
use crate::matcher::{Matcher, Pattern};
use crate::output::Output;
use crate::route::Route;

const CHALLENGES: &str = "/.well-known/acme-challenge/";
/// The address on which the migration guide lets certbot respond to challenges.
const ADDRESS: &str = "127.0.0.1:8402";
const GUIDE: &str = "follow \"Certificates from certbot\" in docs/migrating.md";

/// Notes that renewal must change, and returns the names of the servers with `marked` lines.
pub(super) fn managed_names(
    http: &Directive,
    marked: &BTreeSet<Position>,
    output: &mut Output,
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for server in http.children("server") {
        let Some(certificate) = server.children("ssl_certificate").next() else { continue };
        if marked.contains(&certificate.position) {
            output.note(certificate.finding(format_args!(
                "`certbot --nginx` cannot renew this certificate after the switch; {GUIDE}"
            )));
            names.extend(
                server
                    .children("server_name")
                    .flat_map(Directive::peek)
                    .map(str::to_ascii_lowercase),
            );
        } else if certificate.peek().concat().contains("/letsencrypt/") {
            output.note(certificate.finding(format_args!(
                "check that certbot can still renew this certificate after the switch; {GUIDE}"
            )));
        }
    }
    names
}

/// Returns the route that sends challenges to certbot, unless `server` has a webroot for them.
pub(super) fn challenge_route(server: &Directive, output: &mut Output) -> Option<Route> {
    if server
        .children("location")
        .any(|location| location.peek().concat().contains("acme-challenge"))
    {
        return None;
    }
    // certbot listens only while it renews, so failures in between must not count.
    let pool = json!({
        "backends": [{ "address": ADDRESS }],
        "health_check": { "type": "none" },
        "outlier": { "failures": 0 },
        "connect_retry_for": 0,
    });
    let settings = json!({ "upstream": output.upstream("certbot", pool, &server.position) });
    Some(Route::new(
        Matcher::path(Pattern::path_prefix(CHALLENGES, false)),
        settings,
        &server.position,
    ))
}
