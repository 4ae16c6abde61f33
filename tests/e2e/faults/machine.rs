//! A node's host, with its own disk, wall clock and process group.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use super::step::Version;
use crate::acme::TIMEOUT;
use crate::harness::disk::Disk;
use crate::harness::host::Host;
use crate::harness::{FAKETIME_LIBRARY, binary, run, try_run};

/// Leads the process group, which keeps its ID reserved across upgrades. It kills the group when its
/// input closes, so an interrupted test leaves no node behind.
const GUARD_SCRIPT: &str = "trap '' HUP TERM; read line; kill -KILL 0";

pub(super) struct Machine {
    pub(super) host: Host,
    pub(super) disk: Disk,
    dir: PathBuf,
    /// The guard and the node's first process.
    children: Mutex<Option<[Child; 2]>>,
}

impl Machine {
    /// The calling thread must have its own mount namespace.
    pub(super) fn new(host: Host, dir: PathBuf, config: &str) -> Machine {
        let disk = Disk::mount(dir.join("disk"));
        Machine::with_disk(host, dir, disk, config)
    }

    /// `disk` must be mounted at `disk` in `dir`.
    pub(super) fn with_disk(host: Host, dir: PathBuf, disk: Disk, config: &str) -> Machine {
        fs::write(dir.join("lb.yaml"), config).unwrap();
        let machine = Machine { host, disk, dir, children: Mutex::default() };
        machine.set_clock(0);
        machine.install(Version::Current);
        machine
    }

    /// Replaces the binary that the node's next start or upgrade runs.
    pub(super) fn install(&self, version: Version) {
        symlink(version.binary(), self.dir.join("tidegate.new")).unwrap();
        fs::rename(self.dir.join("tidegate.new"), self.dir.join("tidegate")).unwrap();
    }

    pub(super) fn start(&self) {
        self.spawn(Command::new(self.dir.join("tidegate")));
    }

    pub(super) fn start_with_descriptor_limit(&self, limit: usize) {
        let mut node = Command::new("prlimit");
        node.arg(format!("--nofile={limit}:{limit}")).arg(self.dir.join("tidegate"));
        self.spawn(node);
    }

    /// `node` runs the binary with the arguments that are appended to it.
    fn spawn(&self, mut node: Command) {
        let mut guard = Command::new("sh");
        guard.args(["-c", GUARD_SCRIPT]).stdin(Stdio::piped()).process_group(0);
        let guard = guard.spawn().unwrap();
        let log = File::options().create(true).append(true).open(self.dir.join("log")).unwrap();
        node.args(["run", "--config", "lb.yaml"]).current_dir(&self.dir);
        node.env("LD_PRELOAD", FAKETIME_LIBRARY);
        node.env("FAKETIME_TIMESTAMP_FILE", self.dir.join("clock"));
        node.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        node.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        node.process_group(guard.id() as i32);
        let node = self.host.run_inside(|| node.spawn()).unwrap();
        *self.children.lock() = Some([guard, node]);
    }

    /// Sends a signal to all of the node's processes.
    pub(super) fn signal(&self, signal: i32) {
        if let Some([guard, _]) = &*self.children.lock() {
            // SAFETY: killpg takes no pointers. The guard has not been reaped, so the group is ours.
            unsafe { libc::killpg(guard.id() as libc::pid_t, signal) };
        }
    }

    pub(super) fn kill(&self) {
        self.signal(libc::SIGKILL);
        self.wait_for_exit(TIMEOUT);
        for mut child in self.children.lock().take().into_iter().flatten() {
            let _ = child.wait();
        }
    }

    /// Returns whether all of the node's processes have exited in time.
    pub(super) fn wait_for_exit(&self, timeout: Duration) -> bool {
        tidegate_test_support::wait::becomes_true(timeout, || {
            // Listing the processes is too expensive for the usual polling interval.
            std::thread::sleep(Duration::from_millis(100));
            self.processes().is_empty()
        })
    }

    /// The IDs of the node's live processes.
    pub(super) fn processes(&self) -> Vec<u32> {
        let group = self.children.lock().as_ref().map(|[guard, _]| guard.id());
        let member = |entry: io::Result<fs::DirEntry>| {
            let pid: u32 = entry.ok()?.file_name().to_str()?.parse().ok()?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            let mut fields = stat.rsplit_once(") ")?.1.split(' ');
            let (state, its_group) = (fields.next()?, fields.nth(1)?.parse::<u32>().ok()?);
            (state != "Z" && its_group == group? && pid != its_group).then_some(pid)
        };
        fs::read_dir("/proc").unwrap().filter_map(member).collect()
    }

    /// Whether [`Machine::set_clock`] has an effect. A static binary cannot load libfaketime.
    pub(super) fn has_fake_clock(&self) -> bool {
        let maps = |pid| fs::read_to_string(format!("/proc/{pid}/maps")).ok();
        self.processes().into_iter().filter_map(maps).any(|maps| maps.contains("libfaketime"))
    }

    /// Sets the offset of the wall clock in seconds. The node notices within 2 s.
    pub(super) fn set_clock(&self, offset: i64) {
        fs::write(self.dir.join("clock.new"), format!("{offset:+}\n")).unwrap();
        fs::rename(self.dir.join("clock.new"), self.dir.join("clock")).unwrap();
    }

    pub(super) fn set_disk_full(&self, is_full: bool) {
        if is_full { self.disk.fill() } else { self.disk.free() }
    }

    pub(super) fn erase_state(&self) {
        // A running node can create a file during the removal.
        while fs::remove_dir_all(self.dir.join("disk/state"))
            .is_err_and(|error| error.kind() == io::ErrorKind::DirectoryNotEmpty)
        {}
    }

    /// Copies the state directory, unless there is an earlier copy.
    pub(super) fn ensure_snapshot(&self) {
        // The copy fails if the node renames a file meanwhile. The manual says to omit the votes.
        let script = "test -d snapshot && exit
             until rm -rf snapshot && cp -a disk/state snapshot; do sleep 0.1; done
             rm snapshot/shared-config/quorum.json";
        run(Command::new("sh").args(["-c", script]).current_dir(&self.dir), TIMEOUT);
    }

    /// Moves the copy into the place of the erased state directory.
    pub(super) fn restore_snapshot(&self) {
        run(Command::new("mv").args(["snapshot", "disk/state"]).current_dir(&self.dir), TIMEOUT);
    }

    /// Updates the key file, which a node needs once it has lost the rotated key in its state.
    pub(super) fn export_keys(&self) {
        self.set_up("keys export --output cluster.keys").unwrap();
    }

    /// Removes the remaining files of a node whose state has been erased.
    pub(super) fn reinstall(&self) {
        let files = ["lb.yaml", "cluster.keys", "snapshot"];
        run(Command::new("rm").arg("-rf").args(files).current_dir(&self.dir), TIMEOUT);
    }

    /// Runs a `tidegate` command that works on the host's files, and returns its error output if it
    /// fails.
    pub(super) fn set_up(&self, line: &str) -> Result<(), String> {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).args(["--config", "lb.yaml"]).current_dir(&self.dir);
        let output = self.host.run_inside(|| try_run(&mut command, TIMEOUT)).ok_or("timed out")?;
        if output.status.success() {
            return Ok(());
        }
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    pub(super) fn edit_config(&self, edit: impl FnOnce(&mut serde_yaml::Value)) {
        let file = self.dir.join("lb.yaml");
        let mut config = serde_yaml::from_slice(&fs::read(&file).unwrap()).unwrap();
        edit(&mut config);
        fs::write(file, serde_yaml::to_string(&config).unwrap()).unwrap();
    }

    pub(super) fn has_state_files(&self) -> bool {
        let files = ["state.json", "shared-config/history.json", "acme"];
        files.iter().all(|file| self.dir.join("disk/state").join(file).exists())
    }

    /// When the node last wrote its usage file.
    pub(super) fn usage_saved_at(&self) -> Option<SystemTime> {
        fs::metadata(self.dir.join("disk/state/usage.bin")).ok()?.modified().ok()
    }

    pub(super) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join("log")).unwrap()).into_owned()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
        // The disk disappears with its mount, so keep a copy next to the log.
        let _ =
            Command::new("cp").args(["-r", "disk/state", "state"]).current_dir(&self.dir).output();
    }
}

pub(super) fn mount_tmpfs(path: &Path) {
    run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=16m", "tmpfs"]).arg(path), TIMEOUT);
}
