//! Follows docs/deploying-applications.md, as a CI job on another host than the node.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::{Load, send_request};
use crate::harness::namespace::Namespace;
use crate::harness::node::{DEFAULT_TIMEOUT, http_get};
use crate::harness::server::{Server, path_string, temp_dir};
use crate::harness::{
    Requirement, acquire_permit, binary, paced, repo_root, try_run, wait_until,
    wait_until_with_message,
};
use crate::pages::fenced_blocks;

const REQUIREMENTS: [Requirement; 5] = [
    Requirement::Root,
    Requirement::Tool("ip", "iproute2"),
    Requirement::Tool("curl", "curl"),
    Requirement::Tool("jq", "jq"),
    Requirement::Tool("prometheus", "prometheus"),
];
/// The reader's commands record their calls. A canary step sends requests instead of sleeping.
const COMMANDS: [(&str, &str); 3] = [
    ("start", "echo start $@ >> calls"),
    ("stop", "echo stop $@ >> calls"),
    ("sleep", "curl -s \"127.0.0.1:8080$(cat path)?[1-400]\" > /dev/null"),
];

#[test]
#[ignore = "needs root, curl, jq and prometheus"]
fn scripts_deploy_over_tls_while_prometheus_keeps_scraping() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (namespace, home) = (Namespace::new(), temp_dir());
    let (host, dir) = (namespace.host(), home.path().to_owned());
    for address in ["10.0.0.1", "10.0.1.1", "10.0.1.2"] {
        namespace.ip(&format!("address add {address}/32 dev lo"));
    }
    let _backends = [("blue", 8081), ("green", 8082)].map(|(name, port)| {
        [1, 2]
            .map(|n| Backend::start(host.clone(), ([10, 0, 1, n], port).into(), name, &["--http"]))
    });
    write_files(&dir);
    let (admin, web) = (loopback(9900), loopback(8080));
    let mut command = Command::new(binary());
    command.args(["run", "lb.yaml"]).current_dir(&dir);
    let _node = host.run_inside(|| Server::launch(command, admin, home));
    let _prometheus = host.run_inside(|| start_prometheus(&dir));
    wait_until("the node is ready", DEFAULT_TIMEOUT, || {
        host.run_inside(|| http_get(admin, "/readyz")).filter(|(status, _)| *status == 200)
    });
    shell(&host, &dir, &block("sh", 0)).unwrap();
    let job = |commands: &str| shell(&host, &dir, &format!("{}\n{commands}", block("sh", 1)));
    let serving = || Vec::from_iter((0..5).map(|_| host.run_inside(|| send_request(web, "/"))));
    let only = |group: &str| vec![Ok(group.to_owned()); 5];
    assert!(job("tidegate config show").unwrap_err().contains("requires the role `admin`"));

    let started = Instant::now();
    let load = Load::start(&[(host.clone(), web)], 1, Duration::from_millis(20));
    job("./blue-green.sh v2").unwrap();
    assert_eq!(serving(), only("green"));
    let output = job("./canary.sh v3").unwrap();
    assert!(output.contains("50%: 0 of "), "{output}");
    assert_eq!(serving(), only("blue"));

    // `/fail` toggles the result of a backend's health check.
    let toggle_green = "curl -s 10.0.1.1:8082/fail 10.0.1.2:8082/fail";
    job(toggle_green).unwrap();
    job("sed 's/--timeout 5m/--timeout 1s/' blue-green.sh > hasty.sh; bash hasty.sh v4")
        .unwrap_err();
    assert_eq!(serving(), only("blue"));
    load.stop().assert_no_failures(started, 1);

    job(toggle_green).unwrap();
    let output = job("echo /status/500 > path; ./canary.sh v5").unwrap_err();
    assert!(output.contains("10%: ") && !output.contains("25%: "), "{output}");
    assert_eq!(
        job("tidegate split shop --json | jq -c '[.groups[].weight]'").unwrap(),
        "[100,0]\n"
    );
    let calls = "start green v2,stop blue,start blue v3,stop green,start green v4,start green v5,";
    assert_eq!(fs::read_to_string(dir.join("calls")).unwrap().replace('\n', ","), calls);

    let targets = || host.run_inside(|| http_get(loopback(9091), "/api/v1/targets"));
    let is_up = || targets()?.1.find(r#""health":"up""#);
    wait_until_with_message(DEFAULT_TIMEOUT, paced(is_up), || format!("{:?}", targets()));
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn block(language: &str, index: usize) -> String {
    let page = repo_root().join("docs/deploying-applications.md");
    fenced_blocks(&page, language).remove(index).2.replace("lb1.example.com", "10.0.0.1")
}

/// Writes the files of both the node and the job.
fn write_files(dir: &Path) {
    let write = |name: &str, text: &str| {
        fs::write(dir.join(name), text).unwrap();
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o700)).unwrap();
    };
    let certificate = rcgen::generate_simple_self_signed(["10.0.0.1".to_owned()]).unwrap();
    fs::create_dir(dir.join("certs")).unwrap();
    write("certs/site.key", &certificate.signing_key.serialize_pem());
    write("certs/site.crt", &certificate.cert.pem());
    write("ca.crt", &certificate.cert.pem());
    write("token", "admin-secret");
    write("read-token", "read-secret");
    write("lb.yaml", &format!("state_dir: state\n{}\n{}", block("yaml", 0), block("yaml", 1)));
    write("blue-green.sh", &block("sh", 2));
    write("canary.sh", &block("sh", 3));
    write("path", "/");
    for (name, body) in COMMANDS {
        write(name, &format!("#!/bin/sh\n{body}\n"));
    }
    symlink(binary(), dir.join("tidegate")).unwrap();
}

/// Starts Prometheus with the shipped configuration, and the read-only token in `dir`.
fn start_prometheus(dir: &Path) -> Server {
    let (home, shipped) = (temp_dir(), repo_root().join("deploy/prometheus"));
    let config = fs::read_to_string(shipped.join("prometheus.yaml")).unwrap();
    let token = path_string(&dir.join("read-token"));
    let config = config.replace("/etc/prometheus/tidegate.token", &token);
    let config = config.replace("scrape_interval: 15s", "scrape_interval: 2s");
    fs::write(home.path().join("prometheus.yml"), config).unwrap();
    fs::copy(shipped.join("rules.yaml"), home.path().join("rules.yaml")).unwrap();
    let mut command = Command::new("prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
    command.arg("--web.listen-address=127.0.0.1:9091").current_dir(home.path());
    Server::launch(command, loopback(9091), home)
}

/// Runs `commands` in `dir`, and returns their output as a success or a failure.
fn shell(host: &Host, dir: &Path, commands: &str) -> Result<String, String> {
    let mut shell = Command::new("bash");
    shell.args(["-ec", commands]).current_dir(dir);
    shell.env("PATH", format!("{}:{}", dir.display(), std::env::var("PATH").unwrap()));
    let output = host.run_inside(|| try_run(&mut shell, 4 * DEFAULT_TIMEOUT)).expect("timed out");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}
