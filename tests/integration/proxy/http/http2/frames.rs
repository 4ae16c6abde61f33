//! An HTTP/2 client that writes raw frames.

use super::*;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const PRIORITY: u8 = 2;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const ACK: u8 = 1;
pub(super) const END_STREAM: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;

pub(super) const NO_ERROR: u32 = 0;
pub(super) const PROTOCOL_ERROR: u32 = 1;
pub(super) const REFUSED_STREAM: u32 = 7;
pub(super) const ENHANCE_YOUR_CALM: u32 = 11;

/// A received frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    pub(super) payload: Vec<u8>,
}

impl Frame {
    /// The error code at the end of a RST_STREAM or GOAWAY frame.
    pub(super) fn error_code(&self) -> u32 {
        let offset = if self.kind == GOAWAY { 4 } else { 0 };
        u32::from_be_bytes(self.payload[offset..offset + 4].try_into().unwrap())
    }
}

/// Encodes a frame.
pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Encodes header fields as HPACK literals, without indexing or Huffman coding.
pub(super) fn header_block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            match text.len() {
                short @ ..127 => block.push(short as u8),
                long => {
                    block.push(127);
                    let mut rest = long - 127;
                    while rest >= 128 {
                        block.push(rest as u8 | 128);
                        rest >>= 7;
                    }
                    block.push(rest as u8);
                }
            }
            block.extend(text.as_bytes());
        }
    }
    block
}

pub(super) const GET: [(&str, &str); 4] =
    [(":method", "GET"), (":scheme", "http"), (":authority", "a"), (":path", "/")];

/// A raw HTTP/2 client connection.
pub(super) struct RawH2Client(pub(super) TcpStream);

impl RawH2Client {
    /// Connects and sends the preface and SETTINGS.
    pub(super) async fn connect(proxy: &Proxy) -> RawH2Client {
        RawH2Client::handshake(proxy.connect().await).await
    }

    pub(super) async fn handshake(stream: TcpStream) -> RawH2Client {
        let mut client = RawH2Client(stream);
        let settings = frame(SETTINGS, 0, 0, &[]);
        client.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..]].concat()).await;
        client
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Sends a request with the fields of [`GET`], followed by `fields`.
    pub(super) async fn send_request(&mut self, stream: u32, flags: u8, fields: &[(&str, &str)]) {
        let block = header_block(&[&GET, fields].concat());
        self.send(&frame(HEADERS, flags | END_HEADERS, stream, &block)).await;
    }

    /// Returns the next frame, or `None` if the connection closed.
    pub(super) async fn read_frame(&mut self) -> Option<Frame> {
        let read = async {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).await.ok()?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let mut payload = vec![0; length];
            self.0.read_exact(&mut payload).await.ok()?;
            let stream = u32::from_be_bytes(head[5..].try_into().unwrap());
            Some(Frame { kind: head[3], flags: head[4], stream, payload })
        };
        timeout(TEST_TIMEOUT, read).await.expect("no frame in time")
    }

    /// Returns the next frame whose type is in `kinds`.
    pub(super) async fn wait_for_frame(&mut self, kinds: &[u8]) -> Frame {
        loop {
            let next = self
                .read_frame()
                .await
                .unwrap_or_else(|| panic!("connection closed before any of {kinds:?}"));
            if kinds.contains(&next.kind) {
                return next;
            }
        }
    }

    /// Returns the HEADERS frame (not decoded) and the body of the next response.
    pub(super) async fn read_response(&mut self) -> (Frame, Vec<u8>) {
        let head = self.wait_for_frame(&[HEADERS]).await;
        let (mut body, mut ended) = (Vec::new(), head.flags & END_STREAM != 0);
        while !ended {
            let next = self.wait_for_frame(&[DATA, HEADERS, RST_STREAM]).await;
            assert_ne!(next.kind, RST_STREAM, "{next:?}");
            ended = next.flags & END_STREAM != 0;
            body.extend(next.payload);
        }
        (head, body)
    }
}

/// Decodes the status at the start of an HPACK header block (RFC 7541).
pub(super) fn decode_status(block: &[u8]) -> u16 {
    let static_statuses = [200, 204, 206, 304, 400, 404, 500];
    if block[0] & 0x80 != 0 {
        return static_statuses[usize::from(block[0] & 0x7f) - 8];
    }
    assert_eq!(block[0] & 0x0f, 8, "{block:?}");
    let text = &block[2..][..usize::from(block[1] & 0x7f)];
    if block[1] & 0x80 == 0 {
        return std::str::from_utf8(text).unwrap().parse().unwrap();
    }
    let mut bits =
        text.iter().flat_map(|byte| (0..8).rev().map(move |bit| u16::from(byte >> bit & 1)));
    let mut read_bits = |count| (0..count).fold(0, |value, _| value << 1 | bits.next().unwrap());
    // The Huffman codes for digits 0 to 2 have five bits. The other digits have six.
    (0..3).fold(0, |status, _| {
        let digit = match read_bits(5) {
            short @ ..=2 => short,
            long => (long << 1 | read_bits(1)) - 0x19 + 3,
        };
        status * 10 + digit
    })
}
