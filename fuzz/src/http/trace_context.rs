//! The `traceparent` and `tracestate` headers, and the responses of a trace collector.

use tidegate_http::headers::trace_context::{SpanContext, has_valid_state, state_members};
use tidegate_http::message::Field;
use tidegate_proxy::otlp::fuzz_response;

/// Accepted IDs are forwarded unchanged, and an accepted state is bounded ASCII text.
pub fn fuzz(bytes: &[u8]) {
    if let Some(context) = SpanContext::parse(bytes) {
        assert_eq!(context.traceparent()[2..53], bytes.trim_ascii()[2..53]);
        assert_eq!(SpanContext::parse(&context.traceparent()), Some(context));
    }
    let lines = bytes.split(|byte| *byte == b'\n');
    let fields = lines.map(|value| Field { name: "tracestate", value });
    if has_valid_state(fields.clone()) {
        let state = Vec::from_iter(state_members(fields)).concat();
        assert!(state.is_ascii() && state.len() <= 32 * 513);
    }
    fuzz_response(bytes);
}

/// Two versions of `traceparent`, a state, a partial success and a `RetryInfo`.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![
        b"00-0123456789abcdeffedcba9876543210-1a2b3c4d5e6f7089-01".to_vec(),
        b"7e-0123456789abcdeffedcba9876543210-1a2b3c4d5e6f7089-fe-more".to_vec(),
        b"a=1, b@c=x y\nd=2".to_vec(),
        b"\x0a\x02\x08\x01".to_vec(),
        b"\x1a\x1d\x0a\x15/google.rpc.RetryInfo\x12\x04\x0a\x02\x08\x03".to_vec(),
    ]
}
