//! The servers and locations that `--keep-nginx` leaves with nginx.

use super::{active, run};
use crate::{Translation, nginx};

fn keep(text: &str) -> Translation {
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
    ] {
        let Translation { yaml, findings, notes, .. } =
            keep(&format!("{line} location / {{ proxy_pass http://app; }}"));
        assert!(findings.is_empty() && !notes.is_empty() && !yaml.contains("app:80"), "{yaml}");
    }
}

#[test]
fn a_server_that_depends_on_the_connection_stays_closed() {
    for line in [
        "if ($ssl_client_verify = NONE) { return 403; }",
        "ssl_ocsp on;",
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
