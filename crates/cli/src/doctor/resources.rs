//! Checks of file descriptors, memory, CPU, disk space and the clock.

use tidegate_admin::humanize;
use tidegate_net::connections_for;
use tidegate_node::MIN_FILE_LIMIT;

use super::host::CgroupMemory;
use super::{CheckResult, Facts, Finding, shell_quote};

/// The file descriptor limit in the systemd unit.
const UNIT_FILE_LIMIT: u64 = 1 << 20;
/// Minimum free share of memory or disk space.
const MIN_FREE_PERCENT: u64 = 5;
/// A disk with this much free space passes regardless of the percentage.
const SUFFICIENT_FREE_DISK: u64 = 10 << 30;
/// A small amount of swapping is normal.
const MAX_SWAPPED_BYTES: u64 = 16 << 20;
/// Maximum share of scheduling periods in which the process may be throttled.
const MAX_THROTTLED_PERCENT: u64 = 5;

/// Reports a file descriptor limit that is low or more than 80% used.
pub(super) fn check_open_files(facts: &Facts) -> CheckResult {
    let process = &facts.process;
    let max = process.max_files.ok_or("not available in /proc")?;
    let open = process.open_files.unwrap_or(0);
    let nearly_full = process.node_pid.is_some() && open > max / 5 * 4;
    if max >= MIN_FILE_LIMIT && !nearly_full {
        return Ok(Vec::new());
    }
    let system_max = facts.host.max_files.unwrap_or(UNIT_FILE_LIMIT);
    let recommended = UNIT_FILE_LIMIT.min(system_max).max(MIN_FILE_LIMIT);
    let command = match process.node_pid {
        Some(pid) => format!("prlimit --pid {pid} --nofile={recommended}:{recommended}"),
        None => format!("ulimit -n {recommended}"),
    };
    let used = process.node_pid.map(|_| format!(", with {open} in use")).unwrap_or_default();
    Ok(vec![Finding {
        measured: format!("the file descriptor limit is {max}{used}"),
        needed: format!("{} or more", MIN_FILE_LIMIT.max(open * 2)),
        why: format!(
            "each connection uses two descriptors, so connections beyond {} must wait. To \
             make the change permanent, set `LimitNOFILE` in the systemd unit",
            connections_for(max)
        ),
        command,
        ..Finding::default()
    }])
}

/// Reports a host with little free memory, and a cgroup above 90% of its memory limit.
pub(super) fn check_memory(facts: &Facts) -> CheckResult {
    let mut findings = Vec::new();
    let (free, total) = facts.host.memory.ok_or("not available in /proc")?;
    if free < total / 100 * MIN_FREE_PERCENT {
        findings.push(Finding {
            measured: format!("{} of {} free", humanize::bytes(free), humanize::bytes(total)),
            needed: format!("{MIN_FREE_PERCENT}% or more"),
            why: "when memory runs out, the kernel drops packets and kills processes. This \
                 command lists the largest processes"
                .to_owned(),
            command: "ps -eo rss,pid,comm --sort=-rss | head".to_owned(),
            ..Finding::default()
        });
    }
    let near_limit =
        facts.process.memory.iter().filter(|memory| memory.used > memory.limit.bytes / 10 * 9);
    // cgroup v1 reports a limit several times, so only the one with the least room is shown.
    let tightest = near_limit.min_by_key(|memory| memory.limit.bytes.saturating_sub(memory.used));
    if let Some(CgroupMemory { used, limit }) = tightest {
        let (cgroup, doubled) = (&limit.cgroup, limit.bytes.saturating_mul(2));
        let (effect, change) = match limit.throttles {
            true => ("throttles", CgroupChange::MemoryHigh(doubled)),
            false => ("kills", CgroupChange::Memory(doubled)),
        };
        findings.push(Finding {
            measured: format!(
                "{} used of a {} limit",
                humanize::bytes(*used),
                humanize::bytes(limit.bytes)
            ),
            needed: "less than 90%".to_owned(),
            why: format!(
                "the kernel {effect} the process when it reaches the limit (cgroup {cgroup})"
            ),
            command: cgroup_command(cgroup, change),
            ..Finding::default()
        });
    }
    Ok(findings)
}

pub(super) fn check_swap(facts: &Facts) -> CheckResult {
    let swapped = facts.process.swapped.ok_or("not available in /proc")?;
    // Without a local node, the figure describes this command's own process.
    if swapped <= MAX_SWAPPED_BYTES || facts.process.node_pid.is_none() {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: format!("{} of the node's memory is swapped out", humanize::bytes(swapped)),
        needed: "no swapping".to_owned(),
        why: "a node that waits for swap responds late, and its peers may mark it as failed"
            .to_owned(),
        // Use `;` so that swap is enabled again even if `swapoff` fails partway.
        command: "swapoff -a; swapon -a".to_owned(),
        ..Finding::default()
    }])
}

pub(super) fn check_cpu_throttling(facts: &Facts) -> CheckResult {
    let Some((periods, throttled_periods)) = facts.process.throttled else { return Ok(Vec::new()) };
    if throttled_periods * 100 <= periods * MAX_THROTTLED_PERCENT {
        return Ok(Vec::new());
    }
    let cgroup = &facts.process.cgroup;
    Ok(vec![Finding {
        measured: format!(
            "CPU throttled in {}% of scheduling periods",
            throttled_periods * 100 / periods.max(1)
        ),
        needed: format!("{MAX_THROTTLED_PERCENT}% or less"),
        why: format!(
            "when the CPU quota is exhausted, connections and gossip stall until the next \
             period (cgroup {cgroup})"
        ),
        command: cgroup_command(cgroup, CgroupChange::CpuQuota),
        ..Finding::default()
    }])
}

enum CgroupChange {
    /// Set the memory limit, in bytes.
    Memory(u64),
    /// Set the limit above which the process is throttled, in bytes. Docker has no such option.
    MemoryHigh(u64),
    /// Remove the CPU quota.
    CpuQuota,
}

/// Builds the Docker or systemd command that changes a cgroup's limit.
fn cgroup_command(cgroup: &str, change: CgroupChange) -> String {
    let cgroup_name = cgroup.rsplit('/').next().unwrap_or_default();
    let container =
        cgroup_name.strip_prefix("docker-").and_then(|name| name.strip_suffix(".scope"));
    let container = container.or(cgroup.contains("/docker/").then_some(cgroup_name));
    match (container, change) {
        (Some(id), CgroupChange::Memory(bytes)) => {
            format!("docker update --memory {bytes} --memory-swap {bytes} {}", shell_quote(id))
        }
        (Some(id), CgroupChange::CpuQuota) => {
            format!("docker update --cpu-quota=-1 {}", shell_quote(id))
        }
        (_, change) => {
            // The name of a systemd unit has a suffix such as `.service`.
            let unit = if cgroup_name.contains('.') { cgroup_name } else { "tidegate.service" };
            let property = match change {
                CgroupChange::Memory(bytes) => format!("MemoryMax={bytes}"),
                CgroupChange::MemoryHigh(bytes) => format!("MemoryHigh={bytes}"),
                CgroupChange::CpuQuota => "CPUQuota=".to_owned(),
            };
            format!("systemctl set-property {} {property}", shell_quote(unit))
        }
    }
}

/// Reports nearly full disks, and failures to save the cluster state or the last good
/// configuration.
pub(super) fn check_disk(facts: &Facts) -> CheckResult {
    let mut findings = Vec::new();
    let disks = facts.config().map_or(&[][..], |file| &file.disks);
    for disk in disks {
        let ((free, total), path) = (disk.space, disk.path.display().to_string());
        if free >= SUFFICIENT_FREE_DISK || free >= total / 100 * MIN_FREE_PERCENT {
            continue;
        }
        findings.push(Finding {
            measured: format!("{} free under {path} ({})", humanize::bytes(free), disk.key),
            needed: format!("at least {MIN_FREE_PERCENT}% of {}", humanize::bytes(total)),
            why: "when the disk is full, access log lines are lost and the node cannot save \
                 its state. This command lists the largest directories"
                .to_owned(),
            command: format!("du -xh {} | sort -h | tail", shell_quote(&path)),
            ..Finding::default()
        });
    }
    if let Ok(node) = &facts.node
        && let Some(gossip) = &node.status.gossip
        && let Some(state) = &gossip.state
        && let Some(error) = &state.error
    {
        findings.push(Finding {
            measured: format!("cannot write the cluster state in {}: {error}", state.dir),
            needed: "a directory that the node can write to".to_owned(),
            why: "bans, drains and the node's cluster identity will be lost on restart".to_owned(),
            command: state_dir_command(error, &state.dir),
            ..Finding::default()
        });
    }
    if let Ok(node) = &facts.node
        && let Some(error) = &node.status.config.not_kept
    {
        findings.push(Finding {
            measured: format!("cannot save the last good configuration: {error}"),
            needed: "free space and write permission in the `--last-good` directory".to_owned(),
            why: "if the configuration is invalid at the next start, the node runs an older \
                 one or fails to start"
                .to_owned(),
            command: "df -h".to_owned(),
            ..Finding::default()
        });
    }
    // Without a configuration no disk was inspected, so the check is skipped rather than passed.
    if findings.is_empty() && facts.config().is_none() {
        return Err("no valid configuration".to_owned());
    }
    Ok(findings)
}

/// Suggests a command for an unwritable state directory, based on the OS error.
fn state_dir_command(error: &str, dir: &str) -> String {
    let dir = shell_quote(dir);
    let is_any_errno =
        |codes: [i32; 2]| codes.iter().any(|code| error.contains(&format!("os error {code})")));
    if is_any_errno([libc::EACCES, libc::EPERM]) {
        format!("chown -R tidegate {dir}")
    } else if is_any_errno([libc::ENOSPC, libc::EDQUOT]) {
        format!("df -h {dir}")
    } else {
        format!("findmnt -T {dir}; ls -ld {dir}")
    }
}

pub(super) fn check_clock(facts: &Facts) -> CheckResult {
    if facts.clock_synchronised.ok_or("the kernel does not report the clock status")? {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: "not synchronized".to_owned(),
        needed: "a clock synchronized by NTP".to_owned(),
        why: "certificate validation and log correlation depend on the clock, and a node whose \
             clock is off by a day cannot join its cluster"
            .to_owned(),
        command: "timedatectl set-ntp true".to_owned(),
        ..Finding::default()
    }])
}
