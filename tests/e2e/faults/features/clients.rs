//! The probes and the `tail` commands. The calling thread must be in the node's network namespace.

use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::record::{CREDENTIAL, FeatureSample, Sink, probe_path};
use super::{Features, RULE_PORT};
use crate::faults::clients::{connect_locally, exchange};
use crate::faults::rules::DOMAINS;
use crate::faults::testbed::Testbed;
use crate::protocols::http3::verified_status;

const HTTP3_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a task that records one sample per call, and starts `tail` unless it is running.
pub(in crate::faults) fn prober(
    bed: &Testbed,
    features: &Features,
    node: usize,
) -> impl FnMut() + Send {
    let mut tail: Option<Tail> = None;
    move || {
        if tail.as_mut().is_none_or(Tail::has_exited) {
            tail = Some(Tail::start(bed, features, node));
        }
        let sample = probe(bed, features, node);
        bed.history.lock().feature_samples.push(sample);
    }
}

fn probe(bed: &Testbed, features: &Features, node: usize) -> FeatureSample {
    let (at, registered_port) = (bed.now(), *features.instance_port.lock());
    let request = format!("GET {}", probe_path(node, at));
    let headers = format!("Authorization: Bearer {CREDENTIAL}\r\nCookie: id={CREDENTIAL}\r\n");
    let response =
        connect_locally(RULE_PORT).and_then(|stream| exchange(stream, &request, &headers, ""));
    let server = (Ipv4Addr::LOCALHOST, 443).into();
    let http3_status = verified_status(server, DOMAINS[0], &bed.ca.trust, HTTP3_TIMEOUT);
    let mut deliveries = features.deliveries.lock();
    FeatureSample {
        at,
        node,
        registered_port,
        status: response.as_ref().map(|(status, _)| *status),
        port: response.and_then(|(_, body)| body.parse().ok()),
        http3_status,
        delivered: features
            .sinks
            .iter()
            .map(|sink| (*sink, deliveries.latest(*sink, node)))
            .collect(),
        leak: deliveries.leak.take(),
    }
}

/// A running `tidegate tail`, killed on drop.
struct Tail(Child);

impl Tail {
    fn start(bed: &Testbed, features: &Features, node: usize) -> Tail {
        let mut command = bed.command("tail --rule features --format json");
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let deliveries = Arc::clone(&features.deliveries);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                deliveries.lock().record(Sink::Tail(node), &line);
            }
        });
        Tail(child)
    }

    fn has_exited(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
