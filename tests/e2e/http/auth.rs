//! Runs the manual's authentication example with an `htpasswd` file, a minimal auth service and
//! curl.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::CURL;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::{Need, free_port, run, turn, until};
use crate::pages::example_with;

const HTPASSWD: Need = Need::Tool("htpasswd", "apache2-utils");

/// An auth service that admits requests with the cookie and redirects others to a login page.
fn authority() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || judge(client));
        }
    });
    address
}

fn judge(mut client: TcpStream) {
    let lines = BufReader::new(client.try_clone().unwrap()).lines();
    let (mut good, mut uri) = (false, String::new());
    for line in lines.map_while(Result::ok) {
        good |= line == "Cookie: session=good";
        if let Some(asked) = line.strip_prefix("X-Forwarded-Uri: ") {
            uri = asked.to_owned();
        }
        if line.is_empty() {
            let answer = match good {
                true => "200 OK\r\nRemote-User: carol\r\nSet-Cookie: session=better".to_owned(),
                false => format!("302 Found\r\nLocation: https://login.example/?to={uri}"),
            };
            let _ = write!(client, "HTTP/1.1 {answer}\r\nContent-Length: 0\r\n\r\n");
            (good, uri) = (false, String::new());
        }
    }
}

struct Site {
    node: Node,
    listen: SocketAddr,
    users: tempfile::TempDir,
    _backend: Backend,
}

impl Site {
    fn start() -> Site {
        let backend = Backend::http("b");
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let listen = SocketAddr::new(ip, free_port(ip));
        let users = tempfile::tempdir().unwrap();
        let mut text = example_with(&["htpasswd", "127.0.0.1:9091"]);
        let file = users.path().join("htpasswd").display().to_string();
        for (written, ours) in [
            ("0.0.0.0:8080", listen.to_string()),
            ("127.0.0.1:8081", backend.address().to_string()),
            ("127.0.0.1:9091", authority().to_string()),
            ("./htpasswd", file),
        ] {
            assert!(text.contains(written), "{written} is not in the example");
            text = text.replace(written, &ours);
        }
        htpasswd(&users, &["-cbB", "-C", "10"], "alice", "open sesame: ä");
        let log = "access_log: { output: stdout, format: combined }\n";
        let node = Node::start(Host::here(), "n", &(text + log));
        Site { node, listen, users, _backend: backend }
    }

    fn curl(&self, path: &str, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--include", "--max-time", "20"]).args(arguments);
        run(curl.arg(format!("http://{}{path}", self.listen)), Duration::from_secs(30))
    }
}

fn htpasswd(dir: &tempfile::TempDir, options: &[&str], user: &str, password: &str) {
    let file = dir.path().join("htpasswd");
    run(Command::new("htpasswd").args(options).arg(file).args([user, password]), SOON);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn the_example_lets_in_who_has_a_password_or_whom_another_server_knows() {
    let Some(_turn) = turn(&[CURL, HTPASSWD]) else { return };
    let site = Site::start();
    let alice = "alice:open sesame: ä";

    let said = site.curl("/", &[]);
    assert!(said.starts_with("HTTP/1.1 401 "), "{said}");
    assert!(
        said.contains("WWW-Authenticate: Basic realm=\"site\", charset=\"UTF-8\"\r\n"),
        "{said}"
    );
    assert!(site.curl("/", &["--user", "alice:open sesame"]).starts_with("HTTP/1.1 401 "));
    for more in
        [&["--http1.0"][..], &["--anyauth"], &["--data", "a=b", "--header", "Expect: 100-continue"]]
    {
        let said = site.curl("/", &[&["--user", alice], more].concat());
        assert!(said.contains("HTTP/1.1 200 ") && said.contains("Reply from upstream b"), "{said}");
    }
    let logged = || site.node.log().lines().any(|line| line.contains(" - alice [")).then_some(());
    until("the user is in the log", SOON, logged);

    assert!(site.curl("/public/a", &[]).starts_with("HTTP/1.1 200 "));
    let said = site.curl("/app/a?b=c", &["--user", alice]);
    assert!(said.starts_with("HTTP/1.1 302 "), "{said}");
    assert!(said.contains("Location: https://login.example/?to=/app/a?b=c\r\n"), "{said}");
    let said = site.curl("/app/a", &["--cookie", "session=good", "--header", "Remote-User: root"]);
    assert!(said.contains("Set-Cookie: session=better\r\n"), "{said}");
    assert!(said.contains("\nremote-user: carol\n") && !said.contains("root"), "{said}");
    assert!(!site.curl("/public/a", &["--header", "Remote-User: root"]).contains("root"));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn a_file_of_users_that_changes_is_read_again_and_a_broken_one_is_not_taken() {
    let Some(_turn) = turn(&[CURL, HTPASSWD]) else { return };
    let site = Site::start();
    let status = |user: &str| site.curl("/", &["--user", user])[9..12].to_owned();
    // The default hash format of `htpasswd`, and the formats of its other options.
    for (user, options) in [("bob", "-b"), ("carol", "-b5"), ("dave", "-b2"), ("erin", "-bs")] {
        assert_eq!(status(&format!("{user}:x")), "401");
        htpasswd(&site.users, &[options], user, "x");
        until("the new user may ask", SOON, || {
            (status(&format!("{user}:x")) == "200").then_some(())
        });
    }
    let began = Instant::now();
    htpasswd(&site.users, &["-bp"], "mallory", "plain");
    until("the fault is told", SOON, || site.node.log().contains("htpasswd:6: ").then_some(()));
    assert!(began.elapsed() < SOON);
    assert_eq!((status("mallory:plain"), status("bob:x")), ("401".into(), "200".into()));
}
