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
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, free_port, run, wait_until};
use crate::pages::{example_with, substitute};

const HTPASSWD: Requirement = Requirement::Tool("htpasswd", "apache2-utils");

/// An auth service that admits requests with the cookie and redirects others to a login page.
fn start_auth_service() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || serve_auth_requests(client));
        }
    });
    address
}

/// Serves forward auth requests: 200 with the cookie `session=good`, otherwise a login redirect.
fn serve_auth_requests(mut client: TcpStream) {
    let lines = BufReader::new(client.try_clone().unwrap()).lines();
    let (mut authorized, mut uri) = (false, String::new());
    for line in lines.map_while(Result::ok) {
        authorized |= line == "Cookie: session=good";
        if let Some(forwarded_uri) = line.strip_prefix("X-Forwarded-Uri: ") {
            uri = forwarded_uri.to_owned();
        }
        if line.is_empty() {
            let response = match authorized {
                true => "200 OK\r\nRemote-User: carol\r\nSet-Cookie: session=better".to_owned(),
                false => format!("302 Found\r\nLocation: https://login.example/?to={uri}"),
            };
            let _ = write!(client, "HTTP/1.1 {response}\r\nContent-Length: 0\r\n\r\n");
            (authorized, uri) = (false, String::new());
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
    /// Starts a node that runs the manual's authentication example, with the user `alice`.
    fn start() -> Site {
        let backend = Backend::http("b");
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let listen = SocketAddr::new(ip, free_port(ip));
        let users = tempfile::tempdir().unwrap();
        let file = users.path().join("htpasswd").display().to_string();
        let replacements = [
            ("0.0.0.0:8080", listen.to_string()),
            ("127.0.0.1:8081", backend.address().to_string()),
            ("127.0.0.1:9091", start_auth_service().to_string()),
            ("./htpasswd", file),
        ];
        let text = substitute(&example_with(&["htpasswd", "127.0.0.1:9091"]), &replacements);
        // Use the minimum cost, because hashing runs at low priority and other tests can starve it.
        run_htpasswd(&users, &["-cbB", "-C", "4"], "alice", "open sesame: ä");
        let log = "access_log: { output: stdout, format: combined }\n";
        let node = Node::start(Host::local(), "n", &(text + log));
        Site { node, listen, users, _backend: backend }
    }

    fn curl(&self, path: &str, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--include", "--max-time", "20"]).args(arguments);
        run(curl.arg(format!("http://{}{path}", self.listen)), Duration::from_secs(30))
    }
}

fn run_htpasswd(dir: &tempfile::TempDir, options: &[&str], user: &str, password: &str) {
    let file = dir.path().join("htpasswd");
    run(Command::new("htpasswd").args(options).arg(file).args([user, password]), DEFAULT_TIMEOUT);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn auth_example_admits_by_password_or_forward_auth() {
    let Some(_permit) = acquire_permit(&[CURL, HTPASSWD]) else { return };
    let site = Site::start();
    let alice = "alice:open sesame: ä";

    let response = site.curl("/", &[]);
    assert!(response.starts_with("HTTP/1.1 401 "), "{response}");
    assert!(
        response.contains("WWW-Authenticate: Basic realm=\"site\", charset=\"UTF-8\"\r\n"),
        "{response}"
    );
    assert!(site.curl("/", &["--user", "alice:open sesame"]).starts_with("HTTP/1.1 401 "));
    for extra_args in
        [&["--http1.0"][..], &["--anyauth"], &["--data", "a=b", "--header", "Expect: 100-continue"]]
    {
        let response = site.curl("/", &[&["--user", alice], extra_args].concat());
        assert!(
            response.contains("HTTP/1.1 200 ") && response.contains("Reply from upstream b"),
            "{response}"
        );
    }
    let logged = || site.node.log().lines().any(|line| line.contains(" - alice [")).then_some(());
    wait_until("the user is in the log", DEFAULT_TIMEOUT, logged);

    assert!(site.curl("/public/a", &[]).starts_with("HTTP/1.1 200 "));
    let response = site.curl("/app/a?b=c", &["--user", alice]);
    assert!(response.starts_with("HTTP/1.1 302 "), "{response}");
    assert!(response.contains("Location: https://login.example/?to=/app/a?b=c\r\n"), "{response}");
    let response =
        site.curl("/app/a", &["--cookie", "session=good", "--header", "Remote-User: root"]);
    assert!(response.contains("Set-Cookie: session=better\r\n"), "{response}");
    assert!(
        response.contains("\nremote-user: carol\n") && !response.contains("root"),
        "{response}"
    );
    assert!(!site.curl("/public/a", &["--header", "Remote-User: root"]).contains("root"));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn htpasswd_file_is_reloaded_unless_invalid() {
    let Some(_permit) = acquire_permit(&[CURL, HTPASSWD]) else { return };
    let site = Site::start();
    let status = |user: &str| site.curl("/", &["--user", user])[9..12].to_owned();
    // The default hash format of `htpasswd`, and the formats of its other options.
    for (user, options) in [("bob", "-b"), ("carol", "-b5"), ("dave", "-b2"), ("erin", "-bs")] {
        assert_eq!(status(&format!("{user}:x")), "401");
        run_htpasswd(&site.users, &[options], user, "x");
        wait_until("the new user is admitted", DEFAULT_TIMEOUT, || {
            (status(&format!("{user}:x")) == "200").then_some(())
        });
    }
    let started_at = Instant::now();
    run_htpasswd(&site.users, &["-bp"], "mallory", "plain");
    wait_until("the error is logged", DEFAULT_TIMEOUT, || {
        site.node.log().contains("htpasswd:6: ").then_some(())
    });
    assert!(started_at.elapsed() < DEFAULT_TIMEOUT);
    assert_eq!((status("mallory:plain"), status("bob:x")), ("401".into(), "200".into()));
}
