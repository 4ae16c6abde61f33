//! Formats a report as a table, with notes on how to interpret it.

use std::fmt;

use tidegate_admin::humanize;
use tidegate_base::common::text::phrases::pluralize;

use super::report::{Latency, Report};

/// CPU utilization per thread above which the load generator may be the bottleneck.
const CPU_BOUND_RATIO: f64 = 0.9;
/// Fraction of the target rate below which a note is printed.
const MIN_RATE_RATIO: f64 = 0.99;

/// The label and accessor of a row in the latency table.
type LatencyRow = (&'static str, fn(&Latency) -> f64);

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { work, address, connections, threads, duration_s, .. } = self;
        let (connections, threads) =
            (pluralize(*connections, "connection"), pluralize(*threads, "thread"));
        writeln!(f, "{work} {address}: {connections}, {threads}, {duration_s:.1} s\n")?;
        let mut row = |name: &str, value: String, rate: String| {
            writeln!(f, "{}", format!("{name:<12}{value:>12}  {rate}").trim_end())
        };
        let per_second = |rate: f64| format!("{}/s", humanize::count(rate.round() as u64));
        let unit = match *work {
            "http" => "responses",
            "echo" => "echoes",
            "connect" => "connections",
            _ => "",
        };
        if !unit.is_empty() {
            row(unit, humanize::count(self.completed), per_second(self.completed_per_second))?;
        }
        for (name, count, rate) in [
            ("sent", self.sent_bytes, self.sent_bytes_per_second),
            ("received", self.received_bytes, self.received_bytes_per_second),
        ] {
            if count > 0 {
                let rate = format!("{}/s, {}", humanize::bytes(rate as u64), format_bit_rate(rate));
                row(name, humanize::bytes(count), rate)?;
            }
        }
        for (status, count) in &self.statuses {
            row(&format!("status {status}"), humanize::count(*count), String::new())?;
        }
        for (kind, count) in &self.errors {
            let first = self.first_errors.get(kind).map_or("", String::as_str);
            row("failed", humanize::count(*count), format!("{kind}: {first}"))?;
        }
        for (name, count, explanation) in [
            ("unfinished", self.unanswered - self.unsent, "still in flight when the run ended"),
            ("not sent", self.unsent, "no connection was available"),
        ] {
            if count > 0 {
                row(name, humanize::count(count), explanation.to_owned())?;
            }
        }
        if let Some(cpus) = self.own_cpus {
            row("client CPU", format!("{:.0}%", cpus * 100.0), String::new())?;
        }
        self.write_latencies(f)?;
        for note in self.notes() {
            writeln!(f, "\n{note}")?;
        }
        Ok(())
    }
}

impl Report {
    fn write_latencies(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut columns: Vec<(&str, &Latency)> = Vec::new();
        if let Some(latency) = &self.latency_ms {
            columns.push(("latency, ms", latency));
        }
        if let Some(latency) = &self.latency_non_2xx_ms {
            columns.push(("non-2xx, ms", latency));
        }
        if columns.is_empty() {
            return Ok(());
        }
        write!(f, "{:<12}", "")?;
        for (title, _) in &columns {
            write!(f, "{title:>13}")?;
        }
        writeln!(f)?;
        let rows: [LatencyRow; 8] = [
            ("min", |latency| latency.min),
            ("mean", |latency| latency.mean),
            ("p50", |latency| latency.p50),
            ("p90", |latency| latency.p90),
            ("p99", |latency| latency.p99),
            ("p99.9", |latency| latency.p99_9),
            ("p99.99", |latency| latency.p99_99),
            ("max", |latency| latency.max),
        ];
        for (name, value_of) in rows {
            write!(f, "{name:<12}")?;
            for (_, latency) in &columns {
                write!(f, "{:>13.3}", value_of(latency))?;
            }
            writeln!(f)?;
        }
        Ok(())
    }

    /// Caveats that the numbers alone do not show.
    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let is_bulk = matches!(self.work, "source" | "sink");
        let failed: u64 = self.errors.values().sum();
        let achieved = match is_bulk {
            true => self.sent_bytes_per_second + self.received_bytes_per_second,
            false => self.completed_per_second,
        };
        match self.rate {
            // Failed exchanges started on schedule, so they count toward the rate.
            Some(rate) if achieved + failed as f64 / self.duration_s < rate * MIN_RATE_RATIO => {
                notes.push(format!(
                    "The target rate of {}/s was not reached: the server or network is saturated, \
                 or `--connections` is too low.",
                    if is_bulk { humanize::bytes(rate as u64) } else { humanize::rate(rate) }
                ))
            }
            None if self.latency_ms.is_some() && self.work != "connect" => notes.push(
                "This is latency under saturation: each connection sends its next request \
                 immediately. Use `--rate` to measure latency at a fixed load."
                    .to_owned(),
            ),
            _ => {}
        }
        if self.own_cpus.is_some_and(|cpus| cpus >= CPU_BOUND_RATIO * self.threads as f64) {
            notes.push(
                "The benchmark client was CPU-bound, which may limit the results. Raise \
                 `--threads`, or run it on a separate host."
                    .to_owned(),
            );
        }
        if self.errors.contains_key("no_local_port") {
            notes.push(
                "This host ran out of ephemeral ports, because closed connections stay in \
                 TIME_WAIT for a minute. Tune net.ipv4.ip_local_port_range and tcp_tw_reuse, \
                 or use `--reset`."
                    .to_owned(),
            );
        }
        notes
    }
}

/// Formats a rate in bits per second.
fn format_bit_rate(bytes_per_second: f64) -> String {
    match bytes_per_second * 8.0 {
        bits if bits < 1e6 => format!("{:.0} kbit/s", bits / 1e3),
        bits if bits < 1e9 => format!("{:.1} Mbit/s", bits / 1e6),
        bits => format!("{:.2} Gbit/s", bits / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn table_shows_the_results_and_their_caveats() {
        let latency = Latency { p99: 1.5, ..Latency::default() };
        let report = Report {
            work: "http",
            address: "127.0.0.1:8080".to_owned(),
            connections: 50,
            threads: 1,
            duration_s: 10.0,
            completed: 50_000,
            completed_per_second: 5000.0,
            received_bytes: 10 << 20,
            received_bytes_per_second: 1_250_000.0,
            rate: Some(6000.0),
            latency_ms: Some(latency),
            latency_non_2xx_ms: Some(latency),
            statuses: BTreeMap::from([(200, 49_999), (503, 1)]),
            errors: BTreeMap::from([("reset", 2)]),
            first_errors: BTreeMap::from([("reset", "by peer".to_owned())]),
            unanswered: 1050,
            unsent: 1000,
            own_cpus: Some(0.95),
            ..Report::default()
        };
        let text = report.to_string();
        let lines: Vec<&str> = text.lines().collect();
        for line in [
            "http 127.0.0.1:8080: 50 connections, 1 thread, 10.0 s",
            "responses          50000  5000/s",
            "received        10.0 MiB  1.2 MiB/s, 10.0 Mbit/s",
            "status 503             1",
            "failed                 2  reset: by peer",
            "unfinished            50  still in flight when the run ended",
            "not sent            1000  no connection was available",
            "client CPU           95%",
            "              latency, ms  non-2xx, ms",
            "p99                 1.500        1.500",
        ] {
            assert!(lines.contains(&line), "no `{line}` in\n{text}");
        }
        assert!(text.contains("target rate of 6000/s was not reached"), "{text}");
        assert!(text.contains("CPU-bound"), "{text}");
        assert!(!text.contains("saturation"), "{text}");
        let refused = BTreeMap::from([("refused", 10_000)]);
        let refused = Report { errors: refused, ..report.clone() }.to_string();
        assert!(!refused.contains("was not reached"), "{refused}");
        assert!(Report { rate: None, ..report }.to_string().contains("saturation"));
    }
}
