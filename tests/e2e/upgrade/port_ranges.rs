//! Port ranges with `keep_port`, through reloads and upgrades.
//!
//! A range cannot use port 0. Each test has its own loopback addresses, and ports between those of
//! `free_port` and the ephemeral range.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tidegate_net::raise_descriptor_limit;
use tidegate_test_support::udp::FlowClient;

use super::{TIMEOUT, UpgradableNode, wait_for_exit};
use crate::harness::server::Server;
use crate::harness::{Requirement, acquire_permit, run, wait_until};

const PROXY: Ipv4Addr = Ipv4Addr::new(127, 31, 0, 1);
const BACKEND: Ipv4Addr = Ipv4Addr::new(127, 31, 0, 2);
const FTP_URL: &str = "ftp://127.30.0.1:31999/";

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn ranges_keep_their_ports_through_reloads_and_an_upgrade() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    raise_descriptor_limit().unwrap();
    let mut node = UpgradableNode::start_with("n", &range_config(31_099), |binary| {
        let mut command = Command::new("sh");
        command.args(["-c", r#"ulimit -n 2000 && exec "$0" "$@""#]).arg(binary);
        command
    });
    let ports = [31_000, 31_001, 31_099].map(Port::open);
    let sources = ports.each_ref().map(Port::exchange);

    // A closed port fails the client, but not the backend.
    let mut client = TcpStream::connect((PROXY, 31_050)).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap_or(0), 0);
    FlowClient::new((PROXY, 31_050).into()).0.send(b"?").unwrap();
    for rule in ["rule=\"tcp\"", "rule=\"udp\""] {
        node.wait_for_metric("tidegate_connections_total", &[rule], 4.0);
        assert_eq!(node.metric("tidegate_backend_connect_failures_total", &[rule]), Some(0.0));
    }

    node.replace_config(&range_config(31_899));
    let error = node.command("reload").unwrap_err();
    assert!(error.contains("6556 file descriptors, but its limit is 2000"), "{error}");
    node.replace_config(&range_config(31_199));
    node.command("reload").unwrap();
    wait_for_exit(node.upgrade());
    Port::open(31_199).exchange();

    node.replace_config(&range_config(31_099));
    node.command("reload").unwrap();
    assert!(TcpStream::connect((PROXY, 31_199)).is_err());
    assert_eq!(ports.each_ref().map(Port::exchange), sources);
    assert!(node.api_view("rules").to_string().contains(r#"["127.31.0.1:31000-31099"]"#));
    node.wait_for_log("[127.31.0.1:31000-31099]");
}

#[test]
#[ignore = "release: needs curl and pyftpdlib"]
fn ftp_clients_list_and_upload_during_an_upgrade() {
    let Some(_permit) = acquire_permit(&[
        Requirement::Tool("curl", "curl"),
        Requirement::Tool(
            "/usr/lib/python3/dist-packages/pyftpdlib/__main__.py",
            "python3-pyftpdlib",
        ),
    ]) else {
        return;
    };
    let roots = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let _servers =
        [ftp_server("127.30.0.2", roots[0].path()), ftp_server("127.30.0.3", roots[1].path())];
    let config = "rules:
  - listen: ['127.30.0.1:31999', '127.30.0.1:30000-30999']
    backends: ['127.30.0.2:31999', '127.30.0.3:31999']
    keep_port: true
    balance: consistent_hash
";
    let node = UpgradableNode::start("n", config);
    let server_with = |name: &str| roots.iter().position(|root| root.path().join(name).exists());
    let half = vec![b'x'; 100_000];

    let mut uploads = Vec::new();
    for client in 1..=16 {
        let name = format!("upload-{client}.bin");
        let mut curl = upload_and_list(client, &name);
        curl.stdin.as_mut().unwrap().write_all(&half).unwrap();
        let (server, _) = wait_until("the upload starts", TIMEOUT, || server_with(&name));
        uploads.push((curl, name, server));
    }
    let used: BTreeSet<usize> = uploads.iter().map(|(_, _, server)| *server).collect();
    assert_eq!(used.len(), 2);

    let previous = std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| node.upgrade());
        for client in (1..=16).cycle().take_while(|_| !upgrade.is_finished()) {
            let listing =
                run(Command::new("curl").args(curl_options(client)).arg(FTP_URL), TIMEOUT);
            assert!(listing.contains(&format!("upload-{client}.bin")), "{listing}");
        }
        upgrade.join().unwrap()
    });

    // Each control connection stays in the old process, and its listing passes through the new one.
    for (mut curl, name, server) in uploads {
        curl.stdin.take().unwrap().write_all(&half).unwrap();
        let output = curl.wait_with_output().unwrap();
        let listing = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && listing.contains(&name), "{output:?}");
        assert!(
            fs::read(roots[server].path().join(&name)).unwrap() == half.repeat(2),
            "{name} differs"
        );
    }
    wait_for_exit(previous);
}

/// One port of the backend, and a UDP client of the same port on the proxy.
struct Port {
    number: u16,
    tcp: TcpListener,
    udp: UdpSocket,
    client: FlowClient,
}

impl Port {
    fn open(number: u16) -> Port {
        let tcp = TcpListener::bind((BACKEND, number)).unwrap();
        tcp.set_nonblocking(true).unwrap();
        let udp = UdpSocket::bind((BACKEND, number)).unwrap();
        udp.set_read_timeout(Some(TIMEOUT)).unwrap();
        Port { number, tcp, udp, client: FlowClient::new((PROXY, number).into()) }
    }

    /// Checks that TCP and UDP reach this port. Returns the source address of the UDP flow.
    fn exchange(&self) -> SocketAddr {
        let mut client = TcpStream::connect((PROXY, self.number)).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (mut server, _) =
            wait_until("the backend accepts", TIMEOUT, || self.tcp.accept().ok()).0;
        server.write_all(b"!").unwrap();
        client.read_exact(&mut [0]).unwrap();

        self.client.0.send(b"?").unwrap();
        let (_, source) = self.udp.recv_from(&mut [0]).unwrap();
        self.udp.send_to(b"!", source).unwrap();
        assert_eq!(self.client.0.recv(&mut [0]).unwrap(), 1);
        source
    }
}

fn range_config(last_port: u16) -> String {
    let rules = ["tcp", "udp"].map(|protocol| {
        format!(
            "  - name: {protocol}
    protocol: {protocol}
    listen: {PROXY}:31000-{last_port}
    backends: ['{BACKEND}:31000']
    keep_port: true
    idle_timeout: 10m
    health_check: {{ type: none }}
"
        )
    });
    format!("workers: 2\nrules:\n{}", rules.concat())
}

fn ftp_server(ip: &str, root: &Path) -> Server {
    let mut command = Command::new("/usr/bin/python3");
    command.args(["-m", "pyftpdlib", "--write", "--interface", ip, "--port", "31999"]);
    command
        .args(["--range", "30000-30999", "--nat-address", "127.30.0.1", "--directory"])
        .arg(root);
    Server::launch(
        command,
        SocketAddr::new(ip.parse().unwrap(), 31_999),
        tempfile::tempdir().unwrap(),
    )
}

/// Gives each client its own address. Even clients use PASV, and odd clients use EPSV.
fn curl_options(client: u8) -> Vec<String> {
    let mode = if client.is_multiple_of(2) { "--disable-epsv" } else { "--epsv" };
    let options = format!("-sS --noproxy * --max-time 120 {mode} --interface 127.30.1.{client}");
    options.split(' ').map(str::to_owned).collect()
}

/// Starts an FTP session that uploads its standard input, and then lists the directory.
fn upload_and_list(client: u8, name: &str) -> Child {
    let mut curl = Command::new("curl");
    curl.args(curl_options(client)).args(["--fail-early", "--upload-file", "-"]);
    curl.arg(format!("{FTP_URL}{name}")).arg(FTP_URL);
    curl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}
