//! A minimal Debian host with a real systemd, which has the package in root's home directory.

use std::path::Path;
use std::process::Command;

use super::machine::Machine;
use crate::acme::site::{GATEWAY, Site, TIMEOUT, ip};
use crate::harness::host::Host;
use crate::harness::run;
use crate::harness::systemd::SystemdContainer;

/// Makes `container` the host with this `index` in `site`. It trusts the CAs in `trusted_pem`.
pub(super) fn prepare(
    container: &SystemdContainer,
    site: &Site,
    index: usize,
    package: &Path,
    trusted_pem: &str,
) {
    let ip_command = |host: &Host, arguments: &str| {
        host.run_inside(|| run(Command::new("ip").args(arguments.split(' ')), TIMEOUT));
    };
    let namespace = container.network_namespace();
    ip_command(&site.host(index), &format!("link set eth0 netns {namespace}"));
    let host = Host::from_netns(namespace);
    ip_command(&host, &format!("address add {}/24 dev eth0", ip(index)));
    ip_command(&host, "link set eth0 up");
    container.copy(package, "/root/");
    container.exec(&format!(
        "echo 'path-exclude /usr/share/doc/*' > /etc/dpkg/dpkg.cfg.d/minimal
         echo 'nameserver {GATEWAY}' > /etc/resolv.conf
         echo '{trusted_pem}' > /etc/ssl/certs/ca-certificates.crt"
    ));
}

impl Machine for SystemdContainer {
    fn try_shell(&self, script: &str) -> Result<String, String> {
        let (succeeded, output) = self.try_exec(&format!("set -e; cd; {script}"));
        if succeeded { Ok(output) } else { Err(output) }
    }
}
