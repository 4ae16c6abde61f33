//! Measures the failover of a floating IP against keepalived, in network namespaces on a bridge.
//! Requires root, iproute2, iptables and keepalived.
//!
//! ```text
//! cargo bench --bench floating_ips                    the longest outage after each kind of failure
//! cargo bench --bench floating_ips -- heal            the time until one holder remains
//! cargo bench --bench floating_ips -- soak [MINUTES]  moves with 2% packet loss (default: 30)
//! ```
//!
//! `RUNS` sets the number of runs (default: 5).

// The files that are shared with the end-to-end tests contain more than this benchmark needs.
#![allow(dead_code, unused_imports)]

#[path = "../../tests/e2e/floating_ips/client.rs"]
mod client;
#[path = "../../tests/e2e/harness/mod.rs"]
mod harness;
#[path = "../../tests/e2e/floating_ips/site.rs"]
mod site;

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use client::Client;
use site::{Site, V4};

/// Shorter than the first SYN retransmission, so that each request tests one moment.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(900);

#[derive(Clone, Copy)]
enum Failure {
    Signal(i32),
    LinkDown,
}

const FAILURES: [(&str, Failure); 4] = [
    ("kill -9", Failure::Signal(libc::SIGKILL)),
    ("frozen", Failure::Signal(libc::SIGSTOP)),
    ("link down", Failure::LinkDown),
    ("graceful stop", Failure::Signal(libc::SIGTERM)),
];

/// Each contender's name and, for keepalived, its VRRP version and advertisement interval.
const CONTENDERS: [(&str, Option<(u8, &str)>); 3] =
    [("tidegate", None), ("keepalived", Some((2, "1"))), ("keepalived, tuned", Some((3, "0.1")))];

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let runs = std::env::var("RUNS").map_or(5, |runs| runs.parse().expect("RUNS is a number"));
    match arguments.first().map(String::as_str) {
        None => compare(runs),
        Some("heal") => println!("one holder after {} s", range((0..runs).map(|_| heal()))),
        Some("soak") => soak(arguments.get(1).map_or(30, |minutes| minutes.parse().unwrap())),
        Some(other) => panic!("unknown mode `{other}`; use `heal` or `soak`"),
    }
}

fn compare(runs: usize) {
    println!("longest outage in seconds, over {runs} runs");
    for (contender, vrrp) in CONTENDERS {
        for (name, failure) in FAILURES {
            println!(
                "{contender:18} {name:14} {}",
                range((0..runs).map(|_| outage(vrrp, failure)))
            );
        }
    }
}

fn range(times: impl Iterator<Item = Duration>) -> String {
    let mut seconds: Vec<_> = times.map(|time| time.as_secs_f64()).collect();
    seconds.sort_by(f64::total_cmp);
    format!("{:.3} to {:.3}", seconds[0], seconds[seconds.len() - 1])
}

fn start_site(floating_ips: &str) -> Site {
    let mut site = Site::new(3);
    site.start(floating_ips);
    site
}

/// Fails the holder, and returns the longest time for which the client got no response.
fn outage(vrrp: Option<(u8, &str)>, failure: Failure) -> Duration {
    let site = start_site(&vrrp.map_or(format!("{{ address: {V4} }}"), |_| String::new()));
    let start = |vrrp| (0..3).map(|index| Keepalived::start(&site, index, vrrp)).collect();
    let daemons: Vec<Keepalived> = vrrp.map(start).unwrap_or_default();
    site.wait_holder(V4, |_| true);
    let client = Client::start(&site.client.host(), V4, REQUEST_TIMEOUT);
    // The random part varies the phase between the failure and the heartbeats.
    sleep(Duration::from_millis(1000 + rand::random_range(0..1000)));
    let holder = site.wait_holder(V4, |_| true);
    let failed_at = Instant::now();
    match (failure, daemons.get(holder)) {
        (Failure::LinkDown, _) => drop(site.switch.run(&format!("ip link set port{holder} down"))),
        (Failure::Signal(signal), None) => site.nodes[holder].signal(signal),
        (Failure::Signal(signal), Some(daemon)) => {
            daemon.signal(signal);
            // The proxy fails with keepalived, but a graceful stop takes keepalived down first.
            if signal != libc::SIGTERM {
                site.nodes[holder].signal(signal);
            }
        }
    }
    let name = format!("n{holder}");
    site.wait("another node responds", || {
        client.responses_since(failed_at).iter().filter(|node| **node != name).count() > 50
    });
    client.finish().1
}

/// Isolates the holder until it is declared failed. Returns the time from the end of the partition
/// until one holder remains.
fn heal() -> Duration {
    let site = start_site(&format!("{{ address: {V4} }}"));
    let holder = site.wait_holder(V4, |_| true);
    site.switch.run(&format!("ip link set port{holder} nomaster"));
    // After this time, the kernels have also dropped their neighbor entries.
    sleep(Duration::from_millis(45_000 + rand::random_range(0..5000)));
    assert_eq!(site.holders(V4).len(), 2);
    site.switch.run(&format!("ip link set port{holder} master br0"));
    let healed_at = Instant::now();
    site.wait("one holder remains", || site.holders(V4).len() == 1);
    healed_at.elapsed()
}

fn soak(minutes: u64) {
    let site = start_site(&format!("{{ address: {V4} }}"));
    for host in &site.hosts {
        host.run("iptables -A INPUT -i eth0 -m statistic --mode random --probability 0.02 -j DROP");
    }
    let term = || (0..3).map(|index| site.term(index)).max().unwrap();
    let first = term();
    for minute in 1..=minutes {
        sleep(Duration::from_secs(60));
        let load = std::fs::read_to_string("/proc/loadavg").unwrap();
        let load = load.split(' ').next().unwrap();
        println!("minute {minute}: {} moves so far, load average {load}", term() - first);
    }
    print!("{}{}", site.hosts[0].run("iptables -nvL INPUT"), site.cli(0, "events").1);
}

/// A keepalived process group, which is killed on drop.
struct Keepalived(Child);

impl Keepalived {
    fn start(site: &Site, index: usize, (version, interval): (u8, &str)) -> Keepalived {
        let path = |suffix: &str| site.dir.path().join(format!("keepalived{index}.{suffix}"));
        let priority = 150 - 25 * index;
        let config = format!(
            "global_defs {{\n vrrp_version {version}\n}}\nvrrp_instance web {{\n state BACKUP\n \
             interface eth0\n virtual_router_id 1\n priority {priority}\n advert_int {interval}\n \
             virtual_ipaddress {{\n {V4}/32\n }}\n}}\n"
        );
        std::fs::write(path("conf"), config).unwrap();
        let mut command = Command::new("keepalived");
        command.args(["--dont-fork", "--vrrp", "--no-syslog", "--use-file"]).arg(path("conf"));
        command.arg("--pid").arg(path("pid")).arg("--vrrp_pid").arg(path("vrrp.pid"));
        command.process_group(0).stdout(Stdio::null()).stderr(Stdio::null());
        Keepalived(site.hosts[index].host().run_inside(|| command.spawn()).expect("keepalived"))
    }

    fn signal(&self, signal: i32) {
        // SAFETY: killpg takes no pointers, and the group is this unreaped child's own.
        unsafe { libc::killpg(self.0.id() as libc::pid_t, signal) };
    }
}

impl Drop for Keepalived {
    fn drop(&mut self) {
        self.signal(libc::SIGKILL);
        let _ = self.0.wait();
    }
}
