//! Text of HTTP/1.1 that goes out as the frames of a body.

use std::io;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use h2::{Reason, SendStream};

use crate::http::chunked::{ChunkedBody, Output};
use crate::http::h2::fields::read_fields;
use crate::http::message::Framing;

use super::to_io;

/// What a request may begin with before its stream is open.
const FIRST: usize = 16 * 1024;

/// See the module.
#[derive(Debug)]
pub(super) struct Outgoing {
    stream: SendStream<Bytes>,
    body: Body,
    /// The library opens the stream in its next turn, and tells of no room before.
    opening: bool,
}

/// How the text tells the end of what goes out.
#[derive(Debug)]
enum Body {
    Length(u64),
    Chunked(ChunkedBody),
    /// Not at all: [`Outgoing::end`] does.
    Open,
    Ended,
}

impl Outgoing {
    /// A stream whose head was sent, and said so if there is no body.
    pub(super) fn new(stream: SendStream<Bytes>, body: Framing) -> Self {
        let body = match body {
            Framing::None => Body::Ended,
            Framing::Length(length) => Body::Length(length),
            // The trailers were filtered and limited when they were read.
            Framing::Chunked => Body::Chunked(
                ChunkedBody::new(Output::Apart).with_metadata().with_max_header(usize::MAX),
            ),
            Framing::UntilClose => Body::Open,
        };
        Outgoing { stream, body, opening: false }
    }

    /// The same of a request: what comes with its head goes out with it.
    pub(super) fn with_head(stream: SendStream<Bytes>, body: Framing) -> Self {
        Outgoing { opening: true, ..Outgoing::new(stream, body) }
    }

    /// Whether all of it was sent.
    pub(super) fn has_ended(&self) -> bool {
        matches!(self.body, Body::Ended)
    }

    /// Sends what of `text` the peer's window has room for.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        text: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.has_ended() {
            // Behind the end of a body there is nothing more to say.
            return Poll::Ready(Ok(text.len()));
        }
        let room = match std::mem::take(&mut self.opening) {
            true => FIRST,
            false => match (self.poll_room(cx, text.len()), &self.body) {
                (Poll::Ready(room), _) => room?,
                // A window is for data alone: what comes before the next needs none.
                (Poll::Pending, Body::Chunked(chunked)) => match chunked.before_data(text) {
                    0 => return Poll::Pending,
                    length => length,
                },
                _ => return Poll::Pending,
            },
        };
        let text = &text[..room.min(text.len())];
        let sent = match &mut self.body {
            Body::Ended => Ok(()),
            Body::Open => self.stream.send_data(Bytes::copy_from_slice(text), false),
            Body::Length(left) => {
                *left = left.saturating_sub(text.len() as u64);
                let last = *left == 0;
                let sent = self.stream.send_data(Bytes::copy_from_slice(text), last);
                if last {
                    self.body = Body::Ended;
                }
                sent
            }
            Body::Chunked(chunked) => {
                let mut data = BytesMut::from(text);
                let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
                let done = chunked.filter(&mut data).map_err(invalid)?;
                data.truncate(done.forward);
                let trailers = Bytes::copy_from_slice(chunked.trailers());
                let is_last = done.ended && trailers.is_empty();
                let mut sent = Ok(());
                if !data.is_empty() || is_last {
                    sent = self.stream.send_data(data.freeze(), is_last);
                }
                if done.ended {
                    self.body = Body::Ended;
                    if !is_last && sent.is_ok() {
                        sent = self.stream.send_trailers(read_fields(&trailers));
                    }
                }
                sent
            }
        };
        Poll::Ready(sent.map(|()| text.len()).map_err(to_io))
    }

    /// Ends what has no end in its text; anything else has one, or was cut off.
    pub(super) fn end(&mut self, whole: bool) -> io::Result<()> {
        match std::mem::replace(&mut self.body, Body::Ended) {
            Body::Ended => Ok(()),
            Body::Open if whole => self.stream.send_data(Bytes::new(), true).map_err(to_io),
            // How a connection within the stream ends that is reset (RFC 8441, section 5).
            Body::Open => {
                self.stream.send_reset(Reason::CANCEL);
                Ok(())
            }
            _ => {
                self.stream.send_reset(Reason::INTERNAL_ERROR);
                Ok(())
            }
        }
    }

    /// Ends a body that was cut off between two of its chunks by `trailers`. `false`: it was within one.
    pub(super) fn end_with(&mut self, trailers: &[u8]) -> bool {
        let between = matches!(&self.body, Body::Chunked(chunked) if chunked.is_between_chunks());
        between && {
            self.body = Body::Ended;
            let trailers = read_fields(&Bytes::copy_from_slice(trailers));
            self.stream.send_trailers(trailers).is_ok()
        }
    }

    /// Ready when the peer has given the stream up.
    pub(super) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_reset(cx).map(|_| ())
    }

    /// How much may be sent; at least one byte.
    fn poll_room(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<io::Result<usize>> {
        self.stream.reserve_capacity(wanted);
        loop {
            let room = self.stream.capacity();
            if room > 0 {
                return Poll::Ready(Ok(room));
            }
            match ready!(self.stream.poll_capacity(cx)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(to_io(error))),
                None => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            }
        }
    }
}
