//! A DNS server for tests that run in their own network namespace.

use std::process::Command;

use super::server::{Server, temp_dir};

/// Starts dnsmasq on 127.0.0.1:53, with the records in `options`. It responds with NXDOMAIN for all
/// other names in `domain`, which is `#` for every domain.
pub(crate) fn start_name_server(domain: &str, options: &[&str]) -> Server {
    let mut command = Command::new("dnsmasq");
    command.args(["--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--user=root"]);
    command.args(["--no-resolv", "--no-hosts", "--log-facility=-"]);
    command.args(["--listen-address=127.0.0.1", "--bind-interfaces"]);
    command.arg(format!("--local=/{domain}/")).args(options);
    Server::launch(command, ([127, 0, 0, 1], 53).into(), temp_dir())
}
