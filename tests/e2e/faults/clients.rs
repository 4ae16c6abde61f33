//! The traffic. Except for the floating IP's client, clients run on a node's own host, so that they
//! reach every side of a partition.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::history::{Admission, Key, QuotaRequest};
use super::rules::{API_PORT, FLOATING_IP, LIMITED_PORT, QUOTA, UDP_PORT};
use super::testbed::{ADMIN_PORT, TOKEN, Testbed};
use super::tokens::{SECRET, authorization};

/// Longer than a request may wait for a limit or for an upgrade.
const IO_TIMEOUT: Duration = Duration::from_secs(4);
/// Longer than a change to the credential store waits for silent members.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the quota traffic of a round lasts.
const QUOTA_PERIOD: Duration = Duration::from_secs(11);

type Response = Option<(u16, String)>;

/// The address of a client that gets banned. Every node's host has that of client 0.
pub(super) fn client_address(client: u32) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, client as u8 + 1)
}

pub(super) fn get(ip: Ipv4Addr, path: &str) -> Response {
    exchange(connect((ip, 80).into(), IO_TIMEOUT)?, &format!("GET {path}"), "", "")
}

/// `request` is a method and a path.
pub(super) fn admin_request(request: &str, body: &str) -> Response {
    exchange(connect_locally(ADMIN_PORT)?, request, &admin_headers(body), body)
}

/// Sends a POST request that can wait for other nodes.
pub(super) fn admin_change(route: &str, body: &Value) -> Result<Value, String> {
    let (request, body) = (format!("POST /api/v1/{route}"), body.to_string());
    let stream = connect((Ipv4Addr::LOCALHOST, ADMIN_PORT).into(), CHANGE_TIMEOUT);
    match stream.and_then(|stream| exchange(stream, &request, &admin_headers(&body), &body)) {
        Some((200..300, body)) => Ok(serde_json::from_str(&body).unwrap()),
        response => Err(format!("{response:?}")),
    }
}

pub(super) fn admin_view(name: &str) -> Option<Value> {
    let (status, body) = admin_request(&format!("GET /api/v1/{name}"), "")?;
    if status != 200 {
        return None;
    }
    serde_json::from_str(&body).ok()
}

pub(super) fn probe_floating_ip(bed: &Testbed) {
    let address = SocketAddr::new(FLOATING_IP.parse().unwrap(), 80);
    let (span, response) =
        bed.timed(|| exchange(connect(address, PROBE_TIMEOUT)?, "GET /", "", ""));
    bed.history.lock().probes.push((span, matches!(response, Some((200, _)))));
}

/// Returns the status of a request whose token is signed with `secret`.
pub(super) fn token_status(secret: &str) -> Option<u16> {
    let header = authorization(secret, "observer", "paid");
    Some(exchange(connect_locally(API_PORT)?, "GET /private", &header, "")?.0)
}

/// Returns the status of a request under the quota, without recording it.
pub(super) fn quota_status(key: &str) -> Option<u16> {
    Some(exchange(connect_locally(80)?, "GET /quota", &format!("X-Api-Key: {key}\r\n"), "")?.0)
}

pub(super) fn open_flow() -> UdpSocket {
    let flow = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    flow.set_read_timeout(Some(PROBE_TIMEOUT / 2)).unwrap();
    flow
}

/// Returns the source port that the backend sees. `id` distinguishes the echo from late ones.
pub(super) fn flow_port(flow: &UdpSocket, id: [u8; 8]) -> Option<u16> {
    flow.send_to(&id, (Ipv4Addr::LOCALHOST, UDP_PORT)).ok()?;
    loop {
        let mut echo = [0; 10];
        flow.recv(&mut echo).ok()?;
        if echo[2..] == id {
            return Some(u16::from_be_bytes([echo[0], echo[1]]));
        }
    }
}

/// Sends a node's share of the quota traffic of a round.
pub(super) fn use_quotas(bed: &Testbed, node: usize, round: usize) {
    pace(bed, node, |_| {
        for key in [Key::Greedy, Key::Steady, Key::Greedy, Key::Overridden, Key::Greedy] {
            request_quota(bed, node, key, round);
        }
    });
}

/// Alternates between two plans. These requests can wait for the backend, so they need their own
/// thread.
pub(super) fn use_metered_quota(bed: &Testbed, node: usize, round: usize) {
    pace(bed, node, |index| {
        request_metered(bed, node, round, ["trial", "paid"][(node + index) % 2]);
    });
}

/// Sends requests to the nodes in turn, until all of them reject the key.
pub(super) fn exhaust_quota(bed: &Testbed, key: Key, round: usize) {
    for _ in 0..2 * QUOTA {
        let admits = |node: &usize| {
            let request = || match key {
                Key::Metered => request_metered(bed, *node, round, "paid"),
                _ => request_quota(bed, *node, key, round),
            };
            bed.machines[*node].host.run_inside(request) != Some(false)
        };
        let admissions = (0..bed.machines.len()).filter(admits).count();
        if admissions == 0 {
            return;
        }
    }
}

/// Returns the task of a client that keeps as many connections to `node` as it can get, each for a
/// few seconds. Each call checks the open connections and attempts another.
pub(super) fn connection_pool(bed: &Testbed, node: usize) -> impl FnMut() + Send {
    let (mut pool, mut next_id) = (Vec::<(usize, TcpStream, Admission)>::new(), 0);
    let echoes = |mut stream: &TcpStream| {
        stream.write_all(b".").and_then(|()| stream.read_exact(&mut [0])).is_ok()
    };
    move || {
        let attempt = || connect_locally(LIMITED_PORT).filter(echoes);
        if let (span, Some(stream)) = bed.timed(attempt) {
            pool.push((next_id, stream, Admission { span, open_until: span.start }));
            next_id += 1;
        }
        pool.retain_mut(|(id, stream, admission)| {
            let now = bed.now();
            let is_open = now < admission.span.end + (3 + *id % 3) as f64 && echoes(stream);
            if is_open {
                admission.open_until = now;
                bed.history.lock().connections.insert((node, *id), *admission);
            }
            is_open
        });
    }
}

fn admin_headers(body: &str) -> String {
    format!("Authorization: Bearer {TOKEN}\r\nContent-Length: {}\r\n", body.len())
}

/// Calls `send` for a node's share of half a quota, spread over the quota period.
fn pace(bed: &Testbed, node: usize, send: impl Fn(usize)) {
    bed.machines[node].host.enter();
    let count = QUOTA / 2 / bed.machines.len();
    let end = bed.now() + QUOTA_PERIOD.as_secs_f64();
    for index in (0..count).take_while(|_| bed.now() < end) {
        send(index);
        thread::sleep(QUOTA_PERIOD / count as u32);
    }
}

/// A local error counts as a rejection, because it must return the reservation.
fn request_metered(bed: &Testbed, node: usize, round: usize, plan: &str) -> Option<bool> {
    let header = authorization(SECRET, &Key::Metered.name(round), plan);
    // The short timeout keeps an unreachable backend from extending the round.
    let stream = connect((Ipv4Addr::LOCALHOST, API_PORT).into(), PROBE_TIMEOUT)?;
    record(bed, node, Key::Metered, exchange(stream, "GET /metered", &header, ""))
}

fn request_quota(bed: &Testbed, node: usize, key: Key, round: usize) -> Option<bool> {
    let header = format!("X-Api-Key: {}\r\n", key.name(round));
    record(bed, node, key, exchange(connect_locally(80)?, "GET /quota", &header, ""))
}

fn record(bed: &Testbed, node: usize, key: Key, response: Response) -> Option<bool> {
    let is_admitted = response.map(|(status, _)| status == 200);
    bed.history.lock().requests.push(QuotaRequest { at: bed.now(), node, key, is_admitted });
    is_admitted
}

pub(super) fn connect_locally(port: u16) -> Option<TcpStream> {
    connect((Ipv4Addr::LOCALHOST, port).into(), IO_TIMEOUT)
}

fn connect(address: SocketAddr, timeout: Duration) -> Option<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    Some(stream)
}

pub(super) fn exchange(
    mut stream: TcpStream,
    request: &str,
    headers: &str,
    body: &str,
) -> Response {
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}");
    stream.write_all(format!("{head}\r\n{body}").as_bytes()).ok()?;
    let response = std::io::read_to_string(stream).ok()?;
    Some((response.get(9..12)?.parse().ok()?, response.split_once("\r\n\r\n")?.1.to_owned()))
}
