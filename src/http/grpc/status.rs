//! The statuses of gRPC, and what they have to do with those of HTTP.

use super::super::message::Field;

/// How a call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
#[expect(missing_docs, reason = "they are gRPC's own")]
pub enum GrpcStatus {
    Ok,
    Cancelled,
    Unknown,
    InvalidArgument,
    DeadlineExceeded,
    NotFound,
    AlreadyExists,
    PermissionDenied,
    ResourceExhausted,
    FailedPrecondition,
    Aborted,
    OutOfRange,
    Unimplemented,
    Internal,
    Unavailable,
    DataLoss,
    Unauthenticated,
}

impl GrpcStatus {
    /// All of them, by their number.
    pub const ALL: [GrpcStatus; 17] = [
        Self::Ok,
        Self::Cancelled,
        Self::Unknown,
        Self::InvalidArgument,
        Self::DeadlineExceeded,
        Self::NotFound,
        Self::AlreadyExists,
        Self::PermissionDenied,
        Self::ResourceExhausted,
        Self::FailedPrecondition,
        Self::Aborted,
        Self::OutOfRange,
        Self::Unimplemented,
        Self::Internal,
        Self::Unavailable,
        Self::DataLoss,
        Self::Unauthenticated,
    ];

    /// Its number, which is sent.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Its name, as gRPC writes it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Cancelled => "CANCELLED",
            Self::Unknown => "UNKNOWN",
            Self::InvalidArgument => "INVALID_ARGUMENT",
            Self::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Self::NotFound => "NOT_FOUND",
            Self::AlreadyExists => "ALREADY_EXISTS",
            Self::PermissionDenied => "PERMISSION_DENIED",
            Self::ResourceExhausted => "RESOURCE_EXHAUSTED",
            Self::FailedPrecondition => "FAILED_PRECONDITION",
            Self::Aborted => "ABORTED",
            Self::OutOfRange => "OUT_OF_RANGE",
            Self::Unimplemented => "UNIMPLEMENTED",
            Self::Internal => "INTERNAL",
            Self::Unavailable => "UNAVAILABLE",
            Self::DataLoss => "DATA_LOSS",
            Self::Unauthenticated => "UNAUTHENTICATED",
        }
    }

    /// The value of `grpc-status`. A number that gRPC does not know counts as UNKNOWN, as with its
    /// clients.
    pub fn parse(value: &[u8]) -> GrpcStatus {
        let number = match value {
            [one @ b'0'..=b'9'] => one - b'0',
            [b'1', one @ b'0'..=b'6'] => 10 + one - b'0',
            _ => return Self::Unknown,
        };
        Self::ALL[usize::from(number)]
    }

    /// The status that the head of an answer has, of a call that ended with it.
    pub fn by(fields: &[Field<'_>]) -> Option<GrpcStatus> {
        let status = fields.iter().find(|field| field.name.eq_ignore_ascii_case("grpc-status"));
        status.map(|field| Self::parse(field.value))
    }

    /// What a client makes of an answer with this status of HTTP that has none of gRPC: see
    /// <https://github.com/grpc/grpc/blob/master/doc/http-grpc-status-mapping.md>.
    pub const fn of_http(status: u16) -> GrpcStatus {
        match status {
            400 => Self::Internal,
            401 => Self::Unauthenticated,
            403 => Self::PermissionDenied,
            404 => Self::Unimplemented,
            429 | 502..=504 => Self::Unavailable,
            _ => Self::Unknown,
        }
    }

    /// What a refusal of ours becomes; `unheard`: no backend has had the request.
    ///
    /// Clients send UNAVAILABLE again by themselves, so it is for what may go better at once. Who has
    /// met a limit, or sent too much, gets RESOURCE_EXHAUSTED. A call that ran out of time gets
    /// DEADLINE_EXCEEDED: its backend may have done what it was asked for.
    pub const fn of_refusal(status: u16, unheard: bool) -> GrpcStatus {
        match status {
            413 | 414 | 429 | 431 => Self::ResourceExhausted,
            405 | 501 | 505 => Self::Unimplemented,
            408 => Self::DeadlineExceeded,
            504 if !unheard => Self::DeadlineExceeded,
            _ => Self::of_http(status),
        }
    }

    /// The status of HTTP that says the same of the server, as Google's APIs and Envoy have it.
    pub const fn as_http(self) -> u16 {
        match self {
            Self::Ok => 200,
            Self::InvalidArgument | Self::FailedPrecondition | Self::OutOfRange => 400,
            Self::Unauthenticated => 401,
            Self::PermissionDenied => 403,
            Self::NotFound => 404,
            Self::AlreadyExists | Self::Aborted => 409,
            Self::ResourceExhausted => 429,
            Self::Cancelled => 499,
            Self::Unknown | Self::Internal | Self::DataLoss => 500,
            Self::Unimplemented => 501,
            Self::Unavailable => 503,
            Self::DeadlineExceeded => 504,
        }
    }
}
