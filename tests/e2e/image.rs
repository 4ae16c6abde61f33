//! Builds the published Dockerfile unmodified. If the base image cannot be pulled, it is built
//! locally from tests/e2e/base-images.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use crate::harness::{Need, report, repository, run, turn, until};

const IMAGE: &str = "tidegate:e2e-multistage";
const CONTAINER: &str = "tidegate-e2e-multistage";

/// Removes the container and image on drop. The layers stay in the build cache.
struct Built;

impl Drop for Built {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["rm", "--force", CONTAINER]).output();
        let _ = Command::new("docker").args(["rmi", "--force", IMAGE]).output();
    }
}

#[track_caller]
fn docker(arguments: &[&str], limit: u64) -> String {
    run(Command::new("docker").args(arguments), Duration::from_secs(limit))
}

#[test]
#[ignore = "needs docker, root, debootstrap and the registry; takes minutes: run with cargo test --test e2e -- --ignored"]
fn the_dockerfile_gives_a_small_image_that_runs_as_nobody_and_is_healthy() {
    let needs = [Need::Root, Need::Docker, Need::Tool("debootstrap", "debootstrap")];
    let Some(_turn) = turn(&needs) else { return };
    let _built = Built;
    let bases = repository().join("tests/e2e/base-images");
    run(&mut Command::new(&bases), Duration::from_secs(300));
    let start = std::time::Instant::now();
    let profile = std::env::var("BUILD_PROFILE").unwrap_or_else(|_| "dist".into());
    run(
        Command::new("docker")
            .args(["build", "--build-arg", &format!("BUILD_PROFILE={profile}")])
            .args(["--file", "deploy/Dockerfile", "--tag", IMAGE, "."])
            .current_dir(repository()),
        Duration::from_secs(1500),
    );
    let size: u64 =
        docker(&["image", "inspect", "--format", "{{.Size}}", IMAGE], 20).trim().parse().unwrap();
    // Registries store and transfer compressed layers, so measure the compressed size.
    let packed = format!("docker save {IMAGE} | gzip | wc --bytes");
    let packed = run(Command::new("sh").args(["-c", &packed]), Duration::from_secs(60));
    let packed: u64 = packed.trim().parse().unwrap();
    let [on_disk, to_pull] = [size, packed].map(|bytes| bytes as f64 / 1e6);
    let took = start.elapsed();
    report(&format!(
        "image ({profile}): {to_pull:.1} MB to pull, {on_disk:.1} MB on disk, built in {took:.0?}"
    ));
    // The `ci` profile is not optimized, and its binary is much larger.
    assert!(profile == "ci" || packed < 15_000_000, "{packed} bytes");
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
    let run = ["run", "--rm", "--volume", &volume, IMAGE];
    let said = docker(&[&run[..], &["check", "--config", "/etc/tidegate/lb.yaml"]].concat(), 30);
    assert!(said.contains("0 warnings"), "{said}");

    // The node becomes ready even without published ports or backends.
    let configs = format!("{}:/etc/tidegate:ro", repository().join("cluster-configs").display());
    let config = "/etc/tidegate/single.yaml";
    let begin =
        ["run", "--detach", "--read-only", "--name", CONTAINER, "--volume", &configs, IMAGE];
    docker(&[&begin[..], &["run", "--config", config]].concat(), 30);
    until("docker calls it healthy", Duration::from_secs(30), || {
        let state = docker(&["inspect", "--format", "{{.State.Health.Status}}", CONTAINER], 20);
        (state.trim() == "healthy").then_some(())
    });
    docker(&["stop", "--time", "20", CONTAINER], 40);
    let code = docker(&["inspect", "--format", "{{.State.ExitCode}}", CONTAINER], 20);
    assert_eq!(code.trim(), "0", "docker stop drains");
}
