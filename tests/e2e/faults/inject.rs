//! Starts and ends faults, and records them.

use std::time::Duration;

use super::clients::admin_view;
use super::features::{COLLECTOR_PORT, CONSUL_PORT, MIRROR_PORT, WEBHOOK_PORT};
use super::history::{Injection, Span};
use super::lifecycle::hosts;
use super::origin::HTTP_PORT;
use super::step::Fault;
use super::testbed::{Testbed, shell};
use crate::harness::host::Host;
use crate::harness::signal;

/// A supervisor's stop timeout, somewhat above the one that the manual recommends.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// Runs `task` while `node` has `fault`.
pub(super) fn with_fault<T>(
    bed: &Testbed,
    node: usize,
    fault: Fault,
    task: impl FnOnce() -> T,
) -> T {
    let span = Span { start: bed.now(), end: f64::INFINITY };
    let index = {
        let faults = &mut bed.history.lock().faults;
        faults.push(Injection { span, node, fault });
        faults.len() - 1
    };
    set(bed, node, fault, true);
    let result = task();
    set(bed, node, fault, false);
    bed.history.lock().faults[index].span.end = bed.now();
    result
}

fn set(bed: &Testbed, node: usize, fault: Fault, is_active: bool) {
    let (machine, switch, number) = (&bed.machines[node], Host::local(), node + 1);
    let filter = |host: &Host, rule: &str| {
        shell(host, &format!("iptables --wait {} {rule}", if is_active { "-A" } else { "-D" }));
    };
    let drop_packets = |from: usize, to: usize| {
        let rule = format!("INPUT -s 10.0.0.{0},10.0.1.{0} -j DROP", from + 1);
        filter(&bed.machines[to].host, &rule);
    };
    if is_active && fault.erases_disk() && bed.features.is_some() {
        machine.export_keys();
    }
    match fault {
        Fault::Kill | Fault::Stop | Fault::Wipe | Fault::Restore if !is_active => machine.start(),
        Fault::Replace | Fault::Retire if !is_active => hosts::join(bed, node),
        Fault::Kill => machine.kill(),
        Fault::Stop => stop(bed, node),
        Fault::Wipe | Fault::Replace => {
            machine.kill();
            machine.erase_state();
        }
        Fault::Restore => {
            machine.kill();
            machine.erase_state();
            machine.restore_snapshot();
        }
        Fault::Retire => {
            stop(bed, node);
            machine.erase_state();
            hosts::forget(bed, node);
        }
        Fault::Maintenance if is_active => hosts::start_maintenance(bed, node),
        Fault::Maintenance => hosts::end_maintenance(bed, node),
        Fault::Freeze => machine.signal(if is_active { libc::SIGSTOP } else { libc::SIGCONT }),
        Fault::DeleteState if is_active => machine.erase_state(),
        Fault::DeleteState => {}
        Fault::FullDisk => machine.set_disk_full(is_active),
        Fault::Clock(offset) => machine.set_clock(if is_active { offset } else { 0 }),
        Fault::DropFrom(peer) => drop_packets(peer, node),
        Fault::Isolate => {
            for peer in (0..bed.machines.len()).filter(|peer| *peer != node) {
                drop_packets(peer, node);
                drop_packets(node, peer);
            }
        }
        Fault::DropInbound => filter(&machine.host, "INPUT ! -i lo -j DROP"),
        Fault::DropOutbound => filter(&machine.host, "OUTPUT ! -o lo -j DROP"),
        Fault::DeadPort => {
            // A detached port would still reply to ARP requests for the switch's own address.
            let settings = if is_active { "nomaster arp off" } else { "master br0 arp on" };
            shell(&switch, &format!("ip link set port{number} {settings}"));
        }
        Fault::NoAddress(on_both) => {
            let action = if is_active { "del" } else { "add" };
            for network in [0, 1] {
                if on_both || network == bed.gossip_network {
                    let address = format!("10.0.{network}.{number}/24 dev eth{network}");
                    shell(&machine.host, &format!("ip address {action} {address}"));
                }
            }
        }
        Fault::NoBackend => {
            // The range covers all backends.
            let ports = format!("-p tcp --dport {HTTP_PORT}:{MIRROR_PORT}");
            filter(&switch, &format!("INPUT -s 10.0.0.{number},10.0.1.{number} {ports} -j DROP"));
        }
        Fault::ActiveDown => {
            let port = record_outage(bed, is_active);
            filter(
                &switch,
                &format!("INPUT -p tcp --dport {port} -j REJECT --reject-with tcp-reset"),
            );
        }
        Fault::DnsOutage => {
            filter(&switch, "INPUT -p udp --dport 53 -j REJECT");
            filter(&switch, "INPUT -p tcp --dport 53 -j REJECT");
            if bed.features.is_some() {
                // The test itself still registers instances, over loopback.
                filter(&switch, &format!("INPUT ! -i lo -p tcp --dport {CONSUL_PORT} -j REJECT"));
            }
        }
        Fault::CaOutage => {
            let port = bed.ca.directory().parse::<http::Uri>().unwrap().port_u16().unwrap();
            let rule = format!("INPUT -p tcp --dport {port} -j REJECT --reject-with tcp-reset");
            filter(&switch, &rule);
            if bed.features.is_some() {
                for port in [MIRROR_PORT, COLLECTOR_PORT, WEBHOOK_PORT] {
                    filter(&switch, &format!("INPUT -p tcp --dport {port} -j DROP"));
                }
            }
        }
    }
}

/// Records the start or the end of an outage of the active backend, and returns its port.
fn record_outage(bed: &Testbed, is_start: bool) -> u16 {
    let record = &mut bed.history.lock().lifecycle;
    if is_start {
        let port = record.active_port().expect("the control round has used a backend");
        record.outages.push((port, Span { start: bed.now(), end: f64::INFINITY }));
        return port;
    }
    let (port, outage) = record.outages.last_mut().expect("the outage has started");
    outage.end = bed.now();
    *port
}

/// Signals the main process, as systemd does, and waits until all processes have exited.
fn stop(bed: &Testbed, node: usize) {
    let machine = &bed.machines[node];
    let status = machine.host.run_inside(|| admin_view("status")).unwrap_or_default();
    match machine.processes().into_iter().find(|pid| status["pid"] == *pid) {
        Some(pid) => signal(pid, libc::SIGTERM),
        None => machine.signal(libc::SIGTERM),
    }
    assert!(machine.wait_for_exit(STOP_TIMEOUT), "n{node} still runs after SIGTERM");
    machine.kill();
}
