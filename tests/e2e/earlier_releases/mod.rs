//! Compatibility with the binary of the previous release, from the directory in `TIDEGATE_RELEASES`.
//! `.ci/run earlier_releases` builds it.

mod backend_limit;
mod cluster;
mod mixed;
mod round_trip;
mod standalone;
mod state;
mod writer;

use std::env;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use socket2::{Domain, Socket, Type};

use crate::acme::TIMEOUT;
use crate::harness::{paced, run, wait_until_with_message};
use crate::upgrade::UpgradableNode;

/// The binary of the previous release. The test must declare `Requirement::EarlierReleases`.
pub(crate) fn previous_release() -> PathBuf {
    let commit = include_str!("previous.txt").trim();
    let path = PathBuf::from(env::var_os("TIDEGATE_RELEASES").unwrap()).join(commit);
    path.canonicalize().unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Runs a command with the node's installed binary, in the node's directory.
fn cli(node: &UpgradableNode, arguments: &str) -> String {
    let mut command = Command::new(node.path("tidegate"));
    command.args(arguments.split(' ')).current_dir(node.config_path().parent().unwrap());
    command.env("TIDEGATE_ADMIN", format!("http://{}", node.admin));
    if node.path("token").exists() {
        command.env("TIDEGATE_TOKEN_FILE", "token");
    }
    node.host.run_inside(|| run(&mut command, TIMEOUT))
}

fn cli_json(node: &UpgradableNode, arguments: &str) -> Value {
    serde_json::from_str(&cli(node, &format!("{arguments} --format json"))).unwrap()
}

/// Waits until `observe` returns `expected`. On timeout, the message shows both values.
#[track_caller]
fn wait_for_value(node: &UpgradableNode, expected: &Value, observe: impl Fn() -> Value) {
    let message = || format!("{}: expected {expected:#}, found {:#}", node.name, observe());
    wait_until_with_message(TIMEOUT, paced(|| (observe() == *expected).then_some(())), message);
}

/// Sends a request from the loopback address `client` on the node's host, and returns the response.
/// The response is empty if the node accepts and then closes the connection. `headers` are complete
/// lines.
fn request(node: &UpgradableNode, client: Ipv4Addr, port: u16, headers: &str) -> String {
    let send = || -> io::Result<String> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((client, 0)).into())?;
        socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
        let (mut stream, mut response) = (TcpStream::from(socket), String::new());
        stream.set_read_timeout(Some(TIMEOUT))?;
        let head = format!("GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n{headers}\r\n");
        stream.write_all(head.as_bytes())?;
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    node.host.run_inside(send).unwrap_or_else(|error| match error.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => String::new(),
        _ => panic!("{}, port {port}: {error}", node.name),
    })
}

fn is_admitted(node: &UpgradableNode, client: Ipv4Addr, port: u16) -> bool {
    request(node, client, port, "").starts_with("HTTP/1.1 200")
}
