//! A flood of useless frames closes the connection. Frames that belong to requests do not.

use super::frames::*;
use super::*;

/// Sends the frames of `round(0)`, `round(1)` and so on until the proxy sends GOAWAY. Returns the
/// GOAWAY error code.
async fn flood(proxy: &Proxy, mut round: impl FnMut(u32) -> Vec<u8> + Send + 'static) -> u32 {
    let RawH2Client(stream) = RawH2Client::connect(proxy).await;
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
                let Some(raw_frame) = bytes.get(..length) else { break };
                if raw_frame[3] == GOAWAY {
                    goaway = Some(u32::from_be_bytes(raw_frame[13..17].try_into().unwrap()));
                }
                bytes.drain(..length);
            }
            if goaway.is_some() {
                return;
            }
        }
    };
    timeout(TEST_TIMEOUT, reading).await.expect("the flood was not stopped");
    sending.abort();
    goaway.expect("closed without GOAWAY")
}

/// The ID of the client's stream with this zero-based number. Client stream IDs are odd.
fn stream_id(number: u32) -> u32 {
    2 * number + 1
}

fn headers_frame(number: u32, flags: u8) -> Vec<u8> {
    frame(HEADERS, flags, stream_id(number), &header_block(&GET))
}

#[tokio::test]
async fn floods_close_connection_and_are_counted() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut flood_count = 0;
    // The first round opens the stream that later frames refer to.
    let open_stream =
        |number: u32| if number == 0 { headers_frame(0, END_HEADERS) } else { Vec::new() };
    type Round = Box<dyn FnMut(u32) -> Vec<u8> + Send>;
    let rounds: [(&str, Round); 10] = [
        ("PING", Box::new(|_| frame(PING, 0, 0, &[0; 8]))),
        ("SETTINGS", Box::new(|_| frame(SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0]))),
        ("PRIORITY", Box::new(|_| frame(PRIORITY, 0, 1, &[0, 0, 0, 0, 1]))),
        ("WINDOW_UPDATE", Box::new(|_| frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]))),
        ("an unknown type", Box::new(|_| frame(0xfa, 0, 0, &[]))),
        ("empty DATA", Box::new(move |n| [open_stream(n), frame(DATA, 0, 1, &[])].concat())),
        (
            "resets",
            Box::new(move |n| {
                let reset = frame(RST_STREAM, 0, stream_id(n), &8_u32.to_be_bytes());
                [headers_frame(n, END_HEADERS | END_STREAM), reset].concat()
            }),
        ),
        (
            "malformed requests",
            Box::new(|n| {
                let fields = header_block(&[GET[0], GET[1]]);
                frame(HEADERS, END_HEADERS | END_STREAM, stream_id(n), &fields)
            }),
        ),
        (
            "CONTINUATION",
            Box::new(move |n| match n {
                0 => headers_frame(0, 0),
                _ => frame(CONTINUATION, 0, 1, &[]),
            }),
        ),
        (
            "HPACK bomb",
            Box::new(move |n| {
                // Add one field to the HPACK dynamic table. Each later reference costs only one
                // byte.
                let field = [&[0x40, 1, b'x', 127, 129, 30][..], &[b'y'; 4096 - 128]].concat();
                let bomb = if n == 0 { field } else { Vec::new() };
                let block = [header_block(&GET), bomb, vec![0x80 | 62; 12_000]].concat();
                frame(HEADERS, END_HEADERS | END_STREAM, stream_id(n), &block)
            }),
        ),
    ];
    for (name, round) in rounds {
        assert_eq!(flood(&proxy, round).await, ENHANCE_YOUR_CALM, "{name}");
        flood_count += 1;
        proxy.wait_for_outcome("http2_flood", flood_count).await;
    }
}

#[tokio::test]
async fn legitimate_control_frames_are_not_a_flood() {
    let body = "x".repeat(8 * 1024 * 1024);
    let backend = Backend::with_handler(move |_| ok(&body)).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, END_STREAM, &[]).await;
    let (mut remaining, mut updates) = (8 * 1024 * 1024, 0);
    while remaining > 0 {
        let data = client.wait_for_frame(&[DATA, GOAWAY, RST_STREAM]).await;
        assert_eq!(data.kind, DATA, "{data:?} after{updates} updates");
        remaining -= data.payload.len();
        // Update both windows and send a PING for every frame.
        let length = (data.payload.len() as u32).to_be_bytes();
        if length != [0; 4] {
            client.send(&frame(WINDOW_UPDATE, 0, 0, &length)).await;
            client.send(&frame(WINDOW_UPDATE, 0, 1, &length)).await;
            updates += 2;
        }
        client.send(&frame(PING, 0, 0, &[0; 8])).await;
    }
    assert!(updates > 1000, "{updates} updates are too few for this test");
    // A browser that leaves a page cancels all of its requests.
    for page in 0..2 {
        for number in 0..200 {
            client.send_request(3 + 2 * (200 * page + number), END_STREAM, &[]).await;
        }
        for number in 0..200 {
            let reset = 8_u32.to_be_bytes();
            client.send(&frame(RST_STREAM, 0, 3 + 2 * (200 * page + number), &reset)).await;
        }
    }
    client.send(&frame(PING, 0, 0, b"the last")).await;
    while client.wait_for_frame(&[PING]).await.payload != b"the last" {}
}

#[tokio::test]
async fn tiny_data_frames_within_the_window_are_not_a_flood() {
    let backend =
        Backend::with_handler(|request| ok(&request.matches('#').count().to_string())).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, 0, &[("content-length", "60000")]).await;
    client.send(&frame(DATA, 0, 1, b"#").repeat(60_000)).await;
    client.send(&frame(DATA, END_STREAM, 1, &[])).await;
    assert_eq!(client.read_response().await.1, b"60000");
}

/// Each request reaches the backend before it is cancelled, as with a gRPC deadline.
#[tokio::test]
async fn cancellations_keep_the_connection_open() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.0.set_nodelay(true).unwrap();
    for number in 0..1500 {
        client.send(&headers_frame(number, END_HEADERS | END_STREAM)).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        client.send(&frame(RST_STREAM, 0, stream_id(number), &8_u32.to_be_bytes())).await;
    }
    client.send(&frame(PING, 0, 0, b"the last")).await;
    assert_eq!(client.wait_for_frame(&[PING, GOAWAY]).await.kind, PING);
}
