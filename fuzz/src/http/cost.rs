//! The scanners for metered costs. Their result must not depend on how a body is split, and must
//! agree with `serde_json` on valid JSON.

use std::sync::Arc;

use serde_json::Value;
use tidegate_http::cost::{BodyScanner, Cost, EventScanner, JsonScanner};

/// Longer numbers may exceed the scanner's token size.
const MAX_COMPARED_LEN: usize = 384;

/// Scans `bytes` as a header, as JSON and as an event stream.
pub fn fuzz(bytes: &[u8]) {
    Cost::parse(bytes);
    let document = serde_json::from_slice::<Value>(bytes).ok();
    for pointer in ["/a", "/a/b", "/1/a"] {
        let path: Arc<[String]> = pointer.split('/').skip(1).map(str::to_owned).collect();
        let json = || BodyScanner::Json(JsonScanner::new(Arc::clone(&path)));
        let events = || BodyScanner::Events(EventScanner::new(Arc::clone(&path)));
        scan(events, bytes);
        let cost = scan(json, bytes);
        let Some(document) = &document else { continue };
        if cost != Cost::Invalid || bytes.len() <= MAX_COMPARED_LEN {
            compare(cost, document.pointer(pointer));
        }
        let lines = bytes.split(|byte| b"\r\n".contains(byte));
        let event = Vec::from_iter(lines.flat_map(|line| [b"data:", line, b"\r\n"].concat()));
        assert_eq!(scan(events, &event), cost);
    }
}

/// Valid inputs for the corpus.
pub fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        r#"{"x":["\"}",{"a":1}],"\u0061":{"b":1.5e2}}"#,
        r#"[null,{"a":true,"a":"12"}]"#,
        ": ping\r\nevent: usage\ndata: {\"a\":\ndata: 7}\n\ndata: [DONE]\n\n",
    ];
    seeds.map(Vec::from).into()
}

fn scan(new_scanner: impl Fn() -> BodyScanner, bytes: &[u8]) -> Cost {
    let mut scanner = new_scanner();
    let cost = bytes.chunks(1).fold(Cost::Missing, |_, byte| scanner.scan(byte));
    assert_eq!(cost, new_scanner().scan(bytes));
    cost
}

fn compare(cost: Cost, value: Option<&Value>) {
    match value {
        None | Some(Value::Null) => assert_eq!(cost, Cost::Missing),
        Some(Value::String(text)) => assert_eq!(cost, Cost::parse(text.as_bytes())),
        // `serde_json` may round the last bits of a fraction differently.
        Some(Value::Number(number)) if number.is_f64() => match (cost, number.as_f64()) {
            (Cost::Tokens(tokens), Some(number)) => {
                assert!((f64::from(tokens) - number).abs() < 1.001)
            }
            (Cost::Invalid, Some(number)) => assert!(number <= 0.0 || number > 4e9),
            _ => panic!("{cost:?} for {number}"),
        },
        Some(value) => assert_eq!(cost, Cost::parse(value.to_string().as_bytes())),
    }
}
