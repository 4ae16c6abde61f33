//! Tests of the work that a relay skips or postpones.

use std::cell::Cell;
use std::task::Poll;

use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio::time::timeout;

use super::test_streams::socket_pair;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

fn one_task() -> RelayOptions<'static> {
    RelayOptions { one_task: true, ..RelayOptions::default() }
}

/// Polls `future` once, and returns whether it is still pending.
async fn is_pending(future: &mut (impl Future + Unpin)) -> bool {
    poll_fn(|cx| Poll::Ready(pin!(&mut *future).poll(cx).is_pending())).await
}

#[tokio::test]
async fn relay_is_woken_by_data_after_it_ran_out_of_budget() {
    let (mut client, mut downstream) = socket_pair().await;
    let (mut server, mut upstream) = socket_pair().await;
    // An accepted socket counts as readable until a read has found it empty.
    for socket in [&downstream, &upstream] {
        assert!(socket.try_read(&mut [0]).is_err());
    }
    let (waiting, is_waiting) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let mut relay = pin!(relay(&mut downstream, &mut upstream, one_task(), &()));
        while has_budget_remaining() {
            consume_budget().await;
        }
        assert!(is_pending(&mut relay).await);
        tokio::task::yield_now().await;
        assert!(is_pending(&mut relay).await);
        waiting.send(()).unwrap();
        relay.await
    });
    is_waiting.await.unwrap();

    for byte in 0..3 {
        client.write_u8(byte).await.unwrap();
        assert_eq!(timeout(TIMEOUT, server.read_u8()).await.unwrap().unwrap(), byte);
        server.write_u8(byte).await.unwrap();
        assert_eq!(timeout(TIMEOUT, client.read_u8()).await.unwrap().unwrap(), byte);
    }
}

/// Reports an alarm while its flag is set.
struct Alarm(Cell<bool>);

impl ByteCounter for Alarm {
    fn moved(&self, _: u64, _: u64) {}

    fn has_alarm_within(&self, _: Duration) -> bool {
        self.0.get()
    }
}

#[tokio::test]
async fn timer_starts_after_the_alarm_with_its_original_deadline() {
    let (_client, mut downstream) = socket_pair().await;
    let (mut upstream, _server) = socket_pair().await;
    let (alarm, idle_timeout) = (Alarm(Cell::new(true)), Duration::from_millis(20));
    let options = RelayOptions { idle_timeout, ..one_task() };
    let mut relay = pin!(relay(&mut downstream, &mut upstream, options, &alarm));
    assert!(timeout(idle_timeout * 2, &mut relay).await.is_err(), "the timer was started");

    alarm.0.set(false);
    assert!(!is_pending(&mut relay).await, "the deadline has passed");
}

#[tokio::test]
async fn postponed_nodelay_is_set_before_the_second_write() {
    for sets_nodelay in [true, false] {
        let (mut client, mut downstream) = socket_pair().await;
        let (mut upstream, mut server) = socket_pair().await;
        // Duplicate the descriptor to inspect the socket while the relay borrows it.
        let inspected = SockRef::from(&upstream).try_clone().unwrap();
        let extras = RelayExtras { sets_nodelay, ..RelayExtras::default() };
        let relay = relay_with_extras(&mut downstream, &mut upstream, one_task(), extras, &());
        let script = async {
            for expected in [false, sets_nodelay] {
                client.write_u8(1).await.unwrap();
                server.read_u8().await.unwrap();
                assert_eq!(inspected.tcp_nodelay().unwrap(), expected);
            }
        };
        tokio::select! {
            end = relay => panic!("ended unexpectedly: {end:?}"),
            result = timeout(TIMEOUT, script) => result.unwrap(),
        }
    }
}
