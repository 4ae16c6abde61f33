//! A request on a connection to a backend, and the answer on its way back.

use std::time::Instant;

use crate::base::time;
use crate::http::message::{Framing, Version};
use crate::net::body::Passed;
use crate::proxy::outcome::{Outcome, Reason, Side};

use super::super::bandwidth::ClientBandwidth;
use super::super::upload::{Rest, Upload};
use super::begin::{Begun, Expected};
use super::tries::Conversation;
use super::{After, Exchange, Fault};

impl Exchange<'_> {
    /// Sends the request on this connection, and passes the answer on.
    ///
    /// Not an `async fn`: that would keep the conversation twice.
    #[expect(clippy::manual_async_fn, reason = "memory per request")]
    pub(super) fn converse(
        &mut self,
        mut conversation: Conversation,
        bandwidth: Option<&ClientBandwidth>,
    ) -> impl Future<Output = Result<After, Fault>> {
        async move {
            let lease = &conversation.lease;
            // What it has not got yet may be gone: then it takes no other request.
            let has_gap = conversation.sent > 0 && !conversation.whole && self.tries.lost;
            let [of_rule, of_route] = bandwidth.map_or([None; 2], ClientBandwidth::upload);
            let body = self.request.body.take();
            let body = body.map(|body| Box::new(body.paced([of_rule, of_route, lease.upload()])));
            let may_repeat = self.options().retries.is_some() || conversation.backend.is_shared();
            let kept = may_repeat && !self.tries.lost;
            let mut upload = Upload::new(body, self.request.sent_body, kept);
            // How long a client takes to send its body says nothing about the backend.
            let asked =
                (upload.is_whole() && conversation.sent == 0).then_some(conversation.reached);
            if asked.is_some() {
                lease.asked();
            }
            let [of_rule, of_route] = bandwidth.map_or([None; 2], ClientBandwidth::download);
            let pacers = [of_rule, of_route, lease.download()];
            let expected = Expected {
                reused: conversation.reused,
                paced: pacers.iter().any(Option::is_some),
                began: conversation.began,
                sent: conversation.sent,
                retried: self.tries.open,
                kept,
            };
            let (backend, counted) = (&mut conversation.backend, &mut conversation.counted);
            let Begun { told, reuse, finishes_upload, switched, body } = match self
                .begin(backend, lease, (&mut upload, counted), (expected, conversation.reached))
                .await
            {
                Ok(begun) => begun,
                Err(fault) => {
                    let whole = upload.is_whole();
                    let rest = upload.into_rest();
                    let tried = Conversation { whole, answered: false, ..conversation };
                    self.try_failed(tried, &fault, asked, rest);
                    return Err(fault);
                }
            };
            let began = conversation.began;
            let judged_late = self.awaits_status(lease);
            if !conversation.answered {
                let (status, answered) = self.record.answer();
                match judged_late {
                    true => lease.answering(answered, asked),
                    false => lease.answered(status, answered, asked),
                }
            }
            let asked = (upload.passed() == self.request.sent_body).then_some(conversation.reached);
            let has_failed = !judged_late && self.report_answer(lease, began, asked);
            if judged_late {
                self.release_parked();
            }
            // An answer may take hours.
            self.request.outgoing = Vec::new();
            if switched {
                // What follows may last for hours, and has no use for its room.
                drop(body);
                return Ok(Box::pin(self.tunnel(backend, (lease, began), bandwidth)).await);
            }
            // Mostly the body came and went with its head.
            if let Some(body) = &body {
                self.record.count(counted, upload.passed(), body.passed());
            }
            let all_sent = upload.is_whole() && self.client.has_sent_all();
            let left = body.filter(|body| !(all_sent && body.is_complete()));
            // Boxed: it takes more room than all that comes before it.
            let carried = {
                let carrying = left.map(|left| {
                    let bodies = (&mut upload, left.paced(pacers), &mut *counted);
                    Box::pin(self.carry(backend, (lease, began), bodies))
                });
                match carrying {
                    Some(carrying) => carrying.await,
                    None => Ok(()),
                }
            };
            if judged_late {
                let lost = matches!(carried, Err((_, Side::Upstream, _)));
                self.report_call(lease, (began, asked), lost);
            }
            if let Err((reason, side, after)) = carried {
                if side == Side::Upstream && !judged_late {
                    let (sent, answer) = (self.sent_at(began), (self.record.status(), has_failed));
                    conversation.lease.report_cut_answer(sent, answer, &reason);
                }
                self.record.finish_as(reason, side);
                return Ok(match after {
                    After::Cut(outcome)
                        if outcome.reason == Reason::AnswerTruncated
                            && told.framing != Framing::UntilClose
                            && self.request.version != Version::Http2 =>
                    {
                        After::Short(outcome)
                    }
                    after => after,
                });
            }
            if finishes_upload {
                // Boxed: it is rare, and other requests need no room for it.
                Box::pin(self.finish_upload(backend, &mut upload)).await;
                self.record.count(counted, upload.passed(), Passed::default());
            }
            match self.tries.reason {
                None => self.record.finish_ok(),
                Some(reason) => self.record.finish_as(reason, Side::Upstream),
            }
            let whole = upload.is_whole() && !has_gap;
            if whole {
                let Conversation { backend, lease, .. } = conversation;
                self.keep_connection(lease, backend, reuse, self.record.ended());
            }
            Ok(if whole && told.keep_alive {
                After::Next(self.record.ended())
            } else if whole && !self.request.keep_alive && self.client.may_close() {
                // It sends no further request, so closing at once takes no answer from it.
                After::Ended(Outcome::new(Reason::Ok, Side::Proxy))
            } else {
                After::Close
            })
        }
    }

    /// A try has come to `fault`: tells what that says of its backend, and keeps what another try needs.
    /// `rest` of the request's body is still to come, where all was kept.
    fn try_failed(
        &mut self,
        tried: Conversation,
        fault: &Fault,
        asked: Option<Instant>,
        rest: Option<Rest>,
    ) {
        let (lease, sent) = (&tried.lease, self.sent_at(tried.began));
        self.record.try_ended();
        match (fault, asked) {
            (Fault::Answered { status, .. }, _) => lease.answered(*status, time::now(), asked),
            (_, None) => {}
            (_, Some(asked)) => {
                let late = matches!(
                    fault,
                    Fault::Client | Fault::Slow | Fault::Backend { status: 504, .. }
                );
                lease.unanswered(asked, late);
            }
        }
        match rest {
            Some(rest) => (self.request.body, self.request.sent_body) = rest,
            // What the client has still to send belongs to this request.
            None => {
                self.request.keep_alive &= tried.whole;
                self.tries.lost = true;
            }
        }
        // Its client's deadline has passed.
        if let Some(to_blame) = self.blames_deadline(fault) {
            if to_blame {
                lease.report_request(sent, Err(&"grpc_timeout"));
            }
            return;
        }
        match fault {
            Fault::Backend { reason, .. } => _ = lease.report_request(sent, Err(reason)),
            Fault::Client => lease.count_given_up(sent),
            // It says so when it ends a connection, and takes requests on another one.
            Fault::Unheard if tried.backend.is_shared() => {}
            Fault::TurnedAway => {}
            // One connection of HTTP/2 serves many, and says in order when it takes no more.
            Fault::Silent | Fault::Unheard
                if !tried.reused
                    || (tried.backend.is_shared() && !tried.backend.was_unheard(0)) =>
            {
                lease.report_request(sent, Err(&"connection closed without a response"));
            }
            Fault::Answered { .. } | Fault::Slow => {
                let answered = matches!(fault, Fault::Answered { .. });
                let sent = self.request.outgoing.len();
                let parked = Conversation { sent, answered, ..tried };
                self.tries.parked.push(parked);
            }
            _ => {}
        }
    }
}
