//! An empty value is an error if it would weaken protection, and is otherwise treated as absent.

use super::*;
use crate::schema::{Key, Kind, Presence};

/// Keys that protect nothing, by section. A new key must be listed here or be a guard in the
/// schema.
const UNGUARDED: &str = "
workers shutdown_timeout drain_delay upgrade_timeout drill max_memory log log.level log.format access_log access_log.output access_log.format
admin.read_token_file access_log.only.slower_than
access_log.add_fields access_log.skip access_log.unmask rule.response_headers.replace
admin admin.listen admin.health_endpoint admin.trusted_origins admin.tls.cert admin.tls.key trusted_proxies tcp tcp.nodelay tcp.keepalive tcp.keepalive.idle tcp.keepalive.interval
tcp.keepalive.count tcp.backlog tcp.max_handshakes
rule.name rule.protocol rule.balance rule.backends.weight rule.backends.backup rule.backends.server_name
rule.backends.tls.enabled rule.backends.tls.server_name rule.backends.tls.cert rule.backends.tls.key
rule.backends.tls.insecure_skip_verify
upstreams rule.upstream rule.groups.upstream rule.tls.routes.upstream rule.backends.name
rule.backends.kubernetes rule.backends.port rule.backends.consul rule.backends.zone rule.prefer_zone cluster.zone
rule.backends.srv rule.backends.check_port rule.backup_policy
rule.health_check.tls.enabled rule.health_check.tls.server_name rule.health_check.tls.cert rule.health_check.tls.key
rule.health_check.tls.insecure_skip_verify
rule.health_check rule.health_check.type rule.health_check.interval rule.health_check.timeout
rule.health_check.rise rule.health_check.fall rule.health_check.port rule.health_check.path
rule.health_check.host rule.health_check.expect_status rule.health_check.expect_body
rule.health_check.on_down rule.health_check.switch_timeout rule.health_check.send rule.health_check.expect rule.health_check.user
rule.health_check.password rule.health_check.database rule.health_check.service rule.health_check.allow_multiple_primaries
rule.health_check.name rule.udp rule.udp.balance_each rule.udp.responses rule.udp.max_flows
rule.http3 rule.http3.enabled rule.http3.advertise_port rule.http3.advertise_for
rule.outlier rule.outlier.failures rule.outlier.eject_for rule.outlier.max_ejected
rule.circuit_breaker.failures rule.circuit_breaker.open_for rule.circuit_breaker.error_rate
rule.circuit_breaker.min_requests rule.circuit_breaker.max_latency
rule.panic_threshold rule.slow_start rule.connect_timeout rule.connect_attempts rule.idle_timeout
rule.keep_port rule.forwarding rule.connect_retry_for rule.dns_refresh rule.dns_expire_after rule.health_check.fast_interval
rule.backend_queue rule.backend_queue.size rule.backend_queue.timeout rule.backend_queue.order
rule.hold_abandoned_for rule.signal_abandoned rule.fair_by rule.queue_priority
rule.connection_limit.queue rule.connection_limit.queue.size rule.connection_limit.queue.timeout
rule.rate_limit.enabled rule.rate_limit.requests_per_second
rule.rate_limit.connections_per_second rule.rate_limit.burst rule.rate_limit.type
rule.rate_limit.limit rule.rate_limit.window rule.rate_limit.scope rule.rate_limit.key rule.rate_limit.consistency
rule.rate_limit.action rule.rate_limit.status rule.rate_limit.delay_queue rule.rate_limit.delay_max rule.rate_limit.ipv6_prefix
rule.rate_limit.exempt rule.rate_limit.shadow rule.rate_limit.max_keys rule.rate_limit.headers rule.bandwidth_limit.enabled
rule.rate_limit.charge.json rule.rate_limit.charge.header rule.rate_limit.charge.drain_timeout
rule.rate_limit.plan rule.rate_limit.plans
rule.rate_limit.overrides rule.rate_limit.overrides_file rule.rate_limit.overrides.limit rule.rate_limit.overrides.window
rule.rate_limit.overrides.requests_per_second rule.rate_limit.overrides.burst rule.rate_limit.overrides.exempt rule.cost rule.skip_user_limits
rule.tls.enabled rule.tls.mode rule.tls.cert rule.tls.key rule.tls.ocsp rule.tls.certificates
rule.tls.certificates.server_name rule.tls.certificates.key rule.tls.certificates.ocsp rule.tls.alpn rule.tls.forward_client_cert rule.tls.handshake_timeout
rule.tls.routes rule.tls.routes.not_tls rule.tls.client_crl_max_stale
rule.tls.plaintext rule.tls.plaintext.action rule.tls.plaintext.https_port
rule.tls.acme rule.tls.acme.email rule.tls.acme.profile rule.tls.acme.challenges rule.tls.acme.eab rule.tls.acme.dns
rule.tls.acme.dns.algorithm rule.tls.acme.dns.propagation_delay rule.tls.acme.dns.hook dns_hooks
rule.tls.acme.on_demand rule.tls.acme.on_demand.max_orders_per_hour rule.tls.acme.on_demand.max_names rule.tls.acme.on_demand.max_asks_per_second
rule.tls.acme.on_demand.max_background_orders rule.tls.acme.from_routes
rule.access_log rule.access_log.format
rule.certificates rule.certificates.server_name rule.certificates.key rule.certificates.ocsp
rule.routes rule.backends rule.groups rule.groups.weight rule.redirect rule.redirect.status rule.respond
rule.respond.status rule.respond.body rule.respond.content_type rule.strip_prefix rule.rewrite_prefix
rule.rewrite rule.rewrite_responses rule.http.request_buffer rule.http.response_buffer rule.http.reject_ambiguous
rule.request_headers rule.request_headers.set rule.request_headers.add rule.request_headers.remove
rule.response_headers rule.response_headers.set rule.response_headers.add rule.response_headers.remove
rule.response_headers.by_status rule.response_headers.by_status.set rule.response_headers.by_status.add
rule.response_headers.by_status.remove
rule.http rule.http.path rule.http.backend_reuse rule.http.backend_protocol rule.http.max_body rule.http.header_timeout
rule.http.request_timeout rule.http.first_byte_timeout rule.http.keep_alive rule.http.max_header
rule.http.max_streams
rule.http.allow_methods rule.http.forwarded_headers rule.error_pages
rule.retries rule.retries.on rule.retries.attempts rule.retries.per_try_timeout rule.retries.budget rule.retries.methods
rule.sticky rule.sticky.by rule.sticky.name rule.sticky.ttl rule.sticky.path rule.sticky.domain rule.sticky.secure
rule.sticky.same_site rule.hash_by rule.hash_balance_factor rule.hash_ignore_port
rule.compression rule.compression.enabled rule.compression.algorithms rule.compression.min_size rule.compression.types
rule.cache rule.cache.enabled rule.cache.max_size rule.cache.max_object rule.cache.default_ttl
rule.cache.stale_while_revalidate rule.cache.stale_if_error rule.cache.client_directives rule.cache.scope
rule.cache.ignore_query rule.cache.ignore_cookies rule.cache.wait_timeout
rule.cache.public_headers rule.cache.ignore_response_headers
rule.block.name rule.block.status
rule.auto_ban.exempt rule.auto_ban.ipv6_prefix rule.auto_ban.ipv4_prefix rule.rate_limit.ipv4_prefix
geoip geoip.country geoip.asn
rule.mirror rule.mirror.enabled rule.mirror.upstream rule.mirror.backends rule.mirror.methods rule.mirror.credentials
rule.mirror.max_body rule.mirror.max_in_flight rule.mirror.timeout
rule.cors rule.cors.enabled rule.cors.origins rule.cors.methods rule.cors.headers rule.cors.expose_headers
rule.cors.credentials rule.cors.max_age
rule.auth.enabled rule.auth.realm rule.auth.timeout rule.auth.backend_headers rule.auth.client_headers rule.auth.user_header
networks rule.auth.exempt rule.http.idle_timeout rule.health_check.method rule.health_check.headers
rule.auth.allow_preflight rule.auth.sign_in rule.auth.tls.enabled rule.auth.tls.server_name rule.auth.tls.cert rule.auth.tls.key
rule.auth.tls.insecure_skip_verify
rule.auth.jwt.jwks_url rule.auth.jwt.jwks_file rule.auth.jwt.secret_file rule.auth.jwt.jwks_refresh
rule.auth.jwt.jwks_max_stale rule.auth.jwt.leeway rule.auth.jwt.header rule.auth.jwt.cookie rule.auth.jwt.claim_headers
rule.auth.jwt.trust_email rule.auth.jwt.user_prefix rule.auth.jwt.tls.enabled rule.auth.jwt.tls.server_name rule.auth.jwt.tls.cert
rule.auth.jwt.tls.key rule.auth.jwt.tls.insecure_skip_verify rule.auth.jwt.jwks_allow_http
rule.auth.oidc.client_secret_file rule.auth.oidc.allow rule.auth.oidc.trust_email rule.auth.oidc.claim_headers
rule.auth.oidc.user_prefix rule.auth.oidc.scopes rule.auth.oidc.parameters rule.auth.oidc.session_lifetime
rule.auth.oidc.recheck rule.auth.oidc.outage_grace rule.auth.oidc.allow_http rule.auth.oidc.tls.enabled
rule.auth.oidc.tls.server_name rule.auth.oidc.tls.cert rule.auth.oidc.tls.key rule.auth.oidc.tls.insecure_skip_verify
rule.auth.api_keys.header rule.auth.api_keys.claim_headers rule.auth.api_keys.user_prefix
rule.backend_tls.enabled rule.backend_tls.server_name rule.backend_tls.cert rule.backend_tls.key
rule.backend_tls.insecure_skip_verify
discovery discovery.empty_grace discovery.kubernetes discovery.kubernetes.server discovery.kubernetes.token_file
discovery.consul discovery.consul.address discovery.consul.token_file discovery.consul.datacenter
discovery.consul.cert discovery.consul.key discovery.kubernetes.cert discovery.kubernetes.key
tracing tracing.endpoint tracing.protocol tracing.headers tracing.timeout tracing.trust tracing.service_name
tracing.tls.enabled tracing.tls.server_name tracing.tls.cert tracing.tls.key tracing.tls.insecure_skip_verify
notify notify.format notify.after notify.cluster_name
notify.tls.enabled notify.tls.server_name notify.tls.cert notify.tls.key notify.tls.insecure_skip_verify
floating_ips floating_ips.group floating_ips.interface floating_ips.nodes floating_ips.preempt floating_ips.on_change
cluster cluster.enabled cluster.bind_addr cluster.sync_addr cluster.cache_addr cluster.peers cluster.node_name
cluster.advertise_addr cluster.forget_after cluster.label cluster.probe_all_below cluster.shared_config cluster.traffic_cap cluster.insecure
cluster.profile cluster.accept_plaintext_until cluster.ready_when_locked_out
";

/// A key, and the text of a file before and after its value.
pub(super) struct KeySite {
    pub(super) key: &'static Key,
    pub(super) field: String,
    before: String,
    after: String,
}

impl KeySite {
    /// A file that sets only this key.
    pub(super) fn config_with(&self, value: &str) -> String {
        format!("{}{value}{}", self.before, self.after)
    }

    /// The type of the key's value, or of its items if it is a list.
    pub(super) fn item_kind(&self) -> &'static Kind {
        let kind = self.key.kind();
        match kind {
            Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item) => item,
            kind => kind,
        }
    }

    /// The errors for this key in an otherwise empty file.
    pub(super) fn errors_for(&self, value: &str) -> Vec<ConfigError> {
        let text = self.config_with(value);
        let (_, _, mut errors) =
            schema_check::check(crate::syntax::yaml::read(&text).unwrap(), File::KEYS, Vec::new());
        errors.retain(|error| error.field == self.field);
        errors
    }

    /// The key's name as listed in `UNGUARDED`, such as `rule.tls.cert`.
    pub(super) fn name(&self) -> String {
        let name =
            self.field.replace("upstreams[0]", "rule").replace("rules", "rule").replace("[0]", "");
        // Keys shared by rules and routes are listed only once.
        name.replace("routes.routes.", "routes.")
            .replace("rule.routes.groups.backends.", "rule.backends.")
            .replace("rule.routes.", "rule.")
            .replace("rule.mirror.backends.", "rule.backends.")
    }
}

/// Every key that accepts a value, at every nesting level.
pub(super) fn key_sites() -> Vec<KeySite> {
    /// The keys nested in `kind`, with their opening YAML, closing YAML and field separator.
    fn nested_keys(kind: &'static Kind) -> Option<(&'static [Key], [&'static str; 3])> {
        match kind {
            Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item) => {
                nested_keys(item).map(|(keys, _)| (keys, ["[{ ", " }]", "[0]."]))
            }
            Kind::Section(keys)
            | Kind::AnyOf(_, keys)
            | Kind::Shorthand(keys)
            | Kind::TextOr(_, keys) => Some((keys, ["{ ", " }", "."])),
            _ => None,
        }
    }
    /// Appends a `KeySite` for each of `keys` and their nested keys. `before` and `after` are the
    /// YAML text that encloses this section, and `prefix` is its field path.
    fn walk(
        keys: &'static [Key],
        before: &str,
        after: &str,
        prefix: &str,
        sites: &mut Vec<KeySite>,
    ) {
        for key in keys {
            let kind = key.kind();
            let (field, before) =
                (format!("{prefix}{}", key.name), format!("{before}{}: ", key.name));
            if let Some((keys, [open, close, separator])) = nested_keys(kind) {
                let (before, after) = (before.clone() + open, close.to_owned() + after);
                walk(keys, &before, &after, &format!("{field}{separator}"), sites);
            }
            sites.push(KeySite { key, field, before, after: after.to_owned() });
        }
    }
    let mut sites = Vec::new();
    walk(File::KEYS, "{ ", " }", "", &mut sites);
    sites
}

/// Leaves each key of the schema empty. Protective keys (guards) and required keys must report
/// an error, and the remaining keys must be exactly those in `UNGUARDED`.
#[test]
fn guard_keys_require_a_value() {
    let mut unguarded = Vec::new();
    for site in key_sites() {
        let errors = site.errors_for("");
        match &site.key.presence {
            Presence::Optional(_) => {
                assert_eq!(errors, [], "{}", site.field);
                unguarded.push(site.name());
            }
            Presence::Guard(_, guard) => {
                assert_eq!(errors.len(), 1, "{}: {errors:?}", site.field);
                assert!(errors[0].message.contains(guard.consequence), "{errors:?}");
                assert!(
                    errors[0].hint.contains("remove the key if that is intended"),
                    "{errors:?}"
                );
                assert_eq!(errors[0].line, Some(1));
            }
            _ => assert_eq!(errors.len(), 1, "{}: {errors:?}", site.field),
        }
    }
    let mut expected: Vec<_> = UNGUARDED.split_whitespace().collect();
    unguarded.sort();
    unguarded.dedup();
    expected.sort_unstable();
    assert_eq!(unguarded, expected);
}

#[test]
fn rejects_empty_strings_and_empty_allow_list() {
    // An empty replacement deletes the matched text, and an empty prefix disables the default one.
    for site in key_sites().iter().filter(|site| !["with", "user_prefix"].contains(&site.key.name))
    {
        assert_ne!(site.errors_for("\"\""), [], "{}", site.field);
    }
    for (field, is_rejected) in [
        ("rules[0].access.allow", true),
        ("rules[0].access.deny", false),
        ("rules[0].authorization.rules", false),
        ("trusted_proxies", false),
    ] {
        let site = key_sites().into_iter().find(|site| site.field == field).unwrap();
        assert_eq!(!site.errors_for("[]").is_empty(), is_rejected, "{field}");
    }
}

/// A protective section that would restrict nothing is an error, reported once at its field.
#[test]
fn rejects_ineffective_guard_sections() {
    for (field, text) in [
        ("access", "access: {}"),
        ("connection_limit", "connection_limit: {}"),
        ("connection_limit", "connection_limit: { scope: cluster }"),
        ("bandwidth_limit", "bandwidth_limit: { enabled: true }"),
        ("bandwidth_limit.client", "bandwidth_limit: { client: {} }"),
        ("proxy_protocol", "proxy_protocol: {}"),
        ("authorization", "authorization: {}"),
        ("access.deny[0]", "access: { deny: [0.0.0.0] }"),
        ("access.deny[0]", "access: { deny: [\"::\", \"::/0\"] }"),
        // An item that cannot be parsed neither removes the others nor is ignored.
        ("access.allow[1]", "access: { allow: [10.0.0.0/8, 10.11.12.300] }"),
        ("access.deny[0]", "access: { deny: [\"\", 203.0.113.0/24] }"),
        // One mistake produces one error.
        ("access.alow", "access: { alow: [10.0.0.0/8] }"),
        ("access.allow[0]", "access: { allow: [~, 10.0.0.0/8] }"),
    ] {
        let fields: Vec<_> =
            load_invalid(&rule(text)).iter().map(|error| error.field.clone()).collect();
        assert_eq!(fields, [format!("rules[0].{field}")], "{text}");
    }
}

#[test]
fn accepts_empty_values_that_do_not_weaken_protection() {
    load_valid(&rule("access: { deny: [] }"));
    load_valid(&rule("access: { deny: [\"0.0.0.0/0\"] }"));
    let baseline = load_valid(&rule("")).plan;
    for text in [
        "idle_timeout:\nhealth_check:\nbalance:",
        "tls: { enabled: false, client_ca: , min_version: }",
        "bandwidth_limit: { enabled: false, client: { upload_per_sec: } }",
        "bandwidth_limit: { enabled: false }",
        "backend_tls: { enabled: false, ca: }",
        "rate_limit: { enabled: false, on_isolated: }",
    ] {
        assert_eq!(load_valid(&rule(text)).plan, baseline, "{text}");
    }
}
