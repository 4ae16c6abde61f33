//! What `/proc` and `/sys` say of this machine and of the node's process. It is read here and judged
//! elsewhere; what a kernel does not have is `None`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// Settings of the kernel, and what is in use.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Machine {
    /// Most connections that wait to be accepted at one listener.
    pub somaxconn: Option<u64>,
    /// `tcp_syncookies`: 0 is off.
    pub syn_cookies: Option<u64>,
    /// First and last port of connections that the machine makes.
    pub local_ports: Option<(u64, u64)>,
    /// Ports that it never takes for them, as `ip_local_reserved_ports` has them: `8080,9000-9010`.
    pub reserved_ports: String,
    /// Ports that somebody here listens on.
    pub listening: BTreeSet<u16>,
    /// `tcp_tw_reuse`: 1 is on, 2 for the loopback.
    pub reuse_closing: Option<u64>,
    /// Entries of connection tracking: in use, and at most.
    pub conntrack: Option<(u64, u64)>,
    /// Largest receive buffer that a socket may ask for, bytes.
    pub receive_buffer: Option<u64>,
    /// Most files that one process may be given.
    pub most_files: Option<u64>,
    /// Bytes available, and all.
    pub memory: Option<(u64, u64)>,
    /// Network interfaces that are up, but the loopback, with their MTU.
    pub links: Vec<(String, u64)>,
    /// Connections by their other end.
    pub connections: BTreeMap<SocketAddr, Connections>,
    /// Datagrams that were lost for want of room, by local port.
    pub lost_datagrams: BTreeMap<u16, u64>,
}

/// Connections to one address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connections {
    /// All that hold a port.
    pub all: u64,
    /// Of them, in TIME_WAIT.
    pub closing: u64,
}

/// A process: the node, or this one where no node runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Process {
    /// Its id; `None`: no node runs here.
    pub node: Option<u32>,
    /// Files that it has open.
    pub open_files: Option<u64>,
    /// Most that it may have. A node takes the hard limit when it starts.
    pub most_files: Option<u64>,
    /// Bytes of it that were swapped out.
    pub swapped: Option<u64>,
    /// The group that its memory and time are counted in, as `/proc` names it.
    pub cgroup: Option<String>,
    /// Bytes that the group uses, without files that the kernel can drop at once, and may use.
    pub memory: Option<(u64, u64)>,
    /// Where its time is limited: periods so far, and those in which it had to stand still.
    pub throttled: Option<(u64, u64)>,
}

/// A root directory with `proc` and `sys` in it.
#[derive(Clone, Copy, Debug)]
pub struct Root<'a>(pub &'a Path);

impl Root<'_> {
    fn text(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.0.join(path)).ok()
    }

    fn number(&self, path: &str) -> Option<u64> {
        self.text(path)?.trim().parse().ok()
    }

    /// Whether process `id` is a node of this machine: one behind an address elsewhere, or in a
    /// container, has an id that means another process here.
    pub fn runs_node(&self, id: u32) -> bool {
        self.text(&format!("proc/{id}/comm")).is_some_and(|name| name.trim() == "tidegate")
    }

    /// The machine, and the network as process `node` sees it.
    pub fn machine(&self, node: Option<u32>) -> Machine {
        let of = |name: &str| self.number(&format!("proc/sys/net/{name}"));
        let process = node.map_or("self".to_owned(), |id| id.to_string());
        let net =
            |table: &str| self.text(&format!("proc/{process}/net/{table}")).unwrap_or_default();
        let range = self.text("proc/sys/net/ipv4/ip_local_port_range");
        let reserved = self.text("proc/sys/net/ipv4/ip_local_reserved_ports").unwrap_or_default();
        let memory = self.text("proc/meminfo").unwrap_or_default();
        let mut connections = BTreeMap::new();
        let mut listening = BTreeSet::new();
        let mut lost_datagrams = BTreeMap::new();
        for table in ["tcp", "tcp6"] {
            count_connections(&net(table), &mut connections, &mut listening);
        }
        for table in ["udp", "udp6"] {
            count_lost(&net(table), &mut lost_datagrams);
        }
        Machine {
            somaxconn: of("core/somaxconn"),
            syn_cookies: of("ipv4/tcp_syncookies"),
            local_ports: range.as_deref().and_then(pair),
            reserved_ports: reserved.trim().to_owned(),
            listening,
            reuse_closing: of("ipv4/tcp_tw_reuse"),
            conntrack: of("netfilter/nf_conntrack_count").zip(of("netfilter/nf_conntrack_max")),
            receive_buffer: of("core/rmem_max"),
            most_files: self.number("proc/sys/fs/nr_open"),
            memory: kib(&memory, "MemAvailable:").zip(kib(&memory, "MemTotal:")),
            links: self.links(),
            connections,
            lost_datagrams,
        }
    }

    fn links(&self) -> Vec<(String, u64)> {
        let entries = fs::read_dir(self.0.join("sys/class/net")).into_iter().flatten().flatten();
        let mut links: Vec<_> = entries
            .filter_map(|entry| {
                let name = entry.file_name().into_string().ok()?;
                let state = self.text(&format!("sys/class/net/{name}/operstate"))?;
                let up = state.trim() == "up" && name != "lo";
                up.then_some(self.number(&format!("sys/class/net/{name}/mtu"))?)
                    .map(|mtu| (name, mtu))
            })
            .collect();
        links.sort();
        links
    }

    /// The process of the node, or this one.
    pub fn process(&self, node: Option<u32>) -> Process {
        let id = node.map_or("self".to_owned(), |id| id.to_string());
        let read = |name: &str| self.text(&format!("proc/{id}/{name}")).unwrap_or_default();
        let limits = read("limits");
        let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
        let files = files.map(|limits| limits.split_whitespace().take(2).map(limit).collect());
        let files: Vec<u64> = files.unwrap_or_default();
        let open = fs::read_dir(self.0.join(format!("proc/{id}/fd")));
        let groups = read("cgroup");
        Process {
            node,
            open_files: open.ok().map(|entries| entries.count() as u64),
            most_files: files.get(usize::from(node.is_none())).copied(),
            swapped: kib(&read("status"), "VmSwap:"),
            cgroup: cgroup(&groups, "memory").map(|(_, path)| path.to_owned()),
            memory: self.group_memory(&groups),
            throttled: self.group_throttled(&groups),
        }
    }

    /// The group's file `name`. Within a container its path may be one of the machine outside, and
    /// the group's own files stand at the top.
    fn group_text(&self, groups: &str, controller: &str, name: &str) -> Option<String> {
        let (folder, path) = cgroup(groups, controller)?;
        let top = PathBuf::from("sys/fs/cgroup").join(folder);
        let within = top.join(path.trim_start_matches('/')).join(name);
        let read = |path: PathBuf| fs::read_to_string(self.0.join(path)).ok();
        read(within).or_else(|| read(top.join(name)))
    }

    fn group_memory(&self, groups: &str) -> Option<(u64, u64)> {
        let first = |names: [&str; 2]| {
            let text = names.iter().find_map(|name| self.group_text(groups, "memory", name))?;
            Some(limit(text.trim()))
        };
        let used = first(["memory.current", "memory.usage_in_bytes"])?;
        let most = first(["memory.max", "memory.limit_in_bytes"])?;
        // Pages of files that nobody has read lately: a log fills the group with them, and they go
        // before anything is ended for want of memory.
        let stat = self.group_text(groups, "memory", "memory.stat").unwrap_or_default();
        let of = |name| stat.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        // Of version 1 the total counts, as in the use: with the groups below.
        let cached = of("total_inactive_file ").or_else(|| of("inactive_file ")).unwrap_or(0);
        // Version 1 writes a number beyond all memory where there is no limit.
        (most < 1 << 60).then_some((used.saturating_sub(cached), most))
    }

    fn group_throttled(&self, groups: &str) -> Option<(u64, u64)> {
        let text = self.group_text(groups, "cpu", "cpu.stat")?;
        let of = |name: &str| {
            let value = |line: &str| line.strip_prefix(name)?.trim().parse().ok();
            text.lines().find_map(value)
        };
        let quota =
            self.group_text(groups, "cpu", "cpu.max").is_some_and(|max| !max.starts_with("max"))
                || self
                    .group_text(groups, "cpu", "cpu.cfs_quota_us")
                    .is_some_and(|quota| !quota.starts_with('-'));
        of("nr_periods ").zip(of("nr_throttled ")).filter(|_| quota)
    }
}

/// The folder below `/sys/fs/cgroup` and the path of the group that has `controller`, by the text of
/// `/proc/*/cgroup`.
fn cgroup<'a>(groups: &'a str, controller: &str) -> Option<(&'a str, &'a str)> {
    let lines = || groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    // Version 1 names controllers; version 2 has one line without.
    let named = |(names, _): &(&str, &str)| names.split(',').any(|name| name == controller);
    lines().find(named).or_else(|| lines().find(|(names, _)| names.is_empty()))
}

/// `unlimited` and `max` are more than any number.
fn limit(word: &str) -> u64 {
    word.parse().unwrap_or(u64::MAX)
}

fn pair(text: &str) -> Option<(u64, u64)> {
    let mut words = text.split_whitespace().map(|word| word.parse().ok());
    words.next()?.zip(words.next()?)
}

/// The value of a line `NAME  12 kB`, in bytes.
fn kib(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib * 1024)
}

/// Counts the lines of `/proc/net/tcp` by the connection's other end, and collects the ports of
/// listeners.
fn count_connections(
    table: &str,
    counts: &mut BTreeMap<SocketAddr, Connections>,
    listening: &mut BTreeSet<u16>,
) {
    for line in table.lines().skip(1) {
        let mut words = line.split_whitespace().skip(1);
        let mut next = || words.next().and_then(address);
        let (Some(own), Some(other), Some(state)) = (next(), next(), words.next()) else {
            continue;
        };
        if state == "0A" {
            listening.insert(own.port());
        } else if other.port() != 0 {
            let count: &mut Connections = counts.entry(other).or_default();
            count.all += 1;
            count.closing += u64::from(state == "06");
        }
    }
}

/// Adds the last column of `/proc/net/udp` by local port.
fn count_lost(table: &str, counts: &mut BTreeMap<u16, u64>) {
    for line in table.lines().skip(1) {
        let mut words = line.split_whitespace();
        let at = words.nth(1).and_then(address);
        if let Some((at, lost)) = at.zip(words.last().and_then(|word| word.parse::<u64>().ok())) {
            *counts.entry(at.port()).or_default() += lost;
        }
    }
}

/// An address as the kernel's tables have it: words of 32 bits in the order of this machine.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |at: usize| u32::from_str_radix(ip.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip: IpAddr = match ip.len() {
        8 => Ipv4Addr::from(word(0)?).into(),
        32 => {
            let mut octets = [0; 16];
            for (at, part) in octets.chunks_mut(4).enumerate() {
                part.copy_from_slice(&word(at * 8)?);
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
    fn root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        dir
    }

    #[test]
    fn a_machine_is_read_as_its_kernel_writes_it() {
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
        let dir = root(&[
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
        let machine = Root(dir.path()).machine(Some(7));
        let backend = "10.0.1.1:8081".parse().unwrap();
        let expected = Machine {
            somaxconn: Some(128),
            local_ports: Some((32768, 60999)),
            reserved_ports: "9000-9010".to_owned(),
            listening: BTreeSet::from([8080]),
            conntrack: Some((7, 100)),
            receive_buffer: Some(212_992),
            memory: Some((512 << 10, 1 << 20)),
            links: vec![("eth0".to_owned(), 1500)],
            connections: BTreeMap::from([(backend, Connections { all: 3, closing: 2 })]),
            lost_datagrams: BTreeMap::from([(9090, 17)]),
            ..Machine::default()
        };
        assert_eq!(machine, expected);
    }

    #[test]
    fn a_process_is_read_with_the_limits_of_its_group_in_both_versions() {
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
        let second = [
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
        // As in a container: the path is that of the machine outside.
        let first = [
            ("proc/7/cgroup", "5:cpu,cpuacct:/docker/ab\n4:memory:/docker/ab\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "990\n"),
            (
                "sys/fs/cgroup/memory/memory.stat",
                "cache 190\ninactive_file 7\ntotal_cache 190\ntotal_inactive_file 90\n",
            ),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "50000\n"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.stat", "nr_periods 100\nnr_throttled 30\n"),
        ];
        for (files, group) in [(&second, "/system.slice/tidegate.service"), (&first, "/docker/ab")]
        {
            let dir = root(&[&shared[..], &files[..]].concat());
            let root = Root(dir.path());
            assert!(root.runs_node(7) && !root.runs_node(8));
            let expected = Process {
                node: Some(7),
                open_files: Some(2),
                most_files: Some(1024),
                swapped: Some(2 << 20),
                cgroup: Some(group.to_owned()),
                memory: Some((900, 1000)),
                throttled: Some((100, 30)),
            };
            assert_eq!(root.process(Some(7)), expected);
        }
        let unlimited = [
            ("proc/7/cgroup", "0::/a\n"),
            ("sys/fs/cgroup/a/memory.current", "900\n"),
            ("sys/fs/cgroup/a/memory.max", "max\n"),
            ("sys/fs/cgroup/a/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/a/cpu.stat", "nr_periods 0\nnr_throttled 0\n"),
        ];
        let dir = root(&unlimited);
        let process = Root(dir.path()).process(Some(7));
        assert_eq!((process.memory, process.throttled), (None, None));
    }

    #[test]
    fn this_machine_and_this_process_can_be_read() {
        let root = Root(Path::new("/"));
        assert!(root.machine(None).memory.unwrap().1 > 1 << 20);
        assert!(root.process(None).most_files.unwrap() > 0);
    }
}
