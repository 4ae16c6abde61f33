//! The real clients: redis-benchmark and iperf3.

use std::net::SocketAddr;
use std::time::Duration;

use crate::BoxError;
use crate::process::{CpuSet, run_client};

/// Runs redis-benchmark for `ops` operations, and returns the operations per second it reports.
pub(crate) fn redis_benchmark(
    address: SocketAddr,
    args: &[&str],
    ops: u64,
    cpus: CpuSet,
) -> Result<f64, BoxError> {
    let (ip, port, ops) = (address.ip().to_string(), address.port().to_string(), ops.to_string());
    let mut full_args = vec!["-h", &ip, "-p", &port, "-n", &ops, "--csv"];
    full_args.extend(args);
    let output = run_client("redis-benchmark", &full_args, cpus)?;
    // "test","rps","avg_latency_ms",…
    // "GET","52631.58","0.563",…
    let line = output.lines().find(|line| line.starts_with('"') && !line.starts_with("\"test\""));
    let rate = line.and_then(|line| line.split(',').nth(1)?.trim_matches('"').parse().ok());
    rate.ok_or_else(|| format!("redis-benchmark reported no rate: {output}").into())
}

/// The result of an iperf3 run.
pub(crate) struct IperfResult {
    /// The bytes that the server received.
    pub bytes: f64,
    /// The rate at which the server received data.
    pub bits_per_second: f64,
}

/// Sends to `address` at full speed for `seconds`.
pub(crate) fn iperf(
    address: SocketAddr,
    seconds: u64,
    cpus: CpuSet,
) -> Result<IperfResult, BoxError> {
    let (ip, port, seconds) =
        (address.ip().to_string(), address.port().to_string(), seconds.to_string());
    let args = ["-c", &ip, "-p", &port, "-t", &seconds, "-J"];
    let mut attempts = 0;
    loop {
        match run_client("iperf3", &args, cpus).and_then(|output| parse_iperf_output(&output)) {
            // The server runs one test at a time and may still be finishing the previous one.
            Err(_) if attempts < 20 => attempts += 1,
            result => return result,
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

fn parse_iperf_output(output: &str) -> Result<IperfResult, BoxError> {
    let result: serde_json::Value = serde_json::from_str(output)?;
    let received = &result["end"]["sum_received"];
    match (received["bytes"].as_f64(), received["bits_per_second"].as_f64()) {
        (Some(bytes), Some(bits_per_second)) if bytes > 0.0 => {
            Ok(IperfResult { bytes, bits_per_second })
        }
        _ => Err(format!("iperf3 transferred no data: {}", result["error"]).into()),
    }
}
