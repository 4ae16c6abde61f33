use super::*;
use crate::http::head::{FieldSpace, HeadLimits};
use crate::http::message::Framing;
use crate::http::response::parse_response;

/// The resulting header lines and encoding for a response to `method` with these `fields`, or
/// `None` if the response is unchanged.
fn changed(
    (method, status): (&str, u16),
    fields: &str,
    coding: Option<Coding>,
    known: &str,
) -> Option<(Vec<String>, Option<Coding>)> {
    let bytes = format!("HTTP/1.1 {status} x\r\n{fields}\r\n");
    let mut space = FieldSpace::new();
    let head = parse_response(bytes.as_bytes(), &mut space, &HeadLimits::default(), method);
    let head = head.unwrap().unwrap();
    let plan = CompressionPlan::default();
    let change = plan.change(&head, coding, || known.as_bytes().to_vec())?;
    let fields = change.fields(head.fields);
    let new = change.head(&head, &fields);
    if change.coding.is_some() && head.body != Framing::None {
        assert_eq!(new.body, Framing::Chunked);
    } else {
        assert_eq!(new.body, head.body);
    }
    let line =
        |field: &Field<'_>| format!("{}: {}", field.name, String::from_utf8_lossy(field.value));
    Some((new.fields.iter().map(line).collect(), change.coding))
}

const TEXT: &str = "Content-Type: text/html\r\nContent-Length: 5000\r\n";
const GET: (&str, u16) = ("GET", 200);
const GZIP: Option<Coding> = Some(Coding::Gzip);

#[track_caller]
fn gets(fields: &str, expected: &[&str]) {
    let (lines, coding) = changed(GET, fields, GZIP, "").expect("it is coded");
    assert_eq!((lines, coding), (expected.iter().map(|line| (*line).to_owned()).collect(), GZIP));
}

#[test]
fn fields_that_a_coding_makes_false_are_put_right() {
    let coded = ["Content-Type: text/html", "Content-Encoding: gzip", "Vary: Accept-Encoding"];
    gets(TEXT, &coded);
    gets(&format!("{TEXT}Accept-Ranges: bytes\r\nContent-Encoding: identity\r\n"), &coded);
    let with = |fields: &str, line| {
        gets(&format!("{fields}{TEXT}"), &[&[line][..], &coded].concat());
    };
    with("ETag: \"v1\"\r\n", "ETag: W/\"v1\"");
    with("etag: W/\"v1\"\r\n", "etag: W/\"v1\"");
    with("ETag: \r\nETag: \"v1\"\r\n", "ETag: W/\"v1\"");
    with("Last-Modified: a\r\n", "Last-Modified: a");
}

#[test]
fn vary_names_the_field_once() {
    for (before, after) in [
        ("Vary: Origin\r\n", &["Vary: Origin, Accept-Encoding"][..]),
        ("Vary: Origin\r\nvary: Cookie\r\n", &["Vary: Origin, Accept-Encoding", "vary: Cookie"]),
        ("Vary: accept-encoding\r\n", &["Vary: accept-encoding"]),
        ("Vary: a\r\nVary: b, Accept-Encoding\r\n", &["Vary: a", "Vary: b, Accept-Encoding"]),
        ("Vary: *\r\n", &["Vary: *"]),
        ("Vary:\r\n", &["Vary: Accept-Encoding"]),
    ] {
        gets(
            &format!("{before}{TEXT}"),
            &[after, &["Content-Type: text/html", "Content-Encoding: gzip"]].concat(),
        );
    }
}

/// Otherwise a downstream cache would serve the first client's variant to all clients.
#[test]
fn who_takes_no_coding_gets_the_answer_as_it_is_and_caches_learn_that_others_do() {
    let fields = format!("ETag: \"v1\"\r\nAccept-Ranges: bytes\r\n{TEXT}");
    let (lines, coding) = changed(GET, &fields, None, "").unwrap();
    assert_eq!(coding, None);
    assert_eq!(lines.join("\r\n") + "\r\n", fields + "Vary: Accept-Encoding\r\n");
    assert_eq!(changed(GET, "Content-Type: image/png\r\nContent-Length: 5000\r\n", None, ""), None);
}

#[test]
fn what_must_stay_as_it_is_does() {
    for coded in ["Content-Encoding: gzip", "Content-Encoding: br"] {
        let (lines, coding) = changed(GET, &format!("{TEXT}{coded}\r\n"), GZIP, "").unwrap();
        assert_eq!(
            (lines.join("\r\n"), coding),
            (format!("{TEXT}{coded}\r\nVary: Accept-Encoding"), None)
        );
    }
    for field in [
        "Cache-Control: public, No-Transform",
        "Content-Range: bytes 0-4999/9000",
        "Content-Digest: sha-256=:AAAA:",
        "Repr-Digest: sha-256=:AAAA:",
        "Digest: sha-256=AAAA",
        "Content-MD5: AAAA",
    ] {
        assert_eq!(changed(GET, &format!("{TEXT}{field}\r\n"), GZIP, ""), None, "{field}");
    }
    let chunked = "Content-Type: text/html\r\nTransfer-Encoding: chunked\r\n";
    assert!(changed(GET, chunked, GZIP, "").is_some());
    assert_eq!(changed(GET, &format!("{chunked}Trailer: a, Content-Digest\r\n"), GZIP, ""), None);
    for status in [204, 205] {
        assert_eq!(changed(("GET", status), TEXT, GZIP, ""), None, "{status}");
    }
    for status in [201, 404, 500] {
        assert!(changed(("GET", status), TEXT, GZIP, "").is_some(), "{status}");
    }
    for (length, is) in [(0, false), (1, false), (1023, false), (1024, true)] {
        let fields = format!("Content-Type: text/html\r\nContent-Length: {length}\r\n");
        assert_eq!(changed(GET, &fields, GZIP, "").is_some(), is, "{length}");
    }
}

/// Otherwise a cache that revalidates with HEAD discards its entry.
#[test]
fn head_is_answered_as_get() {
    for fields in [TEXT, "ETag: \"a\"\r\nContent-Type: text/css\r\nTransfer-Encoding: chunked\r\n"]
    {
        let of_get = changed(GET, fields, GZIP, "").unwrap();
        assert_eq!(changed(("HEAD", 200), fields, GZIP, ""), Some(of_get));
    }
    let short = "Content-Type: text/html\r\nContent-Length: 10\r\n";
    assert_eq!(changed(("HEAD", 200), short, GZIP, ""), None);
}

/// Caches apply these headers to the full response (RFC 9110, sections 15.3.7 and 15.4.5).
#[test]
fn a_part_and_a_304_vary_where_the_whole_would_and_stay_as_they_are() {
    let varies = |status, fields: &str| {
        [GZIP, None].map(|coding| {
            let Some((lines, coding)) = changed(("GET", status), fields, coding, "\"v1\"") else {
                return false;
            };
            assert_eq!(coding, None);
            assert_eq!(lines.join("\r\n") + "\r\n", format!("{fields}Vary: Accept-Encoding\r\n"));
            true
        })
    };
    let html = "ETag: \"v1\"\r\nContent-Type: text/html\r\n";
    let part = "Content-Length: 10\r\nContent-Range: bytes 0-9/";
    for (status, fields, expected) in [
        (206, format!("{html}{part}5000\r\n"), true),
        (206, format!("{html}{part}*\r\n"), true),
        (206, format!("{html}{part}1000\r\n"), false),
        (206, format!("{html}{part}5000\r\nCache-Control: no-transform\r\n"), false),
        (206, format!("Content-Type: image/png\r\n{part}5000\r\n"), false),
        (206, "Content-Type: multipart/byteranges; boundary=a\r\n".to_owned(), true),
        (304, html.to_owned(), true),
        // The typical 304 of most servers.
        (304, "ETag: \"v1\"\r\n".to_owned(), true),
        (304, "ETag: \"v1\"\r\nContent-Length: 10\r\n".to_owned(), false),
        (304, "Content-Type: image/png\r\n".to_owned(), false),
        (304, "Content-Type: image/png\r\nContent-Encoding: gzip\r\n".to_owned(), true),
    ] {
        assert_eq!(varies(status, &fields), [expected; 2], "{status} {fields:?}");
    }
}

/// A 304 must carry the tag that the client stored, or its cache does not match the entry.
#[test]
fn a_304_has_the_weak_tag_of_the_coded_answer() {
    let answer = ("GET", 304);
    let etag = "ETag: \"v1\"\r\n";
    let weak = vec!["ETag: W/\"v1\"".to_owned(), "Vary: Accept-Encoding".to_owned()];
    for known in ["W/\"v1\"", "\"v0\", W/\"v1\","] {
        assert_eq!(changed(answer, etag, GZIP, known), Some((weak.clone(), None)), "{known}");
    }
    let same = |etag: &str| {
        let lines = [etag, "Vary: Accept-Encoding"].into_iter().filter(|line| !line.is_empty());
        Some((lines.map(str::to_owned).collect::<Vec<_>>(), None))
    };
    for known in ["\"v1\"", "*", "", "W/\"v10\""] {
        assert_eq!(changed(answer, etag, GZIP, known), same("ETag: \"v1\""), "{known}");
    }
    assert_eq!(changed(answer, etag, None, "W/\"v1\""), same("ETag: \"v1\""));
    let weak = "ETag: W/\"v1\"\r\n";
    assert_eq!(changed(answer, weak, GZIP, "W/\"v1\""), same("ETag: W/\"v1\""));
    assert_eq!(changed(answer, "", GZIP, "W/\"v1\""), same(""));
}

#[test]
fn a_request_may_keep_its_answer_as_it_is() {
    let coding = |fields: &[(&str, &str)]| {
        let all = [("Accept-Encoding", "gzip")].iter().chain(fields);
        let all: Vec<_> =
            all.map(|(name, value)| Field { name, value: value.as_bytes() }).collect();
        CompressionPlan::default().coding_for(&all, "a.example")
    };
    let (cookie, cross) = (("Cookie", "id=1"), ("Sec-Fetch-Site", "cross-site"));
    assert_eq!(coding(&[]), GZIP);
    assert_eq!(coding(&[cookie]), GZIP);
    assert_eq!(coding(&[cross]), GZIP);
    assert_eq!(coding(&[cross, cookie]), None, "BREACH");
    assert_eq!(coding(&[("Referer", "https://b.example/"), cookie]), None, "BREACH");
    assert_eq!(coding(&[("cache-control", "no-transform")]), None);
    assert_eq!(coding(&[("cache-control", "no-cache")]), GZIP);
}
