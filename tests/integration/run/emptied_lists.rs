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
    let cli = |command: &str| {
        let mut binary = Command::new(env!("CARGO_BIN_EXE_tidegate"));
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

    fs::write(&list, "").unwrap();
    assert!(becomes_true(TIMEOUT, || reports_list("status")));
    configure("edited");
    node.send_signal("-HUP");
    assert!(responds_with("edited"));
    assert!(reports_list("upgrade") && reports_list("status"));

    assert!(reload(admin).status.success());
    assert!(responds_with("admitted"));
    assert!(becomes_true(TIMEOUT, || !reports_list("status")));
}
