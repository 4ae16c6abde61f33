//! Prepares the programs that a node runs for its administrator.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;

/// A command that runs `program` in a new process group, so that a timeout can also kill its
/// children.
pub fn hook_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    // Standard output may be the access log.
    command.stdin(Stdio::null()).stdout(io::stderr()).process_group(0);
    // Only the node may notify systemd or join the cluster.
    command.env_remove("NOTIFY_SOCKET").env_remove(CLUSTER_SECRET_VARIABLE);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_does_not_inherit_the_variables_of_the_node() {
        let command = hook_command(Path::new("hook"));
        let removed = command.get_envs().filter(|(_, value)| value.is_none());
        let names = Vec::from_iter(removed.map(|(name, _)| name));
        assert_eq!(names, ["NOTIFY_SOCKET", "TIDEGATE_CLUSTER_SECRET"]);
    }
}
