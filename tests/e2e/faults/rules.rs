//! The shared rules, and the numbers in them that clients and checkers need.

use super::origin::{COST, ECHO_PORT, HTTP_PORT};
use super::testbed::Testbed;
use super::tokens::ISSUER;

pub(super) const FLOATING_IP: &str = "10.0.0.100";
pub(super) const BACKEND_NAME: &str = "app.test";
pub(super) const DOMAINS: [&str; 3] = ["a.test", "b.test", "c.test"];
/// In seconds. The last third outlasts the faults of a round, because a validation that fails after
/// the expiry is not retried for minutes.
pub(super) const CERTIFICATE_LIFETIME: u64 = 75;
pub(super) const QUOTA: usize = 100;
pub(super) const CONNECTION_LIMIT: usize = 6;
pub(super) const LIMITED_PORT: u16 = 7000;
pub(super) const API_PORT: u16 = 8000;
pub(super) const UDP_PORT: u16 = 7001;

/// The override in a version of the rules. The values repeat, so changes are also undone.
pub(super) fn overridden_quota(version: u32) -> usize {
    QUOTA + 10 + 10 * (version as usize % 3)
}

pub(super) fn render(bed: &Testbed, version: u32, overrides_file: &str) -> String {
    let (acme, jwt_and_udp) = (bed.ca.section(&DOMAINS, ""), jwt_and_udp(&bed.secret_file));
    let secure = if bed.features.is_some() {
        "upstream: discovered\n    http3: true"
    } else {
        "routes: [{ respond: { body: secure } }]"
    };
    format!(
        "rules:
  - name: web
    listen: 0.0.0.0:80
    protocol: http
    backends: ['{BACKEND_NAME}:{HTTP_PORT}']
    health_check: {{ interval: 1s, fall: 2, rise: 1 }}
    cache: {{ scope: cluster, max_size: 4MiB }}
    routes:
      - {{ name: version, match: {{ path: /version }}, respond: {{ body: '{version}' }} }}
      - name: quota
        match: {{ path: /quota }}
        respond: {{ body: admitted }}
        rate_limit:
          key: header:X-Api-Key
          limit: {QUOTA}
          window: 30d
          overrides_file: {overrides_file}
  - name: secure
    listen: 0.0.0.0:443
    protocol: http
    tls: {{ {acme} }}
    {secure}
  - name: limited
    listen: 0.0.0.0:{LIMITED_PORT}
    backends: ['{BACKEND_NAME}:{ECHO_PORT}']
    health_check: {{ interval: 1s, fall: 2, rise: 1 }}
    connection_limit: {{ total: {CONNECTION_LIMIT}, scope: cluster }}
{jwt_and_udp}"
    )
}

/// The `paid` plan admits [`QUOTA`] requests. The `trial` plan is smaller, but outlasts the faults.
fn jwt_and_udp(secret_file: &str) -> String {
    let (trial, paid) = (QUOTA * COST * 3 / 4, QUOTA * COST);
    format!(
        "  - name: api
    listen: 0.0.0.0:{API_PORT}
    protocol: http
    health_check: {{ interval: 1s, fall: 2, rise: 1 }}
    auth: {{ jwt: {{ issuer: '{ISSUER}', audience: api, secret_file: {secret_file} }} }}
    routes:
      - {{ name: private, match: {{ path: /private }}, respond: {{ body: admitted }} }}
      - name: metered
        match: {{ path: /metered }}
        backends: ['{BACKEND_NAME}:{HTTP_PORT}']
        rate_limit:
          key: user
          limit: {COST}
          window: 30d
          plan: claim:plan
          plans: {{ trial: {{ limit: {trial} }}, paid: {{ limit: {paid} }} }}
          charge: {{ header: X-Cost, reserve: 1 }}
  - name: flows
    listen: 0.0.0.0:{UDP_PORT}
    protocol: udp
    backends: ['{BACKEND_NAME}:{ECHO_PORT}']
"
    )
}
