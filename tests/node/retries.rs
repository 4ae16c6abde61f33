//! Requests whose backend is removed while they wait for it.

use serde_json::json;
use tidegate::admin::commands::CommandKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::overrides::run_command;
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::world::{World, host, until, web_rule};

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_a_drain_cuts_off_its_backend_is_answered_by_another_one() {
    let busy = Backend::sink().await;
    let good = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 1024]).await;
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ngood";
        let _ = stream.write_all(answer).await;
    })
    .await;
    let keys = format!(
        "protocol: http, health_check: {{ type: none }}, retries: {{}}, \
         backends: [\"{}\", {{ address: \"{}\", backup: true }}]",
        busy.address, good.address
    );
    let host = host();
    let world = World::start(host, &web_rule(host, &keys)).await;
    let mut client = TcpStream::connect(world.at(8001)).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    until("it is under way", || async { busy.connections() == 1 }).await;
    let body = json!({ "backend": busy.address.to_string(), "cut": true });
    run_command(&world, CommandKind::Drain, body).await.unwrap();
    let mut answer = String::new();
    timeout(SOON, client.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.ends_with("good"), "{answer}");
}
