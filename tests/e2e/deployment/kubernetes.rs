//! Simulates the pods of deploy/kubernetes: containers with the StatefulSet's arguments,
//! permissions and files, and one DNS name that resolves to all of them.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidegate_cli::setup::keys;

use crate::deployment::compose::build_image;
use crate::harness::node::{DEFAULT_TIMEOUT, http_get};
use crate::harness::server::{path_string, temp_dir};
use crate::harness::{Requirement, acquire_permit, load, repo_root, report, run, wait_until};

const NETWORK: &str = "tidegate-e2e-pods";
const BACKEND: &str = "tidegate-e2e-app";
/// The user ID of the pods in the manifest.
const USER: u32 = 65532;
const PODS: [&str; 3] = ["tidegate-0", "tidegate-1", "tidegate-2"];

/// Containers named after their pods, on a private network. All are removed on drop.
struct Pods {
    /// Holds a shared `etc` directory and one `state` directory per pod.
    directory: TempDir,
    arguments: Vec<String>,
}

impl Pods {
    /// Creates the Docker network, a backend container and the pods' shared files. Starts no pod.
    fn new() -> Pods {
        build_image();
        let pods = Pods { directory: temp_dir(), arguments: statefulset_args() };
        // Clean up after a previous run that was killed.
        pods.remove_all();
        docker(&["network", "create", "--subnet", "10.213.77.0/24", NETWORK]);
        let web = ["--network-alias", "web-headless.default.svc.cluster.local", "tidegate:local"];
        let serve = ["backend-server", "--http", "--listen", "0.0.0.0:8080", "--name", "app"];
        let run_args = ["run", "--detach", "--name", BACKEND, "--network", NETWORK];
        docker(&[&run_args[..], &web, &serve].concat());

        let etc = pods.path("etc");
        fs::create_dir(&etc).unwrap();
        fs::write(etc.join("lb.yaml"), pod_config()).unwrap();
        fs::write(etc.join("token"), "secret\n").unwrap();
        fs::write(etc.join("read-token"), "read-secret\n").unwrap();
        keys::generate(&etc.join("cluster.keys")).unwrap();
        // Match the permissions that Kubernetes sets for `fsGroup`.
        for file in fs::read_dir(&etc).unwrap().map(|file| file.unwrap().path()) {
            chown(&file, Some(0), Some(USER)).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(0o440)).unwrap();
        }
        for directory in [etc, pods.directory.path().to_owned()] {
            fs::set_permissions(directory, Permissions::from_mode(0o755)).unwrap();
        }
        pods
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a pod at 10.213.77.`last_octet`, with its previous state directory.
    fn start(&self, pod: &str, last_octet: u8) {
        let state = self.path(pod);
        fs::create_dir_all(&state).unwrap();
        chown(&state, Some(USER), Some(USER)).unwrap();
        let (etc, state) = (path_string(&self.path("etc")), path_string(&state));
        let volumes = [format!("{etc}:/etc/tidegate:ro"), format!("{state}:/var/lib/tidegate")];
        let address = format!("10.213.77.{last_octet}");
        let pod_name_env = format!("POD_NAME={pod}");
        let mut run_args =
            vec!["run", "--detach", "--name", pod, "--hostname", pod, "--ip", &address];
        run_args.extend(["--network", NETWORK, "--network-alias", "tidegate-headless"]);
        run_args.extend([
            "--read-only",
            "--cap-drop",
            "ALL",
            "--security-opt",
            "no-new-privileges",
        ]);
        run_args.extend(["--volume", &volumes[0], "--volume", &volumes[1], "--env", &pod_name_env]);
        run_args.extend(["--env", "TIDEGATE_TOKEN_FILE=/etc/tidegate/token", "tidegate:local"]);
        run_args.extend(self.arguments.iter().map(String::as_str));
        docker(&run_args);
    }

    /// Waits until every pod sees all three, at these addresses and no others.
    #[track_caller]
    fn wait_converged(&self, last_octets: [u8; 3]) -> Duration {
        let addresses = last_octets.map(|last_octet| format!("10.213.77.{last_octet}:9090"));
        let expected: BTreeMap<_, _> =
            PODS.into_iter().zip(addresses.iter().map(|a| &**a)).collect();
        let sees_all = |pod: &&str| {
            let exec_args = ["exec", pod, "/tidegate", "members", "--format", "json"];
            let output = Command::new("docker").args(exec_args).output().unwrap();
            let view: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let rows = view["members"].as_array().into_iter().flatten();
            let alive = rows.filter(|row| row["state"] == "alive");
            let alive =
                alive.map(|row| (row["name"].as_str().unwrap(), row["address"].as_str().unwrap()));
            alive.collect::<BTreeMap<_, _>>() == expected
        };
        wait_until("all pods are one cluster", 3 * DEFAULT_TIMEOUT, || {
            PODS.iter().all(sees_all).then_some(())
        })
        .1
    }

    fn remove_all(&self) {
        let rm_args = [&["rm", "--force", "--volumes", BACKEND][..], &PODS].concat();
        let _ = Command::new("docker").args(rm_args).output();
        let _ = Command::new("docker").args(["network", "rm", NETWORK]).output();
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for pod in PODS {
                let log = Command::new("docker").args(["logs", "--tail", "20", pod]).output();
                let log = log.map(|output| output.stderr).unwrap_or_default();
                println!("--- {pod}:\n{}", String::from_utf8_lossy(&log));
            }
        }
        self.remove_all();
    }
}

#[track_caller]
fn docker(arguments: &[&str]) -> String {
    run(Command::new("docker").args(arguments), Duration::from_secs(60))
}

fn manifest(file: &str) -> Value {
    let text = fs::read_to_string(repo_root().join("deploy/kubernetes").join(file)).unwrap();
    serde_yaml::from_str(&text).unwrap()
}

/// The container arguments in deploy/kubernetes/statefulset.yaml.
fn statefulset_args() -> Vec<String> {
    let stateful_set = manifest("statefulset.yaml");
    let args = stateful_set["spec"]["template"]["spec"]["containers"][0]["args"]
        .as_array()
        .unwrap()
        .iter();
    args.map(|argument| argument.as_str().unwrap().to_owned()).collect()
}

/// The pods' configuration, with a shorter drain. There is no API server, so the backend has a DNS name.
fn pod_config() -> String {
    let mut text = manifest("config.yaml")["data"]["lb.yaml"].as_str().unwrap().to_owned();
    for (original, replacement) in [
        ("drain_delay: 5s", "drain_delay: 1s"),
        ("discovery: { kubernetes: {} }", ""),
        (
            r#"{ kubernetes: "${POD_NAMESPACE:-default}/web" }"#,
            "web-headless.default.svc.cluster.local:8080",
        ),
    ] {
        assert!(text.contains(original), "{original}");
        text = text.replace(original, replacement);
    }
    text
}

#[test]
#[ignore = "release: needs docker, root and a static binary"]
fn pods_discover_each_other_by_dns_after_address_changes() {
    let Some(_permit) =
        acquire_permit(&[Requirement::Root, Requirement::Docker, Requirement::StaticBinary])
    else {
        return;
    };
    let pods = Pods::new();
    for (pod, last_octet) in PODS.into_iter().zip(10..) {
        pods.start(pod, last_octet);
    }
    let formation_time = pods.wait_converged([10, 11, 12]);
    let web = SocketAddr::from(([10, 213, 77, 10], 8080));
    wait_until("a pod serves", DEFAULT_TIMEOUT, || load::send_request(web, "/").ok());
    let admin = SocketAddr::from(([10, 213, 77, 10], 9900));
    let code = |path: &str| http_get(admin, path).map(|(code, _)| code);
    wait_until("probes from outside of the pod succeed", DEFAULT_TIMEOUT, || {
        (["/readyz", "/livez"].map(code) == [Some(200); 2]).then_some(())
    });
    assert_eq!(code("/metrics"), Some(401), "other paths require the token");

    // Restart all pods together, each at an address that the others do not know.
    docker(&[&["rm", "--force"][..], &PODS].concat());
    for (pod, last_octet) in PODS.into_iter().zip(20..) {
        pods.start(pod, last_octet);
    }
    let reformation_time = pods.wait_converged([20, 21, 22]);

    // Rolling update: replace one pod at a time, starting with the last, and discard its state.
    let mut last_octets = [20, 21, 22];
    for index in [2, 1, 0] {
        docker(&["stop", "--time", "60", PODS[index]]);
        let code = docker(&["inspect", "--format", "{{.State.ExitCode}}", PODS[index]]);
        assert_eq!(code.trim(), "0", "the pod drains within its grace period");
        docker(&["rm", PODS[index]]);
        fs::remove_dir_all(pods.path(PODS[index])).unwrap();
        last_octets[index] += 10;
        pods.start(PODS[index], last_octets[index]);
        pods.wait_converged(last_octets);
    }
    report(&format!(
        "pods: one cluster {formation_time:.1?} after their start, and {reformation_time:.1?} after all moved"
    ));
}
