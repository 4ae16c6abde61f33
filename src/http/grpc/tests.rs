use std::time::Duration;

use super::*;
use crate::http::message::Field;

#[test]
fn a_call_is_known_by_its_content_type() {
    for grpc in ["application/grpc", "application/grpc+proto", "Application/gRPC;a=b"] {
        assert!(is_grpc(grpc.as_bytes()), "{grpc}");
    }
    for other in
        ["application/grpc-web", "application/grpc-web+proto", "application/grp", "", "text/html"]
    {
        assert!(!is_grpc(other.as_bytes()), "{other}");
    }
    let timeout = Field { name: "Grpc-Timeout", value: b"1S" };
    assert_eq!(Call::by(&[timeout]), Call { timeout: Some(Duration::from_secs(1)) });
    assert_eq!(Call::by(&[]), Call::default());
}

#[test]
fn a_call_that_ran_out_of_time_is_told_from_one_that_was_given_up() {
    let ms = Duration::from_millis;
    let runs_out = |timeout, after| Call { timeout: Some(ms(timeout)) }.has_run_out(ms(after));
    assert_eq!([89, 90, 100].map(|after| runs_out(100, after)), [false, true, true]);
    assert_eq!([58_999, 59_000].map(|after| runs_out(60_000, after)), [false, true]);
    assert!(!Call::default().has_run_out(ms(1_000_000)));
}

/// Otherwise a client with a very short deadline could get a backend ejected for all clients.
#[test]
fn a_backend_is_to_blame_for_a_deadline_that_gave_it_a_second() {
    let judged = |timeout| Call { timeout }.judge(GrpcStatus::DeadlineExceeded);
    assert_eq!(judged(None), 504);
    assert_eq!(judged(Some(Duration::from_secs(1))), 504);
    assert_eq!(judged(Some(Duration::from_millis(999))), 499);
    assert_eq!(Call::default().judge(GrpcStatus::Unavailable), 503);
}

#[test]
fn a_timeout_is_up_to_eight_digits_and_a_unit() {
    let seconds = |seconds| Some(Duration::from_secs(seconds));
    for (value, timeout) in [
        ("1H", seconds(3600)),
        ("2M", seconds(120)),
        ("00000003S", seconds(3)),
        ("99999999H", seconds(99_999_999 * 3600)),
        ("250m", Some(Duration::from_millis(250))),
        ("7u", Some(Duration::from_micros(7))),
        ("1n", Some(Duration::from_nanos(1))),
        ("0m", None),
        ("000000003S", None),
        ("S", None),
        ("", None),
        ("1", None),
        ("+1S", None),
        ("1 S", None),
        ("1s", None),
        ("-1S", None),
    ] {
        assert_eq!(parse_timeout(value.as_bytes()), timeout, "{value}");
    }
}

#[test]
fn a_message_is_printable_ascii() {
    let written = |text| {
        let mut out = Vec::new();
        write_message(&mut out, text);
        String::from_utf8(out).unwrap()
    };
    assert_eq!(written("no_route"), "no_route");
    let text = "100 % ☃\r\n~\u{7f}";
    assert_eq!(written(text), "100 %25 %E2%98%83%0D%0A~%7F");
    assert_eq!(read_message(written(text).as_bytes()), text);
    assert_eq!(read_message(b"100 %, %zz, %e2%98%83 %ff%"), "100 %, %zz, ☃ \u{fffd}%");
}

#[test]
fn statuses_are_known_by_number_and_name() {
    for (number, status) in (0..).zip(GrpcStatus::ALL) {
        assert_eq!(status.number(), number);
        assert_eq!(GrpcStatus::parse(number.to_string().as_bytes()), status);
        let name = format!("{status:?}").to_uppercase();
        assert_eq!(status.name().replace('_', ""), name);
    }
    for unknown in ["17", "99", "-1", "", "a", "014", "00", "1 "] {
        assert_eq!(GrpcStatus::parse(unknown.as_bytes()), GrpcStatus::Unknown, "{unknown}");
    }
}

#[test]
fn a_status_is_found_in_the_head_or_in_the_trailers() {
    let field = |name, value: &'static str| Field { name, value: value.as_bytes() };
    let head = [field("content-type", "application/grpc"), field("Grpc-Status", "14")];
    assert_eq!(GrpcStatus::by(&head), Some(GrpcStatus::Unavailable));
    assert_eq!(GrpcStatus::by(&head[..1]), None);
    assert_eq!(GrpcStatus::by(&[field("grpc-status-details-bin", "5")]), None);
}

/// Covers the mapping in the gRPC documentation, and the retry semantics of local errors.
#[test]
fn statuses_of_http_become_those_of_grpc() {
    use GrpcStatus::*;
    for (http, of_backend, of_ours) in [
        (400, Internal, Internal),
        (401, Unauthenticated, Unauthenticated),
        (403, PermissionDenied, PermissionDenied),
        (404, Unimplemented, Unimplemented),
        (405, Unknown, Unimplemented),
        (408, Unknown, DeadlineExceeded),
        (413, Unknown, ResourceExhausted),
        (429, Unavailable, ResourceExhausted),
        (431, Unknown, ResourceExhausted),
        (500, Unknown, Unknown),
        (502, Unavailable, Unavailable),
        (503, Unavailable, Unavailable),
        (504, Unavailable, DeadlineExceeded),
        (200, Unknown, Unknown),
    ] {
        assert_eq!(GrpcStatus::of_http(http), of_backend, "{http}");
        assert_eq!(GrpcStatus::of_refusal(http, false), of_ours, "{http}");
    }
    assert_eq!(GrpcStatus::of_refusal(504, true), Unavailable);
}

#[test]
fn a_backend_is_judged_by_the_status_of_http_that_says_the_same() {
    let failures = GrpcStatus::ALL.into_iter().filter(|status| status.as_http() >= 500);
    let failures: Vec<_> = failures.map(GrpcStatus::name).collect();
    let expected =
        ["UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"];
    assert_eq!(failures, expected);
}
