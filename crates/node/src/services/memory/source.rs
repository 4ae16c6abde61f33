//! Measures the memory that the node's processes use, and the memory that they may use.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tidegate_net::cgroup::{Cgroup, entry};
use tidegate_net::release_free_memory;

/// How often the limits are read again, because a container can be resized while it runs.
const LIMIT_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The entries of a cgroup v2 `memory.stat` for kernel memory that cannot be reclaimed.
const KERNEL_ENTRIES: [&str; 4] = ["sock", "slab_unreclaimable", "pagetables", "kernel_stack"];
/// The inode and dentry of an open socket. cgroup v2 reports them as reclaimable, but they are not.
const PINNED_BYTES_PER_DESCRIPTOR: u64 = 1024;
/// The most kernel memory that one descriptor pins, without socket buffers. cgroup v1 reports kernel
/// memory together with caches that can be reclaimed, so this bounds the part that counts.
const MAX_KERNEL_BYTES_PER_DESCRIPTOR: u64 = 6 * 1024;

/// One measurement, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemorySample {
    /// The resident memory of the process, without the files that it maps.
    pub process: u64,
    /// The same for the node's other processes, which exist during and after an upgrade.
    pub other_processes: u64,
    /// The kernel memory that counts against the limit of the cgroup.
    pub kernel: u64,
    /// Whether `kernel` includes socket buffers, as it does in cgroup v2.
    pub has_socket_buffers: bool,
    /// The limit of the cgroup or the memory of the host, whichever is lower. `None` if unknown.
    pub capacity: Option<u64>,
}

/// Measures a node's memory. Tests supply their own, because their nodes share one process.
pub trait MemorySource: Send + 'static {
    /// Measures the current usage.
    fn sample(&mut self, now: Instant) -> MemorySample;

    /// Returns freed memory to the system, so that the next sample does not include it.
    fn release(&mut self) {}

    /// Includes another process of the node in the samples, until it exits.
    fn add_process(&mut self, _pid: u32) {}
}

/// Reads `/proc` and `/sys/fs/cgroup`. Usage files stay open, so that sampling works when file
/// descriptors run out.
pub(crate) struct SystemMemory {
    proc_dir: PathBuf,
    status: Option<File>,
    /// The `status` of each other process. An open file never refers to a later process with that ID.
    other_statuses: BTreeMap<u32, File>,
    /// The `memory.stat` of a cgroup v2.
    cgroup_stat: Option<File>,
    /// The `memory.kmem.usage_in_bytes` of a cgroup v1.
    kernel_usage: Option<File>,
    cgroup: Cgroup,
    physical: Option<u64>,
    cgroup_limit: Option<u64>,
    next_refresh: Option<Instant>,
}

impl SystemMemory {
    /// Opens the files under `root`, which is `/` outside of tests.
    pub(crate) fn open(root: &Path) -> SystemMemory {
        let meminfo = fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
        let cgroup = Cgroup::find(root, "self", "memory");
        let open_beside = |marker, name| File::open(cgroup.directory_with(marker)?.join(name)).ok();
        SystemMemory {
            proc_dir: root.join("proc"),
            status: File::open(root.join("proc/self/status")).ok(),
            other_statuses: BTreeMap::new(),
            cgroup_stat: open_beside("memory.max", "memory.stat"),
            kernel_usage: open_beside("memory.limit_in_bytes", "memory.kmem.usage_in_bytes"),
            cgroup,
            physical: entry(&meminfo, "MemTotal:").map(|kib| kib * 1024),
            cgroup_limit: None,
            next_refresh: None,
        }
    }

    /// The lowest limit that is below the host's memory.
    fn read_cgroup_limit(&self) -> io::Result<Option<u64>> {
        let lowest = self.cgroup.memory_limits()?.iter().map(|limit| limit.bytes).min();
        Ok(lowest.filter(|limit| *limit < self.physical.unwrap_or(u64::MAX)))
    }
}

impl MemorySource for SystemMemory {
    fn sample(&mut self, now: Instant) -> MemorySample {
        if self.next_refresh.is_none_or(|next| now >= next) {
            self.next_refresh = Some(now + LIMIT_REFRESH_INTERVAL);
            self.cgroup_limit = self.read_cgroup_limit().unwrap_or(self.cgroup_limit);
        }
        let status = self.status.as_ref().map(read_from_start).unwrap_or_default();
        let process = resident_bytes(&status);
        // `FDSize` is the size of the descriptor table, which bounds the number of open sockets.
        let (mut other_processes, mut descriptors) = (0, sum_entries(&status, &["FDSize:"]));
        self.other_statuses.retain(|_, file| {
            let status = read_from_start(file);
            other_processes += resident_bytes(&status);
            descriptors += sum_entries(&status, &["FDSize:"]);
            !status.is_empty()
        });
        let kernel = match (&self.cgroup_stat, &self.kernel_usage) {
            // Without a limit, the cgroup is often shared with unrelated processes.
            _ if self.cgroup_limit.is_none() => 0,
            (Some(stat), _) => {
                let stat = read_from_start(stat);
                let max_pinned = descriptors * PINNED_BYTES_PER_DESCRIPTOR;
                let pinned = sum_entries(&stat, &["slab_reclaimable"]).min(max_pinned);
                sum_entries(&stat, &KERNEL_ENTRIES) + pinned
            }
            (None, Some(usage)) => {
                let max = descriptors * MAX_KERNEL_BYTES_PER_DESCRIPTOR;
                read_from_start(usage).trim().parse::<u64>().unwrap_or(0).min(max)
            }
            (None, None) => 0,
        };
        MemorySample {
            process,
            other_processes,
            kernel,
            has_socket_buffers: self.cgroup_stat.is_some(),
            capacity: self.cgroup_limit.or(self.physical),
        }
    }

    fn release(&mut self) {
        release_free_memory();
    }

    fn add_process(&mut self, pid: u32) {
        if pid == std::process::id() || self.other_statuses.contains_key(&pid) {
            return;
        }
        // The next report of an old process repeats an attempt that fails.
        if let Ok(file) = File::open(self.proc_dir.join(format!("{pid}/status"))) {
            self.other_statuses.insert(pid, file);
        }
    }
}

fn resident_bytes(status: &str) -> u64 {
    sum_entries(status, &["RssAnon:", "VmSwap:"]) * 1024
}

/// The current text of a kernel file, or an empty string if it cannot be read.
fn read_from_start(file: &File) -> String {
    let mut buffer = [0; 8192];
    let length = file.read_at(&mut buffer, 0).unwrap_or(0);
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

fn sum_entries(text: &str, names: &[&str]) -> u64 {
    names.iter().filter_map(|name| entry(text, name)).sum()
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    const HOST: u64 = 8 << 30;
    const V2_STAT: &str =
        "anon 9\nfile 5000\nsock 300\nslab_reclaimable 70\nslab_unreclaimable 20\n";

    fn host_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let common = [
            ("proc/meminfo", "MemTotal:  8388608 kB\nMemFree:  1 kB\n"),
            ("proc/self/status", "FDSize:\t64\nVmRSS:\t 9 kB\nRssAnon:\t 2 kB\nRssFile:\t 7 kB\n"),
        ];
        for (path, text) in common.iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    fn sample(files: &[(&str, &str)]) -> (u64, Option<u64>) {
        let sample = SystemMemory::open(host_with(files).path()).sample(time::now());
        assert_eq!(sample.process, 2048);
        (sample.kernel, sample.capacity)
    }

    #[test]
    fn cgroup_v2_has_the_lowest_limit_of_its_ancestors_and_counts_kernel_memory() {
        let mut files = vec![
            ("proc/self/cgroup", "0::/a/b\n"),
            ("sys/fs/cgroup/a/b/memory.max", "max\n"),
            ("sys/fs/cgroup/a/b/memory.stat", V2_STAT),
        ];
        assert_eq!(sample(&files), (0, Some(HOST)));
        files.push(("sys/fs/cgroup/a/memory.max", "7000\n"));
        assert_eq!(sample(&files), (390, Some(7000)));
        files.push(("sys/fs/cgroup/a/b/memory.high", "6000\n"));
        assert_eq!(sample(&files), (390, Some(6000)));
    }

    #[test]
    fn cgroup_v1_is_found_in_a_container() {
        let mut files = vec![
            ("proc/self/cgroup", "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(sample(&files), (0, Some(HOST)));
        files.push(("sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 5000\n"));
        assert_eq!(sample(&files), (0, Some(5000)));
        for (usage, counted) in [("900\n", 900), ("9000000\n", 64 * 6 * 1024)] {
            files.push(("sys/fs/cgroup/memory/memory.kmem.usage_in_bytes", usage));
            assert_eq!(sample(&files), (counted, Some(5000)));
        }
    }

    #[test]
    fn other_process_counts_once_and_until_it_exits() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let mut source = SystemMemory::open(Path::new("/"));
        for pid in [child.id(), child.id(), std::process::id()] {
            source.add_process(pid);
        }
        let (count, running) = (source.other_statuses.len(), source.sample(time::now()));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(count == 1 && running.other_processes > 0, "{count}: {running:?}");
        assert_eq!(source.sample(time::now()).other_processes, 0);
        assert!(source.other_statuses.is_empty());
    }

    #[test]
    fn changed_limit_is_noticed() {
        let root = host_with(&[("sys/fs/cgroup/memory.max", "7000\n")]);
        let (mut source, now) = (SystemMemory::open(root.path()), time::now());
        assert_eq!(source.sample(now).capacity, Some(7000));
        fs::write(root.path().join("sys/fs/cgroup/memory.max"), "max\n").unwrap();
        assert_eq!(source.sample(now + LIMIT_REFRESH_INTERVAL).capacity, Some(HOST));
    }

    #[test]
    fn running_process_is_measured() {
        let mut source = SystemMemory::open(Path::new("/"));
        source.release();
        let sample = source.sample(time::now());
        assert!(sample.process > 0 && sample.capacity > Some(sample.process), "{sample:?}");
        let empty = tempfile::tempdir().unwrap();
        assert_eq!(SystemMemory::open(empty.path()).sample(time::now()), MemorySample::default());
    }
}
