//! Drives the unbuffered rustls state machine for both clients and servers.

use std::io;
use std::ops::Deref;

use rustls::client::ClientConnectionData;
use rustls::server::ServerConnectionData;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, UnbufferedConnectionCommon, UnbufferedStatus,
};
use rustls::{CommonState, Error};

/// A client or server connection.
pub(super) trait UnbufferedConnection: Deref<Target = CommonState> {
    type Data;

    fn process<'c, 'i>(
        &'c mut self,
        incoming: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, Self::Data>;
}

impl UnbufferedConnection for UnbufferedConnectionCommon<ServerConnectionData> {
    type Data = ServerConnectionData;

    fn process<'c, 'i>(
        &'c mut self,
        incoming: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

impl UnbufferedConnection for UnbufferedConnectionCommon<ClientConnectionData> {
    type Data = ClientConnectionData;

    fn process<'c, 'i>(
        &'c mut self,
        incoming: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

/// The state in which processing stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The handshake is waiting for data from the peer.
    Handshaking,
    /// Application data can be sent.
    Open,
    /// Both sides have sent close_notify.
    Closed,
}

/// The content to encrypt.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outgoing<'a> {
    /// Application data.
    Bytes(&'a [u8]),
    /// A close_notify alert.
    CloseNotify,
}

/// Processes the complete records in `bytes`. Passes plaintext to `on_plaintext`, and appends
/// output, including the alert for an error, to `unsent`. Returns the number of bytes consumed and
/// the resulting stage.
pub(super) fn process_records<M: UnbufferedConnection>(
    conn: &mut M,
    bytes: &mut [u8],
    unsent: &mut Vec<u8>,
    received_close_notify: &mut bool,
    on_plaintext: &mut dyn FnMut(&[u8]),
) -> Result<(usize, Stage), Error> {
    let mut consumed = 0;
    loop {
        let UnbufferedStatus { mut discard, state } = conn.process(&mut bytes[consumed..]);
        let stage = match state {
            Ok(ConnectionState::ReadTraffic(mut records)) => {
                while let Some(record) = records.next_record() {
                    let record = record?;
                    discard += record.discard;
                    on_plaintext(record.payload);
                }
                None
            }
            Ok(ConnectionState::EncodeTlsData(data)) => {
                append_encoded_record(data, unsent)?;
                None
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                data.done();
                None
            }
            Ok(ConnectionState::PeerClosed) => {
                *received_close_notify = true;
                None
            }
            Ok(ConnectionState::WriteTraffic(_)) => Some(Stage::Open),
            Ok(ConnectionState::BlockedHandshake) => Some(Stage::Handshaking),
            Ok(ConnectionState::Closed) => Some(Stage::Closed),
            // The only other state is for early data, which is disabled.
            Ok(_) => return Err(Error::General("unexpected TLS connection state".to_owned())),
            Err(error) => {
                queue_alert(conn, unsent);
                return Err(error);
            }
        };
        consumed += discard;
        if let Some(stage) = stage {
            return Ok((consumed, stage));
        }
    }
}

/// Encrypts `outgoing` into `ciphertext`, which must be large enough, and returns the ciphertext
/// length. `partial_input` is the input that could not be decrypted yet. Records that must be sent
/// first are appended to `unsent`.
pub(super) fn encrypt_outgoing<M: UnbufferedConnection>(
    conn: &mut M,
    partial_input: &mut [u8],
    unsent: &mut Vec<u8>,
    outgoing: Outgoing<'_>,
    ciphertext: &mut [u8],
) -> io::Result<usize> {
    let invalid_data = |error: Error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut length = None;
    loop {
        match conn.process(partial_input).state.map_err(invalid_data)? {
            ConnectionState::WriteTraffic(mut traffic) if length.is_none() => {
                let result = match outgoing {
                    Outgoing::Bytes(bytes) => traffic.encrypt(bytes, ciphertext),
                    Outgoing::CloseNotify => traffic.queue_close_notify(ciphertext),
                };
                length = Some(result.map_err(io::Error::other)?);
            }
            ConnectionState::EncodeTlsData(data) => {
                append_encoded_record(data, unsent).map_err(invalid_data)?
            }
            ConnectionState::TransmitTlsData(data) => data.done(),
            ConnectionState::PeerClosed => {}
            _ => return length.ok_or_else(|| io::ErrorKind::BrokenPipe.into()),
        }
    }
}

/// Appends a TLS record that rustls wants to send, such as a handshake message, to `unsent`.
fn append_encoded_record<D>(
    mut data: EncodeTlsData<'_, D>,
    unsent: &mut Vec<u8>,
) -> Result<(), Error> {
    let start = unsent.len();
    // Encoding into an empty buffer returns the required size.
    if let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) {
        unsent.resize(start + size.required_size, 0);
        data.encode(&mut unsent[start..])
            .map_err(|error| Error::General(format!("cannot encode TLS record: {error}")))?;
    }
    Ok(())
}

/// Appends the alert for an error to `unsent`. It must not process further input, because rustls
/// would resume at an offset into a buffer that no longer exists.
fn queue_alert<M: UnbufferedConnection>(conn: &mut M, unsent: &mut Vec<u8>) {
    while conn.wants_write() {
        match conn.process(&mut []).state {
            Ok(ConnectionState::EncodeTlsData(data)) => {
                if append_encoded_record(data, unsent).is_err() {
                    return;
                }
            }
            Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
            _ => return,
        }
    }
}
