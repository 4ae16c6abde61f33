//! Revocations on a node that `--last-good` has started from saved copies of its files.

use base64ct::{Base64, Encoding as _};

use super::*;

/// The response to a GET request with this `Authorization` header. It is empty after an error.
fn get(port: u16, authorization: &str) -> String {
    let mut response = String::new();
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else { return response };
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let headers = format!("Host: 127.0.0.1\r\nAuthorization: {authorization}\r\nConnection: close");
    let _ = write!(stream, "GET /metrics HTTP/1.1\r\n{headers}\r\n\r\n");
    let _ = stream.read_to_string(&mut response);
    response
}

fn log_in(port: u16, user: &str) -> String {
    let credentials = Base64::encode_string(format!("{user}:password").as_bytes());
    get(port, &format!("Basic {credentials}"))
}

fn is_admitted(port: u16, user: &str) -> bool {
    log_in(port, user).starts_with("HTTP/1.1 200")
}

#[test]
#[ignore = "waits for several file polls and restarts"]
fn revoked_users_and_tokens_stay_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let [file, users, token, page, saved] =
        ["lb.yaml", "users", "token", "busy.html", "last-good/last-good.json"]
            .map(|name| dir.path().join(name));
    let (web, admin) = (free_port(), free_port());
    let text = format!(
        "admin: {{ listen: '127.0.0.1:{admin}', token_file: ./token }}
rules:
  - listen: '127.0.0.1:{web}'
    protocol: http
    auth: {{ basic: ./users }}
    error_pages: {{ 503: busy.html }}
    routes: [{{ name: all, match: {{ path_prefix: / }}, respond: {{ status: 200 }} }}]"
    );
    let hash = bcrypt::hash("password", 4).unwrap();
    fs::write(&file, text).unwrap();
    fs::write(&users, format!("kept:{hash}\nearly:{hash}\nlate:{hash}\n")).unwrap();
    fs::write(&token, "first-token").unwrap();
    fs::write(&page, "Back soon.").unwrap();
    let start = || {
        let node = start_with_last_good(&file);
        assert!(becomes_true(TIMEOUT, || is_admitted(web, "kept") && saved.exists()));
        node
    };
    drop(start());

    fs::remove_file(&page).unwrap();
    fs::write(&users, format!("kept:{hash}\nlate:{hash}\n")).unwrap();
    let node = start();
    assert!(is_admitted(web, "late") && !is_admitted(web, "early"));

    fs::write(&users, format!("kept:{hash}\nan invalid line\n")).unwrap();
    fs::write(&token, "second-token").unwrap();
    assert!(becomes_true(TIMEOUT, || {
        let text = fs::read_to_string(&saved).unwrap();
        text.contains("second-token") && !text.contains("late:")
    }));
    assert!(!is_admitted(web, "late"));
    drop(node);

    fs::remove_file(&users).unwrap();
    fs::remove_file(&token).unwrap();
    let _node = start_with_last_good(&file);
    assert!(becomes_true(TIMEOUT, || !log_in(web, "kept").is_empty()));
    for user in ["kept", "early", "late"] {
        assert!(log_in(web, user).starts_with("HTTP/1.1 503"), "{user}");
    }
    assert!(get(admin, "Bearer first-token").starts_with("HTTP/1.1 401"));
    assert!(get(admin, "Bearer second-token").starts_with("HTTP/1.1 401"));
    let names_cause = || get(admin, "Bearer third-token").contains("cannot read a valid token");
    assert!(becomes_true(TIMEOUT, names_cause));

    fs::write(&token, "third-token").unwrap();
    assert!(becomes_true(TIMEOUT, || get(admin, "Bearer third-token").starts_with("HTTP/1.1 200")));

    // The page is still missing, but the node follows the file that has returned.
    fs::write(&users, format!("added:{hash}\n")).unwrap();
    assert!(becomes_true(TIMEOUT, || is_admitted(web, "added") && !is_admitted(web, "kept")));
}
