//! A host with its own network, hostname and system directories, on which commands run as root.
//!
//! The package and systemd are simulated: the files come from `deploy/system`, and the
//! node runs with the unit's command line, user and capabilities. container.rs has the real package.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::{io, thread};

use super::machine::Machine;
use crate::acme::site::TIMEOUT;
use crate::harness::host::Host;
use crate::harness::{binary, repo_root, run, try_run};

/// Hides the real system directories. Runs in `deploy/system`, with the binary, the hostname, the
/// trusted certificates, and the scripts for `apt` and `systemctl` as arguments.
const BOOT_SCRIPT: &str = r#"
    exec 3<"$1"
    mount -t tmpfs -o mode=755 tmpfs /opt
    mkdir -m 755 /opt/bin /opt/home
    touch /opt/bin/tidegate
    mount --no-canonicalize --bind /proc/self/fd/3 /opt/bin/tidegate
    cp -r . /opt/package
    for dir in /etc /run /var/lib /usr/share/doc; do mount -t tmpfs -o mode=755 tmpfs $dir; done
    umask 022
    echo "$2" > /proc/sys/kernel/hostname
    echo 'nameserver 10.0.0.254' > /etc/resolv.conf
    echo 'hosts: dns' > /etc/nsswitch.conf
    echo 'root:x:0:0::/opt/home:/bin/sh' > /etc/passwd
    echo 'root:x:0:' > /etc/group
    mkdir -p /etc/ssl/certs
    echo "$3" > /etc/ssl/certs/ca-certificates.crt
    mkdir -p /run/systemd/system
    echo "$4" > /opt/bin/apt
    echo "$5" > /opt/bin/systemctl
    chmod +x /opt/bin/apt /opt/bin/systemctl"#;
const INSTALL_SCRIPT: &str = "#!/bin/bash -e
    echo 'tidegate:x:990:990::/var/lib/tidegate:/usr/sbin/nologin' >> /etc/passwd
    echo 'tidegate:x:990:' >> /etc/group
    install -d -o tidegate -g tidegate /var/lib/tidegate
    install -D -m 644 -t /etc/tidegate /opt/package/lb.yaml
    install -D -m 644 -t /etc/systemd/system /opt/package/tidegate.service
    systemctl daemon-reload";
const PATH: &str = "/opt/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub(super) struct SimulatedMachine {
    name: &'static str,
    network: Host,
    mount_namespace: File,
    uts_namespace: File,
    net_namespace: File,
}

impl SimulatedMachine {
    /// Creates a host whose trust store contains only `trusted_pem`.
    pub(super) fn boot(name: &'static str, network: Host, trusted_pem: &str) -> Self {
        let [mount_namespace, uts_namespace, net_namespace] = network.run_inside(|| {
            // SAFETY: unshare takes only flags, and affects only the calling thread.
            let result = unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_NEWUTS) };
            assert_eq!(result, 0, "unshare: {}", io::Error::last_os_error());
            let mut shell = Command::new("bash");
            shell.args(["-ec", BOOT_SCRIPT, "boot"]).arg(binary()).args([name, trusted_pem]);
            shell.args([INSTALL_SCRIPT, include_str!("systemctl.sh")]);
            run(shell.current_dir(repo_root().join("deploy/system")), TIMEOUT);
            ["mnt", "uts", "net"]
                .map(|kind| File::open(format!("/proc/thread-self/ns/{kind}")).unwrap())
        });
        SimulatedMachine { name, network, mount_namespace, uts_namespace, net_namespace }
    }

    /// Returns a replacement for `ssh` that runs its last argument on this host.
    pub(super) fn ssh_script(&self) -> String {
        let [mount, uts, net] =
            [&self.mount_namespace, &self.uts_namespace, &self.net_namespace].map(path);
        format!(
            "#!/bin/bash\nexec env -i HOME=/opt/home PATH={PATH} \
             nsenter --mount={mount} --uts={uts} --net={net} sh -c \"${{@: -1}}\"\n"
        )
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount={}", path(&self.mount_namespace)));
        command.arg(format!("--uts={}", path(&self.uts_namespace)));
        command.args(["bash", "-ec", &format!("cd; umask 022\n{script}")]);
        // The test's environment may name a proxy, a trust store or an admin API.
        command.env_clear().env("HOME", "/opt/home");
        command.env("PATH", PATH);
        command
    }
}

impl Machine for SimulatedMachine {
    fn try_shell(&self, script: &str) -> Result<String, String> {
        let output = self.network.run_inside(|| try_run(&mut self.command(script), TIMEOUT));
        let output = output.ok_or("timed out")?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }
}

impl Drop for SimulatedMachine {
    fn drop(&mut self) {
        let log = self.try_shell("systemctl kill; cat /run/journal").unwrap_or_default();
        if thread::panicking() {
            println!("--- {}:\n{log}", self.name);
        }
    }
}

/// The path through which a child process opens `file`.
fn path(file: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}
