//! Builds the published Dockerfile unmodified. If the base image cannot be pulled, it is built
//! locally from tests/e2e/base-images.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;
use std::time::Duration;

use super::state::{assert_state_survives, readme_example};
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::{
    Requirement, acquire_permit, repo_root, report, run, static_binary, wait_until,
};
use crate::protocols::http3::{NGTCP2, download};

const IMAGE: &str = "tidegate:e2e-multistage";
const CONTAINER: &str = "tidegate-e2e-multistage";
const HTTP3_RULE: &str = "
  - name: http3
    listen: '0.0.0.0:8443'
    protocol: http
    tls: { cert: server.crt, key: server.key, handshake_timeout: 60s }
    http3: true
    routes: [{ respond: { status: 200, body: hello } }]
";

/// Removes the container and image on drop. The layers stay in the build cache.
struct ImageGuard {
    image: &'static str,
    container: &'static str,
}

impl Drop for ImageGuard {
    fn drop(&mut self) {
        let _ =
            Command::new("docker").args(["rm", "--force", "--volumes", self.container]).output();
        let _ = Command::new("docker").args(["rmi", "--force", self.image]).output();
    }
}

#[track_caller]
fn docker(arguments: &[&str], timeout_secs: u64) -> String {
    run(Command::new("docker").args(arguments), Duration::from_secs(timeout_secs))
}

#[test]
#[ignore = "release: needs docker, root, debootstrap, ngtcp2 and the registry; takes minutes"]
fn dockerfile_builds_small_healthy_non_root_image() {
    let requirements = [
        Requirement::Root,
        Requirement::Docker,
        Requirement::Tool("debootstrap", "debootstrap"),
        NGTCP2,
    ];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let _guard = ImageGuard { image: IMAGE, container: CONTAINER };
    let base_images_script = repo_root().join("tests/e2e/base-images");
    run(&mut Command::new(&base_images_script), Duration::from_secs(300));
    let start = std::time::Instant::now();
    let profile = std::env::var("BUILD_PROFILE").unwrap_or_else(|_| "ci".into());
    run(
        Command::new("docker")
            .args(["build", "--build-arg", &format!("BUILD_PROFILE={profile}")])
            .args(["--file", "deploy/Dockerfile", "--tag", IMAGE, "."])
            .current_dir(repo_root()),
        Duration::from_secs(1500),
    );
    let size: u64 =
        docker(&["image", "inspect", "--format", "{{.Size}}", IMAGE], 20).trim().parse().unwrap();
    // Registries store and transfer compressed layers, so measure the compressed size.
    let size_command = format!("docker save {IMAGE} | gzip | wc --bytes");
    let size_output = run(Command::new("sh").args(["-c", &size_command]), Duration::from_secs(300));
    let compressed_size: u64 = size_output.trim().parse().unwrap();
    let [on_disk, to_pull] = [size, compressed_size].map(|bytes| bytes as f64 / 1e6);
    let took = start.elapsed();
    report(&format!(
        "image ({profile}): {to_pull:.1} MB to pull, {on_disk:.1} MB on disk, built in {took:.0?}"
    ));
    // Only the `dist` profile is shipped. Other profiles give a much larger binary.
    assert!(profile != "dist" || compressed_size < 24_000_000, "{compressed_size} bytes");
    let user = docker(&["image", "inspect", "--format", "{{.Config.User}}", IMAGE], 20);
    assert_eq!(user.trim(), "65532:65532");
    let title = "{{index .Config.Labels \"org.opencontainers.image.title\"}}";
    assert_eq!(docker(&["image", "inspect", "--format", title, IMAGE], 20).trim(), "tidegate");
    assert!(docker(&["run", "--rm", IMAGE, "--version"], 30).starts_with("tidegate "));

    // The image must trust public CAs for backends. Without any CA, the node logs a warning.
    let dir = tempfile::tempdir().unwrap();
    let rule = "{ name: out, listen: 8080, backends: [\"app.example:443\"], backend_tls: {} }";
    std::fs::write(dir.path().join("lb.yaml"), format!("rules: [{rule}]\n")).unwrap();
    std::fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    let volume = format!("{}:/etc/tidegate:ro", dir.path().display());
    let run_args = ["run", "--rm", "--volume", &volume, IMAGE];
    let output =
        docker(&[&run_args[..], &["check", "--config", "/etc/tidegate/lb.yaml"]].concat(), 30);
    assert!(output.contains("0 warnings"), "{output}");

    let certs = Certs::generate();
    for name in ["server.crt", "server.key"] {
        let copy = dir.path().join(name);
        std::fs::copy(certs.path(name), &copy).unwrap();
        std::fs::set_permissions(copy, Permissions::from_mode(0o644)).unwrap();
    }
    let sample = std::fs::read_to_string(repo_root().join("cluster-configs/single.yaml")).unwrap();
    std::fs::write(dir.path().join("lb.yaml"), format!("{sample}{HTTP3_RULE}")).unwrap();
    let detach_args = ["run", "--detach", "--read-only", "--name", CONTAINER, "--volume", &volume];
    docker(&[&detach_args[..], &["--publish", "127.0.0.1::8443/udp", IMAGE]].concat(), 30);
    // The node becomes ready even without backends.
    wait_until("Docker reports the container healthy", Duration::from_secs(120), || {
        let state = docker(&["inspect", "--format", "{{.State.Health.Status}}", CONTAINER], 20);
        (state.trim() == "healthy").then_some(())
    });
    let published = docker(&["port", CONTAINER, "8443/udp"], 20).trim().parse().unwrap();
    assert_eq!(download(published, "page", ""), b"hello");
    docker(&["stop", "--time", "20", CONTAINER], 40);
    let code = docker(&["inspect", "--format", "{{.State.ExitCode}}", CONTAINER], 20);
    assert_eq!(code.trim(), "0", "docker stop drains");
    docker(&["rm", "--volumes", CONTAINER], 20);
    check_readme_example(IMAGE, CONTAINER);
}

#[test]
#[ignore = "release: needs docker, root and a static binary"]
fn local_image_keeps_a_quota_and_a_ban() {
    let requirements = [Requirement::Root, Requirement::Docker, Requirement::StaticBinary];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (image, container) = ("tidegate:e2e-state", "tidegate-e2e-state");
    let _guard = ImageGuard { image, container };
    let context = tempfile::tempdir().unwrap();
    std::fs::copy(static_binary(), context.path().join("tidegate")).unwrap();
    let file = repo_root().join("deploy/Dockerfile.local");
    let [file, context] = [&*file, context.path()].map(|path| path.to_str().unwrap());
    docker(&["build", "--file", file, "--tag", image, context], 300);
    check_readme_example(image, container);
}

/// A read-only container without a named volume keeps its state through a restart.
fn check_readme_example(image: &str, container: &str) {
    let (dir, listen) = (tempfile::tempdir().unwrap(), ([127, 0, 0, 1], 8080).into());
    std::fs::write(dir.path().join("lb.yaml"), readme_example(listen, &[])).unwrap();
    chown(dir.path(), Some(65532), None).unwrap();
    let volume = format!("{}:/etc/tidegate", dir.path().display());
    let generate = ["keys", "generate", "--file", "/etc/tidegate/cluster.keys"];
    docker(&[&["run", "--rm", "--volume", &volume, image][..], &generate].concat(), 30);
    let options = ["--read-only", "--network", "none", "--volume", &format!("{volume}:ro")];
    docker(&[&["run", "--detach", "--name", container][..], &options, &[image]].concat(), 30);

    let inspect =
        |format| docker(&["inspect", "--format", format, container], 20).trim().to_owned();
    let wait_ready = || {
        wait_until("Docker reports the container healthy", Duration::from_secs(120), || {
            (inspect("{{.State.Health.Status}}") == "healthy").then_some(())
        });
    };
    // Each start creates another network namespace.
    let host = || Host::from_netns(format!("/proc/{}/ns/net", inspect("{{.State.Pid}}")));
    let cli = |line: &str| {
        docker(&[vec!["exec", container, "/tidegate"], line.split(' ').collect()].concat(), 30)
    };
    wait_ready();
    assert_state_survives((host, listen), cli, || {
        docker(&["restart", container], 60);
        wait_ready();
    });
}
