//! The restrictions of deploy/system/tidegate.service, as checks on strace output.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::{repo_root, run};

/// The device nodes that remain with `PrivateDevices=`.
const DEVICES: [&str; 6] =
    ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];
/// The directories that `ProtectHome=` hides.
const HOME_DIRS: [&str; 3] = ["/home", "/root", "/run/user"];
/// Prefixes of the system calls that modify the file system at a path.
const MODIFYING_CALLS: [&str; 8] =
    ["mkdir", "rmdir", "rename", "unlink", "link", "symlink", "chmod", "mknod"];

/// The unit file, with tidegate's directories relocated below a temporary root.
pub(super) struct Unit {
    text: String,
    root: String,
    system_calls: BTreeSet<String>,
}

impl Unit {
    /// Reads the shipped systemd unit and resolves its `SystemCallFilter=` lines to the allowed
    /// calls. The unit's absolute paths are relocated below `root`.
    pub(super) fn read(root: &Path) -> Unit {
        let text = fs::read_to_string(repo_root().join("deploy/system/tidegate.service")).unwrap();
        let mut unit =
            Unit { text, root: root.display().to_string(), system_calls: BTreeSet::new() };
        let mut allowed = BTreeSet::new();
        for filter in unit.values("SystemCallFilter") {
            let calls = filter
                .trim_start_matches('~')
                .split_whitespace()
                .flat_map(expand_syscall_group)
                .collect();
            allowed = if filter.starts_with('~') { &allowed - &calls } else { &allowed | &calls };
        }
        assert!(allowed.contains("accept4") && !allowed.contains("chroot"), "{allowed:?}");
        unit.system_calls = allowed;
        unit
    }

    /// Appends a drop-in from deploy/system that does not change the system call filter.
    pub(super) fn with_drop_in(mut self, name: &str) -> Unit {
        self.text += &fs::read_to_string(repo_root().join("deploy/system").join(name)).unwrap();
        self
    }

    /// The ambient capabilities, in the syntax of `setpriv`.
    pub(super) fn capabilities(&self) -> String {
        let names = self.values("AmbientCapabilities").flat_map(str::split_whitespace);
        names.fold("-all".to_owned(), |list, name| list + ",+" + &name[4..].to_lowercase())
    }

    /// The arguments that an `Exec…=` setting passes to tidegate.
    pub(super) fn arguments(&self, key: &str) -> Vec<String> {
        let command = self.values(key).next().unwrap().strip_prefix("tidegate ").unwrap();
        let relocate = |word: &str| match word.starts_with('/') {
            true => format!("{}{word}", self.root),
            false => word.to_owned(),
        };
        command.split_whitespace().map(relocate).collect()
    }

    /// The variables of the `Environment=` and `StateDirectory=` settings, whose values are paths.
    pub(super) fn environment(&self) -> impl Iterator<Item = (&str, String)> {
        let variables = self.values("Environment").filter_map(|setting| setting.split_once('='));
        let [state_dir, ..] = self.writable_dirs();
        let variables = variables.map(|(name, path)| (name, format!("{}{path}", self.root)));
        variables.chain([("STATE_DIRECTORY", state_dir)])
    }

    /// The names of the unit's `Exec…=` settings.
    pub(super) fn commands(&self) -> Vec<&str> {
        let keys = self.text.lines().filter_map(|line| Some(line.split_once('=')?.0));
        keys.filter(|key| key.starts_with("Exec")).collect()
    }

    /// The only directories that are writable with `ProtectSystem=strict`.
    pub(super) fn writable_dirs(&self) -> [String; 3] {
        [("var/lib", "StateDirectory"), ("var/log", "LogsDirectory"), ("run", "RuntimeDirectory")]
            .map(|(dir, key)| format!("{}/{dir}/{}", self.root, self.values(key).next().unwrap()))
    }

    /// The lines of `strace -f` output that the unit would deny, each with the setting responsible.
    pub(super) fn violations(&self, trace: &str) -> Vec<String> {
        let violation = |line: &str| {
            let (call, arguments) = line.split_once(' ')?.1.trim_start().split_once('(')?;
            // Signals, exits and the second halves of interrupted lines are not calls.
            if call.contains(' ') {
                return None;
            }
            Some(format!("{}: {line}", self.denied_by(call, arguments)?))
        };
        trace.lines().filter_map(violation).collect()
    }

    /// Returns the systemd sandbox setting that would deny this system call, or `None` if the call is
    /// allowed. `arguments` is the call's argument text from strace.
    fn denied_by(&self, call: &str, arguments: &str) -> Option<&'static str> {
        let has = |flag: &str| arguments.contains(flag);
        let paths = || arguments.split('"').skip(1).step_by(2).map(Path::new);
        let opens = call.starts_with("open");
        let writes = MODIFYING_CALLS.iter().any(|prefix| call.starts_with(prefix))
            || opens && (has("O_WRONLY") || has("O_RDWR") || has("O_CREAT"));
        let is_writable =
            |path: &Path| self.writable_dirs().iter().any(|dir| path.starts_with(dir));
        let is_home = |path: &Path| {
            !path.starts_with(&self.root) && HOME_DIRS.iter().any(|home| path.starts_with(home))
        };
        let is_hidden_device = |path: &Path| {
            path.starts_with("/dev") && !DEVICES.iter().any(|dev| path == Path::new(dev))
        };
        let is_other_process = |path: &Path| {
            let entry =
                path.strip_prefix("/proc").ok().and_then(|rest| rest.iter().next()?.to_str());
            entry.is_some_and(|name| name.parse::<u32>().is_ok())
        };
        let mut families = self.values("RestrictAddressFamilies").flat_map(str::split_whitespace);
        [
            ("SystemCallFilter", !self.system_calls.contains(call)),
            (
                "RestrictAddressFamilies",
                call == "socket"
                    && !families.any(|family| arguments.starts_with(&format!("{family},"))),
            ),
            (
                "MemoryDenyWriteExecute",
                has("PROT_EXEC")
                    && (call.ends_with("mprotect") || call == "mmap" && has("PROT_WRITE")),
            ),
            ("RestrictNamespaces", call == "setns" || has("CLONE_NEW")),
            ("RestrictRealtime", has("SCHED_FIFO") || has("SCHED_RR") || has("SCHED_DEADLINE")),
            ("LockPersonality", call == "personality"),
            ("ProtectSystem", writes && !paths().all(is_writable)),
            ("ProtectHome", opens && paths().any(is_home)),
            ("PrivateDevices", opens && paths().any(is_hidden_device)),
            ("ProtectProc", opens && paths().any(is_other_process)),
        ]
        .into_iter()
        .find_map(|(setting, denied)| denied.then_some(setting))
    }

    /// The value of each `key=` line in the unit file.
    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.text.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
    }
}

/// Resolves a system call name or a group such as `@system-service`.
fn expand_syscall_group(name: &str) -> Vec<String> {
    if !name.starts_with('@') {
        return vec![name.to_owned()];
    }
    let listing =
        run(Command::new("systemd-analyze").args(["syscall-filter", name]), DEFAULT_TIMEOUT);
    let members = listing.lines().skip(1).map(str::trim);
    members
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .flat_map(expand_syscall_group)
        .collect()
}
