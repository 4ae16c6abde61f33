//! Protocol-aware health checks against scripted servers.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::*;
use crate::health::Password;

/// One step of a server's script: the bytes to wait for, and the reply.
type Line = (&'static [u8], &'static [u8]);

/// Runs the script on each connection and reads to the end. Reports whether each connection closed
/// gracefully, and its last bytes.
async fn server(lines: &'static [Line]) -> (SocketAddr, mpsc::UnboundedReceiver<(bool, Vec<u8>)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (ends, ended) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            for (awaited, answer) in lines {
                let mut said = Vec::new();
                while !said.ends_with(awaited) && stream.read_buf(&mut said).await.unwrap_or(0) > 0
                {
                }
                let _ = stream.write_all(answer).await;
            }
            let mut last = Vec::new();
            let orderly = stream.read_to_end(&mut last).await.is_ok();
            let _ = ends.send((orderly, last));
        }
    });
    (address, ended)
}

async fn checked_by(kind: CheckKind, lines: &'static [Line]) -> (BackendStatus, bool, Vec<u8>) {
    let (address, mut ended) = server(lines).await;
    let pool = start(PoolPlan { check: quick(kind), ..plan(&[address]) });
    until("it was checked", || !of(&pool, address).last_check.is_empty()).await;
    let (orderly, last) = ended.recv().await.unwrap();
    (of(&pool, address), orderly, last)
}

#[tokio::test]
async fn a_database_is_spoken_to_and_its_session_ended_in_order() {
    let mysql = CheckKind::Mysql { user: "check".into() };
    const MYSQL: &[Line] = &[
        (b"", b"\x07\0\0\0\x0a8.4.1\0"),
        (b"native_password\0", b"\x01\0\0\x02\0"),
        (b"DO 1", b"\x01\0\0\x01\0"),
    ];
    let (status, orderly, last) = checked_by(mysql, MYSQL).await;
    assert_eq!((status.state, &*status.last_check), (BackendState::Up, "logged in, 8.4.1"));
    assert_eq!((orderly, &last[..]), (true, &b"\x01\0\0\0\x01"[..]), "COM_QUIT");

    let redis = CheckKind::Redis { user: None, password: Some(Password::new("secret")) };
    const REDIS: &[Line] = &[(b"secret\r\n", b"+OK\r\n"), (b"PING\r\n", b"+PONG\r\n")];
    let (status, orderly, last) = checked_by(redis, REDIS).await;
    assert_eq!((status.state, &*status.last_check), (BackendState::Up, "PONG"));
    assert_eq!((orderly, &last[..]), (true, &b"*1\r\n$4\r\nQUIT\r\n"[..]));
}

#[tokio::test]
async fn an_answer_is_compared_with_what_is_expected() {
    let kind = || CheckKind::Exchange { send: b"role\r\n".into(), expect: b"master".into() };
    let (status, ..) = checked_by(kind(), &[(b"\r\n", b"I am the master.")]).await;
    assert_eq!((status.state, &*status.last_check), (BackendState::Up, "response matches"));
    // One connection sends endless unrelated data, and the others send nothing.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for talks in [true, false, false] {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 64]).await;
            while talks && stream.write_all(&[b'x'; 4096]).await.is_ok() {}
        }
    });
    let pool = start(PoolPlan { check: quick(kind()), ..plan(&[address]) });
    until("it is down", || state(&pool, address) == BackendState::Down).await;
    let said = || of(&pool, address).last_check;
    until("it closed", || said() == "connection closed without a response").await;
}

/// A database at its connection limit still serves existing clients. Marking it down would make the
/// leader unreachable, and `on_down` could close its sessions.
#[tokio::test]
async fn a_full_server_is_neither_up_nor_down() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let full = b"-ERR max number of clients reached\r\n";
        for answer in [&b"+PONG\r\n"[..]].into_iter().chain(std::iter::repeat(&full[..])) {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.write_all(answer).await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    let redis = CheckKind::Redis { user: None, password: None };
    let pool = start(PoolPlan { check: quick(redis), ..plan(&[address]) });
    pool.first_checks().await;
    assert_eq!(state(&pool, address), BackendState::Up);
    until("it is full", || of(&pool, address).last_check.starts_with("full: ERR max")).await;
    // Longer than `fall` checks take.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(state(&pool, address), BackendState::Up);
}
