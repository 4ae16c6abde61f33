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
fn exception_hides_no_new_protection_in_a_reload_an_upgrade_or_a_restart() {
    const ERROR: &str = "would lift a further protection";
    let dir = tempfile::tempdir().unwrap();
    let (file, web, admin) = (dir.path().join("lb.yaml"), free_port(), free_port());
    let text = format!("state_dir: state\n{}", config(web, admin, STATED));
    let added = "    routes:\n      - { match: { path_prefix: /.git }, respond: 403 }\n";
    let edited = text.replace("    routes:\n", added);
    let errors_of = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.args(arguments).env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    let [summary, last_good] =
        ["state/last-rules.json", "last-good/last-good.json"].map(|name| dir.path().join(name));
    fs::write(&file, &text).unwrap();
    let node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || reload(admin).status.success()));
    fs::write(&file, &edited).unwrap();
    let error = errors_of(&["reload"]);
    assert!(error.contains(ERROR), "{error}");
    assert!(becomes_true(TIMEOUT, || summary.exists() && last_good.exists()));
    let error = errors_of(&["upgrade"]);
    assert!(error.contains(ERROR), "{error}");
    drop(node);

    let check =
        Command::new(env!("CARGO_BIN_EXE_tidegate")).arg("check").arg(&file).output().unwrap();
    assert!(!check.status.success() && String::from_utf8_lossy(&check.stdout).contains(ERROR));
    let exit_status = Node::start(&file, 1024).wait_for_exit(TIMEOUT);
    assert_eq!(exit_status.and_then(|status| status.code()), Some(1));
    let node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || status(admin).contains(ERROR)));
    assert!(becomes_true(TIMEOUT, || get(web, "/index.php") == "200"));
    drop(node);

    // Version 0.8.0 accepts the edit, and updates only the last good copy.
    let mut copy: serde_json::Value =
        serde_json::from_slice(&fs::read(&last_good).unwrap()).unwrap();
    copy["texts"][0][1] = edited.into();
    fs::write(&last_good, copy.to_string()).unwrap();
    let _node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || get(web, "/.git/config") == "403"));
}
