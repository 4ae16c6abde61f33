//! A TLS session built on the unbuffered rustls API.
//!
//! ```text
//! socket ── ciphertext ──▶ thread-local buffer ── decrypt ──▶ caller's buffer
//! socket ◀─ ciphertext ─── thread-local buffer ◀─ encrypt ─── caller's buffer
//! ```
//!
//! As in the relay, the buffers belong to the thread, so an idle session stores only its keys. A
//! session allocates only for leftovers: an incomplete incoming record, or ciphertext that the
//! socket did not accept.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::{CommonState, Error, HandshakeKind};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::unbuffered::{self, Outgoing, Stage};
use crate::ReceivedData;
use crate::write_size::{DEFAULT_WRITE_SIZE, MAX_WRITE_SIZE, write_size};

/// Maximum plaintext per record. Encryption adds at most `RECORD_OVERHEAD` bytes to it.
const MAX_RECORD_PLAINTEXT: usize = 16 * 1024;
const RECORD_OVERHEAD: usize = 64;
/// Maximum size of a record on the wire (RFC 5246). Read buffers must be at least this large.
pub const MAX_RECORD_SIZE: usize = MAX_RECORD_PLAINTEXT + 2048 + 5;
/// Read size during the handshake.
const HANDSHAKE_READ_SIZE: usize = 4096;

thread_local! {
    /// Scratch space for incoming and outgoing ciphertext. It holds no data between polls.
    static CIPHERTEXT: RefCell<Box<[u8]>> = RefCell::new(vec![0; CIPHERTEXT_SIZE].into_boxed_slice());
}

const CIPHERTEXT_SIZE: usize = max_ciphertext_len(MAX_WRITE_SIZE);
/// Maximum ciphertext per read. It also bounds the incomplete input that a session stores.
const MAX_READ_SIZE: usize = max_ciphertext_len(DEFAULT_WRITE_SIZE);

const fn max_ciphertext_len(plaintext_len: usize) -> usize {
    plaintext_len + (plaintext_len / MAX_RECORD_PLAINTEXT + 1) * RECORD_OVERHEAD
}

/// A client or server TLS session.
pub struct Session {
    conn: Conn,
    /// Ciphertext that cannot be decrypted yet: the start of a record, or of a handshake message
    /// that spans several records.
    partial_input: Vec<u8>,
    /// Ciphertext that the socket has not accepted yet.
    unsent: Vec<u8>,
    /// Plaintext that arrived with the end of the handshake, or that the reader put back.
    unread: Vec<u8>,
    /// Whether the peer has sent close_notify.
    received_close_notify: bool,
    /// Whether our close_notify has been queued.
    close_notify_queued: bool,
    /// The error for the next read. It came from a record after the plaintext that the last read
    /// returned.
    read_error: Option<io::Error>,
    /// A write error that occurred during a read. The socket reports a reset only once, and later
    /// reads look like a clean EOF.
    deferred_write_error: Option<io::Error>,
}

enum Conn {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl From<UnbufferedServerConnection> for Session {
    fn from(conn: UnbufferedServerConnection) -> Self {
        Session::new(Conn::Server(conn))
    }
}

impl From<UnbufferedClientConnection> for Session {
    fn from(conn: UnbufferedClientConnection) -> Self {
        Session::new(Conn::Client(conn))
    }
}

impl Session {
    fn new(conn: Conn) -> Self {
        Session {
            conn,
            partial_input: Vec::new(),
            unsent: Vec::new(),
            unread: Vec::new(),
            received_close_notify: false,
            close_notify_queued: false,
            read_error: None,
            deferred_write_error: None,
        }
    }

    /// Returns the negotiated connection state.
    pub fn agreed(&self) -> &CommonState {
        match &self.conn {
            Conn::Server(conn) => conn,
            Conn::Client(conn) => conn,
        }
    }

    /// Whether the handshake resumed an earlier session.
    pub fn resumed(&self) -> bool {
        self.agreed().handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// Returns the protocol version in OpenSSL notation, such as `TLSv1.3`.
    pub fn version(&self) -> &'static str {
        match self.agreed().protocol_version() {
            Some(rustls::ProtocolVersion::TLSv1_3) => "TLSv1.3",
            _ => "TLSv1.2",
        }
    }

    /// Returns the name of the cipher suite.
    pub fn cipher(&self) -> Option<String> {
        let suite = self.agreed().negotiated_cipher_suite()?.suite();
        suite.as_str().map(|name| name.replace("TLS13_", "TLS_"))
    }

    /// Whether the peer has sent close_notify, which proves that its data was not truncated.
    pub(crate) fn has_received_close_notify(&self) -> bool {
        self.received_close_notify
    }

    /// Classifies the input so far for disconnect detection: `Request` if any data after the
    /// handshake is buffered, and `Handshake` otherwise.
    #[doc(hidden)]
    pub fn received_data(&self) -> ReceivedData {
        let no_data = self.unread.is_empty() && self.partial_input.is_empty();
        if no_data { ReceivedData::Handshake } else { ReceivedData::Request }
    }

    /// Whether there is no pending input: no plaintext, partial record, close_notify or error.
    pub(crate) fn has_no_pending_input(&self) -> bool {
        let no_input = self.unread.is_empty() && self.partial_input.is_empty();
        no_input
            && !self.received_close_notify
            && self.read_error.is_none()
            && self.deferred_write_error.is_none()
    }

    /// Whether all ciphertext has been written to the socket.
    pub(crate) fn is_flushed(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Puts `plaintext` back so that the next read returns it again.
    pub(crate) fn put_back(&mut self, plaintext: &[u8]) {
        self.unread.splice(..0, plaintext.iter().copied());
    }

    /// Whether close_notify has been queued and completely written.
    pub(crate) fn has_sent_close_notify(&self) -> bool {
        self.close_notify_queued && self.unsent.is_empty()
    }

    /// Performs the handshake and flushes its output. `buffered` contains any bytes that were
    /// already read from the peer. If the future is cancelled, the session must be discarded.
    ///
    /// # Errors
    /// The connection failed, or rustls reported an error, which is wrapped in `InvalidData`. The
    /// corresponding alert has been sent.
    pub(crate) async fn handshake(
        &mut self,
        stream: &mut TcpStream,
        buffered: Vec<u8>,
    ) -> io::Result<()> {
        self.partial_input = buffered;
        let stage = self.process_buffered(stream)?;
        self.finish_handshake(stream, stage).await
    }

    async fn finish_handshake(
        &mut self,
        stream: &mut TcpStream,
        mut stage: Stage,
    ) -> io::Result<()> {
        loop {
            poll_fn(|cx| self.poll_flush(cx, stream)).await?;
            if stage != Stage::Handshaking {
                return Ok(());
            }
            poll_fn(|cx| self.poll_read_handshake(cx, stream)).await?;
            stage = self.process_buffered(stream)?;
        }
    }

    /// Like [`Session::handshake`], but lets a server decline resumption. `fallback` is called
    /// before the client learns that its session is being resumed, and may return a replacement
    /// connection. The replacement must have the same settings, with resumption disabled.
    ///
    /// # Errors
    /// The handshake or `fallback` failed.
    pub(crate) async fn handshake_with_fallback(
        &mut self,
        stream: &mut TcpStream,
        buffered: Vec<u8>,
        fallback: impl Fn(&CommonState) -> Result<Option<UnbufferedServerConnection>, Error>,
    ) -> io::Result<()> {
        // Keep the client's bytes, so that they can be replayed to a replacement connection.
        let mut transcript = buffered.clone();
        let mut already_sent = 0;
        self.partial_input = buffered;
        let mut stage = self.process_buffered(stream)?;
        while !self.resumed() {
            already_sent += self.unsent.len();
            poll_fn(|cx| self.poll_flush(cx, stream)).await?;
            if stage != Stage::Handshaking {
                return Ok(());
            }
            let buffered_len = self.partial_input.len();
            poll_fn(|cx| self.poll_read_handshake(cx, stream)).await?;
            transcript.extend_from_slice(&self.partial_input[buffered_len..]);
            stage = self.process_buffered(stream)?;
        }
        let invalid_data = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        if let Some(replacement) = fallback(self.agreed()).map_err(invalid_data)? {
            *self = Session { partial_input: transcript, ..Session::from(replacement) };
            stage = self.process_buffered(stream)?;
            // The replacement repeats any HelloRetryRequest, which the client has already received.
            self.unsent.drain(..already_sent.min(self.unsent.len()));
        }
        self.finish_handshake(stream, stage).await
    }

    /// Appends more handshake data from the socket to `partial_input`.
    fn poll_read_handshake(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut TcpStream,
    ) -> Poll<io::Result<()>> {
        let buffered_len = self.partial_input.len();
        self.partial_input.resize(buffered_len + HANDSHAKE_READ_SIZE, 0);
        let mut buf = ReadBuf::new(&mut self.partial_input[buffered_len..]);
        let read = Pin::new(stream).poll_read(cx, &mut buf);
        let len = buf.filled().len();
        self.partial_input.truncate(buffered_len + len);
        match read {
            Poll::Ready(Ok(())) if len == 0 => {
                Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
            }
            read => read,
        }
    }

    /// Processes the buffered ciphertext and stores any resulting plaintext in `unread`.
    fn process_buffered(&mut self, stream: &TcpStream) -> io::Result<Stage> {
        let mut bytes = std::mem::take(&mut self.partial_input);
        let mut unread = std::mem::take(&mut self.unread);
        let result =
            self.process_records(&mut bytes, stream, &mut |plaintext| unread.extend(plaintext));
        self.unread = unread;
        let (consumed, stage) = result?;
        self.store_partial(&bytes[consumed..]);
        Ok(stage)
    }

    /// Stores an incomplete record without spare capacity, so that an idle session holds no memory.
    /// Data after the peer's close_notify is discarded.
    fn store_partial(&mut self, rest: &[u8]) {
        self.partial_input = if self.received_close_notify { Vec::new() } else { rest.to_vec() };
    }

    /// Processes the complete records in `bytes` and returns the number of bytes consumed. On
    /// error, sends the alert if the socket accepts it.
    fn process_records(
        &mut self,
        bytes: &mut [u8],
        stream: &TcpStream,
        on_plaintext: &mut dyn FnMut(&[u8]),
    ) -> io::Result<(usize, Stage)> {
        let (unsent, received_close_notify) = (&mut self.unsent, &mut self.received_close_notify);
        let result = match &mut self.conn {
            Conn::Server(conn) => unbuffered::process_records(
                &mut **conn,
                bytes,
                unsent,
                received_close_notify,
                on_plaintext,
            ),
            Conn::Client(conn) => unbuffered::process_records(
                &mut **conn,
                bytes,
                unsent,
                received_close_notify,
                on_plaintext,
            ),
        };
        result.map_err(|error| {
            // If the write fails, the peer has disconnected and needs no alert.
            let _ = stream.try_write(&std::mem::take(&mut self.unsent));
            io::Error::new(io::ErrorKind::InvalidData, error)
        })
    }

    /// Reads and decrypts into `buf`. Reads about `max_len` bytes at most, but always allows one
    /// full record. Returns 0 at EOF; [`Session::has_received_close_notify`] distinguishes a clean
    /// close from truncation.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut TcpStream,
        buf: &mut [u8],
        max_len: usize,
    ) -> Poll<io::Result<usize>> {
        if !self.unread.is_empty() {
            let n = self.unread.len().min(buf.len());
            buf[..n].copy_from_slice(&self.unread[..n]);
            self.unread = self.unread.split_off(n);
            return Poll::Ready(Ok(n));
        }
        let max_len = max_len
            .saturating_add(self.partial_input.len())
            .max(MAX_RECORD_SIZE)
            .min(buf.len())
            .min(MAX_READ_SIZE);
        loop {
            if let Some(read_error) = self.read_error.take() {
                return Poll::Ready(Err(read_error));
            }
            if self.received_close_notify {
                return Poll::Ready(Ok(0));
            }
            let buffered_len = self.partial_input.len();
            if buffered_len >= max_len {
                let error = Error::General("TLS message exceeds the maximum size".to_owned());
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, error)));
            }
            let plaintext_len = CIPHERTEXT.with_borrow_mut(|ciphertext| {
                let mut read = ReadBuf::new(&mut ciphertext[buffered_len..max_len]);
                ready!(Pin::new(&mut *stream).poll_read(cx, &mut read))?;
                match read.filled().len() {
                    0 => Poll::Ready(Ok(None)),
                    len => Poll::Ready(
                        self.decrypt(&mut ciphertext[..buffered_len + len], stream, buf).map(Some),
                    ),
                }
            });
            let Some(plaintext_len) = ready!(plaintext_len)? else {
                return Poll::Ready(self.deferred_write_error.take().map_or(Ok(0), Err));
            };
            // Send any reply that the records require. If the socket is full, the write direction
            // sends it later. If the socket has failed, the data already received is still valid.
            if let Poll::Ready(Err(error)) = self.poll_flush(cx, stream)
                && error.kind() != io::ErrorKind::BrokenPipe
            {
                self.deferred_write_error = Some(error);
            }
            if plaintext_len > 0 {
                return Poll::Ready(Ok(plaintext_len));
            }
        }
    }

    /// Decrypts the records in `ciphertext` into `plaintext`, which must be at least as long, and
    /// stores any incomplete record. The caller leaves room for `partial_input` at the start of
    /// `ciphertext`. Plaintext that precedes an invalid record is still returned.
    fn decrypt(
        &mut self,
        ciphertext: &mut [u8],
        stream: &TcpStream,
        plaintext: &mut [u8],
    ) -> io::Result<usize> {
        ciphertext[..self.partial_input.len()].copy_from_slice(&self.partial_input);
        let mut plaintext_len = 0;
        let result = self.process_records(ciphertext, stream, &mut |chunk| {
            plaintext[plaintext_len..plaintext_len + chunk.len()].copy_from_slice(chunk);
            plaintext_len += chunk.len();
        });
        match result {
            Ok((consumed, _)) => self.store_partial(&ciphertext[consumed..]),
            Err(read_error) if plaintext_len == 0 => return Err(read_error),
            Err(read_error) => self.read_error = Some(read_error),
        }
        Ok(plaintext_len)
    }

    /// Encrypts and writes `bytes`, and returns the number of bytes encrypted. Ciphertext that the
    /// socket does not accept is buffered. Returns `Pending` until earlier ciphertext is flushed.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut TcpStream,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(cx, stream))?;
        let bytes = &bytes[..write_size(stream, bytes.len())];
        self.encrypt_and_send(cx, stream, Outgoing::Bytes(bytes))?;
        Poll::Ready(Ok(bytes.len()))
    }

    /// Encrypts and sends all of `bytes`. If the future is cancelled, the session must be
    /// discarded.
    #[doc(hidden)]
    pub async fn write_all(&mut self, stream: &mut TcpStream, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = poll_fn(|cx| self.poll_write(cx, stream, bytes)).await?;
            bytes = &bytes[written..];
        }
        poll_fn(|cx| self.poll_flush(cx, stream)).await
    }

    /// Sends close_notify and flushes it.
    pub(crate) fn poll_close_notify(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut TcpStream,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_flush(cx, stream))?;
        if !std::mem::replace(&mut self.close_notify_queued, true) {
            self.encrypt_and_send(cx, stream, Outgoing::CloseNotify)?;
        }
        self.poll_flush(cx, stream)
    }

    /// Encrypts application data or a close_notify alert, and writes or buffers the ciphertext.
    fn encrypt_and_send(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut TcpStream,
        outgoing: Outgoing<'_>,
    ) -> io::Result<()> {
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            // rustls keeps offsets into the partial input, so it must be given that input again.
            let (partial_input, unsent) = (&mut self.partial_input, &mut self.unsent);
            let length = match &mut self.conn {
                Conn::Server(conn) => unbuffered::encrypt_outgoing(
                    &mut **conn,
                    partial_input,
                    unsent,
                    outgoing,
                    ciphertext,
                ),
                Conn::Client(conn) => unbuffered::encrypt_outgoing(
                    &mut **conn,
                    partial_input,
                    unsent,
                    outgoing,
                    ciphertext,
                ),
            }?;
            self.write_or_buffer(cx, stream, &ciphertext[..length])
        })
    }

    /// Writes as much of `ciphertext` as possible and buffers the rest.
    fn write_or_buffer(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut TcpStream,
        ciphertext: &[u8],
    ) -> io::Result<()> {
        // A pending key update must precede the records encrypted with the new key.
        if !self.unsent.is_empty() {
            self.unsent.extend_from_slice(ciphertext);
            return Ok(());
        }
        let written = match Pin::new(stream).poll_write(cx, ciphertext)? {
            Poll::Ready(written) => written,
            Poll::Pending => 0,
        };
        self.unsent.extend_from_slice(&ciphertext[written..]);
        Ok(())
    }

    /// Writes the buffered ciphertext. Ready when none is left.
    pub(crate) fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut TcpStream,
    ) -> Poll<io::Result<()>> {
        let mut sent = 0;
        while sent < self.unsent.len() {
            match Pin::new(&mut *stream).poll_write(cx, &self.unsent[sent..])? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(n) => sent += n,
                Poll::Pending => {
                    self.unsent.drain(..sent);
                    return Poll::Pending;
                }
            }
        }
        // Free the buffer, so that an idle session holds no memory for it.
        if sent > 0 {
            self.unsent = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;
