//! curl and h2load as clients of a cache whose origin is nginx.

use std::io::Read;
use std::process::Command;

use flate2::read::GzDecoder;
use tidegate_test_support::response::Response;

use super::site::OriginProtocol::{Http1, Http2};
use super::site::{Site, TIMEOUT};
use crate::harness::server::NGINX;
use crate::harness::{Requirement, acquire_permit, run, wait_until};

const REQUIREMENTS: [Requirement; 3] = [Requirement::Tool("curl", "curl"), NGINX[0], NGINX[1]];
const CACHE: &str = "cache: true";
/// The curl options that select the client's protocol.
const CLIENT_PROTOCOLS: [&str; 2] = ["--http1.1", "--http2-prior-knowledge"];
const ACCEPT_GZIP: [&str; 2] = ["--header", "Accept-Encoding: gzip"];

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn second_request_is_a_hit_with_every_protocol() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for origin in [Http1, Http2] {
        let site = Site::start(origin, &[CACHE]);
        for first_client in CLIENT_PROTOCOLS {
            for length in [0, 1000, 700_000] {
                let path = format!("/file{first_client}-{length}");
                let content = site.publish(&path, 1, length);
                let miss = site.get(&path, &[first_client]);
                miss.assert(200, &["fwd=uri-miss", "stored"], &content);
                site.publish(&path, 2, length);
                for client in CLIENT_PROTOCOLS {
                    let hit = site.get(&path, &[client]);
                    hit.assert(200, &["hit"], &content);
                    assert!(hit.header("age").is_some(), "{}", hit.head);
                    for name in ["etag", "last-modified", "date", "content-length"] {
                        assert_eq!(hit.header(name), miss.header(name), "{name} of {path}");
                    }
                }
                assert_eq!(site.origin_statuses(&path), [200], "{path}");
            }
        }
        assert_eq!((site.result_count("miss"), site.result_count("hit")), (6, 12));
    }
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn stored_response_is_revalidated_by_etag_or_date() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for origin in [Http1, Http2] {
        let site = Site::start(origin, &[CACHE]);
        for path in ["/etag", "/dated"] {
            let first = site.publish(path, 1, 50_000);
            site.get(path, &[]).assert(200, &["fwd=uri-miss", "stored"], &first);
            site.get(path, &[]).assert(200, &["fwd=stale", "fwd-status=304"], &first);
            let second = site.publish(path, 2, 50_000);
            site.get(path, &[]).assert(200, &["fwd=stale", "stored"], &second);
            site.get(path, &[]).assert(200, &["fwd=stale", "fwd-status=304"], &second);
            assert_eq!(site.origin_statuses(path), [200, 304, 200, 304], "{path}");
        }
    }
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn conditional_requests_are_served_from_the_cache() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(Http1, &[CACHE]);
    let content = site.publish("/file", 1, 5000);
    let miss = site.get("/file", &[]);
    let get_if = |name: &str, value: &str| site.get("/file", &["-H", &format!("{name}: {value}")]);
    get_if("If-None-Match", miss.header("etag").unwrap()).assert(304, &["hit"], b"");
    get_if("If-None-Match", "\"other\"").assert(200, &["hit"], &content);
    get_if("If-Modified-Since", miss.header("last-modified").unwrap()).assert(304, &["hit"], b"");
    get_if("If-Modified-Since", "Sat, 01 Jan 2000 00:00:00 GMT").assert(200, &["hit"], &content);
    assert_eq!(site.origin_statuses("/file"), [200]);
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn ranges_and_resumed_downloads_use_the_stored_response() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(Http1, &[CACHE]);
    let content = site.publish("/file", 1, 300_000);
    site.get("/file", &[]).assert(200, &["stored"], &content);
    for client in CLIENT_PROTOCOLS {
        for (range, part) in [
            ("0-0", 0..1),
            ("65000-140000", 65_000..140_001),
            ("299000-", 299_000..300_000),
            ("-7", 299_993..300_000),
            ("299990-999999", 299_990..300_000),
        ] {
            let response = site.get("/file", &[client, "--range", range]);
            let content_range = format!("bytes {}-{}/300000", part.start, part.end - 1);
            response.assert(206, &["hit"], &content[part]);
            assert_eq!(response.header("content-range"), Some(&*content_range));
        }
        site.get("/file", &[client, "--range", "300000-"]).assert(416, &["hit"], b"");
        let outdated = [client, "--range", "0-9", "--header", "If-Range: \"other\""];
        site.get("/file", &outdated).assert(200, &["hit"], &content);
        let resumed = site.resume("/file", &content[..123_456], &[client, "--continue-at", "-"]);
        resumed.assert(206, &["hit"], &content);
    }
    assert_eq!(site.origin_statuses("/file"), [200]);
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn range_of_a_cold_url_is_not_stored_as_the_complete_response() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(Http1, &[CACHE]);
    let content = site.publish("/file", 1, 300_000);
    site.get("/file", &["--range", "10-19"]).assert(206, &["fwd=uri-miss"], &content[10..20]);
    site.get("/file", &[]).assert(200, &[], &content);
    site.get("/file", &[]).assert(200, &["hit"], &content);
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn origin_gzip_is_stored_as_a_separate_variant() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(Http1, &[CACHE]);
    let content = site.publish("/gzip", 1, 200_000);
    let compressed = site.get("/gzip", &ACCEPT_GZIP);
    assert!(gunzip(&compressed) == content);
    site.get("/gzip", &[]).assert(200, &["fwd=vary-miss"], &content);

    let compressed_hit = site.get("/gzip", &ACCEPT_GZIP);
    compressed_hit.assert(200, &["hit"], &compressed.body);
    assert_eq!(compressed_hit.header("content-encoding"), Some("gzip"));
    assert_eq!(compressed_hit.header("vary"), Some("Accept-Encoding"));
    let plain_hit = site.get("/gzip", &[]);
    plain_hit.assert(200, &["hit"], &content);
    assert_eq!(plain_hit.header("content-encoding"), None);
    assert_eq!(site.origin_statuses("/gzip"), [200, 200]);
}

/// A response that is compressed while it is sent has no `Content-Length`, so that header shows that
/// the compressed form was stored.
#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn compressed_form_is_stored_and_sent_with_its_length() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(Http1, &[CACHE, "compression: true"]);
    let content = site.publish("/file", 1, 200_000);
    site.get("/file", &[]).assert(200, &["stored"], &content);
    for encoding in ["gzip", "br", "zstd"] {
        let accept = format!("Accept-Encoding: {encoding}");
        site.get("/file", &["--compressed", "--header", &accept]).assert(200, &["hit"], &content);
        for client in CLIENT_PROTOCOLS {
            let stored = site.get("/file", &[client, "--header", &accept]);
            let length = stored.body.len().to_string();
            assert_eq!(stored.header("content-encoding"), Some(encoding), "{}", stored.head);
            assert_eq!(stored.header("content-length"), Some(&*length), "{}", stored.head);
            assert!(stored.body.len() < content.len() / 2, "{}", stored.head);
            let decoded = site.get("/file", &[client, "--compressed", "--header", &accept]);
            decoded.assert(200, &["hit"], &content);
        }
    }
    site.get("/file", &[]).assert(200, &["hit"], &content);
    assert_eq!(site.origin_statuses("/file"), [200]);
}

#[test]
#[ignore = "release: variant that runs alone; needs nginx and h2load"]
fn concurrent_http2_streams_cause_one_origin_request() {
    let h2load = Requirement::Tool("h2load", "nghttp2-client");
    let Some(_permit) = acquire_permit(&[h2load, NGINX[0], NGINX[1], Requirement::IdleHost]) else {
        return;
    };
    for origin in [Http1, Http2] {
        let site = Site::start(origin, &[CACHE]);
        site.publish("/file", 1, 40_000);
        let mut command = Command::new("h2load");
        command.args(["-n", "400", "-c", "4", "-m", "25", &site.url("/file")]);
        let output = run(&mut command, TIMEOUT);
        for expected in ["400 succeeded", "400 2xx", &format!("({}) data", 400 * 40_000)] {
            assert!(output.contains(expected), "no `{expected}` in:\n{output}");
        }
        assert_eq!(site.origin_statuses("/file"), [200]);
        assert_eq!(site.result_count("hit") + site.result_count("coalesced"), 399);
    }
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn response_larger_than_max_object_arrives_complete_and_is_not_stored() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    const MAX_OBJECT: usize = 64 << 10;
    for origin in [Http1, Http2] {
        let site = Site::start(origin, &["cache: { max_size: 1MiB, max_object: 64KiB }"]);
        let fitting = site.publish("/fitting", 1, MAX_OBJECT);
        site.get("/fitting", &[]).assert(200, &["stored"], &fitting);
        site.get("/fitting", &[]).assert(200, &["hit"], &fitting);
        // The second file also exceeds `max_size`.
        for (path, length) in [("/large", MAX_OBJECT + 1), ("/huge", 2 << 20)] {
            let content = site.publish(path, 1, length);
            for client in CLIENT_PROTOCOLS {
                site.get(path, &[client]).assert(200, &["detail=too_large"], &content);
            }
            assert_eq!(site.origin_statuses(path), [200, 200], "{path}");
        }
        // nginx sends no length with gzip, so the size only becomes known during the transfer.
        let content = site.publish("/gzip", 1, 2 << 20);
        for client in CLIENT_PROTOCOLS {
            let response = site.get("/gzip", &[client, ACCEPT_GZIP[0], ACCEPT_GZIP[1]]);
            assert!(response.body.len() > MAX_OBJECT && gunzip(&response) == content);
        }
        assert_eq!(site.origin_statuses("/gzip"), [200, 200]);
    }
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn stale_if_error_covers_for_a_stopped_origin() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(Http1, &[CACHE]);
    let [brief, resilient] = ["/brief", "/resilient"].map(|path| {
        let content = site.publish(path, 1, 5000);
        site.get(path, &[]).assert(200, &["stored"], &content);
        content
    });
    site.stop_nginx();
    wait_until("three stale responses are served", TIMEOUT, || {
        site.get("/resilient", &[]).assert(200, &[], &resilient);
        (site.result_count("stale") >= 3).then_some(())
    });
    // This response was stored first, so it has expired too.
    let without_directive = site.get("/brief", &[]);
    assert!(matches!(without_directive.status, 502..=504), "{}", without_directive.head);
    assert!(without_directive.body != brief);
}

#[track_caller]
fn gunzip(response: &Response) -> Vec<u8> {
    assert_eq!(response.header("content-encoding"), Some("gzip"), "{}", response.head);
    let mut content = Vec::new();
    GzDecoder::new(&response.body[..]).read_to_end(&mut content).unwrap();
    content
}
