//! Reads the state of this host and of the node's process from `/proc` and `/sys`. Values that the
//! kernel does not provide are `None`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use tidegate_net::cgroup::{Cgroup, MemoryLimit, entry};

/// Kernel settings and resource usage.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HostInfo {
    /// Maximum length of a listener's accept queue.
    pub somaxconn: Option<u64>,
    /// `tcp_syncookies`: 0 is off.
    pub syn_cookies: Option<u64>,
    /// The ephemeral port range.
    pub local_ports: Option<(u64, u64)>,
    /// The value of `ip_local_reserved_ports`, such as `8080,9000-9010`.
    pub reserved_ports: String,
    /// TCP ports that have a listener.
    pub listening: BTreeSet<u16>,
    /// `tcp_tw_reuse`: 1 is on, and 2 is loopback only.
    pub tcp_tw_reuse: Option<u64>,
    /// Current and maximum number of conntrack entries.
    pub conntrack: Option<(u64, u64)>,
    /// `rmem_max`, the maximum socket receive buffer in bytes.
    pub receive_buffer: Option<u64>,
    /// `wmem_max`, the maximum socket send buffer in bytes.
    pub send_buffer: Option<u64>,
    /// `nr_open`, the highest possible file descriptor limit.
    pub max_files: Option<u64>,
    /// Available and total memory, in bytes.
    pub memory: Option<(u64, u64)>,
    /// Network interfaces that are up, excluding loopback, with their MTU.
    pub interfaces: Vec<(String, u64)>,
    /// TCP connections by remote address.
    pub connections: BTreeMap<SocketAddr, ConnectionCounts>,
    /// Datagrams dropped because the receive buffer was full, by local port.
    pub dropped_datagrams: BTreeMap<u16, u64>,
}

/// Connections to one address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionCounts {
    /// All connections that occupy a port.
    pub total: u64,
    /// The subset in TIME_WAIT.
    pub time_wait: u64,
}

/// The node's process, or this process if no node runs on this host.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProcessInfo {
    /// The node's PID, or `None` if no node runs on this host.
    pub node_pid: Option<u32>,
    /// Number of open file descriptors.
    pub open_files: Option<u64>,
    /// The file descriptor limit. Without a node this is the hard limit, which a node adopts at
    /// startup.
    pub max_files: Option<u64>,
    /// Bytes swapped out.
    pub swapped: Option<u64>,
    /// The path of the CPU cgroup.
    pub cgroup: String,
    /// The memory limits of the process's cgroup and its ancestors.
    pub memory: Vec<CgroupMemory>,
    /// Total and throttled scheduling periods, if there is a CPU quota.
    pub throttled: Option<(u64, u64)>,
}

/// A memory limit, and the usage that counts against it.
#[derive(Clone, Debug, PartialEq)]
pub struct CgroupMemory {
    /// The bytes that the limit's cgroup uses, excluding reclaimable page cache.
    pub used: u64,
    /// The limit.
    pub limit: MemoryLimit,
}

/// A root directory with `proc` and `sys` in it.
#[derive(Clone, Copy, Debug)]
pub struct SystemRoot<'a>(pub &'a Path);

impl SystemRoot<'_> {
    fn read_text(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.0.join(path)).ok()
    }

    fn read_number(&self, path: &str) -> Option<u64> {
        self.read_text(path)?.trim().parse().ok()
    }

    /// Whether `pid` is a tidegate process. The PID reported by a remote or containerized node
    /// refers to a different process here.
    pub fn is_tidegate_process(&self, pid: u32) -> bool {
        self.read_text(&format!("proc/{pid}/comm")).is_some_and(|name| name.trim() == "tidegate")
    }

    /// Reads the host's state, and the sockets in the network namespace of process `node_pid`.
    pub fn read_host(&self, node_pid: Option<u32>) -> HostInfo {
        let sysctl = |name: &str| self.read_number(&format!("proc/sys/net/{name}"));
        let proc_name = node_pid.map_or("self".to_owned(), |id| id.to_string());
        let read_net_table = |table: &str| {
            self.read_text(&format!("proc/{proc_name}/net/{table}")).unwrap_or_default()
        };
        let range = self.read_text("proc/sys/net/ipv4/ip_local_port_range");
        let reserved =
            self.read_text("proc/sys/net/ipv4/ip_local_reserved_ports").unwrap_or_default();
        let memory = self.read_text("proc/meminfo").unwrap_or_default();
        let mut connections = BTreeMap::new();
        let mut listening = BTreeSet::new();
        let mut dropped_datagrams = BTreeMap::new();
        for table in ["tcp", "tcp6"] {
            count_connections(&read_net_table(table), &mut connections, &mut listening);
        }
        for table in ["udp", "udp6"] {
            count_drops(&read_net_table(table), &mut dropped_datagrams);
        }
        HostInfo {
            somaxconn: sysctl("core/somaxconn"),
            syn_cookies: sysctl("ipv4/tcp_syncookies"),
            local_ports: range.as_deref().and_then(parse_pair),
            reserved_ports: reserved.trim().to_owned(),
            listening,
            tcp_tw_reuse: sysctl("ipv4/tcp_tw_reuse"),
            conntrack: sysctl("netfilter/nf_conntrack_count")
                .zip(sysctl("netfilter/nf_conntrack_max")),
            receive_buffer: sysctl("core/rmem_max"),
            send_buffer: sysctl("core/wmem_max"),
            max_files: self.read_number("proc/sys/fs/nr_open"),
            memory: parse_kib_field(&memory, "MemAvailable:")
                .zip(parse_kib_field(&memory, "MemTotal:")),
            interfaces: self.interfaces(),
            connections,
            dropped_datagrams,
        }
    }

    /// The name and MTU of each network interface that is up, excluding loopback.
    fn interfaces(&self) -> Vec<(String, u64)> {
        let Ok(entries) = fs::read_dir(self.0.join("sys/class/net")) else { return Vec::new() };
        let mut interfaces = Vec::new();
        for entry in entries.flatten() {
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name != "lo"
                && let Some(state) = self.read_text(&format!("sys/class/net/{name}/operstate"))
                && state.trim() == "up"
                && let Some(mtu) = self.read_number(&format!("sys/class/net/{name}/mtu"))
            {
                interfaces.push((name, mtu));
            }
        }
        interfaces.sort();
        interfaces
    }

    /// Reads the state of process `node_pid`, or of this process.
    pub fn read_process(&self, node_pid: Option<u32>) -> ProcessInfo {
        let proc_name = node_pid.map_or("self".to_owned(), |proc_name| proc_name.to_string());
        let read =
            |name: &str| self.read_text(&format!("proc/{proc_name}/{name}")).unwrap_or_default();
        let limits = read("limits");
        let file_limits = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
        let mut file_limits = file_limits.unwrap_or_default().split_whitespace().map(parse_limit);
        let soft_limit = file_limits.next();
        let hard_limit = file_limits.next();
        let open = fs::read_dir(self.0.join(format!("proc/{proc_name}/fd")));
        let cpu_cgroup = Cgroup::find(self.0, &proc_name, "cpu");
        let memory_limits = Cgroup::find(self.0, &proc_name, "memory").memory_limits();
        ProcessInfo {
            node_pid,
            open_files: open.ok().map(|entries| entries.count() as u64),
            // A node that is not running yet will raise its soft limit when it starts.
            max_files: if node_pid.is_some() { soft_limit } else { hard_limit },
            swapped: parse_kib_field(&read("status"), "VmSwap:"),
            memory: memory_limits.into_iter().flatten().filter_map(read_memory_usage).collect(),
            throttled: read_throttling(&cpu_cgroup),
            cgroup: cpu_cgroup.path,
        }
    }
}

/// Reads the usage of the cgroup that has `limit`. For an ancestor, it includes other processes.
fn read_memory_usage(limit: MemoryLimit) -> Option<CgroupMemory> {
    let read = |name| fs::read_to_string(limit.directory.join(name)).ok();
    let used: u64 =
        read("memory.current").or_else(|| read("memory.usage_in_bytes"))?.trim().parse().ok()?;
    // Exclude inactive page cache. Log writes fill the cgroup with it, and the kernel reclaims it
    // before it kills anything.
    let stat = read("memory.stat").unwrap_or_default();
    // In cgroup v1, use the total, which includes child cgroups as the usage does.
    let cached = entry(&stat, "total_inactive_file").or(entry(&stat, "inactive_file"));
    Some(CgroupMemory { used: used.saturating_sub(cached.unwrap_or(0)), limit })
}

/// Returns the total and throttled scheduling periods, or `None` without a CPU quota.
fn read_throttling(cgroup: &Cgroup) -> Option<(u64, u64)> {
    let directory = cgroup.directory_with("cpu.stat")?;
    let read = |name| fs::read_to_string(directory.join(name)).ok();
    let quota = read("cpu.max").or_else(|| read("cpu.cfs_quota_us"))?;
    // Without a quota, cgroup v2 reports `max`, and cgroup v1 reports -1.
    if quota.starts_with("max") || quota.starts_with('-') {
        return None;
    }
    let stat = read("cpu.stat")?;
    entry(&stat, "nr_periods").zip(entry(&stat, "nr_throttled"))
}

/// Parses a limit, and maps `unlimited` to `u64::MAX`.
fn parse_limit(word: &str) -> u64 {
    word.parse().unwrap_or(u64::MAX)
}

fn parse_pair(text: &str) -> Option<(u64, u64)> {
    let mut words = text.split_whitespace().map(|word| word.parse().ok());
    words.next()?.zip(words.next()?)
}

/// The value of a line `NAME  12 kB`, in bytes.
fn parse_kib_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib * 1024)
}

/// Counts the connections in `/proc/net/tcp` by remote address, and collects the listening ports.
fn count_connections(
    table: &str,
    counts: &mut BTreeMap<SocketAddr, ConnectionCounts>,
    listening: &mut BTreeSet<u16>,
) {
    for line in table.lines().skip(1) {
        let mut words = line.split_whitespace().skip(1);
        let mut next = || words.next().and_then(parse_proc_address);
        let (Some(local), Some(remote), Some(state)) = (next(), next(), words.next()) else {
            continue;
        };
        // State 0A is LISTEN, and 06 is TIME_WAIT.
        if state == "0A" {
            listening.insert(local.port());
        } else if remote.port() != 0 {
            let count: &mut ConnectionCounts = counts.entry(remote).or_default();
            count.total += 1;
            count.time_wait += u64::from(state == "06");
        }
    }
}

/// Sums the dropped datagrams, the last column of `/proc/net/udp`, by local port.
fn count_drops(table: &str, counts: &mut BTreeMap<u16, u64>) {
    for line in table.lines().skip(1) {
        let mut words = line.split_whitespace();
        let local = words.nth(1).and_then(parse_proc_address);
        if let Some((local, drops)) =
            local.zip(words.last().and_then(|word| word.parse::<u64>().ok()))
        {
            *counts.entry(local.port()).or_default() += drops;
        }
    }
}

/// Parses an address from `/proc/net`, which consists of native-endian 32-bit words in hex.
pub(crate) fn parse_proc_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |offset: usize| {
        u32::from_str_radix(ip.get(offset..offset + 8)?, 16).ok().map(u32::to_ne_bytes)
    };
    let ip: IpAddr = match ip.len() {
        8 => Ipv4Addr::from(word(0)?).into(),
        32 => {
            let mut octets = [0; 16];
            for (index, part) in octets.chunks_mut(4).enumerate() {
                part.copy_from_slice(&word(index * 8)?);
            }
            Ipv6Addr::from(octets).to_canonical()
        }
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A root directory with these files.
    fn fake_root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        dir
    }

    #[test]
    fn host_state_is_parsed_from_proc_and_sys() {
        let tcp = "  sl  local_address rem_address   st tx_queue rx_queue
   0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1
   1: 0100007F:C350 0101000A:1F91 01 00000000:00000000 00:00000000 00000000     0        0 2 1
   2: 0100007F:C351 0101000A:1F91 06 00000000:00000000 00:00000000 00000000     0        0 0 3
";
        let tcp6 =
            "  sl  local_address                         remote_address                        st
   0: 0000000000000000FFFF00000100007F:C352 0000000000000000FFFF00000101000A:1F91 06 0 0
";
        let udp = "   sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops
   12: 00000000:2382 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 19 2 0 17
";
        let dir = fake_root(&[
            ("proc/sys/net/core/somaxconn", "128\n"),
            ("proc/sys/net/core/rmem_max", "212992\n"),
            ("proc/sys/net/ipv4/ip_local_port_range", "32768\t60999\n"),
            ("proc/sys/net/ipv4/ip_local_reserved_ports", "9000-9010\n"),
            ("proc/sys/net/netfilter/nf_conntrack_count", "7\n"),
            ("proc/sys/net/netfilter/nf_conntrack_max", "100\n"),
            ("proc/meminfo", "MemTotal:       1024 kB\nMemFree: 3 kB\nMemAvailable:    512 kB\n"),
            ("proc/7/net/tcp", tcp),
            ("proc/7/net/tcp6", tcp6),
            ("proc/7/net/udp", udp),
            ("sys/class/net/lo/operstate", "unknown\n"),
            ("sys/class/net/eth0/operstate", "up\n"),
            ("sys/class/net/eth0/mtu", "1500\n"),
            ("sys/class/net/eth1/operstate", "down\n"),
            ("sys/class/net/eth1/mtu", "68\n"),
        ]);
        let host = SystemRoot(dir.path()).read_host(Some(7));
        let backend = "10.0.1.1:8081".parse().unwrap();
        let expected = HostInfo {
            somaxconn: Some(128),
            local_ports: Some((32768, 60999)),
            reserved_ports: "9000-9010".to_owned(),
            listening: BTreeSet::from([8080]),
            conntrack: Some((7, 100)),
            receive_buffer: Some(212_992),
            memory: Some((512 << 10, 1 << 20)),
            interfaces: vec![("eth0".to_owned(), 1500)],
            connections: BTreeMap::from([(backend, ConnectionCounts { total: 3, time_wait: 2 })]),
            dropped_datagrams: BTreeMap::from([(9090, 17)]),
            ..HostInfo::default()
        };
        assert_eq!(host, expected);
    }

    #[test]
    fn process_limits_are_read_from_cgroup_v1_and_v2() {
        let limits = "Limit   Soft Limit  Hard Limit  Units
Max open files            1024                 524288               files
";
        let shared = [
            ("proc/7/limits", limits),
            ("proc/7/comm", "tidegate\n"),
            ("proc/7/fd/0", ""),
            ("proc/7/fd/1", ""),
            ("proc/7/status", "VmRSS:\t 9 kB\nVmSwap:\t    2048 kB\n"),
        ];
        let cgroup_v2 = [
            ("proc/7/cgroup", "0::/system.slice/tidegate.service\n"),
            ("sys/fs/cgroup/system.slice/tidegate.service/memory.current", "990\n"),
            (
                "sys/fs/cgroup/system.slice/tidegate.service/memory.stat",
                "anon 800\nfile 190\ninactive_anon 0\ninactive_file 90\nactive_file 100\n",
            ),
            ("sys/fs/cgroup/system.slice/tidegate.service/memory.max", "1000\n"),
            ("sys/fs/cgroup/system.slice/tidegate.service/cpu.max", "50000 100000\n"),
            (
                "sys/fs/cgroup/system.slice/tidegate.service/cpu.stat",
                "usage_usec 5\nnr_periods 100\nnr_throttled 30\n",
            ),
        ];
        // As in a container, where the cgroup path is the host's.
        let cgroup_v1 = [
            ("proc/7/cgroup", "5:cpu,cpuacct:/docker/ab\n4:memory:/docker/ab\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "990\n"),
            (
                "sys/fs/cgroup/memory/memory.stat",
                "cache 190\ninactive_file 7\ntotal_cache 190\ntotal_inactive_file 90\n",
            ),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "50000\n"),
            ("sys/fs/cgroup/cpu/cpu.stat", "nr_periods 100\nnr_throttled 30\n"),
        ];
        for (files, group) in
            [(&cgroup_v2, "/system.slice/tidegate.service"), (&cgroup_v1, "/docker/ab")]
        {
            let dir = fake_root(&[&shared[..], &files[..]].concat());
            let root = SystemRoot(dir.path());
            assert!(root.is_tidegate_process(7) && !root.is_tidegate_process(8));
            let process = root.read_process(Some(7));
            assert_eq!(describe_memory(&process), [format!("900 of 1000 in {group}")]);
            let expected = ProcessInfo {
                node_pid: Some(7),
                open_files: Some(2),
                max_files: Some(1024),
                swapped: Some(2 << 20),
                cgroup: group.to_owned(),
                memory: process.memory.clone(),
                throttled: Some((100, 30)),
            };
            assert_eq!(process, expected);
        }
        let unlimited = [
            ("proc/7/cgroup", "0::/a\n"),
            ("sys/fs/cgroup/a/memory.current", "900\n"),
            ("sys/fs/cgroup/a/memory.max", "max\n"),
            ("sys/fs/cgroup/a/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/a/cpu.stat", "nr_periods 0\nnr_throttled 0\n"),
        ];
        let dir = fake_root(&unlimited);
        let process = SystemRoot(dir.path()).read_process(Some(7));
        assert_eq!((process.memory, process.throttled), (Vec::new(), None));
    }

    #[test]
    fn throttling_limit_and_limits_of_ancestors_are_read() {
        let dir = fake_root(&[
            ("proc/7/cgroup", "0::/a.slice/b.service\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.current", "900\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.max", "max\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.high", "1000\n"),
            ("sys/fs/cgroup/a.slice/memory.current", "4900\n"),
            ("sys/fs/cgroup/a.slice/memory.max", "5000\n"),
        ]);
        assert_eq!(
            describe_memory(&SystemRoot(dir.path()).read_process(Some(7))),
            ["900 of 1000 (high) in /a.slice/b.service", "4900 of 5000 in /a.slice"]
        );
    }

    fn describe_memory(process: &ProcessInfo) -> Vec<String> {
        let describe = |CgroupMemory { used, limit }: &CgroupMemory| {
            let kind = if limit.throttles { " (high)" } else { "" };
            format!("{used} of {}{kind} in {}", limit.bytes, limit.cgroup)
        };
        process.memory.iter().map(describe).collect()
    }

    #[test]
    fn real_host_and_process_can_be_read() {
        let root = SystemRoot(Path::new("/"));
        assert!(root.read_host(None).memory.unwrap().1 > 1 << 20);
        assert!(root.read_process(None).max_files.unwrap() > 0);
    }
}
