//! A stored configuration with a route that opens a protected path.

use super::*;

const STATED: &str = "access: { allow: [0.0.0.0/0] }";

fn config(web: u16, admin: u16, settings: &str) -> String {
    format!(
        "admin: {{ listen: '127.0.0.1:{admin}' }}
rules:
  - listen: '127.0.0.1:{web}'
    protocol: http
    routes:
      - {{ match: {{ path_prefix: /admin }}, respond: 200, access: {{ allow: [192.0.2.1] }} }}
      - {{ match: {{ path_regex: 'php$' }}, backends: ['127.0.0.2:{web}'], {settings} }}
  - {{ name: app, listen: '127.0.0.2:{web}', protocol: http, routes: [{{ respond: 200 }}] }}
"
    )
}

/// The status code of the response to a GET request. It is empty after an error.
fn get(port: u16, path: &str) -> String {
    let mut response = String::new();
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else { return response };
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let _ = write!(stream, "GET {path} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n");
    let _ = stream.read_to_string(&mut response);
    response.split(' ').nth(1).unwrap_or_default().to_owned()
}

/// Checks that the node serves all but the overlap, and recovers once `file` is fixed.
fn assert_narrowed_until_fixed(file: &Path, web: u16, admin: u16) {
    assert!(becomes_true(TIMEOUT, || get(web, "/index.php") == "200"), "the node did not start");
    for path in ["/admin/a.php", "/ADMIN/a.php", "/admin;x/a.php"] {
        assert_eq!(get(web, path), "403", "{path}");
    }
    let text = status(admin);
    assert!(text.contains("the stored configuration has unsafe settings"), "{text}");
    assert!(text.contains("lb.yaml:7:9: rules[0].routes[1].access: "), "{text}");

    fs::write(file, config(web, admin, STATED)).unwrap();
    assert!(becomes_true(TIMEOUT, || get(web, "/admin/a.php") == "200"));
    assert!(!status(admin).contains("unsafe settings"));
}

#[test]
fn last_good_copy_runs_with_the_overlap_closed() {
    let dir = tempfile::tempdir().unwrap();
    let [file, saved] = ["lb.yaml", "last-good/last-good.json"].map(|name| dir.path().join(name));
    let (web, admin) = (free_port(), free_port());
    let text = config(web, admin, "");
    fs::write(&file, &text).unwrap();
    let copy = serde_json::json!({
        "version": 1, "saved_at": "2027-01-01T00:00:00.000Z", "dir": dir.path(),
        "texts": [["", text]], "variables": {}, "files": {},
    });
    fs::create_dir(saved.parent().unwrap()).unwrap();
    fs::write(&saved, copy.to_string()).unwrap();
    let _node = start_with_last_good(&file);
    assert_narrowed_until_fixed(&file, web, admin);
}

#[test]
fn file_starts_with_the_overlap_closed_only_if_it_comes_from_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    let (web, admin) = (free_port(), free_port());
    let text = config(web, admin, "");
    fs::write(&file, &text).unwrap();
    let exit_status = Node::start(&file, 256).wait_for_exit(TIMEOUT);
    assert_eq!(exit_status.and_then(|status| status.code()), Some(1));

    fs::write(&file, tidegate_config::mark_as_restored(&text)).unwrap();
    let _node = Node::start(&file, 256);
    assert_narrowed_until_fixed(&file, web, admin);
}

#[test]
fn reload_fails_if_an_exception_would_hide_a_new_protection() {
    let dir = tempfile::tempdir().unwrap();
    let (file, web, admin) = (dir.path().join("lb.yaml"), free_port(), free_port());
    let text = config(web, admin, STATED);
    fs::write(&file, &text).unwrap();
    let _node = Node::start(&file, 1024);
    assert!(becomes_true(TIMEOUT, || reload(admin).status.success()));
    let added = "    routes:\n      - { match: { path_prefix: /.git }, respond: 403 }\n";
    fs::write(&file, text.replace("    routes:\n", added)).unwrap();
    let error = String::from_utf8(reload(admin).stderr).unwrap();
    assert!(error.contains("would lift a further protection"), "{error}");
}
