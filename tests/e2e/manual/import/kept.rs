//! `--keep-nginx`: compares a PHP site with the same site behind tidegate.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use super::{backends, check, import, traffic};
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{NGINX, Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{Requirement, acquire_permit, repo_root};

const SCRIPT: &str = "<?php /* SOURCE */ $s = $_SERVER; \
    $t = \"php $s[SCRIPT_NAME] $s[REQUEST_URI] $s[REMOTE_ADDR] $s[REQUEST_SCHEME] \" . ($s['HTTPS'] ?? ''); \
    header('Content-Length: ' . strlen($t)); echo $t;";

#[test]
#[ignore = "needs nginx and PHP"]
fn kept_site_serves_and_denies_the_same_urls() {
    let php = Requirement::Tool("php-cgi", "php-cgi");
    let Some(_permit) = acquire_permit(&[NGINX[0], NGINX[1], php]) else { return };
    let certs = Certs::generate();
    write_site(Path::new(&certs.path("www")));
    let php = Server::start("php-cgi", |port| vec!["-b".to_owned(), format!("127.0.0.1:{port}")]);
    let fixture = fs::read_to_string(repo_root().join("tests/e2e/manual/import/kept.conf"))
        .unwrap()
        .replace("@DIR/", &certs.path(""))
        .replace("@PHP", &php.address.to_string())
        .replace("@A", &backends::start()[0].1);
    for fixture in [fixture.replace(" ssl ", " "), fixture] {
        let [original, imported, kept] = [(); 3].map(|()| free_loopback_addr());
        let listening_on = |address: SocketAddr| fixture.replace("@LISTEN", &address.to_string());
        let _original = Server::nginx(original, &listening_on(original));
        let (file, port) = (certs.path("kept.conf"), kept.port().to_string());
        let output = import(
            &["nginx", "--keep-nginx", &file, "--nginx-port", &port],
            &listening_on(imported),
        );
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let _kept = Server::nginx(kept, &fs::read_to_string(file).unwrap());
        let _node =
            Node::start(Host::local(), "imported", &String::from_utf8_lossy(&output.stdout));
        let mut seen = String::new();
        for request in traffic::requests(&fixture) {
            let (expected, actual) = (request.observe(original), request.observe(imported));
            // tidegate may reject an ambiguous spelling of a URL that nginx denies.
            if !(expected.starts_with("403") && actual.starts_with("400")) {
                assert_eq!(actual, expected, "{request}");
            }
            seen += &actual;
        }
        assert!(!seen.contains("SOURCE") && !seen.contains("SECRET"), "{seen}");
        for served in ["php /index.php /pretty?q=1 127.0.0.2 http", "style", "for staff", "@A"] {
            assert!(seen.contains(served), "{served} is missing from {seen}");
        }
    }
}

#[test]
fn existing_nginx_file_is_not_replaced() {
    let directory = temp_dir();
    let file = path_string(&directory.path().join("nginx.conf"));
    fs::write(&file, "original").unwrap();
    let output = import(&["nginx", "--keep-nginx", &file], "location / { root /srv; }");
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(fs::read_to_string(file).unwrap(), "original");
}

#[test]
fn added_routes_cause_no_warnings() {
    let directory = temp_dir();
    let file = path_string(&directory.path().join("kept.conf"));
    let site = "server { root /srv; location /api/ { proxy_pass http://app; } }
        server { server_name b.test; root /srv;
            location /admin/ { allow 10.0.0.1; deny all; proxy_pass http://app; }
            location /admin/static/ { }
            location ~ ^/img/[^/]+$ { proxy_pass http://app; }
            location = /admin/health { proxy_pass http://app; } }";
    let output = import(&["nginx", "--keep-nginx", &file], site);
    let report = check(&String::from_utf8_lossy(&output.stdout));
    // The location `/api/` itself does not apply to the second host.
    assert_eq!(report.matches("warning:").count(), 1, "{report}");
}

#[test]
fn denied_hidden_files_need_an_exception_only_if_a_location_exposes_them() {
    let directory = temp_dir();
    let file = path_string(&directory.path().join("kept.conf"));
    for (location, is_exposed) in [("= /robots.txt", false), ("^~ /static/", true)] {
        let site = format!(
            r"root /srv; location {location} {{ }} location ~ /\. {{ deny all; }}
            location / {{ proxy_pass http://app; }}"
        );
        let output = import(&["nginx", "--keep-nginx", &file], &site);
        let yaml = String::from_utf8_lossy(&output.stdout);
        assert!(!check(&yaml).contains("warning:"), "{yaml}");
        assert_eq!(yaml.contains("access:"), is_exposed, "{yaml}");
    }
}

#[test]
fn a_proxied_prefix_beside_denied_top_level_names_causes_no_warning() {
    let directory = temp_dir();
    let file = path_string(&directory.path().join("kept.conf"));
    for prefix in ["/push/", "/push"] {
        let site = format!(
            r"root /srv; location ^~ /.well-known {{ try_files $uri =404; }}
            location ^~ {prefix} {{ proxy_pass http://push; }}
            location ~ ^/(?:\.|console) {{ return 404; }}
            location ~ \.php(?:$|/) {{ fastcgi_pass php:9000; }}"
        );
        let output = import(&["nginx", "--keep-nginx", &file], &site);
        let report = check(&String::from_utf8_lossy(&output.stdout));
        assert!(!report.contains("warning:"), "{report}");
    }
}

fn write_site(root: &Path) {
    for (name, content) in [
        ("index.php", SCRIPT),
        ("blog/index.php", SCRIPT),
        ("uploads/a.php", SCRIPT),
        ("a.css", "style"),
        ("staff/a.txt", "for staff"),
        (".well-known/a", "public"),
        (".env", "SECRET"),
        ("private/a.css", "SECRET"),
    ] {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}
