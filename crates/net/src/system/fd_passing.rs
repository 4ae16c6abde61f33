//! Passes file descriptors to another process over a Unix stream socket (`SCM_RIGHTS`).
//!
//! Each batch of descriptors is attached to one byte. The receiver must not read past the data that
//! precedes that byte, or the kernel discards the batch.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Descriptors per message. Linux allows 253 (`SCM_MAX_FD`).
const BATCH_SIZE: usize = 250;
const CONTROL_BUFFER_SIZE: usize = rustix::cmsg_space!(ScmRights(BATCH_SIZE));

/// Sends `descriptors`, which stay open in this process.
pub async fn send_descriptors(stream: &UnixStream, descriptors: &[OwnedFd]) -> io::Result<()> {
    for batch in descriptors.chunks(BATCH_SIZE) {
        let batch: Vec<_> = batch.iter().map(|descriptor| descriptor.as_fd()).collect();
        let send = || {
            let mut space = [MaybeUninit::uninit(); CONTROL_BUFFER_SIZE];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !control.push(SendAncillaryMessage::ScmRights(&batch)) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            Ok(sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?)
        };
        stream.async_io(Interest::WRITABLE, send).await?;
    }
    Ok(())
}

/// Receives `count` descriptors, and marks them close-on-exec.
pub async fn receive_descriptors(stream: &UnixStream, count: usize) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = Vec::new();
    while descriptors.len() < count {
        let receive = || {
            let mut space = [MaybeUninit::uninit(); CONTROL_BUFFER_SIZE];
            let (mut control, mut byte) = (RecvAncillaryBuffer::new(&mut space), [0]);
            let data = &mut [IoSliceMut::new(&mut byte)];
            let received = recvmsg(stream, data, &mut control, RecvFlags::CMSG_CLOEXEC)?;
            // The kernel truncates the batch if this process has run out of descriptors.
            if received.flags.contains(ReturnFlags::CTRUNC) {
                return Err(io::Error::from_raw_os_error(libc::EMFILE));
            }
            match control.drain().next() {
                Some(RecvAncillaryMessage::ScmRights(batch)) => Ok(batch.collect::<Vec<_>>()),
                _ => Err(io::ErrorKind::UnexpectedEof.into()),
            }
        };
        descriptors.extend(stream.async_io(Interest::READABLE, receive).await?);
    }
    Ok(descriptors)
}
