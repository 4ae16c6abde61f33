//! Starts the packaged systemd service with a new configuration.

mod privileges;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Once;
use std::time::Duration;

use tidegate_admin::operations::{GetMembers, GetStatus};
use tidegate_admin::{Client, Target, access_file};
use tidegate_base::common::time;
use tidegate_net::tls::Trust;

pub(crate) use self::privileges::KERNEL_FORWARDING;
pub(super) use self::privileges::Privileges;
use crate::console::{CliError, block_on, failed, print, print_note};
use crate::token_recipient::{Recipient, identify, report_stranger};

/// The file that the service runs.
pub(super) const CONFIG_FILE: &str = "/etc/tidegate/lb.yaml";
/// The directory exists if systemd is the init system (see sd_booted(3)).
const SYSTEMD_RUNTIME_DIR: &str = "/run/systemd/system";
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FAILURE_HINT: &str = "the configuration is written; find the cause with `tidegate doctor` \
    or `journalctl -u tidegate`, and then run `systemctl restart tidegate`";

/// The state in which a started node counts as ready.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The node runs the new configuration.
    Ready,
    /// The node also has a live peer.
    Joined,
}

/// Whether systemd runs the service on this host, with `file` as its configuration.
pub(crate) fn runs(file: &Path) -> bool {
    is_default_file(file) && Path::new(SYSTEMD_RUNTIME_DIR).is_dir()
}

/// Whether `file` is [`CONFIG_FILE`].
pub(super) fn is_default_file(file: &Path) -> bool {
    std::path::absolute(file).is_ok_and(|file| file == Path::new(CONFIG_FILE))
}

/// Whether `file` exists and differs from the placeholder that the package installs.
pub(super) fn is_edited(file: &Path) -> bool {
    let is_placeholder =
        file.is_file() && fs::read(file).is_ok_and(|bytes| bytes == include_bytes!("lb.yaml"));
    file.symlink_metadata().is_ok() && !is_placeholder
}

/// The default name of a node.
pub(super) fn host_name() -> Result<String, CliError> {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    tidegate_config::node_template::parse_name(name.trim())
        .map_err(|_| failed("the hostname is not a valid node name; set one with `--node-name`"))
}

/// Stops the service if it runs the placeholder in `file`. Returns whether it did.
pub(super) fn stop_placeholder(file: &Path) -> bool {
    runs(file) && !is_edited(file) && systemctl(&["stop", "tidegate"]).is_ok()
}

/// Enables and restarts the service, and waits until the node has reached `goal`.
pub(super) fn restart(goal: Goal) -> Result<(), CliError> {
    // The file of a restored node may have unsafe settings.
    let loaded = tidegate_config::load_stored(Path::new(CONFIG_FILE)).map_err(failed)?;
    let admin = loaded.plan.node.admin;
    let url = access_file::local_url(admin.listen, admin.tls.is_some());
    let target = url.parse().map_err(failed)?;
    // The node can run even if the unit directory is read-only.
    if systemctl(&["enable", "tidegate"]).is_err() {
        print_note(format_args!(
            "warning: `systemctl enable tidegate` failed, so the node may not start after a reboot"
        ));
    }
    print("restarting the service\n")?;
    systemctl(&["restart", "tidegate"])?;
    block_on(wait_for(&target, admin.token_file.0.as_deref().zip(admin.token.as_deref()), goal))?
        .map_err(|reason| failed(format!("the node is not ready: {reason}\n{FAILURE_HINT}")))?;
    print(match goal {
        Goal::Ready => "the node is ready\n",
        Goal::Joined => "the node has joined the cluster and is ready\n",
    })
}

fn systemctl(arguments: &[&str]) -> Result<(), CliError> {
    let reason = match Command::new("systemctl").args(arguments).status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(failed(format!("`systemctl {}` failed ({reason})\n{FAILURE_HINT}", arguments.join(" "))))
}

/// Polls the node at `target`. `token` is the admin token's file and its value.
async fn wait_for(target: &Target, token: Option<(&Path, &str)>, goal: Goal) -> Result<(), String> {
    let (deadline, note) = (time::now() + READY_TIMEOUT, Once::new());
    loop {
        // The listener can open after `systemctl` has returned, and another user can take its address.
        let token = token.and_then(|(file, token)| match identify(target, file) {
            Recipient::Trusted => Some(token.to_owned()),
            Recipient::Absent => None,
            Recipient::Stranger(uid) => {
                note.call_once(|| report_stranger(uid, target, file));
                None
            }
        });
        // The connection does not leave the host, and the certificate need not name the address.
        let client = Client::new(target.clone(), token).with_trust(Trust::Anybody);
        let result = Box::pin(check(&client, goal)).await;
        if result.is_ok() || time::now() >= deadline {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the reason why the node has not reached `goal`, if there is one.
async fn check(client: &Client, goal: Goal) -> Result<(), String> {
    let status = client.call::<GetStatus>().await.map_err(|error| error.to_string())?;
    // A node that has fallen back to its last good configuration reports ready.
    if !status.config.ok {
        return Err(format!("it rejected the file: {}", status.config.error.unwrap_or_default()));
    }
    if goal == Goal::Joined {
        let list = client.call::<GetMembers>().await.map_err(|error| error.to_string())?;
        if !list.members.iter().any(|member| !member.own && member.state == "alive") {
            let reason = "no member responds; allow the cluster port for UDP and TCP on all nodes";
            return Err(reason.to_owned());
        }
    }
    if status.ready {
        return Ok(());
    }
    let mut reasons = status.not_ready;
    reasons.extend(status.shared_config.and_then(|shared| shared.error));
    Err(reasons.join("; "))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn token_is_sent_to_a_listener_that_opens_late() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let target = format!("http://{}", socket.local_addr().unwrap()).parse().unwrap();
        let waiting = wait_for(&target, Some((Path::new("token"), "late-token")), Goal::Ready);
        let serving = async {
            let listener = socket.listen(8).unwrap();
            // The first attempt can connect after its decision.
            let mut request = [0; 1024];
            for _ in 0..2 {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert_ne!(stream.read(&mut request).await.unwrap(), 0);
            }
            String::from_utf8_lossy(&request).into_owned()
        };
        tokio::select! {
            biased;
            result = waiting => panic!("the wait ended with {result:?}"),
            request = serving => assert!(request.contains("Bearer late-token"), "{request}"),
        }
    }

    #[test]
    fn any_change_to_the_placeholder_is_an_edit() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lb.yaml");
        assert!(!is_edited(&file));
        fs::write(&file, include_str!("lb.yaml")).unwrap();
        assert!(tidegate_config::load(&file).is_ok() && !is_edited(&file));
        fs::write(&file, concat!(include_str!("lb.yaml"), "# A note\n")).unwrap();
        assert!(is_edited(&file));
    }
}
