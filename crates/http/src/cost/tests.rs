use proptest::prelude::*;
use serde_json::Value;

use super::Cost::{Invalid, Missing, Tokens};
use super::*;

/// Scans `body` in parts of several sizes, which must all give the same result.
fn scan(content_type: &str, path: &str, body: &str) -> Cost {
    let headers = [Field { name: "Content-Type", value: content_type.as_bytes() }];
    let costs = [1, 2, 7, usize::MAX].map(|size| {
        let path = path.split('.').map(str::to_owned).collect();
        let mut scanner = BodyScanner::new(&headers, path).unwrap();
        body.as_bytes().chunks(size).fold(Missing, |_, part| scanner.scan(part))
    });
    assert_eq!(costs, [costs[0]; 4], "{body}");
    costs[0]
}

#[test]
fn json_value_is_found_only_at_its_path() {
    for (body, cost) in [
        ("\u{feff} { \"a\" : { \"b\" : 7 } }\r\n", Tokens(7)),
        (r#"{"a":{"b":7},"text":"\"},\"a\":{\"b\":0}\\","c":{"a":{"b":0}}}"#, Tokens(7)),
        (r#"{"x":-Infinity,"\u0061":{"b":"12"}}"#, Tokens(12)),
        (r#"{"a":{"b":1.01e1}}"#, Tokens(11)),
        ("{\"a\":{\"b\":1}}\n{\"a\":{\"b\":2}}\n{\"a\":null}\n", Tokens(2)),
        (r#"{"a":{"b":1},"a":{}}"#, Missing),
        (r#"{"a":{"b":12"#, Missing),
        (r#"[{"a":{"b":1}}]"#, Missing),
        (r#"<p>{"a":{"b":1}}"#, Missing),
        (r#"{"a":{"b":-1}}"#, Invalid),
        (r#"{"a":{"b":NaN}}"#, Invalid),
        (r#"{"a":{"b":4294967296}}"#, Invalid),
        (r#"{"a":{"b":[1]}}"#, Invalid),
    ] {
        assert_eq!(scan("application/json", "a.b", body), cost, "{body}");
    }
    let nested = format!("{{\"x\":{}{},\"a\":3}}", "[".repeat(10_000), "]".repeat(10_000));
    assert_eq!(scan("application/json", "a", &nested), Tokens(3));
}

#[test]
fn last_value_of_an_event_stream_counts() {
    for (body, cost) in [
        ("data: {\"a\":9}\n\ndata:{\"a\":2}\n\ndata: {\"a\":null}\n\ndata: [DONE]\n\n", Tokens(2)),
        ("\u{feff}data: {\"a\":\n: comment\nid: 1\ndata: 3}\n\n", Tokens(3)),
        ("data: {\"broken\n\ndata: text\n\nevent: usage\ndata: {\"a\":4}", Tokens(4)),
        (": {\"a\":1}\n\ndatum: {\"a\":1}\n\n{\"a\":1}\n\n data: {\"a\":1}\n\n", Missing),
        ("data: {\"a\":\n\ndata: 1}\n\n", Missing),
    ] {
        for ending in ["\n", "\r\n", "\r"] {
            let body = body.replace('\n', ending);
            assert_eq!(scan("Text/Event-Stream; charset=utf-8", "a", &body), cost, "{body}");
        }
    }
}

#[test]
fn only_complete_events_with_data_are_counted() {
    for (content_type, body, expected) in [
        (
            "text/event-stream",
            "data: a\ndata: b\n\n\n: ping\n\nid: 1\ndata:\r\n\r\ndata: c",
            Some(2),
        ),
        ("application/x-ndjson", "{}\n{}\r\n{", Some(2)),
        ("application/json", "{\n}\n", None),
    ] {
        for size in [1, 3, usize::MAX] {
            let headers = [Field { name: "Content-Type", value: content_type.as_bytes() }];
            let count = EventCounter::new(&headers).map(|mut counter| {
                body.as_bytes().chunks(size).for_each(|part| counter.scan(part));
                counter.count()
            });
            assert_eq!(count, expected, "{body}");
        }
    }
}

#[test]
fn repeated_headers_must_agree() {
    let cost = |values: &[&str]| {
        let fields = values.iter().map(|value| Field { name: "x-cost", value: value.as_bytes() });
        Cost::from_fields(fields, "X-Cost")
    };
    assert_eq!([cost(&[]), cost(&["0"]), cost(&["5", "5"])], [Missing, Tokens(0), Tokens(5)]);
    assert_eq!([cost(&["5", "6"]), cost(&[""]), cost(&["inf"])], [Invalid; 3]);
}

fn json_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<u32>().prop_map(Value::from),
        r#"[a"\\{}\[\],:é\n]{0,6}"#.prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 64, 4, |value| {
        prop_oneof![
            prop::collection::vec(value.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec(("[a1\"]", value), 0..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #[test]
    fn scanner_agrees_with_serde_json(value in json_value()) {
        for path in ["a", "1", "\"", "a.a", "a.1", "0.a", "1.1", "a.0.a"] {
            let expected = match value.pointer(&format!("/{}", path.replace('.', "/"))) {
                None | Some(Value::Null) => Missing,
                Some(found) => found.as_u64().map_or(Invalid, |number| Tokens(number as u32)),
            };
            prop_assert_eq!(scan("application/json", path, &value.to_string()), expected);
            let event = format!("data: {value:#}").replace('\n', "\ndata: ");
            prop_assert_eq!(scan("text/event-stream", path, &event), expected);
        }
    }
}
