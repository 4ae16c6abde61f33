//! A difference from nginx or HAProxy appears in the report if it applies to the file.

use super::kept::keep;
use super::{HAPROXY, NGINX, active, complete, from_haproxy, from_nginx};
use crate::nginx;

#[test]
fn only_a_value_that_makes_a_difference_gets_a_note() {
    for (template, harmless, other, note) in [
        ("chunked_transfer_encoding @;", "on", "off", "in chunks"),
        ("ssl_protocols @ TLSv1.3;", "TLSv1.2", "TLSv1", "only TLS 1.2"),
        ("upstream app { server a:1 max_conns=@; }", "0", "1", "overflow"),
        ("upstream app { server @; }", "a:1", "unix:/run/a.sock", "/run/a.sock"),
        ("server { return @; }", "403", "444", "closed connection"),
        ("server { location / { proxy_pass @://b; } }", "http", "https", "SNI"),
    ] {
        for value in [harmless, other] {
            let notes = keep(&(template.replace('@', value) + NGINX)).notes.concat();
            assert_eq!(notes.contains(note), value == other, "{value}: {notes}");
        }
    }
}

#[test]
fn a_note_needs_a_reason_and_names_its_line() {
    let nginx = |line: &str| from_nginx(&format!("\n\n\n\n{line}\n{NGINX}"));
    let haproxy = |line: &str| from_haproxy(&format!("{HAPROXY}{line}"));
    let appends = "proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;";
    let proxied = "location / { proxy_pass http://a; }";
    let local = "listen local\n mode http\n bind 127.0.0.1:82\n server a a:1";
    for (import, note) in [
        (nginx(""), ""),
        (nginx("log_format a $http_x_forwarded_for; access_log /var/log/nginx/access.log;"), ""),
        (nginx(&format!("{appends} proxy_set_header X-Forwarded-Proto $scheme;")), ""),
        (nginx(appends), "trusted_proxies"),
        (nginx(&format!("{appends} server {{ listen 127.0.0.1:82; }}")), "trusted_proxies"),
        (nginx(&format!("server {{ listen 127.0.0.1:82; {appends} {proxied} }}")), ""),
        (nginx("proxy_set_header X-Forwarded-Proto https;"), "trusted_proxies"),
        (nginx("proxy_set_header X-Sendfile-Type X-Accel-Redirect;"), "does not follow"),
        (nginx("access_log /logs/all;"), "standard output"),
        (haproxy("global\n maxconn 5\n log /dev/log local0"), ""),
        (haproxy("option forwardfor\n bind :443 ssl crt a.pem"), ""),
        (haproxy("option forwardfor"), "trusted_proxies"),
        (haproxy(&format!("option forwardfor\n{local}")), "trusted_proxies"),
        (haproxy(&format!("{local}\n option forwardfor except 127.0.0.1")), ""),
        (from_haproxy(&format!("{local}\n option forwardfor if-none")), "trusted_proxies"),
        (haproxy("maxconn 5"), "lets them wait"),
        (haproxy("cookie SESSION prefix"), "server's prefix"),
        (haproxy("log 127.0.0.1 local1"), "standard output"),
    ] {
        let is_expected = match &import.notes[..] {
            [only] => !note.is_empty() && only.starts_with("in:5: ") && only.contains(note),
            others => note.is_empty() && others.is_empty(),
        };
        assert!(is_expected && import.findings.is_empty(), "{note}: {}", import.yaml);
    }
}

#[test]
fn an_inexact_nginx_value_gets_a_note_or_stays_with_nginx() {
    for (template, exact, inexact, note) in [
        ("return 302 /login@$is_args$args;", "", "?a=1", "with `&`"),
        ("rewrite ^(.*)$ /a?path=@ break;", "$1", "${uri}", "decoded"),
        ("rewrite ^/a/(.*) /b?@$1 break;", "name=", "", "a capture"),
        ("rewrite ^(.*)$ /a?path=$1 @;", "break", "redirect", "a capture"),
        ("rewrite ^ /a@ break;", "$uri", "$request_uri", "part of the path"),
        ("return 204; } location ~ ^/b/(.*) { return 302 /c@$1;", "/", "?name=", "a capture"),
        ("proxy_set_header A @;", "$request_uri", "$uri", "decoded"),
        ("add_header A @;", "$request_uri", "$uri", "decoded"),
    ] {
        for value in [exact, inexact] {
            let line = template.replace('@', value);
            let text = format!("location / {{ {line} proxy_pass http://a; }}");
            let (import, kept) = (from_nginx(&text), keep(&text));
            assert!(import.findings.is_empty(), "{}", import.yaml);
            assert_eq!(import.notes.concat().contains(note), value == inexact, "{line}");
            assert_eq!(kept.nginx.is_some(), value == inexact, "{line}");
            assert!(!kept.notes.concat().contains(note), "{line}");
        }
    }
}

#[test]
fn an_inexact_haproxy_value_gets_a_note_if_it_is_translated() {
    for (action, value, note) in [
        ("set-header A %[req.hdr(X-Forwarded-For)]", "{client}", "the client's address"),
        ("set-header A %[req.hdr(User-Agent)]", "{header:user-agent}", "copies all of it"),
    ] {
        let text = format!("{HAPROXY} http-request {action}");
        let import = from_haproxy(&text);
        assert!(import.findings.is_empty() && import.yaml.contains(value), "{}", import.yaml);
        assert!(import.notes.concat().contains(note), "{}", import.yaml);
        let closed = from_haproxy(&format!("{text}%[mystery]"));
        assert!(!closed.notes.concat().contains(note), "{}", closed.yaml);
    }
}

#[test]
fn a_url_within_a_query_keeps_its_own_query() {
    let nginx = complete(nginx::import, "location / { return 302 /login?next=$request_uri; }");
    assert!(nginx.contains("/login?next={uri}"), "{nginx}");
    for target in ["location /a?b=%[capture.req.uri]", "location /a?b=%[pathq]", "prefix /a?b="] {
        let import = from_haproxy(&format!("{HAPROXY} http-request redirect {target}"));
        assert!(
            import.findings.is_empty() && import.yaml.contains("/a?b={uri}"),
            "{}",
            import.yaml
        );
    }
}

#[test]
fn a_variable_reads_the_spellings_of_its_header() {
    for (line, template) in [
        ("proxy_set_header A $http_a_b_c_d_e;", "{header:a-b-c-d-e}{header:a_b_c_d_e}"),
        ("upstream app { hash $http_a_b; server a:1; }", "{header:a-b}{header:a_b}"),
    ] {
        let yaml = complete(nginx::import, &format!("underscores_in_headers on; {line} {NGINX}"));
        assert!(yaml.contains(template), "{yaml}");
    }
}

#[test]
fn the_copy_of_a_route_for_a_trusted_proxy_is_marked() {
    let rule = "set-header X-Forwarded-Proto https unless { hdr(X-Forwarded-Proto) -m found }";
    let import = from_haproxy(&format!("{HAPROXY} http-request {rule}"));
    assert!(import.notes.concat().contains("to both routes"), "{}", import.yaml);
    assert_eq!(active(&import.yaml).matches("-via-proxy").count(), 1, "{}", import.yaml);
}

#[test]
fn a_kept_location_gets_no_notes_about_its_translation() {
    let notes =
        keep("location / { sub_filter a b; proxy_pass http://unix:/a.sock; }").notes.concat();
    assert!(!notes.contains("a.sock"), "{notes}");
}

#[test]
fn features_that_need_tls_in_nginx_are_reported() {
    for line in ["error_page 497 =301 https://a;", "dav_methods PUT move;"] {
        for (option, count) in [("", 0), ("ssl", 1)] {
            let text = format!(
                "{line} server {{ listen 81 {option}; ssl_certificate a; ssl_certificate_key a; root /srv; }}"
            );
            assert_eq!(keep(&text).findings.len(), count, "{text}");
        }
    }
}

#[test]
fn backend_settings_depend_on_their_values() {
    for (line, setting, is_set) in [
        ("proxy_http_version 1.1;", "backend_protocol", false),
        ("proxy_http_version 2;", "backend_protocol: h2", true),
        ("proxy_http_version 3;", "nginx-9000", true),
        ("proxy_ssl_protocols TLSv1;", "nginx-9000", true),
        ("proxy_ssl_name b;", "server_name", false),
        ("proxy_ssl_server_name on; upstream app { server a:1; }", "server_name: app", true),
        ("upstream app { server 127.0.0.1:81; }", "nginx-9000", true),
    ] {
        let yaml = keep(&format!("{line} {}", NGINX.replace("http:", "https:"))).yaml;
        assert_eq!(active(&yaml).contains(setting), is_set, "{yaml}");
    }
}

#[test]
fn a_returned_text_has_the_type_of_its_extension() {
    for (types, location, expected) in [
        ("", "= /a.html", "text/html"),
        ("", "= /a.json", "x/default"),
        ("types { }", "= /a.html", "x/default"),
        ("include mime.types;", "/a.JSON", "x/json"),
        ("include mime.types;", "= /.json", "x/default"),
        ("include missing/mime.types;", r"~ \.json$", "application/json"),
        ("include missing/mime.types;", r"~ \.html?$", "text/html"),
    ] {
        let text = format!(
            "# configuration file /main:\nhttp {{ {types} default_type x/default;
               server {{ location {location} {{ return 200 a; }} }} }}\n\
             # configuration file /mime.types:\ntypes {{ x/json json; }}"
        );
        let yaml = from_nginx(&text).yaml;
        assert!(yaml.contains(&format!("content_type: {expected}")), "{yaml}");
    }
}

#[test]
fn an_empty_rate_limit_key_is_noted_only_if_a_route_can_test_it() {
    for (first, second, is_complete) in [
        ("$http_x_key", "$remote_addr", true),
        ("$http_x_key", "$http_x_key", true),
        ("$http_x_key", "$http_x_other", false),
        ("$http_x_forwarded_for", "$remote_addr", false),
        ("$cookie_key", "$remote_addr", false),
        ("$arg_key", "$remote_addr", false),
    ] {
        let text = format!(
            "limit_req_zone {first} zone=a:1m rate=1r/s; limit_req_zone {second} zone=b:1m rate=1r/s;
             limit_req zone=a; limit_req zone=b; {NGINX}"
        );
        let import = from_nginx(&text);
        assert_eq!(import.findings.is_empty(), is_complete, "{}", import.yaml);
        let report = if is_complete { import.notes } else { import.findings };
        assert!(report.concat().contains("empty key"), "{report:?}");
    }
}
