//! The replies of Redis, MySQL and Patroni to health checks with a `role`.

use tidegate_base::health::{
    CheckKind, Finding, Password, RoleReport, Step, read_patroni_status, role_dialogue,
};

/// A check passes exactly if it has found a role, except that MySQL may first demand TLS.
pub fn fuzz(bytes: &[u8]) {
    run(&CheckKind::Redis { user: None, password: None }, bytes);
    run(&CheckKind::Mysql { user: "check".to_owned() }, bytes);
    if let Ok((RoleReport::Serving(role), _)) = read_patroni_status(503, bytes) {
        assert!(!role.holds_lock());
    }
}

/// The replies of a primary in each protocol.
pub fn seeds() -> Vec<Vec<u8>> {
    let payloads = b"\x0a8\0|\xfecaching_sha2_password\0n|\x01\x03|\0|\0|\x02|\xfe|\x01a\x014|\xfe|\x01|\xfe|\x010|\xfe";
    let mut mysql = Vec::new();
    for payload in payloads.split(|byte| *byte == b'|') {
        mysql.extend([payload.len() as u8, 0, 0, 0]);
        mysql.extend_from_slice(payload);
    }
    let redis = b"+PONG\r\n$32\r\nrole:master\r\nslave0:state=online\r\n";
    let patroni = br#"{"state":"running","role":"primary","tags":{"noloadbalance":true}}"#;
    vec![mysql, redis.to_vec(), patroni.to_vec()]
}

fn run(kind: &CheckKind, mut bytes: &[u8]) {
    let mut dialogue = role_dialogue(kind, Some(&Password::new("secret"))).unwrap();
    let finding = loop {
        match dialogue.read(bytes) {
            Step::Continue { used: 0, .. } => return,
            Step::Continue { used, .. } => bytes = &bytes[used..],
            Step::End { finding, .. } => break finding,
        }
    };
    let has_passed = matches!(finding, Finding::Up(text) if !text.starts_with("requires TLS"));
    assert_eq!(
        has_passed,
        dialogue.role_report().is_some_and(|report| report != RoleReport::Stopped)
    );
}
