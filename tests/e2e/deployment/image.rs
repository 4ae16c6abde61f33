//! Builds the published Dockerfile unmodified. If the base image cannot be pulled, it is built
//! locally from tests/e2e/base-images.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use crate::harness::certs::Certs;
use crate::harness::{Requirement, acquire_permit, repo_root, report, run, wait_until};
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
struct ImageGuard;

impl Drop for ImageGuard {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["rm", "--force", CONTAINER]).output();
        let _ = Command::new("docker").args(["rmi", "--force", IMAGE]).output();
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
    let _guard = ImageGuard;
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
}
