//! Backends that run `tidegate backend-server` in separate processes.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::host::Host;
use super::node::DEFAULT_TIMEOUT;
use super::{binary, free_port, load, wait_until};

/// A running backend, killed on drop.
pub(crate) struct Backend {
    child: Child,
    host: Host,
    listen: SocketAddr,
    name: String,
    options: Vec<&'static str>,
}

impl Backend {
    /// Starts an HTTP backend on this host.
    pub(crate) fn http(name: &str) -> Backend {
        let ip = [127, 0, 0, 1].into();
        Backend::start(Host::local(), SocketAddr::new(ip, free_port(ip)), name, &["--http"])
    }

    /// Starts a TCP backend on this host that sends its name on one line and then echoes.
    pub(crate) fn echo(name: &str) -> Backend {
        let ip = [127, 0, 0, 1].into();
        Backend::start(Host::local(), SocketAddr::new(ip, free_port(ip)), name, &["--greet"])
    }

    /// Starts a backend of any kind on any host.
    pub(crate) fn start(
        host: Host,
        listen: SocketAddr,
        name: &str,
        options: &[&'static str],
    ) -> Backend {
        let child = spawn(&host, listen, name, options);
        let backend = Backend { child, host, listen, name: name.into(), options: options.into() };
        backend.wait_listening();
        backend
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.listen
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Kills the backend with SIGKILL.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Restarts the backend on the same address.
    pub(crate) fn restart(&mut self) {
        self.kill();
        self.child = spawn(&self.host, self.listen, &self.name, &self.options);
        self.wait_listening();
    }

    /// Waits until the backend accepts connections.
    fn wait_listening(&self) {
        let description = format!("backend {} accepts on {}", self.name, self.listen);
        self.host.run_inside(|| {
            wait_until(&description, DEFAULT_TIMEOUT, || {
                std::net::TcpStream::connect_timeout(&self.listen, Duration::from_secs(1)).ok()
            })
        });
    }

    /// Sends a request directly to the backend, bypassing any node.
    pub(crate) fn send_request(&self, path: &str) -> Result<String, String> {
        self.host.run_inside(|| load::send_request(self.listen, path))
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts a `tidegate backend-server` process in the network namespace of `host`.
fn spawn(host: &Host, listen: SocketAddr, name: &str, options: &[&'static str]) -> Child {
    host.run_inside(|| {
        Command::new(binary())
            .args(["backend-server", "--listen", &listen.to_string(), "--name", name])
            .args(options)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", binary().display()))
    })
}
