//! Translations that the comparison of traffic cannot show.

use super::{HAPROXY, Importer, NGINX, active, complete, from_haproxy, from_nginx, run};
use crate::{Translation, haproxy, nginx};

#[test]
fn only_possible_restrictions_turn_a_site_into_comments() {
    for (import, text, is_open) in [
        (nginx::import as Importer, format!("gunzip on; {NGINX}"), true),
        (nginx::import, format!("mystery on; {NGINX}"), false),
        (nginx::import, format!("more_clear_input_headers X-User; {NGINX}"), false),
        (nginx::import, NGINX.replace("81;", "81; if ($arg_a) { return 403; }"), false),
        (haproxy::import, format!("{HAPROXY} dynamic-cookie-key a"), true),
        (haproxy::import, format!("{HAPROXY} http-request set-var(txn.a) src"), true),
        (haproxy::import, format!("{HAPROXY} http-request auth"), false),
        (
            haproxy::import,
            format!(
                "{HAPROXY} http-request track-sc0 path\n http-request deny if {{ sc0_http_req_rate gt 1 }}"
            ),
            false,
        ),
    ] {
        let yaml = run(import, &text).unwrap().yaml;
        assert!(yaml.contains("app:80"), "{yaml}");
        assert_eq!(active(&yaml).contains("app:80"), is_open, "{yaml}");
    }
}

#[test]
fn an_outer_regex_does_not_bypass_a_nested_one() {
    let text =
        "location /a/ { location ~ php { deny all; } } location ~ php { proxy_pass http://app; }";
    assert!(!active(&from_nginx(text).yaml).contains("app:80"));
}

#[test]
fn shared_settings_appear_once() {
    let yaml = complete(
        nginx::import,
        "add_header X-One 1; add_header X-Two 2 always; proxy_set_header X-Three 3;
        charset utf-8; deny 10.0.0.1; auth_basic a; auth_basic_user_file users;
        location / { proxy_pass http://a; }
        location /b { client_max_body_size 5m; proxy_pass http://b; }",
    );
    for setting in
        ["X-One", "X-Two", "X-Three", "utf-8", "10.0.0.1", "users", "first_byte_timeout", "Server"]
    {
        assert_eq!(yaml.matches(setting).count(), 1, "{setting} in {yaml}");
    }
}

#[test]
fn a_cache_explains_cookies_and_stays_shared() {
    let yaml = complete(nginx::import, &format!("proxy_cache a; include proxy_params; {NGINX}"));
    assert!(
        yaml.contains("public_headers: [")
            && yaml.contains("X-Real-IP")
            && !yaml.contains("{client}"),
        "{yaml}"
    );
    assert!(!yaml.contains("ignore_response_headers"), "{yaml}");
    let private = format!("proxy_cache a; add_header Cache-Control private; {NGINX}");
    let yaml = complete(nginx::import, &private);
    assert!(yaml.contains("ignore_response_headers: true"), "{yaml}");
}

#[test]
fn status_pages_and_stapling_become_notes() {
    let yaml =
        complete(nginx::import, "ssl_stapling on; resolver 192.0.2.1; location / { stub_status; }");
    assert!(yaml.contains("tls.ocsp") && yaml.contains("dashboard"), "{yaml}");
}

#[test]
fn a_log_file_of_nginx_gets_a_note_and_is_never_written() {
    let site = "server { access_log /logs/a; location / { proxy_pass http://a; }
        location /b { proxy_pass http://b; } location /c { access_log off; return 204; } }";
    let yaml = complete(nginx::import, site);
    assert!(yaml.contains("/logs/a`: this log is not written"), "{yaml}");
    assert!(!active(&yaml).contains("/logs") && yaml.contains(r#"log: "off""#), "{yaml}");
    let stream = "stream { server { listen 81; access_log /logs/a basic; proxy_pass a:1; } }";
    assert!(complete(nginx::import, stream).contains("is not written"));
}

#[test]
fn each_server_is_verified_under_the_name_that_haproxy_uses() {
    for (options, names) in [
        ("sni str(b.test) verifyhost c.test", "b.test"),
        ("verifyhost b.test check check-ssl check-sni b.test", "b.test"),
        ("verifyhost b.test check check-sni c.test", "c.test b.test"),
    ] {
        let text = format!("listen a\n bind :81\n server a a:443 ssl {options}");
        let yaml = active(&complete(haproxy::import, &text));
        let found: Vec<_> = yaml.split("server_name: ").skip(1).map(|rest| &rest[..6]).collect();
        assert_eq!(found.join(" "), names, "{yaml}");
    }
}

#[test]
fn a_tls_server_can_have_a_plaintext_check() {
    let text = "listen a\n bind :81\n server a a:443 ssl verify none check no-check-ssl";
    assert!(complete(haproxy::import, text).contains("tls: false"));
}

#[test]
fn a_server_without_a_port_uses_the_port_of_its_client() {
    let yaml = complete(haproxy::import, "listen a\n bind :81,:82\n server a a\n server b b:+100");
    for address in ["a:81", "a:82", "b:181", "b:182"] {
        assert!(yaml.contains(address), "{yaml}");
    }
}

#[test]
fn reqrep_replaces_a_prefix() {
    for arguments in [r"^([^\ :]*)\ /a/(.*) \1\ /b/\2", r"^([^\ ]*\ /)a[/]?(.*) \1b/\2"] {
        let yaml = complete(haproxy::import, &format!("{HAPROXY} reqrep {arguments}"));
        assert!(yaml.contains("strip_prefix: /a") && yaml.contains("rewrite_prefix: /b"), "{yaml}");
    }
}

#[test]
fn a_redis_dialog_expects_the_role() {
    let steps = [
        r"send PING\r\n",
        "expect string +PONG",
        r"send info\r\n",
        "expect string role:master",
        r"send QUIT\r\n",
        "expect string +OK",
    ];
    let steps = steps.map(|step| format!(" tcp-check {step}\n")).concat();
    let yaml = complete(
        haproxy::import,
        &format!("listen a\n bind :1\n option tcp-check\n{steps} server a a:1 check"),
    );
    assert!(yaml.contains(r#"expect: "role:master""#), "{yaml}");
}

#[test]
fn haproxy_lines_that_would_change_their_meaning_are_reported() {
    for (lines, advice) in [
        ("server b 10.0.0.1:443 ssl verify required ca-file a", "verifyhost"),
        ("server b b:443 ssl verifyhost b sni req.hdr(host)", "cannot depend on the request"),
        ("http-request set-header A %[req.hdr(Forwarded)]", "request_headers"),
        ("http-request set-header X-Real-IP a if { hdr(X-Real-IP) -m found }", "trusted_proxies"),
        ("http-request deny if { path_sub // }", "blocked"),
        ("bind :443 ssl crt /certs", "directory"),
        ("http-request set-src hdr(a)", "lists your proxies"),
        (
            "http-request deny if { src ::2 }\n http-request set-src hdr(a) if { src ::1 }",
            "earlier rule",
        ),
        ("http-request set-path /a%[path]\n http-request deny if { path /a/b }", "earlier rule"),
    ] {
        let findings = from_haproxy(&format!("{HAPROXY} {lines}")).findings;
        assert!(findings.concat().contains(advice), "{findings:?}");
    }
}

#[test]
fn nginx_variables_that_would_change_their_meaning_are_reported() {
    for (template, same, different) in [
        ("add_header Content-Type @; return 200 a;", "a/b", "$arg_type"),
        ("underscores_in_headers @; limit_req zone=a;", "off", "on"),
    ] {
        for value in [same, different] {
            let line = template.replace('@', value);
            let text = format!(
                "limit_req_zone $http_api_key zone=a:1m rate=1r/s; location / {{ {line} proxy_pass http://a; }}"
            );
            assert_eq!(from_nginx(&text).findings.is_empty(), value == same, "{line}");
        }
    }
}

#[test]
fn removing_a_prefix_adds_no_slash() {
    let yaml =
        complete(nginx::import, "location /a { rewrite ^/a(.*) $1 break; proxy_pass http://a; }");
    assert!(yaml.contains("^/a/(.*)"), "{yaml}");
    let yaml =
        complete(haproxy::import, &format!(r"{HAPROXY} http-request replace-path ^/a(.*) \1"));
    assert!(yaml.contains("strip_prefix: /a") && !yaml.contains("{1}"), "{yaml}");
}

#[test]
fn every_cipher_list_gets_a_note() {
    let global = |setting: &str| format!("global\n {setting} HIGH\n{HAPROXY}");
    let (clients, backends) = ("`tls.cipher_suites`", "offers backends");
    for (import, text, advice) in [
        (nginx::import as Importer, format!("ssl_ciphers HIGH; {NGINX}"), clients),
        (nginx::import, format!("proxy_ssl_ciphers HIGH; {NGINX}"), backends),
        (haproxy::import, global("ssl-default-bind-ciphersuites"), clients),
        (haproxy::import, global("ssl-default-server-ciphers"), backends),
        (haproxy::import, HAPROXY.replace(":81", ":81 ssl crt a.pem ciphers HIGH"), clients),
        (haproxy::import, HAPROXY.replace(":80", ":80 ssl verify none ciphers HIGH"), backends),
    ] {
        let Translation { findings, notes, .. } = run(import, &text).unwrap();
        assert!(findings.is_empty() && notes.concat().contains(advice), "{text}: {notes:?}");
    }
}
