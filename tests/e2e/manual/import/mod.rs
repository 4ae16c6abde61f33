//! Runs nginx and HAProxy beside their imported configurations, and compares what clients and
//! backends see.
//!
//! In a fixture, `@LISTEN` is the proxy's address, `backends` lists the backends, and `@DIR/` has
//! certificates, a password file and an include. `traffic` describes the comments at its top.

mod backends;
mod edited;
mod kept;
mod locations;
mod traffic;

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Output};

use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{HAPROXY, NGINX, Server, free_loopback_addr, temp_dir};
use crate::harness::{acquire_permit, binary, repo_root, run, try_run};

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn imported_configurations_behave_like_nginx() {
    let Some(_permit) = acquire_permit(&NGINX) else { return };
    compare_fixtures("nginx", Server::nginx);
}

#[test]
#[ignore = "needs haproxy: run with cargo test --test e2e -- --ignored"]
fn imported_configurations_behave_like_haproxy() {
    let Some(_permit) = acquire_permit(&[HAPROXY]) else { return };
    compare_fixtures("haproxy", Server::haproxy);
}

#[test]
fn exit_status_tells_incomplete_from_invalid() {
    for (text, status) in [
        ("location / { return 204; }", 0),
        ("location / { root /srv; }", 1),
        ("include source;", 2),
    ] {
        let output = import(&["nginx"], text);
        assert_eq!(output.status.code(), Some(status));
        assert_eq!(
            (output.stderr.is_empty(), output.stdout.is_empty()),
            (status == 0, status == 2)
        );
    }
}

#[test]
fn check_warns_about_a_closed_route_until_it_is_opened() {
    let output =
        import(&["nginx"], "location / { auth_request /a; proxy_pass http://127.0.0.1:1; }");
    let closed = String::from_utf8(output.stdout).unwrap();
    let is_setting = |line: &&str| !line.contains("source") && !line.contains("respond: 503");
    let opened: Vec<_> =
        closed.lines().filter(is_setting).map(|line| line.replacen("# ", "", 1)).collect();
    for (text, is_closed) in [(opened.join("\n"), false), (closed, true)] {
        let report = check(&text);
        assert_eq!(report.contains("importer has closed"), is_closed, "{report}");
    }
}

#[test]
fn success_means_valid_apart_from_missing_files() {
    let site = "ssl_certificate /missing/a; ssl_certificate_key /missing/b; error_page 502 /a.html;
        location = /a.html { root /missing; internal; } location / { proxy_pass http://app; }";
    // Port 9900 belongs to the admin listener.
    for (port, status) in [(443, 0), (9900, 1)] {
        let output = import(&["nginx"], &format!("listen {port} ssl; {site}"));
        assert_eq!(output.status.code(), Some(status), "{output:?}");
    }
}

#[test]
fn check_warns_about_a_route_that_forwards_all_encoded_paths() {
    for (action, warns) in [("backends: ['127.0.0.1:8480']", true), ("respond: 400", false)] {
        let route = format!("{{ name: a, match: {{ path_regex: '(?i)%[0-7]' }}, {action} }}");
        let report = check(&format!(
            "rules: [{{ listen: '127.0.0.1:80', protocol: http, routes: [{route}] }}]"
        ));
        assert_eq!(report.contains("Repairing an import"), warns, "{report}");
    }
}

#[test]
fn the_redirect_to_a_protected_location_causes_no_warning() {
    let output = import(&["nginx"], "location /a/ { deny 10.0.0.1; proxy_pass http://app; }");
    let report = check(&String::from_utf8_lossy(&output.stdout));
    assert!(!report.contains("warning:"), "{report}");
}

#[test]
fn ambiguity_check_is_off_only_for_an_open_alias_of_a_protected_path() {
    let admin = "location /admin/ { deny 10.0.0.1; proxy_pass http://app; }";
    for (locations, is_off) in [
        ("location /v1/ { proxy_pass http://app/; }", true),
        ("location /v1/ { proxy_pass http://other/; }", false),
        ("location /v1/ { proxy_pass http://app/static/; }", false),
        ("location /v1/ { deny 10.0.0.1; proxy_pass http://app/; }", false),
        ("location /v1/ { proxy_pass http://app/; } location /v1/admin/ { return 403; }", false),
    ] {
        let output = import(&["nginx"], &format!("{admin} {locations}"));
        let yaml = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(yaml.contains("reject_ambiguous: false"), is_off, "{yaml}");
    }
}

#[test]
fn plaintext_mirror_of_a_tls_backend_is_stated() {
    let site = "location / { proxy_pass https://app; mirror /m; }
        location = /m { internal; proxy_pass http://copy$request_uri; }";
    let output = import(&["nginx"], site);
    let yaml = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && yaml.contains("enabled: false"), "{output:?}");
}

/// Returns the report of `tidegate check` on a valid configuration.
fn check(text: &str) -> String {
    let directory = temp_dir();
    let file = directory.path().join("lb.yaml");
    fs::write(&file, text).unwrap();
    run(Command::new(binary()).arg("check").arg(file), DEFAULT_TIMEOUT)
}

fn import(arguments: &[&str], text: &str) -> Output {
    let directory = temp_dir();
    let file = directory.path().join("source");
    fs::write(&file, text).unwrap();
    try_run(Command::new(binary()).arg("import").args(arguments).arg(file), DEFAULT_TIMEOUT)
        .unwrap()
}

fn compare_fixtures(format: &str, start: fn(SocketAddr, &str) -> Server) {
    let certs = Certs::generate();
    certs.write_bundle("server");
    fs::create_dir(certs.path("sites")).unwrap();
    fs::copy(certs.path("server.crt"), certs.path("sites/a.pem")).unwrap();
    fs::copy(certs.path("server.key"), certs.path("sites/a.pem.key")).unwrap();
    fs::write(certs.path("htpasswd"), format!("user:{}\n", bcrypt::hash("pass", 4).unwrap()))
        .unwrap();
    fs::write(certs.path("headers.conf"), "proxy_set_header X-Test-Included yes;").unwrap();
    let backends = backends::start();
    let mut differences = Vec::new();
    for entry in fs::read_dir(repo_root().join("tests/e2e/manual/import").join(format)).unwrap() {
        let entry = entry.unwrap();
        let mut fixture =
            fs::read_to_string(entry.path()).unwrap().replace("@DIR/", &certs.path(""));
        for (name, address) in &backends {
            fixture = fixture.replace(name, address);
        }
        let (original, imported) = (free_loopback_addr(), free_loopback_addr());
        let _server = start(original, &fixture.replace("@LISTEN", &original.to_string()));
        let output = import(&[format], &fixture.replace("@LISTEN", &imported.to_string()));
        assert!(output.status.success(), "{entry:?}: {}", String::from_utf8_lossy(&output.stderr));
        let _node =
            Node::start(Host::local(), "imported", &String::from_utf8_lossy(&output.stdout));
        let requests = traffic::requests(&fixture);
        let mut served = 0;
        for request in &requests {
            let (expected, actual) = (request.observe(original), request.observe(imported));
            served += usize::from(expected.starts_with("200"));
            if expected != actual {
                differences.push(format!(
                    "{:?} {request}\n  {format}: {expected:.500}\n  tidegate: {actual:.500}",
                    entry.file_name()
                ));
            }
        }
        println!("{:?}: {} requests, {served} served", entry.file_name(), requests.len());
        assert!(served > 0, "{entry:?} serves no request");
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
