//! Third-party servers in separate processes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{fs, thread};

use tempfile::TempDir;

use super::node::DEFAULT_TIMEOUT;
use super::{Requirement, free_port, wait_until};

/// nginx and its module for `stream` blocks.
pub(crate) const NGINX: [Requirement; 2] = [
    Requirement::Tool("nginx", "nginx-light"),
    Requirement::Tool(STREAM_MODULE, "libnginx-mod-stream"),
];
pub(crate) const HAPROXY: Requirement = Requirement::Tool("haproxy", "haproxy");

const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";

/// A third-party server, killed on drop. Its output is printed if the test fails.
pub(crate) struct Server {
    child: Child,
    pub(crate) address: SocketAddr,
    directory: TempDir,
}

impl Server {
    /// Starts a program that listens on loopback. `arguments` receives the port.
    pub(crate) fn start(program: &str, arguments: impl FnOnce(&str) -> Vec<String>) -> Server {
        let address = free_loopback_addr();
        let arguments = arguments(&address.port().to_string());
        Server::spawn(program, address, temp_dir(), &arguments)
    }

    /// Starts nginx with these `http` or `stream` blocks. One server must listen on `address`.
    pub(crate) fn nginx(address: SocketAddr, blocks: &str) -> Server {
        let directory = temp_dir();
        let path_of = |name: &str| path_in(&directory, name);
        let (pid, log, temp_path) = (path_of("pid"), path_of("log"), path_of("temporary"));
        let paths: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {temp_path};\n"))
            .concat();
        let blocks = blocks.replace("http {", &format!("http {{\naccess_log off;\n{paths}"));
        // Run a single process, because killing a master would leave its workers running.
        let text = format!(
            "load_module {STREAM_MODULE};\ndaemon off;\nmaster_process off;\npid {pid};\n\
             error_log {log};\nevents {{}}\n{blocks}\n"
        );
        let config = path_of("nginx.conf");
        fs::write(&config, text).unwrap();
        let arguments = ["-e", &log, "-c", &config].map(str::to_owned);
        Server::spawn("nginx", address, directory, &arguments)
    }

    /// Starts HAProxy with these sections. One section must listen on `address`.
    pub(crate) fn haproxy(address: SocketAddr, sections: &str) -> Server {
        let directory = temp_dir();
        let text = format!(
            "global\n  maxconn 200\n  nbthread 1\ndefaults\n  timeout connect 5s\n  \
             timeout client 20s\n  timeout server 20s\n{sections}\n"
        );
        let config = path_in(&directory, "haproxy.cfg");
        fs::write(&config, text).unwrap();
        let arguments = ["-db", "-f", &config].map(str::to_owned);
        Server::spawn("haproxy", address, directory, &arguments)
    }

    fn spawn(
        program: &str,
        address: SocketAddr,
        directory: TempDir,
        arguments: &[String],
    ) -> Server {
        let mut command = Command::new(program);
        command.args(arguments);
        Server::launch(command, address, directory)
    }

    /// Starts any command that listens on `address`, with its own directory.
    pub(crate) fn launch(command: Command, address: SocketAddr, directory: TempDir) -> Server {
        Server::launch_until(command, address, directory, || TcpStream::connect(address).is_ok())
    }

    /// Like [`Server::launch`], for a UDP server on 127.0.0.1.
    pub(crate) fn launch_udp(command: Command, address: SocketAddr, directory: TempDir) -> Server {
        let entry = format!(": {:08X}:{:04X} ", u32::from_ne_bytes([127, 0, 0, 1]), address.port());
        let is_bound = || fs::read_to_string("/proc/thread-self/net/udp").unwrap().contains(&entry);
        Server::launch_until(command, address, directory, is_bound)
    }

    /// Like [`Server::launch`], with another test for readiness.
    pub(crate) fn launch_until(
        mut command: Command,
        address: SocketAddr,
        directory: TempDir,
        is_ready: impl Fn() -> bool,
    ) -> Server {
        let program = command.get_program().to_string_lossy().into_owned();
        let output_file = fs::File::create(directory.path().join("said")).unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(output_file.try_clone().unwrap())
            .stderr(output_file)
            .spawn()
            .unwrap_or_else(|error| panic!("{program}: {error}"));
        let mut server = Server { child, address, directory };
        wait_until(&program, DEFAULT_TIMEOUT, || {
            let exit_status = server.child.try_wait().unwrap();
            assert!(exit_status.is_none(), "{program} exited: {}", server.output());
            is_ready().then_some(())
        });
        server
    }

    /// The process ID.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The server's output so far.
    pub(crate) fn output(&self) -> String {
        let read = |name: &str| fs::read_to_string(self.directory.path().join(name));
        ["said", "log"].map(|name| read(name).unwrap_or_default()).concat()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            println!("--- output of the server on {}:\n{}", self.address, self.output());
        }
    }
}

pub(crate) fn temp_dir() -> TempDir {
    tempfile::Builder::new().prefix("tidegate-e2e-").tempdir().unwrap()
}

fn path_in(directory: &TempDir, name: &str) -> String {
    path_string(&directory.path().join(name))
}

/// Formats a path for arguments and configuration files.
pub(crate) fn path_string(path: &Path) -> String {
    path.to_str().expect("a UTF-8 path").to_owned()
}

/// A free loopback address.
pub(crate) fn free_loopback_addr() -> SocketAddr {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    SocketAddr::new(ip, free_port(ip))
}
