//! No argument of a translated directive is dropped silently.

use super::{HAPROXY, Importer, run};
use crate::{haproxy, nginx};

/// Requires that an unknown argument in place of any `@` changes the result.
fn assert_noticed(import: Importer, text: &str) {
    let complete = run(import, &text.replace('@', "")).unwrap();
    assert!(complete.findings.is_empty(), "{:?}", complete.findings);
    for (index, _) in text.match_indices('@') {
        let changed = format!("{} mystery{}", &text[..index], &text[index..]).replace('@', "");
        assert!(run(import, &changed).as_ref() != Ok(&complete), "{changed}");
    }
}

#[test]
fn nginx_arguments_are_translated_or_reported() {
    assert_noticed(nginx::import, "limit_req_zone $remote_addr zone=a:1m rate=1r/s@;
        upstream app { hash $uri consistent@; server a:1@; server b:1; }
        server { listen 81 ssl@; ssl_certificate a@; ssl_certificate_key a@; ssl_protocols TLSv1.2@;
          keepalive_timeout 5@; gzip on@; charset utf-8@; rewrite ^/a /b permanent@;
          location / { proxy_pass http://app@; proxy_next_upstream error@; proxy_next_upstream_tries 2@;
            proxy_read_timeout 5@; proxy_request_buffering off@; client_max_body_size 1m@; deny ::1@;
            add_header A b@; proxy_set_header A b@; proxy_hide_header B@; expires 1h@; limit_req zone=a@;
            proxy_cache a@; proxy_cache_valid 1m@; proxy_cache_use_stale error@; proxy_redirect off@; } }");
}

#[test]
fn haproxy_arguments_are_translated_or_reported() {
    for line in [
        "bind :82@",
        "server b b:80@",
        "option forwardfor@",
        "retry-on 503@",
        "retries 2@",
        "timeout server 1s@",
        "balance uri@",
        "cookie a insert@",
        "compression algo gzip@",
        "maxconn 5@",
        "stick on src@",
        "http-request deny@",
        "http-request del-header a@",
    ] {
        assert_noticed(haproxy::import, &format!("{HAPROXY} {line}"));
    }
    assert_noticed(
        haproxy::import,
        "listen a\n bind :1\n option mysql-check user a@\n server a a:1 check",
    );
}

#[test]
fn a_finding_quotes_its_directive() {
    let findings =
        run(haproxy::import, &format!("{HAPROXY} retry-on 503 mystery")).unwrap().findings;
    assert!(findings[0].starts_with("in:5: `retry-on 503 mystery`: argument 2"), "{findings:?}");
}
