//! The framing of messages between two processes of a node. Every version must keep this format.
//!
//! ```text
//!   | is reply 1 | ID 8 | body length 4 | data length 4 | descriptors 4 | body | data | descriptors |
//! ```
//!
//! Sizes are in bytes, and numbers are big-endian. The body is JSON.

use std::io;
use std::os::fd::OwnedFd;

use tidegate_net::system::fd_passing::{receive_descriptors, send_descriptors};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

const HEADER_SIZE: usize = 21;

/// A request or a reply.
#[derive(Debug, Default)]
pub(super) struct Frame {
    pub(super) is_reply: bool,
    /// Matches a reply to its request.
    pub(super) id: u64,
    pub(super) body: Vec<u8>,
    pub(super) attachments: Attachments,
}

/// The parts of a message that JSON cannot carry.
#[derive(Debug, Default)]
pub(super) struct Attachments {
    pub(super) data: Vec<u8>,
    pub(super) descriptors: Vec<OwnedFd>,
}

impl Frame {
    pub(super) async fn write(&self, stream: &mut OwnedWriteHalf) -> io::Result<()> {
        let Attachments { data, descriptors } = &self.attachments;
        let mut bytes = Vec::with_capacity(HEADER_SIZE + self.body.len());
        bytes.push(u8::from(self.is_reply));
        bytes.extend(self.id.to_be_bytes());
        for length in [self.body.len(), data.len(), descriptors.len()] {
            bytes.extend(u32::try_from(length).map_err(io::Error::other)?.to_be_bytes());
        }
        bytes.extend(&self.body);
        stream.write_all(&bytes).await?;
        stream.write_all(data).await?;
        send_descriptors(stream.as_ref(), descriptors).await
    }

    /// Reads exactly one frame. Reading ahead would discard the descriptors of the next one.
    pub(super) async fn read(stream: &mut OwnedReadHalf) -> io::Result<Frame> {
        let mut header = [0; HEADER_SIZE];
        stream.read_exact(&mut header).await?;
        let mut fields = &header[..];
        let is_reply = match fields.read_u8().await? {
            flag @ (0 | 1) => flag == 1,
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        let id = fields.read_u64().await?;
        let body = read_bytes(stream, fields.read_u32().await?).await?;
        let data = read_bytes(stream, fields.read_u32().await?).await?;
        let count = fields.read_u32().await? as usize;
        let descriptors = receive_descriptors(stream.as_ref(), count).await?;
        Ok(Frame { is_reply, id, body, attachments: Attachments { data, descriptors } })
    }
}

/// Reads `length` bytes. The buffer grows as they arrive, so a wrong length allocates nothing.
async fn read_bytes(stream: &mut OwnedReadHalf, length: u32) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = stream.take(length.into()).read_to_end(&mut bytes).await?;
    if read < length as usize { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use proptest::prelude::*;
    use tokio::net::UnixStream;

    use super::*;

    fn socket_pair() -> (OwnedWriteHalf, OwnedReadHalf) {
        let (first, second) = UnixStream::pair().unwrap();
        (first.into_split().1, second.into_split().0)
    }

    #[tokio::test]
    async fn consecutive_frames_keep_their_data_and_descriptors() {
        let (mut writer, mut reader) = socket_pair();
        // More than one batch of descriptors, and more data than the socket buffer holds.
        let sizes = [(0, 0), (1 << 20, 300), (3, 1)];
        let send = async {
            for (id, (bytes, count)) in (0..).zip(sizes) {
                let open = |_| File::open("/dev/null").unwrap().into();
                let attachments = Attachments {
                    data: vec![7; bytes],
                    descriptors: (0..count).map(open).collect(),
                };
                let frame = Frame { is_reply: true, id, body: b"{}".to_vec(), attachments };
                frame.write(&mut writer).await.unwrap();
            }
        };
        let receive = async {
            for (expected_id, (bytes, count)) in (0..).zip(sizes) {
                let Frame { is_reply, id, body, attachments } =
                    Frame::read(&mut reader).await.unwrap();
                assert_eq!((is_reply, id, &body[..]), (true, expected_id, &b"{}"[..]));
                assert!(attachments.data == vec![7; bytes]);
                assert_eq!(attachments.descriptors.len(), count);
            }
        };
        tokio::join!(send, receive);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_yield_more_than_was_sent(
            bytes in prop::collection::vec(prop_oneof![8 => Just(0), 1 => 0..4u8, 1 => any::<u8>()], 0..64),
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
            let result = runtime.block_on(async {
                let (mut writer, mut reader) = socket_pair();
                writer.write_all(&bytes).await.unwrap();
                drop(writer);
                Frame::read(&mut reader).await
            });
            if let Ok(Frame { body, attachments, .. }) = result {
                prop_assert!(HEADER_SIZE + body.len() + attachments.data.len() <= bytes.len());
                prop_assert!(attachments.descriptors.is_empty());
            }
        }
    }
}
