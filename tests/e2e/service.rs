//! Installs the packages as in docs/install.md, under a real systemd in a container with no
//! network.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::harness::{Need, manual, repository, run, static_binary, try_run, turn, until};
use crate::pages::blocks;

const IMAGE: &str = "tidegate-e2e:systemd";
const CONTAINER: &str = "tidegate-e2e-systemd";
const SOON: Duration = Duration::from_secs(180);
const CONFIG: &str = "/etc/tidegate/lb.yaml";
/// Maximum exposure score from `systemd-analyze security`, where 10 means no protection.
const MOST_EXPOSED: f32 = 1.5;

/// A booted container, removed with its image on drop.
struct Machine;

impl Machine {
    fn boot() -> Machine {
        let machine = Machine;
        machine.remove();
        let tree = tempfile::tempdir().unwrap();
        let script = "debootstrap --variant=minbase --include=systemd,systemd-sysv,logrotate bookworm \"$1/root\" >&2
            tar -C \"$1/root\" -c . | docker import --change 'CMD [\"/sbin/init\"]' - \"$2\"";
        let mut make = Command::new("bash");
        make.args(["-euo", "pipefail", "-c", script, "make"]).arg(tree.path()).arg(IMAGE);
        run(&mut make, Duration::from_secs(900));
        let options = "run --detach --network none --stop-signal SIGRTMIN+3 --cap-add SYS_ADMIN \
             --security-opt seccomp=unconfined --cgroupns private --tmpfs /run --tmpfs /tmp --tmpfs /run/lock --name";
        let mut begin = Command::new("docker");
        run(begin.args(options.split_whitespace()).args([CONTAINER, IMAGE]), SOON);
        until("systemd is up", SOON, || {
            machine.says("systemctl is-active basic.target").0.then_some(())
        });
        machine
    }

    fn copy(&self, from: &Path, to: &str) {
        run(Command::new("docker").arg("cp").arg(from).arg(format!("{CONTAINER}:{to}")), SOON);
    }

    /// Runs shell commands. Returns whether they succeeded, and their output.
    fn says(&self, commands: &str) -> (bool, String) {
        let mut shell = Command::new("docker");
        shell.args(["exec", CONTAINER, "bash", "-c", &format!("exec 2>&1; {commands}")]);
        let output = try_run(&mut shell, SOON).unwrap_or_else(|| panic!("too slow: {commands}"));
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[track_caller]
    fn does(&self, commands: &str) -> String {
        let (done, said) = self.says(&format!("set -e; {commands}"));
        assert!(done, "{commands}\n{said}");
        said
    }

    /// A property of the service.
    fn property(&self, name: &str) -> String {
        self.does(&format!("systemctl show -P {name} tidegate")).trim().to_owned()
    }

    #[track_caller]
    fn until(&self, what: &str, commands: &str) {
        until(what, SOON, || self.says(commands).0.then_some(()));
    }

    /// Waits until a process other than `before` is serving.
    #[track_caller]
    fn until_restarted(&self, before: &str) {
        let anew = || ![before, "0"].contains(&&*self.property("MainPID"));
        until("another process runs", SOON, || anew().then_some(()));
        self.until("it serves", "tidegate health");
    }

    fn remove(&self) {
        let _ = Command::new("docker").args(["rm", "--force", CONTAINER]).output();
        let _ = Command::new("docker").args(["rmi", "--force", IMAGE]).output();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.says("journalctl --no-pager -u tidegate | tail -40").1);
        }
        self.remove();
    }
}

/// Packages the binary under test and returns the package's path.
fn package(kind: &str) -> PathBuf {
    let mut make = Command::new(repository().join("deploy/package"));
    let said = run(make.arg(kind).env("TIDEGATE_BIN", static_binary()), SOON);
    PathBuf::from(said.trim())
}

#[test]
#[ignore = "needs docker, root and debootstrap: run with cargo test --test e2e -- --ignored"]
fn the_packages_serve_from_installation_to_purge() {
    let needs = [
        Need::Root,
        Need::Docker,
        Need::Tool("debootstrap", "debootstrap"),
        Need::Tool("lintian", "lintian"),
        Need::StaticBinary,
    ];
    let Some(_turn) = turn(&needs) else { return };
    let deb = package("deb");
    run(
        Command::new("lintian").args(["--allow-root", "--fail-on", "error,warning"]).arg(&deb),
        SOON,
    );
    let machine = Machine::boot();
    machine.copy(&deb, "/root/tidegate.deb");

    machine.does("dpkg -i /root/tidegate.deb");
    assert_eq!(machine.property("ActiveState"), "active");
    assert_eq!(machine.does("systemctl is-enabled tidegate").trim(), "enabled");
    assert!(machine.property("StatusText").starts_with("ready, 1 rule, "));
    let page = "exec 3<>/dev/tcp/127.0.0.1/8080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
    assert!(machine.does(page).contains("tidegate works"));
    let exposed = machine.does("systemd-analyze security --no-pager tidegate | tail -1");
    let exposure = exposed.split_whitespace().find_map(|word| word.parse::<f32>().ok());
    assert!(exposure.is_some_and(|exposure| exposure <= MOST_EXPOSED), "{exposed}");

    joins(&machine);
    tells_faults(&machine);
    does_what_pages_say(&machine);
    comes_back(&machine);
    upgrades_and_goes(&machine);
    let tarball = package("tar");
    machine.copy(&tarball, "/root/");
    machine.copy(&tarball.with_added_extension("sha256"), "/root/");
    installs_from_the_tarball(&machine);
}

/// The page's second and third commands join the node to a cluster whose seed is on this host.
fn joins(machine: &Machine) {
    let seed = "admin: { listen: \"127.0.0.2:9900\" }
rules: [{ listen: \"127.0.0.2:8081\", backends: [\"127.0.0.1:1\"], health_check: { type: none } }]
cluster: { bind_addr: \"127.0.0.2:9091\", node_name: seed }";
    machine.does(&format!(
        "echo '{seed}' > /root/seed.yaml; systemd-run --unit seed tidegate run /root/seed.yaml"
    ));
    machine.until("the seed is ready", "tidegate health --admin http://127.0.0.2:9900");
    let page = std::fs::read_to_string(repository().join("docs/install.md")).unwrap();
    let mut commands = page.lines().filter(|line| line.starts_with("    ")).skip(1);
    for word in ["init", "restart"] {
        let command = commands.next().unwrap();
        assert!(command.contains(word), "{command}");
        machine.does(&command.replace("10.0.0.1", "127.0.0.2:9091"));
    }
    machine.until("both are members", "test $(tidegate members | grep -c ' alive ') = 2");
    machine.does("systemctl stop seed");
}

/// Configuration errors are reported, and neither a reload nor a restart takes the node down.
fn tells_faults(machine: &Machine) {
    machine.copy(&repository().join("deploy/vm/lb.yaml"), CONFIG);
    // The node cannot read keys created by root. Both key generation and `check` must report this.
    let check = format!("tidegate check --as tidegate --config {CONFIG}");
    machine
        .does(&format!("sed -i 's/^cluster:/cluster:\\n  keys_file: .\\/cluster.keys/' {CONFIG}"));
    let said = machine.does("tidegate keys generate --file /etc/tidegate/cluster.keys");
    assert!(said.contains("chown USER /etc/tidegate/cluster.keys"), "{said}");
    machine.does(&format!("tidegate check --config {CONFIG}"));
    let (good, said) = machine.says(&check);
    assert!(!good && said.contains("chown USER /etc/tidegate/cluster.keys"), "{said}");
    machine.does(&format!("chown tidegate /etc/tidegate/cluster.keys; {check}"));

    let log = "access_log: /var/log/tidegate/access.log";
    machine.does(&format!(
        "sed -i 's/^drain_delay: 5s/drain_delay: 2s/' {CONFIG}; echo '{log}' >> {CONFIG}; systemctl restart tidegate"
    ));
    machine.until("the node is ready", "tidegate health");
    assert_eq!(machine.property("LogRateLimitIntervalUSec"), "0");
    machine.does("systemctl reload tidegate");

    machine.does(&format!("cp {CONFIG} /root/good; echo 'workers: many' >> {CONFIG}"));
    assert!(!machine.says("systemctl reload tidegate").0, "a bad file was taken");
    let told = machine.says("systemctl status --no-pager --lines 20 tidegate").1;
    assert!(told.contains("workers: "), "{told}");
    let refused = || machine.property("StatusText").contains("rejected: ").then_some(());
    until("the line of status tells it", SOON, refused);
    machine.does(
        "cd /var/log/tidegate; echo a line > access.log; logrotate --force /etc/logrotate.d/tidegate",
    );
    machine.until("the access log is opened anew", "test -e /var/log/tidegate/access.log");
    machine.does("systemctl restart tidegate");
    machine.until("the node is ready again", "tidegate health");
    let status = machine.does("tidegate status");
    assert!(status.contains("LAST GOOD CONFIGURATION") && status.contains("workers: "), "{status}");
    machine.does(&format!("cp /root/good {CONFIG}; systemctl reload tidegate"));
    let status = machine.does("tidegate status");
    assert!(!status.contains("LAST GOOD"), "{status}");
}

/// The commands of the manual that need an installed node.
fn does_what_pages_say(machine: &Machine) {
    let blocks = manual().into_iter().flat_map(|page| blocks(&page, "sh"));
    let blocks: Vec<_> = blocks.filter(|(_, needs, _)| needs == "elsewhere:installed").collect();
    assert!(blocks.len() > 3, "{blocks:?}");
    for (_, _, commands) in blocks {
        machine.does(&commands);
        machine.until("the node is ready", "tidegate health");
    }
}

/// A killed or hung node is restarted, and a draining node is given time to finish.
fn comes_back(machine: &Machine) {
    let drop_in = "[Service]\\nWatchdogSec=3s\\nTimeoutStopSec=1s\\n";
    machine.does(&format!(
        "mkdir -p /etc/systemd/system/tidegate.service.d; printf '{drop_in}' > /etc/systemd/system/tidegate.service.d/soon.conf
         systemctl daemon-reload; systemctl restart tidegate"
    ));
    for signal in ["KILL", "STOP"] {
        let before = machine.property("MainPID");
        machine.does(&format!("kill -{signal} {before}"));
        machine.until_restarted(&before);
    }
    assert!(machine.does("journalctl --no-pager -u tidegate").contains("Watchdog timeout"));

    // The file has `drain_delay: 2s`, the unit allows 1 s.
    machine.does("systemctl stop tidegate");
    assert_eq!(machine.property("Result"), "success");
    // Log rotation must succeed even when no node is running to be notified.
    machine.does(
        "cd /var/log/tidegate; echo a line > access.log; logrotate --force /etc/logrotate.d/tidegate",
    );
    machine.does("rm -r /etc/systemd/system/tidegate.service.d; systemctl daemon-reload; systemctl start tidegate");
}

fn upgrades_and_goes(machine: &Machine) {
    let before = machine.property("MainPID");
    machine.does(
        "cd /root; dpkg-deb -R tidegate.deb new; sed -i 's/^Version: .*/&+later/' new/DEBIAN/control
         dpkg-deb -Znone -b new later.deb; dpkg -i later.deb",
    );
    machine.until_restarted(&before);
    machine.does(&format!("cmp {CONFIG} /root/good"));

    machine.does("dpkg -r tidegate");
    assert_ne!(machine.property("ActiveState"), "active");
    machine
        .does(&format!("test -e {CONFIG} && test -e /var/lib/tidegate && ! command -v tidegate"));
    machine.does("dpkg -P tidegate");
    for gone in ["getent passwd tidegate", "ls /var/lib/tidegate", "ls /var/log/tidegate"] {
        assert!(!machine.says(gone).0, "{gone}");
    }
    let kept = machine.does("ls /etc/tidegate");
    assert_eq!(kept.lines().collect::<Vec<_>>(), ["cluster.keys", "lb.yaml.old"]);
    machine.does("systemctl is-system-running; rm -r /etc/tidegate");
}

/// Runs the page's commands verbatim.
fn installs_from_the_tarball(machine: &Machine) {
    let page = std::fs::read_to_string(repository().join("docs/install.md")).unwrap();
    let (_, section) = page.split_once("\n## Tarball\n").unwrap();
    let commands: Vec<&str> = section.lines().filter(|line| line.starts_with("    ")).collect();
    assert!(commands.len() > 5 && commands[0].contains("sha256sum --check"), "{section}");
    machine.does(&format!("cd /root; {}", commands.join("\n")));
    assert!(machine.property("StatusText").starts_with("ready, "));
    machine.does("systemctl stop tidegate");
}
