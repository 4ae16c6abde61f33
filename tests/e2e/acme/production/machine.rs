//! A host with its own network, hostname and system directories, on which commands run as root.
//!
//! The package and systemd are simulated: the files come from `deploy/system`, and the
//! node runs with the unit's command line, user and capabilities. service.rs tests the real package.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{Child, Command, Stdio};
use std::{io, thread};

use tempfile::NamedTempFile;

use crate::acme::site::TIMEOUT;
use crate::harness::host::Host;
use crate::harness::{binary, repo_root, run, try_run};

const UNIT: &str = "/etc/systemd/system/tidegate.service";
const NOTIFY_SOCKET: &str = "tidegate-notify";
/// Hides the real system directories. Runs in `deploy/system`, with the binary, the hostname and the
/// trusted certificates as arguments.
const BOOT_SCRIPT: &str = r#"
    exec 3<"$1"
    mount -t tmpfs -o mode=755 tmpfs /opt
    mkdir -m 755 /opt/bin /opt/home
    touch /opt/bin/tidegate
    mount --no-canonicalize --bind /proc/self/fd/3 /opt/bin/tidegate
    cp -r . /opt/package
    for dir in /etc /var/lib /usr/share/doc; do mount -t tmpfs -o mode=755 tmpfs $dir; done
    umask 022
    echo "$2" > /proc/sys/kernel/hostname
    echo 'nameserver 10.0.0.254' > /etc/resolv.conf
    echo 'hosts: dns' > /etc/nsswitch.conf
    echo 'root:x:0:0::/opt/home:/bin/sh' > /etc/passwd
    echo 'root:x:0:' > /etc/group
    mkdir -p /etc/ssl/certs
    echo "$3" > /etc/ssl/certs/ca-certificates.crt"#;
const INSTALL_SCRIPT: &str = "
    echo 'tidegate:x:990:990::/var/lib/tidegate:/usr/sbin/nologin' >> /etc/passwd
    echo 'tidegate:x:990:' >> /etc/group
    install -d -o tidegate -g tidegate /var/lib/tidegate
    install -D -m 644 -t /etc/tidegate /opt/package/lb.yaml
    install -D -m 644 -t /etc/systemd/system /opt/package/tidegate.service
    install -D -m 644 -t /usr/share/doc/tidegate /opt/package/floating-ips.conf";

pub(super) struct Machine {
    pub(super) name: &'static str,
    network: Host,
    mount_namespace: File,
    uts_namespace: File,
    /// The unit and its drop-ins, as of the last `systemctl daemon-reload`.
    unit: String,
    service: Option<Child>,
    journal: NamedTempFile,
}

impl Machine {
    /// Creates a host whose trust store contains only `trusted_pem`.
    pub(super) fn boot(name: &'static str, network: Host, trusted_pem: &str) -> Machine {
        let [mount_namespace, uts_namespace] = network.run_inside(|| {
            // SAFETY: unshare takes only flags, and affects only the calling thread.
            let result = unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_NEWUTS) };
            assert_eq!(result, 0, "unshare: {}", io::Error::last_os_error());
            let mut shell = Command::new("bash");
            shell.args(["-ec", BOOT_SCRIPT, "boot"]).arg(binary()).args([name, trusted_pem]);
            run(shell.current_dir(repo_root().join("deploy/system")), TIMEOUT);
            ["mnt", "uts"].map(|kind| File::open(format!("/proc/thread-self/ns/{kind}")).unwrap())
        });
        let (unit, journal) = (String::new(), NamedTempFile::new().unwrap());
        Machine { name, network, mount_namespace, uts_namespace, unit, service: None, journal }
    }

    /// Runs shell commands, and returns their output.
    pub(super) fn try_shell(&self, script: &str) -> Result<String, String> {
        let output = self.network.run_inside(|| try_run(&mut self.command(script), TIMEOUT));
        let output = output.ok_or("timed out")?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    #[track_caller]
    pub(super) fn shell(&self, script: &str) -> String {
        match self.try_shell(script) {
            Ok(output) => output,
            Err(output) => panic!("{}: {script}\n{output}", self.name),
        }
    }

    pub(super) fn install_package(&mut self) {
        self.shell(INSTALL_SCRIPT);
        self.reload_units();
    }

    pub(super) fn reload_units(&mut self) {
        self.unit = self.shell(&format!("shopt -s nullglob; cat {UNIT} {UNIT}.d/*.conf"));
    }

    /// The values of a setting in the unit and its drop-ins, separated by spaces.
    fn unit_setting(&self, key: &str) -> String {
        let values = self.unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        values.collect::<Vec<_>>().join(" ")
    }

    /// A shell command that runs one of the unit's `Exec…` settings without root privileges.
    pub(super) fn unit_command(&self, key: &str) -> String {
        let capabilities = self.unit_setting("AmbientCapabilities").to_lowercase();
        let capabilities = format!("-all,{}", capabilities.replace("cap_", "+").replace(' ', ","));
        format!(
            "exec setpriv --reuid {} --regid {} --clear-groups --no-new-privs \
             --inh-caps {capabilities} --ambient-caps {capabilities} {}",
            self.unit_setting("User"),
            self.unit_setting("Group"),
            self.unit_setting(key),
        )
    }

    /// Starts the node, and waits for its readiness notification as systemd does.
    pub(super) fn restart_service(&mut self) {
        self.kill_service();
        let address = SocketAddr::from_abstract_name(NOTIFY_SOCKET).unwrap();
        let socket = self.network.run_inside(|| UnixDatagram::bind_addr(&address)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut command = self.command(&self.unit_command("ExecStart"));
        let log = || self.journal.as_file().try_clone().unwrap();
        command.env("NOTIFY_SOCKET", format!("@{NOTIFY_SOCKET}"));
        command.stdin(Stdio::null()).stdout(log()).stderr(log());
        self.service = Some(self.network.run_inside(|| command.spawn()).unwrap());
        let mut message = [0; 1024];
        while !message.starts_with(b"READY=1") {
            socket.recv(&mut message).expect("the node reports readiness");
        }
    }

    pub(super) fn kill_service(&mut self) {
        if let Some(mut service) = self.service.take() {
            let _ = service.kill();
            let _ = service.wait();
        }
    }

    fn command(&self, script: &str) -> Command {
        let path = |file: &File| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount={}", path(&self.mount_namespace)));
        command.arg(format!("--uts={}", path(&self.uts_namespace)));
        command.args(["bash", "-ec", &format!("cd; umask 022\n{script}")]);
        // The test's environment may name a proxy, a trust store or an admin API.
        command.env_clear().env("HOME", "/opt/home");
        command.env("PATH", "/opt/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill_service();
        if thread::panicking() {
            let log = fs::read_to_string(self.journal.path()).unwrap_or_default();
            println!("--- {}:\n{log}", self.name);
        }
    }
}
