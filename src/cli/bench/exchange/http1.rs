//! A request of HTTP/1.1. Its text is written once, and answers are read as strictly as the node reads
//! those of backends.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Done, Exchange};
use crate::http::chunked::{ChunkedBody, Output};
use crate::http::head::{FieldSpace, HeadLimits};
use crate::http::message::Framing;
use crate::http::response::{clarify, parse_response};
use crate::cli::bench::connector::{Connector, Stream};
use crate::cli::bench::failure::{Failure, FailureKind};

/// Room to begin with, for small answers.
const SMALL: usize = 8 * 1024;
/// Room for an answer that has more: fewer system calls.
const LARGE: usize = 128 * 1024;

/// Sends a request and reads its answer.
pub(in crate::cli::bench) struct Http1 {
    pub(in crate::cli::bench) connector: Arc<Connector>,
    /// By which the end of an answer is found.
    pub(in crate::cli::bench) method: String,
    /// The request as it is sent.
    pub(in crate::cli::bench) text: Arc<[u8]>,
    /// Use the connection again.
    pub(in crate::cli::bench) keep: bool,
}

/// A connection and the room that is read into.
pub(in crate::cli::bench) struct Http1Connection {
    stream: Box<dyn Stream>,
    room: Vec<u8>,
}

/// The head of an answer.
struct Head {
    status: u16,
    body: Framing,
    keep_alive: bool,
    length: usize,
}

/// An answer that was read to its end.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    status: u16,
    /// Bytes.
    received: u64,
    /// Whether the connection can be used again.
    reusable: bool,
}

impl Exchange for Http1 {
    type Connection = Http1Connection;

    async fn open(&self) -> Result<Http1Connection, Failure> {
        let (stream, _) = self.connector.open().await?;
        Ok(Http1Connection { stream, room: vec![0; SMALL] })
    }

    async fn exchange(&self, kept: &mut Option<Http1Connection>) -> Result<Done, Failure> {
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => self.open().await?,
        };
        connection.stream.write_all(&self.text).await?;
        connection.stream.flush().await?;
        let answer = connection.answer(&self.method).await?;
        if self.keep && answer.reusable {
            *kept = Some(connection);
        }
        let (sent, received) = (self.text.len() as u64, answer.received);
        Ok(Done { sent, received, status: Some(answer.status) })
    }
}

impl Http1Connection {
    /// Reads a whole answer.
    async fn answer(&mut self, method: &str) -> Result<Answer, Failure> {
        let (mut filled, mut received) = (0, 0);
        let head = 'head: loop {
            if filled == self.room.len() {
                // Ends with a head that is too large.
                self.room.resize(2 * filled, 0);
            }
            let read = self.read(filled, usize::MAX).await?;
            (filled, received) = (filled + read, received + read as u64);
            while let Some(head) = read_head(&mut self.room[..filled], method)? {
                if head.status >= 200 || head.status == 101 {
                    break 'head head;
                }
                // It only announces the one that counts.
                self.room.copy_within(head.length..filled, 0);
                filled -= head.length;
            }
        };
        let beyond = filled - head.length;
        // Nobody asked for what comes behind an answer.
        let ends_there = match head.body {
            Framing::None => beyond == 0,
            Framing::Length(length) => match length.checked_sub(beyond as u64) {
                Some(left) => {
                    received += left;
                    self.skip(left).await?;
                    true
                }
                None => false,
            },
            Framing::Chunked => {
                let mut body = ChunkedBody::new(Output::Content);
                let (mut from, mut to) = (head.length, filled);
                loop {
                    let read = body.filter(&mut self.room[from..to]);
                    let read = read.map_err(|error| Failure::new(FailureKind::BadAnswer, error))?;
                    if read.ended {
                        break read.used == to - from;
                    }
                    (from, to) = (0, self.read(0, usize::MAX).await?);
                    received += to as u64;
                }
            }
            Framing::UntilClose => {
                loop {
                    match self.stream.read(&mut self.room).await? {
                        0 => break,
                        read => received += read as u64,
                    }
                }
                false
            }
        };
        Ok(Answer { status: head.status, received, reusable: head.keep_alive && ends_there })
    }

    /// Reads the next `length` bytes of a body, and forgets them.
    async fn skip(&mut self, length: u64) -> Result<(), Failure> {
        if length > self.room.len() as u64 {
            self.room.resize(LARGE, 0);
        }
        let mut left = length;
        while left > 0 {
            left -= self.read(0, usize::try_from(left).unwrap_or(usize::MAX)).await? as u64;
        }
        Ok(())
    }

    /// Reads some bytes, `most` at most, into the room behind `from`.
    async fn read(&mut self, from: usize, most: usize) -> Result<usize, Failure> {
        let to = self.room.len().min(from.saturating_add(most));
        match self.stream.read(&mut self.room[from..to]).await? {
            0 => Err(Failure::closed()),
            read => Ok(read),
        }
    }
}

/// The head that `bytes` begin with; `None`: it is not whole yet.
fn read_head(bytes: &mut [u8], method: &str) -> Result<Option<Head>, Failure> {
    let mut space = FieldSpace::new();
    match parse_response(bytes, &mut space, &HeadLimits::default(), method) {
        Ok(head) => Ok(head.map(|head| Head {
            status: head.status,
            body: head.body,
            keep_alive: head.keep_alive,
            length: head.length,
        })),
        Err(error) => match clarify(bytes, error) {
            true => read_head(bytes, method),
            false => Err(Failure::new(FailureKind::BadAnswer, error)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What comes of `answer`, sent in pieces of `piece` bytes.
    async fn read(answer: &str, method: &str, piece: usize) -> Result<Answer, Failure> {
        let (mut server, client) = tokio::io::duplex(piece);
        let answer = answer.to_owned();
        tokio::spawn(async move { server.write_all(answer.as_bytes()).await });
        let mut connection = Http1Connection { stream: Box::new(client), room: vec![0; 64] };
        connection.answer(method).await
    }

    #[tokio::test]
    async fn an_answer_ends_where_its_head_says() {
        let large = "x".repeat(100_000);
        for (answer, method, status, reusable) in [
            ("HTTP/1.1 204 No Content\r\n\r\n".to_owned(), "GET", 204, true),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello".to_owned(), "GET", 200, true),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n".to_owned(), "HEAD", 200, true),
            (format!("HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n{large}"), "GET", 200, true),
            (
                "HTTP/1.1 503 Busy\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".to_owned(),
                "GET",
                503,
                false,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n"
                    .to_owned(),
                "GET",
                200,
                true,
            ),
            (
                "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n"
                    .to_owned(),
                "POST",
                201,
                true,
            ),
            ("HTTP/1.0 200 OK\r\n\r\nuntil the end".to_owned(), "GET", 200, false),
        ] {
            for piece in [1, 7, 1 << 20] {
                let read = read(&answer, method, piece).await.unwrap();
                let want = Answer { status, received: answer.len() as u64, reusable };
                assert_eq!(read, want, "{} by {piece}", &answer[..answer.len().min(80)]);
            }
        }
    }

    #[tokio::test]
    async fn half_an_answer_and_none_are_told_apart() {
        for (answer, kind) in [
            ("", FailureKind::Closed),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhell", FailureKind::Closed),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
                FailureKind::Closed,
            ),
            ("220 mail.example.com\r\n\r\n", FailureKind::BadAnswer),
        ] {
            assert_eq!(read(answer, "GET", 100).await.unwrap_err().kind, kind, "{answer}");
        }
    }
}
