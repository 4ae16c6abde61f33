//! A deny list that a failed download has emptied.

use super::*;

#[test]
fn emptied_list_is_loaded_only_by_the_reload_command() {
    let dir = tempfile::tempdir().unwrap();
    let [file, list] = ["lb.yaml", "deny.txt"].map(|name| dir.path().join(name));
    let (web, admin) = (free_port(), free_port());
    let configure = |body: &str| {
        let text = format!(
            "admin: {{ listen: '127.0.0.1:{admin}' }}
state_dir: state
networks: {{ blocked: {{ file: deny.txt }} }}
rules:
  - listen: '127.0.0.1:{web}'
    protocol: http
    routes:
      - {{ match: {{ client: blocked }}, respond: {{ status: 403, body: {body} }} }}
      - {{ respond: {{ status: 200, body: admitted }} }}"
        );
        fs::write(&file, text).unwrap();
    };
    let responds_with =
        |body: &str| becomes_true(TIMEOUT, || fetch_last_line(&format!("127.0.0.1:{web}")) == body);
    // Commands have the environment of the packaged unit.
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/system/tidegate.service");
    let unit = fs::read_to_string(unit).unwrap();
    let variables =
        unit.lines().filter_map(|line| line.strip_prefix("Environment=")?.split_once('='));
    let cli = |command: &str| {
        let mut binary = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        binary.envs(variables.clone()).env_remove("TIDEGATE_ADMIN_FILE");
        binary.arg(command).env("TIDEGATE_ADMIN", format!("127.0.0.1:{admin}"));
        let output = binary.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let reports_list = |command: &str| cli(command).contains("deny.txt was emptied in place");
    fs::write(&list, "127.0.0.1\n").unwrap();
    configure("denied");
    let node = Node::start(&file, 1024);
    assert!(becomes_true(TIMEOUT, || TcpStream::connect(("127.0.0.1", web)).is_ok()));
    assert!(responds_with("denied"));
    let saved = dir.path().join("state/lists.json");
    assert!(becomes_true(TIMEOUT, || saved.exists()));

    fs::write(&list, "").unwrap();
    assert!(becomes_true(TIMEOUT, || reports_list("status")));
    configure("edited");
    node.send_signal("-HUP");
    assert!(responds_with("edited"));
    assert!(reports_list("upgrade") && reports_list("status"));

    fs::write(&file, "rules: [").unwrap();
    assert!(cli("reload").contains("the configuration was rejected"));
    configure("hook");
    assert!(!cli("reload").contains("rejected"));
    assert!(responds_with("hook"));

    drop(node);
    let node = Node::start(&file, 1024);
    assert!(becomes_true(TIMEOUT, || reports_list("status") && is_listening(web)));
    assert!(responds_with("hook"));
    configure("restarted");
    assert!(responds_with("restarted"));

    assert!(reload(admin).status.success());
    assert!(responds_with("admitted"));
    assert!(becomes_true(TIMEOUT, || !reports_list("status") && !saved.exists()));
    drop(node);
}
