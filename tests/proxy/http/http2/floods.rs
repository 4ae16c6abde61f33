//! A flood of useless frames closes the connection. Frames that belong to requests do not.

use super::frames::*;
use super::*;

/// Sends `round` repeatedly until the proxy closes the connection, and returns the error code.
async fn flood(proxy: &Proxy, mut round: impl FnMut(u32) -> Vec<u8> + Send + 'static) -> u32 {
    let Frames(stream) = Frames::of(proxy).await;
    let (read, mut write) = stream.into_split();
    let sending = tokio::spawn(async move {
        for number in 0.. {
            let bytes: Vec<u8> = (0..50).flat_map(|part| round(50 * number + part)).collect();
            if write.write_all(&bytes).await.is_err() {
                return;
            }
        }
    });
    let mut bytes = Vec::new();
    let mut read = tokio::io::BufReader::new(read);
    let mut goaway = None;
    let reading = async {
        while read.read_buf(&mut bytes).await.is_ok_and(|read| read > 0) {
            while let Some(head) = bytes.get(..9) {
                let length = 9 + u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
                let Some(whole) = bytes.get(..length) else { break };
                if whole[3] == GOAWAY {
                    goaway = Some(u32::from_be_bytes(whole[13..17].try_into().unwrap()));
                }
                bytes.drain(..length);
            }
            if goaway.is_some() {
                return;
            }
        }
    };
    timeout(SOON, reading).await.expect("the flood goes on");
    sending.abort();
    goaway.expect("an end without a word")
}

fn stream(number: u32) -> u32 {
    2 * number + 1
}

fn request(number: u32, flags: u8) -> Vec<u8> {
    frame(HEADERS, flags, stream(number), &block(&GET))
}

#[tokio::test]
async fn floods_end_the_connection_and_are_counted() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut counted = 0;
    // The first round opens the stream that later frames refer to.
    let first = |number: u32| if number == 0 { request(0, END_HEADERS) } else { Vec::new() };
    type Round = Box<dyn FnMut(u32) -> Vec<u8> + Send>;
    let rounds: [(&str, Round); 11] = [
        ("PING", Box::new(|_| frame(PING, 0, 0, &[0; 8]))),
        ("SETTINGS", Box::new(|_| frame(SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0]))),
        ("PRIORITY", Box::new(|_| frame(PRIORITY, 0, 1, &[0, 0, 0, 0, 1]))),
        ("WINDOW_UPDATE", Box::new(|_| frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]))),
        ("an unknown type", Box::new(|_| frame(0xfa, 0, 0, &[]))),
        ("empty DATA", Box::new(move |n| [first(n), frame(DATA, 0, 1, &[])].concat())),
        ("tiny DATA", Box::new(move |n| [first(n), frame(DATA, 0, 1, b"a")].concat())),
        (
            "resets",
            Box::new(move |n| {
                let reset = frame(RST_STREAM, 0, stream(n), &8_u32.to_be_bytes());
                [request(n, END_HEADERS | END_STREAM), reset].concat()
            }),
        ),
        (
            "requests that are none",
            Box::new(|n| {
                let fields = block(&[GET[0], GET[1]]);
                frame(HEADERS, END_HEADERS | END_STREAM, stream(n), &fields)
            }),
        ),
        (
            "CONTINUATION",
            Box::new(move |n| match n {
                0 => request(0, 0),
                _ => frame(CONTINUATION, 0, 1, &[]),
            }),
        ),
        (
            "a bomb of fields",
            Box::new(move |n| {
                // Add one field to the HPACK dynamic table. Each later reference costs only one
                // byte.
                let field = [&[0x40, 1, b'x', 127, 129, 30][..], &[b'y'; 4096 - 128]].concat();
                let bomb = if n == 0 { field } else { Vec::new() };
                let block = [block(&GET), bomb, vec![0x80 | 62; 12_000]].concat();
                frame(HEADERS, END_HEADERS | END_STREAM, stream(n), &block)
            }),
        ),
    ];
    for (name, round) in rounds {
        assert_eq!(flood(&proxy, round).await, ENHANCE_YOUR_CALM, "{name}");
        counted += 1;
        proxy.has_ended("http2_flood", counted).await;
    }
}

#[tokio::test]
async fn a_client_may_send_what_its_answers_call_for() {
    let body = "x".repeat(8 * 1024 * 1024);
    let backend = Backend::answering(move |_| ok(&body)).await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Frames::of(&proxy).await;
    client.ask(1, END_STREAM, &[]).await;
    let (mut left, mut updates) = (8 * 1024 * 1024, 0);
    while left > 0 {
        let data = client.until(&[DATA, GOAWAY, RST_STREAM]).await;
        assert_eq!(data.kind, DATA, "{data:?} behind {updates} updates");
        left -= data.content.len();
        // Update both windows and send a PING for every frame.
        let length = (data.content.len() as u32).to_be_bytes();
        if length != [0; 4] {
            client.send(&frame(WINDOW_UPDATE, 0, 0, &length)).await;
            client.send(&frame(WINDOW_UPDATE, 0, 1, &length)).await;
            updates += 2;
        }
        client.send(&frame(PING, 0, 0, &[0; 8])).await;
    }
    assert!(updates > 1000, "{updates} are no test");
    // A browser that leaves a page cancels all of its requests.
    for page in 0..2 {
        for number in 0..200 {
            client.ask(3 + 2 * (200 * page + number), END_STREAM, &[]).await;
        }
        for number in 0..200 {
            let reset = 8_u32.to_be_bytes();
            client.send(&frame(RST_STREAM, 0, 3 + 2 * (200 * page + number), &reset)).await;
        }
    }
    client.send(&frame(PING, 0, 0, b"the last")).await;
    while client.until(&[PING]).await.content != b"the last" {}
}
