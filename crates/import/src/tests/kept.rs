//! The servers and locations that `--keep-nginx` leaves with nginx.

use super::{active, run};
use crate::{Translation, nginx};

pub(super) fn keep(text: &str) -> Translation {
    run(|source| nginx::import_keeping_nginx(source, 9000), text).unwrap()
}

#[test]
fn only_affected_servers_are_kept_with_a_free_port_for_each_listener() {
    let Translation { yaml, findings, nginx, .. } = keep(
        "server { listen 80; server_name direct; location / { proxy_pass http://127.0.0.1:9000; } }
         server { listen 80; listen 443 ssl; listen [::]:443 ssl; server_name files; ssl_certificate a; ssl_certificate_key a;
           root /srv; location /api { proxy_pass http://api; } }",
    );
    assert!(findings.is_empty() && active(&yaml).contains("api:80"), "{yaml}");
    let nginx = nginx.unwrap();
    for line in [
        "listen 127.0.0.1:9001;",
        "listen 127.0.0.1:9002 default_server;",
        "9002 https;",
        "http://api;",
    ] {
        assert!(nginx.contains(line), "{nginx}");
    }
    assert!(["name direct", "ssl", "9003"].iter().all(|word| !nginx.contains(word)), "{nginx}");
}

#[test]
fn a_backend_that_depends_on_nginx_is_reached_only_through_nginx() {
    for line in [
        "auth_request /a;",
        "sub_filter a b;",
        "if ($arg_a) { return 403; }",
        "location /files/ { internal; }",
        "location /files/ { location ~ pdf { internal; } }",
        "location @file { root /srv; }",
        "limit_req_zone $cookie_key zone=a:1m rate=1r/s; limit_req zone=a;",
    ] {
        let Translation { yaml, findings, notes, .. } =
            keep(&format!("{line} location / {{ proxy_pass http://app; }}"));
        assert!(findings.is_empty() && !yaml.contains("app:80"), "{yaml}");
        assert!(notes.concat().contains("all the proxying"), "{yaml}");
    }
}

#[test]
fn a_server_that_depends_on_the_connection_stays_closed() {
    for line in [
        "if ($ssl_client_verify = NONE) { return 403; }",
        "ssl_ocsp on;",
        "location /a { set_real_ip_from 10.0.0.1; }",
        "include missing;",
        "access_by_lua_block { }",
        "set_real_ip_from 10.0.0.0/8; real_ip_header X-Forwarded-For; deny 10.0.0.1;",
    ] {
        let Translation { yaml, nginx, .. } = keep(&format!("{line} location / {{ root /srv; }}"));
        assert!(nginx.is_none() && yaml.contains("respond: 503"), "{yaml}");
    }
}

#[test]
fn nginx_receives_only_the_forwarded_headers_that_it_needs() {
    for (line, is_copied) in [
        ("", false),
        ("if ($http_x_forwarded_for) { return 403; }", true),
        ("listen 127.0.0.1:81;", true),
        ("set_real_ip_from 10.0.0.1; real_ip_header CF-Connecting-IP;", true),
    ] {
        let yaml = keep(&format!("{line} location / {{ root /srv; }}")).yaml;
        assert_eq!(yaml.contains("{header:x-forwarded-for}"), is_copied, "{yaml}");
    }
}

#[test]
fn use_of_the_client_port_gets_a_note() {
    for (line, is_noted) in [
        ("include fastcgi_params;", true),
        ("fastcgi_param PORT $remote_port;", true),
        ("fastcgi_param ADDRESS $remote_addr;", false),
    ] {
        let notes = keep(&format!("location / {{ fastcgi_pass php:9000; {line} }}")).notes;
        assert_eq!(notes.concat().contains("`REMOTE_PORT` are empty"), is_noted, "{notes:?}");
    }
}

#[test]
fn generated_files_are_rejected() {
    let first = keep("location / { root /srv; }");
    let kept = first.nginx.unwrap();
    for text in [first.yaml, active(&kept), kept] {
        let error = run(nginx::import, &text).unwrap_err().to_string();
        assert!(error.contains("the importer generated"), "{error}");
    }
}

#[test]
fn nginx_responds_instead_of_closing_the_connection() {
    let kept =
        keep("limit_req_status 444; location / { if ($arg_a) { return 444; } }").nginx.unwrap();
    assert!(kept.contains(r#"return 444 "\n";"#) && kept.contains("status 429;"), "{kept}");
}
