//! Reads the limits of a process's control group, in cgroup v1 and v2.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::is_resource_exhaustion;

/// cgroup v1 reports a number above this one if there is no limit.
const NO_LIMIT: u64 = 1 << 60;

/// The cgroup of a process for one controller.
#[derive(Clone, Debug)]
pub struct Cgroup {
    /// The path in the hierarchy, such as `/system.slice/tidegate.service`.
    pub path: String,
    mount: PathBuf,
    is_v1: bool,
}

/// A memory limit that applies to a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    /// The limit.
    pub bytes: u64,
    /// Whether this is `memory.high`, above which the kernel throttles the process almost to a halt
    /// instead of killing it.
    pub throttles: bool,
    /// The path of the cgroup that has the limit: the process's cgroup or an ancestor.
    pub cgroup: String,
    /// The directory with the files of that cgroup.
    pub directory: PathBuf,
}

impl Cgroup {
    /// Finds the cgroup of `process`, which is a PID or `self`. `root` is `/` outside of tests.
    pub fn find(root: &Path, process: &str, controller: &str) -> Cgroup {
        let table =
            fs::read_to_string(root.join(format!("proc/{process}/cgroup"))).unwrap_or_default();
        let mount = root.join("sys/fs/cgroup");
        if let Some(path) = find_path(&table, controller) {
            return Cgroup { path: path.to_owned(), mount: mount.join(controller), is_v1: true };
        }
        // The line of cgroup v2 names no controller.
        Cgroup { path: find_path(&table, "").unwrap_or_default().to_owned(), mount, is_v1: false }
    }

    /// The directory of the nearest cgroup that has the file `name`.
    pub fn directory_with(&self, name: &str) -> Option<PathBuf> {
        let mut directories = self.ancestors().map(|path| self.mount.join(path));
        directories.find(|directory| directory.join(name).exists())
    }

    /// The memory limits of the cgroup and of all its ancestors.
    ///
    /// # Errors
    /// The process is out of file descriptors or memory, so a limit could be missing.
    pub fn memory_limits(&self) -> io::Result<Vec<MemoryLimit>> {
        let names = match self.is_v1 {
            true => ["memory.limit_in_bytes", "memory.stat"],
            false => ["memory.max", "memory.high"],
        };
        let mut limits = Vec::new();
        for path in self.ancestors() {
            let directory = self.mount.join(path);
            // The root of a mount has a limit only if it is the cgroup of a container.
            let is_root = path.as_os_str().is_empty();
            let cgroup = if is_root { self.path.clone() } else { format!("/{}", path.display()) };
            for name in names {
                let Some(bytes) = read_limit(&directory.join(name))? else { continue };
                limits.push(MemoryLimit {
                    bytes,
                    throttles: name == "memory.high",
                    cgroup: cgroup.clone(),
                    directory: directory.clone(),
                });
            }
        }
        Ok(limits)
    }

    /// The paths from the cgroup up to the root, relative to the mount. A container may see its path
    /// on the host, while its own cgroup is mounted as the root.
    fn ancestors(&self) -> impl Iterator<Item = &Path> {
        Path::new(self.path.trim_start_matches('/')).ancestors()
    }
}

/// The number after `name` in a kernel file with one entry per line, such as `memory.stat`.
pub fn entry(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        (words.next()? == name).then(|| words.next()?.parse().ok())?
    })
}

fn read_limit(file: &Path) -> io::Result<Option<u64>> {
    let text = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if is_resource_exhaustion(&error) => return Err(error),
        Err(_) => return Ok(None),
    };
    // The entry covers the ancestors of a cgroup v1 that a container cannot see.
    let limit = text.trim().parse().ok().or(entry(&text, "hierarchical_memory_limit"));
    Ok(limit.filter(|bytes| *bytes < NO_LIMIT))
}

/// The path of the cgroup with `controller` in the text of `/proc/PID/cgroup`.
fn find_path<'a>(table: &'a str, controller: &str) -> Option<&'a str> {
    table.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })
}
