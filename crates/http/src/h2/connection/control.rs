//! Processes the received frames that carry no part of a message (RFC 9113, section 6).

use std::time::Instant;

use super::super::frame::{
    ErrorCode, FrameHeader, MAX_PAYLOAD_LEN, MAX_WINDOW, StreamId, flag, kind, read_u31, setting,
};
use super::{Connection, Event, Role, StreamError};

/// The overhead of a SETTINGS frame, relative to other frames. It can change every stream's window.
const SETTINGS_COST: u32 = 10;
/// The largest valid value of `SETTINGS_MAX_FRAME_SIZE`.
const MAX_FRAME_SIZE_LIMIT: usize = (1 << 24) - 1;

/// The payload of a PING that only makes the peer read. Its acknowledgement is ignored, so that it
/// cannot end the first phase of a graceful shutdown.
pub(super) const WAKE_UP_PING: &[u8] = b"finished";

impl<R: Role> Connection<R> {
    /// Charges a control frame to the flood limit, and then validates and applies it. An error
    /// closes the connection.
    pub(super) fn receive_control(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now: Instant,
    ) -> Result<(), ErrorCode> {
        let (id, is_ack) = (header.stream, header.has(flag::ACK));
        let cost = match header.kind {
            kind::SETTINGS if !is_ack => SETTINGS_COST,
            // The limits on cancellations apply instead.
            kind::RST_STREAM if self.streams.get(&id).is_some_and(|stream| stream.is_open()) => 0,
            _ => 1,
        };
        self.role.charge_overhead(cost, now)?;
        match (header.kind, payload) {
            (kind::SETTINGS | kind::PING | kind::GOAWAY, _) if id != 0 => {
                Err(ErrorCode::PROTOCOL_ERROR)
            }
            (kind::WINDOW_UPDATE, &[a, b, c, d]) => {
                self.receive_window_update(id, read_u31([a, b, c, d]), now)
            }
            (kind::RST_STREAM, &[a, b, c, d]) => {
                self.check_not_idle(id)?;
                let code = ErrorCode(u32::from_be_bytes([a, b, c, d]));
                if self.fail_stream(id, StreamError::Reset(code)) {
                    R::on_event(self, Event::StreamFailed(id), now)
                } else {
                    Ok(())
                }
            }
            (kind::PING, WAKE_UP_PING) if is_ack => Ok(()),
            (kind::PING, [_, _, _, _, _, _, _, _]) if is_ack => {
                R::on_event(self, Event::PingAck, now)
            }
            (kind::PING, [_, _, _, _, _, _, _, _]) => {
                self.output.control(kind::PING, flag::ACK, 0, payload);
                Ok(())
            }
            (kind::SETTINGS, []) if is_ack => R::on_event(self, Event::SettingsAck, now),
            (kind::SETTINGS, _) if !is_ack && payload.len().is_multiple_of(6) => {
                self.receive_settings(payload.as_chunks().0)
            }
            (kind::GOAWAY, &[a, b, c, d, e, f, g, h, ..]) => {
                let code = ErrorCode(u32::from_be_bytes([e, f, g, h]));
                self.peer.goaway = Some(code);
                R::on_event(self, Event::GoAway(read_u31([a, b, c, d]), code), now)
            }
            // Priorities are deprecated, so the frame is only validated.
            (kind::PRIORITY, &[a, b, c, d, _]) => {
                if id == 0 || id == read_u31([a, b, c, d]) {
                    Err(ErrorCode::PROTOCOL_ERROR)
                } else {
                    Ok(())
                }
            }
            // The type is known, but the payload has the wrong length for it.
            (..=kind::CONTINUATION, _) => Err(ErrorCode::FRAME_SIZE_ERROR),
            // Unknown types are extensions (section 5.5).
            _ => Ok(()),
        }
    }

    /// Grows the send window of stream `id`, or of the connection if `id` is 0.
    fn receive_window_update(
        &mut self,
        id: StreamId,
        increment: u32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        if id == 0 {
            return grow_window(&mut self.send_window, increment);
        }
        self.check_not_idle(id)?;
        let stream = self.streams.get_mut(&id).filter(|stream| stream.is_open());
        // An update may still be in transit when its stream closes.
        let Some(stream) = stream else { return Ok(()) };
        // The writer can be waiting for this update only if the window was exhausted.
        if stream.send_window <= 0 {
            stream.wake();
        }
        match grow_window(&mut stream.send_window, increment) {
            Ok(()) => R::on_event(self, Event::WindowUpdate(id), now),
            Err(code) => self.stream_error(id, code, now),
        }
    }

    /// Applies and acknowledges the peer's settings. Each entry is a 16-bit identifier followed by
    /// a 32-bit value. Unknown settings are ignored.
    fn receive_settings(&mut self, settings: &[[u8; 6]]) -> Result<(), ErrorCode> {
        let previous_window = self.peer.initial_window;
        for &[high, low, value @ ..] in settings {
            match (u16::from_be_bytes([high, low]), u32::from_be_bytes(value)) {
                (setting::HEADER_TABLE_SIZE, size) => self.encoder.set_max_size(size as usize),
                (setting::ENABLE_PUSH | setting::ENABLE_CONNECT_PROTOCOL, 2..) => {
                    return Err(ErrorCode::PROTOCOL_ERROR);
                }
                (setting::ENABLE_CONNECT_PROTOCOL, 1) => self.peer.supports_extended_connect = true,
                (setting::MAX_CONCURRENT_STREAMS, limit) => {
                    self.peer.max_concurrent_streams = limit;
                }
                (setting::INITIAL_WINDOW_SIZE, size @ ..=MAX_WINDOW) => {
                    self.peer.initial_window = size;
                }
                (setting::INITIAL_WINDOW_SIZE, _) => return Err(ErrorCode::FLOW_CONTROL_ERROR),
                (setting::MAX_FRAME_SIZE, size)
                    if !(MAX_PAYLOAD_LEN..=MAX_FRAME_SIZE_LIMIT).contains(&(size as usize)) =>
                {
                    return Err(ErrorCode::PROTOCOL_ERROR);
                }
                _ => {}
            }
        }
        self.peer.is_received = true;
        self.output.control(kind::SETTINGS, flag::ACK, 0, &[]);
        self.adjust_send_windows(i64::from(self.peer.initial_window) - i64::from(previous_window))
    }

    /// Applies a change of the initial window size to the open streams (section 6.9.2).
    fn adjust_send_windows(&mut self, change: i64) -> Result<(), ErrorCode> {
        if change == 0 {
            return Ok(());
        }
        for stream in self.streams.values_mut().filter(|stream| stream.is_open()) {
            stream.send_window += change;
            if stream.send_window > MAX_WINDOW.into() {
                return Err(ErrorCode::FLOW_CONTROL_ERROR);
            }
            stream.wake();
        }
        Ok(())
    }
}

/// Applies the `increment` of a WINDOW_UPDATE.
fn grow_window(window: &mut i64, increment: u32) -> Result<(), ErrorCode> {
    *window += i64::from(increment);
    match increment {
        0 => Err(ErrorCode::PROTOCOL_ERROR),
        _ if *window > MAX_WINDOW.into() => Err(ErrorCode::FLOW_CONTROL_ERROR),
        _ => Ok(()),
    }
}
