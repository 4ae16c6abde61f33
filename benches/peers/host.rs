//! The host: prerequisite checks, setup, and a description for the report.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::BoxError;
use crate::args::Args;
use crate::cases::Case;
use crate::versions::{self, NginxBuild};

/// The missing prerequisites of `cases`, each with an installation hint.
pub(crate) fn missing_prerequisites(cases: &[Case], args: &Args) -> Vec<String> {
    let mut missing = Vec::new();
    let mut require = |program: &str, package: &str| {
        let program = match program {
            "haproxy" => args.haproxy.as_path(),
            "nginx" => args.nginx.as_path(),
            _ => Path::new(program),
        };
        if !is_installed(program) {
            missing.push(format!("{}: `apt-get install {package}`", program.display()));
        }
    };
    for (program, package) in [
        ("taskset", "util-linux"),
        ("prlimit", "util-linux"),
        ("setpriv", "util-linux"),
        ("kill", "procps"),
    ] {
        require(program, package);
    }
    for case in cases {
        for (program, package) in case.required_programs() {
            require(program, package);
        }
    }
    if cases.iter().any(Case::needs_nginx_stream)
        && !NginxBuild::detect(&args.nginx).has_static_stream_module
        && !args.nginx_stream_module.exists()
    {
        let module = args.nginx_stream_module.display();
        missing.push(format!("{module}: `apt-get install libnginx-mod-stream`"));
    }
    if cpu_count() < 2 {
        missing.push("a second CPU: the proxy needs a dedicated CPU".to_owned());
    }
    missing.dedup();
    missing
}

fn is_installed(program: &Path) -> bool {
    if program.components().count() > 1 {
        return program.exists();
    }
    // Debian keeps servers in sbin, which is not on every user's path.
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    path.split(':').any(|dir| Path::new(dir).join(program).exists())
}

/// Pins the harness to CPU 1, which child processes inherit, and raises its file descriptor limit
/// to the hard limit.
pub(crate) fn prepare() -> Result<(), BoxError> {
    let pid = std::process::id().to_string();
    Command::new("taskset").args(["-cp", "1", &pid]).output()?;
    let hard = descriptor_limit(1);
    Command::new("prlimit").args(["--pid", &pid, &format!("--nofile={hard}:{hard}")]).output()?;
    Ok(())
}

/// The current soft limit on file descriptors.
pub(crate) fn soft_descriptor_limit() -> usize {
    descriptor_limit(0)
}

/// The open file limit from `/proc/self/limits`: soft for `column` 0, hard for `column` 1.
fn descriptor_limit(column: usize) -> usize {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap_or_default();
    line.split_whitespace().nth(3 + column).and_then(|word| word.parse().ok()).unwrap_or(1024)
}

fn cpu_count() -> usize {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    info.lines().filter(|line| line.starts_with("processor")).count()
}

/// The host and the program versions, for the report header.
pub(crate) fn describe(args: &Args) -> Value {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let field = |name: &str| {
        let line = info.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let mib = memory
        .lines()
        .next()
        .and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok())
        .unwrap_or(0)
        / 1024;
    json!({
        "cpu": field("model name").unwrap_or_default(),
        "cpus": cpu_count(),
        "mhz": field("cpu MHz").unwrap_or_default(),
        "memory_mib": mib,
        "kernel": kernel.trim(),
        "rounds": args.rounds(),
        "quick": args.quick,
        "versions": versions::describe(args),
    })
}

/// Kernel memory in slabs and socket buffers, in bytes. The value is host-wide, so only differences
/// on a quiet host are meaningful.
pub(crate) fn kernel_memory() -> u64 {
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let slab = memory
        .lines()
        .find(|line| line.starts_with("Slab:"))
        .and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok())
        .unwrap_or(0);
    let sockets = fs::read_to_string("/proc/net/sockstat").unwrap_or_default();
    let pages = sockets
        .lines()
        .find(|line| line.starts_with("TCP:"))
        .and_then(|line| line.split_whitespace().last()?.parse::<u64>().ok())
        .unwrap_or(0);
    slab * 1024 + pages * 4096
}
