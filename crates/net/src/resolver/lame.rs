//! Detects lame responses before they are parsed, over both UDP and TCP.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::RecordType;
use tokio::io::{AsyncRead, ReadBuf};

/// The size of the length that precedes each message over TCP.
const PREFIX_LEN: usize = 2;

/// Turns a lame response into REFUSED, so that the next server is tried. hickory would discard the
/// flags and report NODATA.
pub(super) fn mark_lame_as_refused(response: &mut [u8]) {
    const AA_AND_TC: u8 = 0x06;
    const RCODE: u8 = 0x0f;
    // The zeros are the count of answer records (RFC 1035, section 4.1.1).
    if let [_, _, high_flags, low_flags, _, _, 0, 0, ..] = *response
        && high_flags & AA_AND_TC == 0
        && low_flags & RCODE == 0
        && Message::from_vec(response).is_ok_and(|message| is_lame(&message))
    {
        response[3] |= ResponseCode::Refused.low();
    }
}

/// Classifies a non-authoritative NOERROR without answer records. It is lame if the server is not
/// recursive, as in glibc, or if it is a referral (RFC 2308, section 2.2).
fn is_lame(message: &Message) -> bool {
    let has_authority =
        |kind: RecordType| message.authorities.iter().any(|record| record.record_type() == kind);
    if message.metadata.recursion_available {
        return has_authority(RecordType::NS) && !has_authority(RecordType::SOA);
    }
    // Simple servers set neither flag. Most names have no alias, so dns-01 could never proceed with
    // such a server if its denial were ignored.
    let is_alias_query =
        message.queries.iter().any(|query| query.query_type() == RecordType::CNAME);
    !(is_alias_query && has_authority(RecordType::SOA))
}

/// Applies [`mark_lame_as_refused`] to each response on a TCP connection.
pub(super) struct LameFilter<R> {
    reader: R,
    /// The current response, with its length prefix.
    frame: Vec<u8>,
    /// The number of bytes of `frame` that have arrived.
    received: usize,
    /// The number of bytes of `frame` that the caller has read.
    delivered: usize,
}

impl<R> LameFilter<R> {
    pub(super) fn new(reader: R) -> Self {
        LameFilter { reader, frame: vec![0; PREFIX_LEN], received: 0, delivered: 0 }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for LameFilter<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let LameFilter { reader, frame, received, delivered } = self.get_mut();
        // Buffer a complete response first, because its flags may have to be rewritten.
        while *received < frame.len() {
            let mut rest = ReadBuf::new(&mut frame[*received..]);
            ready!(Pin::new(&mut *reader).poll_read(cx, &mut rest))?;
            if rest.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            *received += rest.filled().len();
            if *received == PREFIX_LEN {
                let length = u16::from_be_bytes([frame[0], frame[1]]);
                frame.resize(PREFIX_LEN + usize::from(length), 0);
            } else if *received == frame.len() {
                mark_lame_as_refused(&mut frame[PREFIX_LEN..]);
            }
        }
        let end = frame.len().min(*delivered + out.remaining());
        out.put_slice(&frame[*delivered..end]);
        *delivered = end;
        if end == frame.len() {
            frame.truncate(PREFIX_LEN);
            (*received, *delivered) = (0, 0);
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn lame_responses_are_marked_wherever_the_input_is_split() {
        let frame = |low_flags: u8| [0, 12, 0, 1, 0x80, low_flags, 0, 0, 0, 0, 0, 0, 0, 0];
        let (lame, recursive, refused) = (frame(0), frame(0x80), frame(5));
        let input = [lame, recursive, lame].concat();
        for index in 0..input.len() {
            let (first, second) = input.split_at(index);
            let mut output = Vec::new();
            LameFilter::new(first.chain(second)).read_to_end(&mut output).await.unwrap();
            assert_eq!(output, [refused, recursive, refused].concat(), "split at {index}");
        }
    }
}
