//! A PostgreSQL server with a new database.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::node::DEFAULT_TIMEOUT;
use super::server::{Server, path_string, temp_dir};
use super::{run, wait_until};

/// Debian's `nobody` user, for servers that do not run as root.
const NOBODY: u32 = 65_534;

/// The binary directory of the newest installed PostgreSQL on Debian.
pub(crate) fn postgresql_bin_dir() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?;
    versions.filter_map(|version| Some(version.ok()?.path().join("bin"))).max()
}

/// Prepares a PostgreSQL command. PostgreSQL cannot run as root, so if the test does, the command
/// runs as `nobody` and `directory` is assigned to that user.
fn unprivileged_command(program: PathBuf, directory: &Path) -> Command {
    let mut command = Command::new(program);
    // SAFETY: geteuid has no preconditions and cannot fail.
    if unsafe { libc::geteuid() } == 0 {
        std::os::unix::fs::chown(directory, Some(NOBODY), Some(NOBODY)).unwrap();
        command.uid(NOBODY).gid(NOBODY);
    }
    command.current_dir(directory);
    command
}

/// Starts PostgreSQL and also returns its data directory. Only the user `guest` needs a password.
pub(crate) fn start_postgresql(bin_dir: &Path, address: SocketAddr) -> (Server, TempDir) {
    let (data, log_dir) = (temp_dir(), temp_dir());
    let path = path_string(data.path());
    let mut initdb = unprivileged_command(bin_dir.join("initdb"), data.path());
    initdb.args(["-D", &path, "--no-sync", "--auth=trust", "--username=postgres"]);
    run(&mut initdb, Duration::from_secs(60));
    // The last line admits the kernel lab's client if its address is preserved.
    let access = "host all guest samenet scram-sha-256\nhost all all samenet trust\n\
                  host all all 10.0.0.0/24 trust\n";
    fs::write(data.path().join("pg_hba.conf"), access).unwrap();
    let mut postgres = unprivileged_command(bin_dir.join("postgres"), data.path());
    let (ip, port) = (address.ip().to_string(), address.port().to_string());
    postgres.args(["-D", &path, "-p", &port, "-h", &ip, "-c", "fsync=off"]);
    postgres.args(["-c", "shared_buffers=1MB", "-c", "unix_socket_directories="]);
    let server = Server::launch(postgres, address, log_dir);
    // The port opens earlier, and the server logs each login until then as an error.
    wait_until("PostgreSQL is ready", DEFAULT_TIMEOUT, || {
        server.output().find("ready to accept connections")
    });
    (server, data)
}
