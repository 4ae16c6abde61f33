//! The probes and the `tail` commands. The calling thread must be in the node's network namespace.

use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use rustls::ClientConfig;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::record::{CREDENTIAL, FeatureSample, Sink, probe_path};
use super::{Features, RULE_PORT};
use crate::faults::clients::{connect_locally, exchange};
use crate::faults::rules::DOMAINS;
use crate::faults::testbed::Testbed;

const HTTP3_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a task that records one sample per call, and starts `tail` unless it is running.
pub(in crate::faults) fn prober(
    bed: &Testbed,
    features: &Features,
    node: usize,
) -> impl FnMut() + Send {
    let mut tail: Option<Tail> = None;
    move || {
        if features.sinks.contains(&Sink::Tail(node)) && tail.as_mut().is_none_or(Tail::has_exited)
        {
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
    let http3_status = http3_status(ClientConfig::clone(&bed.ca.trust));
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

fn http3_status(tls: ClientConfig) -> Option<u16> {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let status = timeout(HTTP3_TIMEOUT, Box::pin(request_over_http3(&endpoint, tls))).await;
        // The endpoint must run until it has sent the CONNECTION_CLOSE frame.
        let _ = timeout(HTTP3_TIMEOUT, endpoint.wait_idle()).await;
        status.ok().flatten()
    })
}

async fn request_over_http3(endpoint: &quinn::Endpoint, mut tls: ClientConfig) -> Option<u16> {
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let connecting = endpoint.connect_with(config, (Ipv4Addr::LOCALHOST, 443).into(), DOMAINS[0]);
    let connection = h3_quinn::Connection::new(connecting.unwrap().await.ok()?);
    let (_driver, mut sender) = h3::client::new(connection).await.ok()?;
    let request = hyper::Request::get(format!("https://{}/", DOMAINS[0])).body(()).unwrap();
    let mut stream = sender.send_request(request).await.ok()?;
    stream.finish().await.ok()?;
    let status = stream.recv_response().await.ok()?.status();
    while stream.recv_data().await.ok()?.is_some() {}
    Some(status.as_u16())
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
