//! Real applications and their clients behind one rule with TLS, authentication, rate limits,
//! compression and the cache (`lb.yaml`). A defense that rejects or alters ordinary traffic fails here.
//!
//! | Application | Client |
//! | --- | --- |
//! | MinIO | boto3 |
//! | git-http-backend | git |
//! | Prometheus | promtool |
//! | Tomcat, and Django's admin site | Chromium |
//!
//! Everything runs in a network namespace that has only loopback, so the ports can be fixed.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{Node, http_get};
use crate::harness::server::{Server, temp_dir};
use crate::harness::{Requirement, acquire_permit, paced, repo_root, run, wait_until};
use crate::namespace::isolated;
use crate::observability::dashboard::browser::CHROMIUM;
use crate::protocols::http3::{IP, start_browser};

const REQUIREMENTS: &[Requirement] = &[
    Requirement::Root,
    IP,
    Requirement::Tool("openssl", "openssl"),
    Requirement::Tool("htpasswd", "apache2-utils"),
    Requirement::Tool("minio", "minio; see .ci/install.sh"),
    Requirement::Tool("boto3-python", "python3-pip; see .ci/install.sh"),
    Requirement::Tool("git", "git"),
    Requirement::Tool("lighttpd", "lighttpd"),
    Requirement::Tool("promtool", "prometheus"),
    Requirement::Tool("/usr/share/tomcat10/bin/catalina.sh", "tomcat10-common"),
    Requirement::Tool("/usr/bin/django-admin", "python3-django"),
];
const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
#[ignore = "release: starts five third-party applications and Chromium"]
fn real_applications_work_behind_one_rule() {
    let Some(_permit) = acquire_permit(&[REQUIREMENTS, &CHROMIUM[..]].concat()) else { return };
    isolated(|| {
        let certs = Certs::generate();
        let users = certs.path("users");
        run(Command::new("htpasswd").args(["-cbB", &users, "ann", "test-password"]), TIMEOUT);
        let config =
            fs::read_to_string(file("lb.yaml")).unwrap().replace("FILES", &certs.path("."));
        let _node = Node::start(Host::local(), "n", &config);

        let _minio = serve("minio", 9000, "/minio/health/cluster");
        run_client("boto3-python", "s3_client.py", &certs);
        let _git = serve("git", 8081, "/git/public.git/HEAD");
        run_client("bash", "git_client.sh", &certs);
        let _prometheus = serve("prometheus", 9090, "/prometheus/-/ready");
        run_client("bash", "prometheus_client.sh", &certs);
        let _tomcat = serve("tomcat", 8080, "/shop/login");
        let _django = serve("django", 8000, "/django/admin/login/");
        browse(&certs);
    });
}

/// Starts an application of `serve.sh`, and waits until `ready_path` responds with 200.
fn serve(name: &str, port: u16, ready_path: &str) -> Server {
    let (address, directory) = (SocketAddr::from(([127, 0, 0, 1], port)), temp_dir());
    let mut command = clean_command(file("serve.sh"), directory.path());
    command.arg(name);
    // A JVM on a busy host may need more than the harness's startup timeout.
    let server = Server::launch_until(command, address, directory, || true);
    let is_ready = || (http_get(address, ready_path)?.0 == 200).then_some(());
    wait_until(&format!("{name} is ready"), TIMEOUT, paced(is_ready));
    server
}

fn run_client(interpreter: &str, script: &str, certs: &Certs) {
    let directory = temp_dir();
    let mut command = clean_command(interpreter, directory.path());
    command.env("SSL_CERT_FILE", certs.path("ca.crt")).env("AWS_EC2_METADATA_DISABLED", "true");
    run(command.arg(file(script)), TIMEOUT);
}

fn browse(certs: &Certs) {
    let (browser, script) = (start_browser(certs), fs::read_to_string(file("browser.js")).unwrap());
    browser.navigate("https://localhost/django/admin/login/");
    for step in ["logInToDjango", "editInDjango", "loadCachedStylesheet", "logInToTomcat"] {
        let call = format!("{script} return {step}().then(() => 'passed', String)");
        assert_eq!(browser.run_async_script(&call), "passed", "{step}");
    }
}

/// A command that runs in `home`, without the user's proxies, credentials and settings.
fn clean_command(program: impl AsRef<OsStr>, home: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(home)
        .env_clear()
        .env("HOME", home)
        .env("PATH", env::var_os("PATH").unwrap());
    command
}

fn file(name: &str) -> PathBuf {
    repo_root().join("tests/e2e/applications").join(name)
}
