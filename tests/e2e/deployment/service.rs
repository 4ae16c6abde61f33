//! Installs the packages as in docs/install.md, under a real systemd in a container with no
//! network.

use std::process::Command;

use super::state::{assert_state_survives, readme_example};
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::systemd::{COMMAND_TIMEOUT, SystemdContainer, SystemdImage, build_package};
use crate::harness::{Requirement, acquire_permit, manual_pages, repo_root, run, wait_until};
use crate::pages::{fenced_blocks, read_page};
use crate::protocols::http3::{NGTCP2, download};

const CONFIG: &str = "/etc/tidegate/lb.yaml";
/// Maximum exposure score from `systemd-analyze security`, where 10 means no protection.
const MAX_EXPOSURE: f32 = 1.5;

#[test]
#[ignore = "release: needs docker, root, debootstrap and ngtcp2"]
fn packages_work_from_install_to_purge() {
    let requirements = [
        Requirement::Root,
        Requirement::Docker,
        Requirement::Tool("debootstrap", "debootstrap"),
        Requirement::Tool("lintian", "lintian"),
        Requirement::StaticBinary,
        NGTCP2,
    ];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let deb = build_package("deb");
    run(
        Command::new("lintian").args(["--allow-root", "--fail-on", "error,warning"]).arg(&deb),
        COMMAND_TIMEOUT,
    );
    let image = SystemdImage::build();
    let container = image.boot("lb1");
    container.copy(&deb, "/root/tidegate.deb");

    container.exec("dpkg -i /root/tidegate.deb");
    // The package of a release must replace that of a development build.
    if let Some((release, _)) = env!("CARGO_PKG_VERSION").split_once('-') {
        let version = "$(dpkg-deb --field /root/tidegate.deb Version)";
        container.exec(&format!("dpkg --compare-versions {version} lt {release}"));
    }
    assert_eq!(container.property("ActiveState"), "active");
    assert_eq!(container.exec("systemctl is-enabled tidegate").trim(), "enabled");
    assert!(container.property("StatusText").starts_with("ready, 1 rule, "));
    let fetch_page =
        "exec 3<>/dev/tcp/127.0.0.1/8080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
    assert!(container.exec(fetch_page).contains("tidegate works"));
    let security_report = container.exec("systemd-analyze security --no-pager tidegate | tail -1");
    let exposure = security_report.split_whitespace().find_map(|word| word.parse::<f32>().ok());
    assert!(exposure.is_some_and(|exposure| exposure <= MAX_EXPOSURE), "{security_report}");

    check_readme_example(&container);
    check_cluster_join(&container);
    check_config_errors(&container);
    check_manual_commands(&container);
    check_restart_and_drain(&container);
    check_package_upgrade(&container);
    check_removal_and_purge(&container);
    let tarball = build_package("tar");
    container.copy(&tarball, "/root/");
    container.copy(&tarball.with_added_extension("sha256"), "/root/");
    check_tarball_install(&container);
    check_http3(&container);
    check_tarball_uninstall(&container);
}

/// The service saves its state without a setting, and commands outside the service find that state.
fn check_readme_example(container: &SystemdContainer) {
    let listen = ([127, 0, 0, 1], 8080).into();
    let example = readme_example(listen, &[]);
    let restart = || {
        container.exec("systemctl restart tidegate");
        container.wait_until("the node is ready", "tidegate health");
    };
    container.exec(&format!(
        "cd /etc/tidegate; cp -p lb.yaml /root/packaged.yaml; echo '{example}' > lb.yaml
         tidegate keys generate --file cluster.keys; chown tidegate cluster.keys
         tidegate check --as tidegate lb.yaml"
    ));
    restart();
    let host = || Host::from_netns(container.network_namespace());
    let cli = |line: &str| container.exec(&format!("tidegate {line}"));
    assert_state_survives((host, listen), cli, restart);
    assert!(cli(&format!("config show {CONFIG}")).contains("/var/lib/tidegate"));
    container.exec("test ! -e /etc/tidegate/lb.state");
    container.exec(
        "systemctl stop tidegate
         cd /etc/tidegate; rm -r cluster.keys /var/lib/tidegate; cp -p /root/packaged.yaml lb.yaml",
    );
    restart();
}

/// Runs the commands in docs/install.md that join a cluster. Here, the seed runs on the same host.
fn check_cluster_join(container: &SystemdContainer) {
    let seed = "admin: { listen: \"127.0.0.2:9900\" }
rules: [{ listen: \"127.0.0.2:8081\", backends: [\"127.0.0.1:1\"], health_check: { type: none } }]
cluster: { bind_addr: \"127.0.0.2:9091\", node_name: seed, keys_file: cluster.keys }";
    container.exec("tidegate keys generate --file /root/cluster.keys");
    container.exec(&format!(
        "echo '{seed}' > /root/seed.yaml; systemd-run --unit seed tidegate run /root/seed.yaml"
    ));
    container.wait_until("the seed is ready", "tidegate health --admin http://127.0.0.2:9900");
    let mut commands = install_guide_commands("Joining a cluster").into_iter();
    for word in ["init", "restart"] {
        let command = commands.next().unwrap();
        assert!(command.contains(word), "{command}");
        container.exec(&format!("cd /root; {}", command.replace("10.0.0.1", "127.0.0.2:9091")));
    }
    container.wait_until("both are members", "test $(tidegate members | grep -c ' alive ') = 2");
    container.exec("systemctl stop seed; rm /etc/tidegate/cluster.keys");
}

/// Configuration errors are reported, and neither a reload nor a restart takes the node down.
fn check_config_errors(container: &SystemdContainer) {
    container.copy(&repo_root().join("tests/e2e/seed_node.yaml"), CONFIG);
    // The node cannot read keys created by root. Both key generation and `check` must report this.
    let check = format!("tidegate check --as tidegate --config {CONFIG}");
    container
        .exec(&format!("sed -i 's/^cluster:/cluster:\\n  keys_file: .\\/cluster.keys/' {CONFIG}"));
    let output = container.exec("tidegate keys generate --file /etc/tidegate/cluster.keys");
    assert!(output.contains("chown USER /etc/tidegate/cluster.keys"), "{output}");
    container.exec(&format!("tidegate check --config {CONFIG}"));
    let (succeeded, output) = container.try_exec(&check);
    assert!(!succeeded && output.contains("chown USER /etc/tidegate/cluster.keys"), "{output}");
    container.exec(&format!("chown tidegate /etc/tidegate/cluster.keys; {check}"));

    let log = "access_log: /var/log/tidegate/access.log";
    container.exec(&format!(
        "sed -i 's/^drain_delay: 5s/drain_delay: 2s/' {CONFIG}; echo '{log}' >> {CONFIG}; systemctl restart tidegate"
    ));
    container.wait_until("the node is ready", "tidegate health");
    assert_eq!(container.property("LogRateLimitIntervalUSec"), "0");
    container.exec("systemctl reload tidegate");

    container.exec(&format!("cp {CONFIG} /root/good; echo 'workers: many' >> {CONFIG}"));
    assert!(!container.try_exec("systemctl reload tidegate").0, "an invalid file was accepted");
    container.wait_until(
        "the unit's status shows the error",
        "systemctl status --no-pager --lines 20 tidegate | grep 'workers: '",
    );
    let shows_rejection = || container.property("StatusText").contains("rejected: ").then_some(());
    wait_until("the status line reports the rejection", COMMAND_TIMEOUT, shows_rejection);
    container.exec(
        "cd /var/log/tidegate; echo a line > access.log; logrotate --force /etc/logrotate.d/tidegate",
    );
    container.wait_until("the access log is reopened", "test -e /var/log/tidegate/access.log");
    container.exec("systemctl restart tidegate");
    container.wait_until("the node is ready again", "tidegate health");
    let status = container.exec("tidegate status");
    assert!(status.contains("LAST GOOD CONFIGURATION") && status.contains("workers: "), "{status}");
    container.exec(&format!("cp /root/good {CONFIG}; systemctl reload tidegate"));
    let status = container.exec("tidegate status");
    assert!(!status.contains("LAST GOOD"), "{status}");
}

/// Runs the commands in the manual that need an installed node.
fn check_manual_commands(container: &SystemdContainer) {
    let blocks = manual_pages().into_iter().flat_map(|page| fenced_blocks(&page, "sh"));
    let blocks: Vec<_> =
        blocks.filter(|(_, annotation, _)| annotation == "elsewhere:installed").collect();
    assert!(blocks.len() > 3, "{blocks:?}");
    for (_, _, commands) in blocks {
        container.exec(&commands);
        container.wait_until("the node is ready", "tidegate health");
    }
}

/// A killed or hung node is restarted, and a draining node is given time to finish.
fn check_restart_and_drain(container: &SystemdContainer) {
    let drop_in = "[Service]\\nWatchdogSec=3s\\nTimeoutStopSec=1s\\n";
    container.exec(&format!(
        "mkdir -p /etc/systemd/system/tidegate.service.d; printf '{drop_in}' > /etc/systemd/system/tidegate.service.d/soon.conf
         systemctl daemon-reload; systemctl restart tidegate"
    ));
    for signal in ["KILL", "STOP"] {
        let previous_pid = container.property("MainPID");
        container.exec(&format!("kill -{signal} {previous_pid}"));
        container.wait_for_restart(&previous_pid);
    }
    container.wait_until(
        "the journal names the watchdog",
        "journalctl --no-pager -u tidegate | grep 'Watchdog timeout'",
    );

    // The file has `drain_delay: 2s`, the unit allows 1 s.
    container.exec("systemctl stop tidegate");
    assert_eq!(container.property("Result"), "success");
    // Log rotation must succeed even when no node is running to be notified.
    container.exec(
        "cd /var/log/tidegate; echo a line > access.log; logrotate --force /etc/logrotate.d/tidegate",
    );
    container.exec("rm -r /etc/systemd/system/tidegate.service.d; systemctl daemon-reload; systemctl start tidegate");
}

/// Installing a later package replaces the process without a restart, and systemd supervises the new
/// process while the old one drains. A node that cannot be upgraded is restarted instead.
fn check_package_upgrade(container: &SystemdContainer) {
    let drop_in = "/etc/systemd/system/tidegate.service.d";
    container.exec(&format!(
        "cd /root; dpkg-deb -R tidegate.deb new; sed -i 's/^Version: .*/&+later/' new/DEBIAN/control
         dpkg-deb -Znone -b new later.deb
         mkdir -p {drop_in}; printf '[Service]\\nWatchdogSec=5s\\n' > {drop_in}/test.conf
         sed -i 's/^rules:/&\\n  - {{ name: held, listen: \"127.0.0.1:8099\", protocol: http, routes: [{{ respond: {{ status: 204 }} }}], http: {{ header_timeout: 10m }} }}/' {CONFIG}
         cp {CONFIG} good; systemctl daemon-reload; systemctl restart tidegate
         systemd-run --unit client bash -c 'exec 3<>/dev/tcp/127.0.0.1/8099; sleep infinity'"
    ));
    container.wait_until("the client is connected", "tidegate connections | grep -q held");
    let (old_pid, invocation) = (container.property("MainPID"), container.property("InvocationID"));
    assert!(container.exec("dpkg -i /root/later.deb").contains("upgraded from "));
    container.wait_for_restart(&old_pid);
    let new_pid = container.property("MainPID");
    container.wait_until(
        "the new process has run for longer than the watchdog interval",
        "tidegate status --json | grep -qE '\"uptime_s\": ?([6-9]|[1-9][0-9]+)\\.'",
    );
    assert_eq!(container.property("MainPID"), new_pid);
    assert_eq!(container.property("InvocationID"), invocation, "the service was restarted");
    assert!(container.property("StatusText").starts_with("ready, "));
    assert!(container.exec("tidegate status").contains(&format!("pid {old_pid}, version ")));
    container.exec(&format!("systemctl reload tidegate; cmp {CONFIG} /root/good"));

    container.exec(&format!("echo 'workers: many' >> {CONFIG}"));
    assert!(
        container.exec("dpkg -i /root/later.deb").contains("previous version is still running")
    );
    assert_eq!(container.property("MainPID"), new_pid);

    // systemd must notice the crash itself, although the process that started the new one still runs.
    container.exec(&format!(
        "cp /root/good {CONFIG}; test $(cut -d ' ' -f 4 /proc/{new_pid}/stat) = 1; kill -KILL {new_pid}"
    ));
    container.wait_for_restart(&new_pid);

    let invocation = container.property("InvocationID");
    container.exec(&format!(
        "systemctl stop client
         printf '[Service]\\nEnvironment=TIDEGATE_ADMIN=http://127.0.0.1:1\\n' > {drop_in}/test.conf"
    ));
    assert!(container.exec("dpkg -i /root/later.deb").contains("restarting, because"));
    assert_ne!(container.property("InvocationID"), invocation);
    container.exec(&format!("rm -r {drop_in}; systemctl daemon-reload; tidegate health"));

    let pid = container.property("MainPID");
    let output = container.exec("/var/lib/dpkg/info/tidegate.postinst configure 0.7.0-1 2>&1");
    assert!(output.contains("stop the service on all nodes"), "{output}");
    assert_eq!(container.property("MainPID"), pid);
}

/// Checks that removal keeps the node's data, and that a purge deletes its user, state and logs.
fn check_removal_and_purge(container: &SystemdContainer) {
    container.exec("dpkg -r tidegate");
    assert_ne!(container.property("ActiveState"), "active");
    container
        .exec(&format!("test -e {CONFIG} && test -e /var/lib/tidegate && ! command -v tidegate"));
    container.exec("dpkg -P tidegate");
    assert_user_and_data_are_gone(container);
    let remaining_files = container.exec("ls /etc/tidegate");
    assert_eq!(remaining_files.lines().collect::<Vec<_>>(), ["cluster.keys", "lb.yaml.old"]);
    container.exec("systemctl is-system-running; rm -r /etc/tidegate");
}

/// Runs the tarball installation commands in docs/install.md verbatim.
fn check_tarball_install(container: &SystemdContainer) {
    let commands = install_guide_commands("Tarball");
    assert!(commands.len() > 5 && commands[0].contains("sha256sum --check"), "{commands:?}");
    container.exec(&format!("cd /root; {}", commands.join("\n")));
    let status = container.property("StatusText");
    assert!(status.starts_with("ready, "), "{status}");
    container.exec("systemctl stop tidegate");
}

/// Runs the commands in docs/install.md that uninstall the tarball. They keep only `/etc/tidegate`.
fn check_tarball_uninstall(container: &SystemdContainer) {
    container.exec(&format!("cd /root; {}", install_guide_commands("Uninstalling").join("\n")));
    assert_eq!(container.property("LoadState"), "not-found");
    assert_eq!(container.exec("find /usr/local -type f -path '*tidegate*'"), "");
    assert_user_and_data_are_gone(container);
    container.exec(&format!("test -e {CONFIG}"));
}

/// The unit serves HTTP/3 on a privileged port, before and after an upgrade.
fn check_http3(container: &SystemdContainer) {
    let certs = Certs::generate();
    for name in ["server.crt", "server.key"] {
        container.copy(certs.path(name).as_ref(), "/etc/tidegate/");
    }
    let config = "rules: [{ listen: '0.0.0.0:443', protocol: http, http3: true,
  tls: { cert: server.crt, key: server.key, handshake_timeout: 60s },
  routes: [{ respond: { status: 200, body: hello } }] }]";
    container.exec(&format!("chown tidegate /etc/tidegate/server.*; echo \"{config}\" > {CONFIG}"));
    let host = Host::from_netns(container.network_namespace());
    for command in ["systemctl start tidegate", "tidegate upgrade"] {
        container.exec(command);
        let body = host.run_inside(|| download(([127, 0, 0, 1], 443).into(), "page", ""));
        assert_eq!(body, b"hello", "after `{command}`");
    }
}

#[track_caller]
fn assert_user_and_data_are_gone(container: &SystemdContainer) {
    for probe in ["getent passwd tidegate", "ls /var/lib/tidegate", "ls /var/log/tidegate"] {
        assert!(!container.try_exec(probe).0, "{probe}");
    }
}

/// The indented commands in one section of docs/install.md.
fn install_guide_commands(heading: &str) -> Vec<&'static str> {
    let page = read_page("docs/install.md");
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let lines = section.expect("the heading exists").lines();
    lines.filter(|line| line.starts_with("    ")).collect()
}
