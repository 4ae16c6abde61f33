//! Warnings about other proxies' syntax, and their names for our algorithms.

use super::*;

/// An HTTP rule with one route that has `keys`.
fn route(keys: &str) -> String {
    rule(&format!("protocol: http\nroutes: [{{ match: {{ host: a }}, {keys} }}]"))
}

/// A configuration whose HTTP rule sets the request header `X-A` to `value`.
fn header(value: &str) -> String {
    rule(&format!("protocol: http\nrequest_headers: {{ set: {{ X-A: '{value}' }} }}"))
}

#[track_caller]
fn only_warning(text: &str) -> ConfigError {
    let mut warnings = load_valid(text).warnings;
    assert_eq!(warnings.len(), 1, "{warnings:?} for\n{text}");
    warnings.remove(0)
}

#[test]
fn suggests_valid_translation_of_foreign_template() {
    let redirect: fn(&str) -> String = |to| route(&format!("redirect: '{to}'"));
    for (config, foreign, native) in [
        (redirect, "https://$host$request_uri", "https://{host}{uri}"),
        (redirect, "/new$uri$is_args$args", "/new{path}{query}"),
        (redirect, "https://%[hdr(host)]%[capture.req.uri]", "https://{host}{uri}"),
        (redirect, "https://%REQ(:AUTHORITY)%/", "https://{host}/"),
        (header, "$remote_addr", "{client}"),
        (header, "%[src]", "{client}"),
        (header, "%ci", "{client}"),
        (header, "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%", "{client}"),
        (header, "$scheme://$http_host", "{scheme}://{host}"),
    ] {
        assert_eq!(only_warning(&config(foreign)).hint, format!("write `{native}` in quotes"));
        assert_eq!(load_valid(&config(native)).warnings, []);
    }
}

#[test]
fn suggested_url_within_a_query_keeps_its_own_query() {
    let warning = only_warning(&route("redirect: '/login?next=$request_uri'"));
    assert_eq!(warning.hint, "replace `$request_uri` with `{uri}`");
}

#[test]
fn invalid_templates_get_their_translation_in_an_error() {
    for (to, native) in [
        ("$scheme://$host$request_uri", "`{scheme}://{host}{uri}`"),
        ("https://{http.request.host}/", "`{host}`"),
        ("https://${server_name}/", "`{host}`"),
    ] {
        let errors = load_invalid(&route(&format!("redirect: '{to}'"))).to_string();
        assert!(errors.contains(native), "{errors}");
    }
}

#[test]
fn detects_foreign_syntax_in_every_context() {
    let http = |keys: &str| rule(&format!("protocol: http\n{keys}"));
    let matching = |keys: &str| http(&format!("routes: [{{ match: {{ {keys} }}, respond: 200 }}]"));
    for (text, field) in [
        (route("redirect: '/new/$1'"), "redirect.to"),
        (route(r"redirect: '/new/\1'"), "redirect.to"),
        (route("redirect: 'https://example.com$new_uri'"), "redirect.to"),
        (route("respond: { body: 'you are $remote_addr' }"), "respond.body"),
        (route("respond: { body: 'you are {remote_host}' }"), "respond.body"),
        (route("respond: { body: '{http.request.host}' }"), "respond.body"),
        (route("respond: 200, response_headers: { add: { a: $upstream_addr } }"), "add.a"),
        (header("$proxy_add_x_forwarded_for"), "set.X-A"),
        (header("Bearer $token"), "set.X-A"),
        (header("%START_TIME(%s)%"), "set.X-A"),
        (header("{{ .Request.Host }}"), "set.X-A"),
        (header("{{ env \"NAME\" }}"), "set.X-A"),
        (http("strip_prefix: /a\nrewrite_prefix: /b/$1"), "rewrite_prefix"),
        (http("strip_prefix: /a\nrewrite_prefix: '/b/${1}'"), "rewrite_prefix"),
        (http("strip_prefix: /a\nrewrite_prefix: '/b{path}'"), "rewrite_prefix"),
        (http("auth: { forward: 'http://a/?rd=$request_uri' }"), "auth.forward"),
        (http("health_check: { type: http, host: $host }"), "health_check.host"),
        (http("sticky: 'header:$http_x_user'"), "sticky.by"),
        (matching("path: '/users/{id}'"), "match.path"),
        (matching("path_prefix: /api/(.*)"), "match.path_prefix"),
        (matching("path_regex: '~* \\.png$'"), "match.path_regex"),
        (matching("headers: { origin: $host }"), "headers.origin"),
        (matching("host: _"), "match.host"),
        (rule("") + "access_log: /var/log/$host.log", "access_log.output"),
        (rule("") + "cluster: { node_name: '{env.HOSTNAME}' }", "cluster.node_name"),
    ] {
        let warning = only_warning(&text);
        assert!(warning.field.ends_with(field) && warning.line.is_some(), "{warning:?}");
    }
}

#[test]
fn ordinary_values_cause_no_warning() {
    for text in [
        header("{scheme}://{host}"),
        header("{{\"max_age\": 5}}"),
        header("$2y$10$abcdefgh"),
        header("pa$sword"),
        header("100% of $50, é$é%é"),
        route("redirect: '/caf%C3%A9%20%AB%CD%EF?$top=1&$skip=2'"),
        route(r#"respond: { body: '{"$schema": "x", "price": "$5"} p {color: red}' }"#),
        rule("protocol: http\nroutes: [{ match: { path: /odata/$metadata }, respond: 200 }]"),
        rule("protocol: http\nroutes: [{ match: { path_regex: '^/a{2,3}$' }, respond: 200 }]"),
        rule("health_check: { type: redis, password: $host }"),
        rule("health_check: { send: 'GET a\\r\\n', expect: '$1' }"),
    ] {
        assert_eq!(load_valid(&text).warnings, [], "{text}");
    }
}

#[test]
fn templates_accept_their_own_placeholders() {
    let hash_by = "balance: consistent_hash, hash_by: '{host}{path}{query}{client}'";
    for text in [
        rule("protocol: http\nbalance: consistent_hash\nhash_by: '{host}{path}'"),
        route(&format!("backends: ['b:1'], {hash_by}")),
        route("backends: ['b:1'], rewrite: '/a{path}'"),
        route("redirect: 'https://{host}{path}'"),
    ] {
        assert_eq!(load_valid(&text).warnings, [], "{text}");
    }
}

#[test]
fn warning_omits_credentials() {
    for text in [
        header("$hunter2"),
        header("hunter2 $host"),
        route("redirect: 'https://a/$uri?key=hunter2'"),
        rule("") + "access_log: 'tcp://user:hunter2@logs:514'",
    ] {
        let warning = only_warning(&text).format_with_file("lb.yaml");
        assert!(!warning.contains("hunter2"), "{warning}");
    }
}

#[test]
fn only_known_tokens_of_a_header_value_are_quoted() {
    for value in ["k9%[Zq7secretpart]x", "k9$http_secretpart", "k9%REQ(secretpart)%"] {
        let warning = only_warning(&header(value)).format_with_file("lb.yaml");
        assert!(!warning.contains("secretpart"), "{warning}");
    }
    for value in ["%[src]", "$msec", "%cp"] {
        let warning = only_warning(&header(value)).format_with_file("lb.yaml");
        assert!(warning.contains(&format!("`{value}` looks like")), "{warning}");
    }
}

#[test]
fn query_hint_mentions_leading_question_mark() {
    for value in ["$args", "$query_string", "%[query]", "q $args"] {
        let hint = only_warning(&header(value)).hint;
        assert!(hint.contains("`{query}` includes the leading `?`"), "{hint}");
    }
    assert_eq!(only_warning(&header("$is_args$args")).hint, "write `{query}` in quotes");
    assert_eq!(only_warning(&header("$uri?$args")).hint, "write `{path}?{query}` in quotes");
}

#[test]
fn rejected_redirect_is_not_described_as_used_literally() {
    let errors = load_invalid(&route("redirect: '$request_uri'")).to_string();
    assert!(errors.contains("an nginx variable, but is not supported"), "{errors}");
    assert!(!errors.contains("used literally"), "{errors}");
}

#[test]
fn warns_about_foreign_log_destinations() {
    let config = |output: &str| rule("") + &format!("access_log: {{ output: '{output}' }}");
    for output in [
        "syslog",
        "syslog:server=10.0.0.1",
        "journald",
        "udp://logs:514",
        "udp@10.0.0.1:514",
        "127.0.0.1:514 local0",
        "logs.internal:514",
        "/dev/log",
        "/dev/log local0",
        "stdout format raw local0",
        "/var/log/nginx/access.log main",
        "|/usr/bin/rotatelogs",
        "discard",
        "on",
        "-",
    ] {
        assert_eq!(only_warning(&config(output)).field, "access_log.output");
    }
    for output in ["stdout", "STDERR", "off", "/dev/stdout", "./syslog", "syslog.log", "a b.log"] {
        assert_eq!(load_valid(&config(output)).warnings, [], "{output}");
    }
}

#[test]
fn accepts_haproxy_and_nginx_algorithm_aliases() {
    let digest =
        |name: &str| load_valid(&rule(&format!("protocol: http\nbalance: {name}"))).plan.digest;
    for (foreign, native) in [
        ("roundrobin", "weighted_round_robin"),
        ("static-rr", "weighted_round_robin"),
        ("leastconn", "least_connections"),
        ("source", "consistent_hash"),
        ("random(2)", "power_of_two"),
        ("least_conn", "least_connections"),
        ("ip_hash", "consistent_hash"),
        ("hash", "consistent_hash"),
        ("hash $remote_addr consistent", "consistent_hash"),
        ("random two least_conn", "power_of_two"),
        ("least_time", "peak_ewma"),
    ] {
        assert_eq!(digest(foreign), digest(native), "{foreign}");
    }
    // These hash something else, so accepting them would change the distribution.
    for other in ["uri", "hash $request_uri", "first"] {
        load_invalid(&rule(&format!("balance: {other}")));
    }
}

#[test]
fn syslog_addresses_are_not_file_names() {
    use tidegate_proxy::plan::{AccessLogOutput, SyslogTarget};

    let config = |output: &str| rule("") + &format!("access_log: '{output}'");
    for (output, expected) in [
        ("syslog:", "/dev/log"),
        ("syslog:/run/log", "/run/log"),
        ("syslog:///run/log", "/run/log"),
        ("SYSLOG://logs", "logs:514"),
        ("syslog://[::1]:5514/", "[::1]:5514"),
    ] {
        let loaded = load_valid(&config(output));
        assert_eq!(loaded.warnings, [], "{output}");
        let target = match loaded.plan.node.access_log.unwrap().output {
            AccessLogOutput::Syslog(SyslogTarget::Local(path)) => path.display().to_string(),
            AccessLogOutput::Syslog(SyslogTarget::Remote { server, .. }) => server.to_string(),
            other => panic!("{output} selects {other:?}"),
        };
        assert_eq!(target, expected);
    }
    for output in ["syslog://logs:x", "syslog://a:b@logs", "syslog://logs:514?tcp"] {
        assert!(error_lines(&config(output))[0].contains("not a valid syslog address"), "{output}");
    }
}
