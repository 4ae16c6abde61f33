//! Flow control and fairness between streams on one connection.

use std::collections::HashMap;
use std::time::Duration;

use super::frames::*;
use super::*;

/// A transfer with no progress for this long is considered stalled.
const STUCK: Duration = Duration::from_millis(50);

/// Sends data until the flow-control windows are exhausted.
async fn fill(body: &mut SendStream<Bytes>) -> usize {
    let mut sent = 0;
    loop {
        body.reserve_capacity(64 * 1024);
        let room = std::future::poll_fn(|cx| body.poll_capacity(cx));
        let Ok(room) = timeout(STUCK, room).await else { return sent };
        let room = room.unwrap().unwrap();
        body.send_data(vec![b'x'; room].into(), false).unwrap();
        sent += room;
    }
}

#[tokio::test]
async fn uploads_that_no_backend_takes_hold_up_no_other() {
    let (stuck, echo) = (Played::new().await, Backend::echo().await);
    let proxy = Proxy::of(http_plan(&[stuck.address])).await;
    let mut client = H2Client::of(&proxy).await;
    let mut uploads = Vec::new();
    for _ in 0..8 {
        let (answer, mut body) = client.begin(Request::post("http://a/").body(()).unwrap()).await;
        let upstream = stuck.accept().await;
        assert!(fill(&mut body).await > 500_000);
        uploads.push((answer, body, upstream));
    }
    proxy.reload(http_plan(&[echo.address])).await;
    let (answer, mut body) = client.begin(Request::post("http://a/").body(()).unwrap()).await;
    body.reserve_capacity(300_000);
    while body.capacity() < 300_000 {
        let room = std::future::poll_fn(|cx| body.poll_capacity(cx));
        timeout(SOON, room).await.expect("no room in time").unwrap().unwrap();
    }
    body.send_data(vec![b'y'; 300_000].into(), true).unwrap();
    assert!(whole(answer).await.unwrap().body.matches('y').count() >= 300_000);
}

#[tokio::test]
async fn answers_on_many_streams_come_side_by_side() {
    const STREAMS: u32 = 200;
    const LENGTH: usize = 128 * 1024;
    let body = "x".repeat(LENGTH);
    let backend = Backend::answering(move |_| ok(&body)).await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Frames::of(&proxy).await;
    // Maximize the flow-control windows.
    client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff])).await;
    client.send(&frame(WINDOW_UPDATE, 0, 0, &0x7000_0000_u32.to_be_bytes())).await;
    for number in 0..STREAMS {
        client.ask(2 * number + 1, END_STREAM, &[]).await;
    }
    let (mut got, mut ended) = (HashMap::<u32, usize>::new(), 0);
    let mut when_half_had_ended = None;
    while ended < STREAMS {
        let data = client.until(&[DATA, RST_STREAM, GOAWAY]).await;
        assert_eq!(data.kind, DATA, "{data:?}");
        *got.entry(data.stream).or_default() += data.content.len();
        ended += u32::from(data.flags & END_STREAM != 0);
        if ended == STREAMS / 2 {
            when_half_had_ended.get_or_insert_with(|| got.values().sum::<usize>());
        }
    }
    assert!(got.values().all(|length| *length == LENGTH));
    // If streams were served sequentially, only half of the bytes would have arrived when half of
    // the streams had ended.
    let share = when_half_had_ended.unwrap() as f64 / (LENGTH * STREAMS as usize) as f64;
    assert!(share > 0.6, "{share}");
}

#[tokio::test]
async fn an_answer_comes_through_the_smallest_window() {
    let backend = Backend::answering(|_| ok("hello")).await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Frames::of(&proxy).await;
    // Set the stream window to one byte.
    client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1])).await;
    client.ask(1, END_STREAM, &[]).await;
    let mut body = Vec::<u8>::new();
    loop {
        let data = client.until(&[DATA, RST_STREAM, GOAWAY]).await;
        assert_eq!(data.kind, DATA, "{data:?}");
        body.extend(&data.content);
        if data.flags & END_STREAM != 0 {
            break;
        }
        client.send(&frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])).await;
    }
    assert_eq!(body, b"hello");
}

#[tokio::test]
async fn a_long_upload_gets_a_wider_window() {
    let sink = Backend::answering(|request| ok(&request.len().to_string())).await;
    let proxy = Proxy::of(http_plan(&[sink.address])).await;
    let mut client = Frames::of(&proxy).await;
    let first = client.until(&[SETTINGS]).await;
    let window = |settings: &Frame| {
        let value = settings.content.chunks(6).find(|setting| setting[..2] == [0, 4]);
        value.map(|setting| u32::from_be_bytes(setting[2..].try_into().unwrap()))
    };
    client.send(&frame(SETTINGS, ACK, 0, &[])).await;
    client.ask(1, 0, &[("content-length", "4194304")]).await;
    let mut left = window(&first).unwrap() as usize;
    for _ in 0..256 {
        while left < 16 * 1024 {
            let more = client.until(&[WINDOW_UPDATE, SETTINGS]).await;
            match more.kind {
                WINDOW_UPDATE if more.stream == 1 => left += more.reason() as usize,
                SETTINGS if more.flags & ACK == 0 => {
                    assert!(window(&more) > window(&first));
                    return;
                }
                _ => {}
            }
        }
        client.send(&frame(DATA, 0, 1, &[b'x'; 16 * 1024])).await;
        left -= 16 * 1024;
    }
    panic!("the window stays as it was");
}

#[tokio::test]
async fn requests_beyond_those_at_once_may_be_sent_again() {
    let backend = Played::new().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.max_streams = 1;
    let proxy = Proxy::of(plan).await;
    let mut client = Frames::of(&proxy).await;
    let settings = client.until(&[SETTINGS]).await;
    assert!(settings.content.chunks(6).any(|setting| setting == [0, 3, 0, 0, 0, 1]));
    client.ask(1, END_STREAM, &[]).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    client.ask(3, END_STREAM, &[]).await;
    let refused = client.until(&[RST_STREAM]).await;
    assert_eq!((refused.stream, refused.reason()), (3, REFUSED_STREAM));
    upstream.send(&ok("one")).await;
    assert_eq!(client.answer().await.1, b"one");
}

/// Some clients discard a response if the stream is reset while they are still sending.
#[tokio::test]
async fn a_client_that_is_answered_while_it_sends_has_time_to_read() {
    let mut plan = http_plan(&[]);
    plan.http.as_mut().unwrap().options.max_body = Some(1000);
    let proxy = Proxy::of(plan).await;
    let mut client = Frames::of(&proxy).await;
    client.ask(1, 0, &[("content-length", "5000000")]).await;
    let answer = client.until(&[HEADERS]).await;
    assert_eq!(answer.stream, 1);
    client.send(&frame(DATA, 0, 1, &[0; 16_384])).await;
    client.send(&frame(PING, 0, 0, b"12345678")).await;
    assert_eq!(client.until(&[RST_STREAM, PING]).await.kind, PING);
}
