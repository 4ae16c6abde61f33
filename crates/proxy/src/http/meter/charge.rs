//! One reservation, and the search for its cost.

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_http::cost::{BodyScanner, Cost, EventCounter, announces_trailer, optional_name};
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::message::body::Frame;
use tidegate_http::message::{Field, ResponseHead};
use tidegate_limits::request_limits::charge::{ChargePlan, ChargeResult, CostSource};
use tidegate_limits::request_limits::{MAX_CHARGE, Reservation};

use super::BodyKind;

/// A request's charge in one limit. Only the first settlement has an effect.
pub(super) struct Charge {
    plan: Arc<ChargePlan>,
    /// `None` once it is settled.
    reservation: Option<Reservation>,
    /// The reserved tokens, and after settlement the charged tokens.
    tokens: u32,
    /// For each JSON path, the scanners of its alternatives.
    scanners: Vec<Vec<BodyScanner>>,
    /// Set for a successful stream whose head has no valid cost.
    events: Option<EventCounter>,
    /// The status is 4xx, 5xx or a gRPC rejection, so the request is free unless it reports a cost.
    is_error: bool,
    has_body_data: bool,
    /// The last cost that the response has reported.
    cost: Cost,
}

impl Charge {
    /// Starts tracking `reservation`. Returns `None` if its limit does not charge by response cost.
    pub(super) fn new(reservation: Reservation) -> Option<Self> {
        Some(Charge {
            plan: reservation.limit().plan().charge.clone()?,
            tokens: reservation.reserved(),
            reservation: Some(reservation),
            scanners: Vec::new(),
            events: None,
            is_error: false,
            has_body_data: false,
            cost: Cost::Missing,
        })
    }

    pub(super) fn is_pending(&self) -> bool {
        self.reservation.is_some()
    }

    pub(super) fn tokens(&self) -> u32 {
        self.tokens
    }

    pub(super) fn drain_timeout(&self) -> Duration {
        self.plan.drain_timeout
    }

    /// Reads the request's cost from the response headers, and charges it immediately unless the
    /// body or the trailers can still report a cost.
    pub(super) fn on_head(&mut self, head: &ResponseHead<'_>, body: BodyKind) {
        self.cost = self.header_cost(head);
        self.is_error =
            matches!(head.status, 400..=599) || head.fields.iter().copied().any(is_grpc_rejection);
        let needs_body = match &self.plan.source {
            CostSource::Header(name) => {
                body == BodyKind::DataAndTrailers
                    && (!matches!(self.cost, Cost::Tokens(_))
                        || announces_trailer(head.fields, name))
            }
            CostSource::Json(paths) => {
                self.scanners =
                    paths.iter().filter_map(|path| path_scanners(head.fields, path)).collect();
                body != BodyKind::Empty && !self.scanners.is_empty()
            }
        };
        if body != BodyKind::Empty && !self.is_error && !matches!(self.cost, Cost::Tokens(_)) {
            self.events = EventCounter::new(head.fields);
        }
        if !needs_body && self.events.is_none() {
            self.complete();
        }
    }

    /// Searches a response frame for the request's cost, and settles the charge after the last
    /// frame.
    pub(super) fn on_frame(&mut self, frame: Frame<'_>) {
        let costs = self.scanners.iter_mut().map(|alternatives| {
            alternatives
                .iter_mut()
                .map(|scanner| scanner.scan(frame.data))
                .fold(Cost::Missing, Cost::or)
        });
        self.cost = costs.reduce(Cost::plus).unwrap_or(self.cost);
        if let (CostSource::Header(name), Some(trailers)) = (&self.plan.source, frame.trailers) {
            self.cost = Cost::from_fields(trailers.iter(), name).or(self.cost);
        }
        if let Some(events) = &mut self.events {
            events.scan(frame.data);
        }
        self.has_body_data |= !frame.data.is_empty();
        // A client can provoke an error after it has received results, which must not be free.
        if !self.has_body_data
            && let Some(trailers) = frame.trailers
        {
            self.is_error |= trailers.iter().any(is_grpc_rejection);
        }
        if frame.end {
            self.complete();
        }
    }

    /// Settles a request for which the backend confirmed a cached response. The request is free,
    /// like a cache hit, unless the 304 has a cost header.
    pub(super) fn on_revalidated(&mut self, head: &ResponseHead<'_>) {
        self.cost = self.header_cost(head);
        if self.cost == Cost::Missing { self.refund() } else { self.complete() }
    }

    pub(super) fn refund(&mut self) {
        self.settle(ChargeResult::Refunded, 0);
    }

    /// Settles an incomplete response. A cost so far may be a running total, so a client that has
    /// abandoned the response pays at least the estimate.
    pub(super) fn interrupt(&mut self, is_abandoned: bool) {
        let tokens = match self.cost {
            Cost::Tokens(tokens) if is_abandoned => tokens.max(self.estimate()),
            Cost::Tokens(tokens) => tokens,
            Cost::Missing if self.is_error => return self.refund(),
            Cost::Missing | Cost::Invalid => self.estimate(),
        };
        self.settle(ChargeResult::Incomplete, tokens);
    }

    /// The charge in place of a reported cost: the reserved tokens, or one token for each event of
    /// a longer stream. The client often decides whether a stream reports its cost.
    fn estimate(&self) -> u32 {
        self.tokens.max(self.events.as_ref().map_or(0, EventCounter::count))
    }

    fn header_cost(&self, head: &ResponseHead<'_>) -> Cost {
        match &self.plan.source {
            CostSource::Header(name) => Cost::from_fields(head.fields.iter().copied(), name),
            CostSource::Json(_) => Cost::Missing,
        }
    }

    /// Charges the cost that the response reported. Without a valid cost, the estimate is
    /// charged, except that an error response without any cost is free.
    fn complete(&mut self) {
        match self.cost {
            Cost::Tokens(tokens) => self.settle(ChargeResult::Reported, tokens),
            Cost::Missing if self.is_error => self.refund(),
            Cost::Missing => self.settle(ChargeResult::Missing, self.estimate()),
            Cost::Invalid => self.settle(ChargeResult::Invalid, self.estimate()),
        }
    }

    /// Replaces the reservation with a final charge of `tokens`, up to `MAX_CHARGE`, and counts
    /// `result` in the metrics. Only the first call has an effect.
    fn settle(&mut self, result: ChargeResult, tokens: u32) {
        let Some(reservation) = self.reservation.take() else { return };
        (self.tokens, self.scanners) = (tokens.min(MAX_CHARGE), Vec::new());
        self.events = None;
        reservation.limit().charge_counters().record(result, self.tokens.into());
        reservation.settle(self.tokens.into(), time::now());
    }
}

/// Creates a scanner for each alternative of `path`, with the preferred one first. Returns `None` if
/// the body is compressed.
fn path_scanners(headers: &[Field<'_>], path: &Arc<[String]>) -> Option<Vec<BodyScanner>> {
    let (first, rest) = path.split_first()?;
    let Some(name) = optional_name(first) else {
        return Some(vec![BodyScanner::new(headers, Arc::clone(path))?]);
    };
    let nested = iter::once(name.to_owned()).chain(rest.iter().cloned()).collect();
    Some(vec![BodyScanner::new(headers, Arc::from(rest))?, BodyScanner::new(headers, nested)?])
}

/// Whether `field` is the gRPC equivalent of status 503 or 4xx. Codes that can end a call after its
/// work was done, such as `CANCELLED`, do not qualify.
fn is_grpc_rejection(field: Field<'_>) -> bool {
    matches!(
        GrpcStatus::from_fields(&[field]),
        Some(
            GrpcStatus::Unavailable
                | GrpcStatus::ResourceExhausted
                | GrpcStatus::InvalidArgument
                | GrpcStatus::NotFound
                | GrpcStatus::AlreadyExists
                | GrpcStatus::PermissionDenied
                | GrpcStatus::FailedPrecondition
                | GrpcStatus::OutOfRange
                | GrpcStatus::Unimplemented
                | GrpcStatus::Unauthenticated
        )
    )
}
