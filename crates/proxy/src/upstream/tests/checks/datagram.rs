//! `dns` and `udp` health checks against scripted servers.

use tidegate_base::health::DatagramCheck;
use tidegate_net::{HeaderVersion, write_local};
use tokio::net::UdpSocket;

use crate::upstream::tests::*;

/// Starts a server that sends the datagrams which `respond` returns for each request.
async fn udp_server(mut respond: impl FnMut(&[u8]) -> Vec<Vec<u8>> + Send + 'static) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            for response in respond(&buffer[..length]) {
                socket.send_to(&response, client).await.unwrap();
            }
        }
    });
    address
}

fn datagram_plan(check: DatagramCheck, address: SocketAddr) -> PoolPlan {
    let kind = CheckKind::Exchange { send: Vec::new(), expect: Vec::new() };
    PoolPlan {
        check: CheckPlan { timeout: Duration::from_millis(300), ..fast_check(kind) },
        datagram_check: Some(Arc::new(check)),
        ..plan(&[address])
    }
}

fn exchange(send: &[u8], expect: &[u8]) -> DatagramCheck {
    DatagramCheck::Exchange { send: send.to_vec(), expect: expect.to_vec() }
}

async fn expect_result(plan: PoolPlan, state: BackendState, message: &str) {
    let address = plan.backends[0].address.literal().unwrap();
    let pool = start_pool(plan);
    wait_until(message, || {
        let status = backend_status(&pool, address);
        (status.state, &*status.last_check) == (state, message)
    })
    .await;
}

#[tokio::test]
async fn binary_payload_is_found_at_the_end_of_a_later_datagram() {
    let server = udp_server(|request| vec![Vec::new(), [&[1; 60_000][..], request].concat()]).await;
    let plan = |expect: &[u8]| datagram_plan(exchange(b"\xff\0\x80", expect), server);
    expect_result(plan(b"\xff\0\x80"), BackendState::Up, "response matches").await;
    expect_result(plan(b""), BackendState::Up, "response received").await;
    expect_result(plan(b"\xfe"), BackendState::Down, "unexpected response").await;
}

#[tokio::test]
async fn silence_passes_only_a_check_without_a_payload() {
    let server = udp_server(|_| Vec::new()).await;
    let plan = |check| datagram_plan(check, server);
    expect_result(plan(DatagramCheck::OpenPort), BackendState::Up, "no ICMP error").await;
    expect_result(plan(exchange(b"ping", b"")), BackendState::Down, "timed out after 300 ms").await;
}

#[tokio::test]
async fn closed_port_fails_without_waiting_for_the_timeout() {
    // A socket that is connected to itself reserves the port, which is closed for other senders.
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    socket.connect(address).await.unwrap();
    let mut plan = datagram_plan(DatagramCheck::OpenPort, address);
    plan.check.timeout = Duration::from_secs(3600);
    expect_result(plan, BackendState::Down, "UDP port is closed").await;
}

#[tokio::test]
async fn lost_dns_query_is_sent_again_with_its_proxy_header() {
    let mut previous = Vec::new();
    let server = udp_server(move |request| {
        if std::mem::replace(&mut previous, request.to_vec()) != request {
            return Vec::new();
        }
        let header = write_local(HeaderVersion::V2);
        let mut response = request.strip_prefix(&header[..]).unwrap().to_vec();
        response[2] = 0x84; // An authoritative response.
        vec![response]
    })
    .await;
    let plan = datagram_plan(DatagramCheck::Dns { name: "a.test".into() }, server);
    let plan = PoolPlan { send_proxy: Some(HeaderVersion::V2), ..plan };
    expect_result(plan, BackendState::Up, "NOERROR for a.test").await;
}

#[tokio::test]
async fn silence_fails_the_check_while_flows_are_refused() {
    let server = udp_server(|_| Vec::new()).await;
    let pool = start_pool(datagram_plan(DatagramCheck::OpenPort, server));
    let state = || backend_status(&pool, server).state;
    wait_until("the backend is up", || state() == BackendState::Up).await;
    let (backend, _) =
        pool.select_for_flow(client(), &[], false, tidegate_base::common::time::now()).unwrap();
    wait_until("the backend is down", || {
        pool.report_unreachable(&backend, std::io::ErrorKind::ConnectionRefused.into());
        state() == BackendState::Down
    })
    .await;
    wait_until("the backend has recovered", || state() == BackendState::Up).await;
}
