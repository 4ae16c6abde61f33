//! A request before those who judge it: it goes on, or is answered.

use std::mem;

use crate::base::time;
use crate::proxy::auth_plan::AuthMethod;
use crate::proxy::outcome::Side;

use crate::http::answer::{Answer, AnswerHop};
use crate::http::forward::add_fields;
use crate::http::head::HeadLimits;

use super::super::auth::{Judgement, Method, Requester, Shown, Verdict, ask};
use super::super::own::Own;
use super::super::rule::Route;
use super::{After, Exchange};

/// Why a request goes on to nobody.
pub(super) enum Denied {
    By(Own),
    /// The client has gone while it waited.
    ClientGone,
}

impl Exchange<'_> {
    /// Has the request judged, on a route that has `auth`. `Some`: it was answered.
    pub(super) async fn authenticate(&mut self, route: &Route) -> Option<After> {
        let result = if route.limits.has_user_limit() {
            // Boxed so that routes without such a limit do not pay for the larger future.
            Box::pin(self.authenticate_and_limit(route)).await
        } else {
            self.judge(route).await.map(drop)
        };
        match result {
            Ok(()) => None,
            Err(Denied::By(own)) => Some(self.answer(own).await),
            Err(Denied::ClientGone) => Some(self.client_gone()),
        }
    }

    /// Returns the user that the auth service named, if there is one.
    pub(super) async fn judge(&mut self, route: &Route) -> Result<Option<String>, Denied> {
        let shown = self.request.shown.as_deref_mut();
        // Without anybody to ask, nobody may pass.
        let (Some(auth), Some(shown)) = (&route.parts.auth, shown) else {
            return Err(Denied::By(unavailable("auth_unavailable")));
        };
        match (&auth.method, shown) {
            (_, Shown::Preflight) => Ok(None),
            (Method::Basic(_), Shown::Credentials(None)) => {
                Err(Denied::By(Own::refuse(401, "auth_required")))
            }
            (Method::Basic(basic), Shown::Credentials(Some(credentials))) => {
                self.record.user(credentials.user());
                if basic.knows(credentials) {
                    return Ok(None);
                }
                let watch = self.client.watch();
                let judging = basic.judge(credentials, self.request.client.ip());
                match watch.unless_gone(judging).await {
                    Some(Judgement::Good) => Ok(None),
                    Some(Judgement::Wrong) => Err(Denied::By(Own::refuse(401, "auth_failed"))),
                    Some(Judgement::Busy) => {
                        let (status, side) = (503, Side::Proxy);
                        Err(Denied::By(Own::Refuse { status, reason: "auth_busy", side }))
                    }
                    None => Err(Denied::ClientGone),
                }
            }
            (Method::Forward(pool), shown @ Shown::Subrequest(_)) => {
                let AuthMethod::Forward(plan) = &auth.plan().by else {
                    return Err(Denied::By(unavailable("auth_unavailable")));
                };
                let Shown::Subrequest(question) = mem::replace(shown, Shown::Credentials(None))
                else {
                    return Err(Denied::By(unavailable("auth_unavailable")));
                };
                let (worker, now) = (&self.session.listener.worker, time::now());
                // As `Exchange::due`, which would need all of it.
                let whole = route.options.request_timeout;
                let end = (!whole.is_zero()).then(|| self.request.began + whole);
                let until = end.map_or(now + plan.timeout, |end| end.min(now + plan.timeout));
                let watch = self.client.watch();
                let requester = Requester {
                    client: self.request.client,
                    private: &self.facts.private,
                    limits: HeadLimits::for_responses(self.http.options.max_header),
                };
                let asking = ask(worker, (plan, pool), requester, &question, until);
                match watch.unless_gone(asking).await {
                    Some(Ok(Verdict::Pass { to_backend, to_client, user })) => {
                        add_fields(&mut self.request.outgoing, &to_backend);
                        *shown = Shown::Passed(to_client);
                        if let Some(user) = &user {
                            self.record.user(user);
                        }
                        Ok(user)
                    }
                    Some(Ok(Verdict::Refuse(refusal))) => {
                        *shown = Shown::Refused(refusal);
                        Err(Denied::By(Own::OfAuthority))
                    }
                    Some(Err(fault)) => Err(Denied::By(unavailable(fault))),
                    None => Err(Denied::ClientGone),
                }
            }
            _ => Err(Denied::By(unavailable("auth_unavailable"))),
        }
    }

    /// Who asks: the user that the request names, else the identity by the client's certificate.
    pub(super) fn identity(&self) -> &str {
        let user = self.request.shown.as_deref().and_then(Shown::user);
        user.or(self.facts.identity()).unwrap_or_default()
    }

    /// What names and passwords are wanted for, where they are.
    pub(super) fn realm(&self) -> Option<&str> {
        match &self.options().auth.as_deref()?.by {
            AuthMethod::Basic { realm, .. } => Some(realm),
            AuthMethod::Forward(_) => None,
        }
    }

    /// Writes the authority's answer.
    pub(super) fn write_refusal(
        &self,
        out: &mut Vec<u8>,
        hop: &AnswerHop<'_>,
    ) -> (u16, &'static str, Side) {
        let Some(Shown::Refused(refusal)) = self.request.shown.as_deref() else {
            return (0, "auth_refused", Side::Client);
        };
        match hop.grpc {
            Some(_) => Answer::refusal(refusal.status, "auth_refused").write(out, hop),
            None => refusal.write(out, hop),
        }
        (refusal.status, "auth_refused", Side::Client)
    }
}

const fn unavailable(reason: &'static str) -> Own {
    Own::Refuse { status: 503, reason, side: Side::Upstream }
}
