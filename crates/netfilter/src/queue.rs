//! The netfilter queue (`nfnetlink_queue`).
//!
//! The queue has neither the `GSO` nor the `FAIL_OPEN` flag. The kernel therefore splits batches of
//! segments and completes offloaded checksums, and drops packets while the queue is full.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use tidegate_net::netlink::frame::{Encode as _, attribute, be32_attribute, messages};

use crate::error::{Error, Feature};
use crate::flow::FlowKey;
use crate::packet::{Packet, Queued, classify, is_bare_ack};
use crate::socket::{Request, Socket, attributes_of, is_overflow};

const QUEUE: Feature = Feature { name: "the netfilter queue", modules: "nfnetlink_queue" };
/// Other programs use numbers near 0.
const QUEUE_NUMBERS: std::ops::Range<u16> = 29_800..30_800;
/// The maximum number of packets per call of `receive`.
const BATCH_SIZE: usize = 64;

const NFQNL_MSG_PACKET: u16 = 0x300;
const NFQNL_MSG_VERDICT: u16 = 0x301;
const NFQNL_MSG_CONFIG: u16 = 0x302;
const NFQNL_MSG_VERDICT_BATCH: u16 = 0x303;
const NFQA_PACKET_HDR: u16 = 1;
const NFQA_VERDICT_HDR: u16 = 2;
const NFQA_PAYLOAD: u16 = 10;
const NFQA_CFG_CMD: u16 = 1;
const NFQA_CFG_PARAMS: u16 = 2;
const NFQA_CFG_QUEUE_MAXLEN: u16 = 3;
const NFQNL_CFG_CMD_BIND: u8 = 1;
const NFQNL_COPY_PACKET: u8 = 2;
/// The position of the hook's number in `struct nfqnl_msg_packet_hdr`.
const HOOK_OFFSET: usize = 6;

pub(crate) struct Queue {
    socket: Socket,
    number: u16,
    last_id: u32,
    /// The last packet that has its verdict.
    decided_id: u32,
    verdicts: Vec<u8>,
    /// The addresses and IDs of the captured ACKs without data, which have no verdict yet.
    bare_acks: Vec<(FlowKey, u32)>,
}

/// The outcome of [`Queue::receive`].
#[derive(Default)]
pub(crate) struct Received {
    /// More packets may be waiting.
    pub(crate) more: bool,
    /// The number of packets that the kernel dropped because the queue was full.
    pub(crate) dropped: u64,
}

impl Queue {
    /// Binds the first free queue.
    pub(crate) fn open() -> Result<Queue, Error> {
        let mut socket = Socket::open(0)?;
        for number in QUEUE_NUMBERS {
            match socket.call(&bind_request(number)) {
                Ok(_) => {
                    let (verdicts, bare_acks) = (Vec::new(), Vec::new());
                    return Ok(Queue {
                        socket,
                        number,
                        last_id: 0,
                        decided_id: 0,
                        verdicts,
                        bare_acks,
                    });
                }
                // The kernel also returns `EPERM` for a queue that belongs to another socket.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EPERM | libc::EBUSY)) => {}
                Err(error) => return Err(QUEUE.error("bind a netfilter queue", error)),
            }
        }
        Err(Error::MissingCapability("CAP_NET_ADMIN"))
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }

    /// Passes copies of the waiting packets to `each`, and the kernel drops the originals. The
    /// datagrams of flows that have an entry go to `copies` instead. They continue on their way, as
    /// captured segments and unsupported packets do. Call [`Queue::send_verdicts`] afterwards.
    pub(crate) fn receive(
        &mut self,
        copies: &mut Vec<Packet>,
        mut each: impl FnMut(Queued),
    ) -> io::Result<Received> {
        let mut received = Received { more: true, dropped: 0 };
        self.verdicts.clear();
        self.bare_acks.clear();
        for _ in 0..BATCH_SIZE {
            let datagram = match self.socket.receive() {
                Ok(Some(datagram)) => datagram,
                Ok(None) => {
                    received.more = false;
                    break;
                }
                // The gaps between the packet IDs show how many packets were dropped.
                Err(error) if is_overflow(&error) => continue,
                Err(error) => return Err(error),
            };
            // Other messages report verdicts for packets that the kernel had already dropped, as it
            // does when a link goes down or a hook is removed.
            for message in messages(datagram).filter(|message| message.kind == NFQNL_MSG_PACKET) {
                let attributes = attributes_of(message.body);
                let Some(id) = be32_attribute(attributes, NFQA_PACKET_HDR) else { continue };
                received.dropped += u64::from(id.wrapping_sub(self.last_id).saturating_sub(1));
                self.last_id = id;
                let header = attribute(attributes, NFQA_PACKET_HDR).unwrap_or_default();
                let has_entry = header.get(HOOK_OFFSET) == Some(&(libc::NF_INET_PRE_ROUTING as u8));
                let bytes = attribute(attributes, NFQA_PAYLOAD).unwrap_or_default();
                match classify(bytes) {
                    Queued::First(packet) if has_entry => copies.push(packet),
                    Queued::Unsupported => {}
                    Queued::Segment(addresses, content) if is_bare_ack(bytes) => {
                        each(Queued::Segment(addresses, content));
                        self.bare_acks.push((addresses, id));
                        continue;
                    }
                    queued @ Queued::Segment(..) => {
                        each(queued);
                        // The rest of the chain must see the segment, in case its flow was cut.
                        let request = request(NFQNL_MSG_VERDICT, self.number);
                        put_verdict(&mut self.verdicts, request, libc::NF_REPEAT, id);
                        continue;
                    }
                    queued => {
                        each(queued);
                        continue;
                    }
                }
                let request = request(NFQNL_MSG_VERDICT, self.number);
                put_verdict(&mut self.verdicts, request, libc::NF_ACCEPT, id);
            }
        }
        Ok(received)
    }

    /// Releases the packets of the last [`Queue::receive`]. A captured ACK without data is dropped
    /// if its addresses belong to an open connection. It responds to a probe of the node, and would
    /// restart the keepalive timer of the other end, which would then never send its own probes.
    pub(crate) fn send_verdicts(&mut self, is_open: impl Fn(&FlowKey) -> bool) -> io::Result<()> {
        if self.last_id == self.decided_id {
            return Ok(());
        }
        self.decided_id = self.last_id;
        for (addresses, id) in self.bare_acks.drain(..) {
            if !is_open(&addresses) {
                let request = request(NFQNL_MSG_VERDICT, self.number);
                put_verdict(&mut self.verdicts, request, libc::NF_REPEAT, id);
            }
        }
        let request = request(NFQNL_MSG_VERDICT_BATCH, self.number);
        put_verdict(&mut self.verdicts, request, libc::NF_DROP, self.last_id);
        self.socket.send(&self.verdicts)?;
        Ok(())
    }
}

impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn request(kind: u16, number: u16) -> Request {
    Request { kind, resource: number, ..Request::default() }
}

fn bind_request(number: u16) -> Vec<u8> {
    request(NFQNL_MSG_CONFIG, number).encode(|out| {
        out.put_attribute(NFQA_CFG_CMD, &[NFQNL_CFG_CMD_BIND, 0, 0, 0]);
        // Copies up to 65,535 bytes of each packet.
        out.put_attribute(NFQA_CFG_PARAMS, &[0, 0, 0xff, 0xff, NFQNL_COPY_PACKET]);
        // The socket's buffer limits the queue instead, because only its drops consume packet IDs.
        out.put_be32(NFQA_CFG_QUEUE_MAXLEN, u32::MAX);
    })
}

fn put_verdict(out: &mut Vec<u8>, request: Request, verdict: i32, id: u32) {
    let header = [verdict.to_be_bytes(), id.to_be_bytes()];
    request.put(out, |out| out.put_attribute(NFQA_VERDICT_HDR, header.as_flattened()));
}
