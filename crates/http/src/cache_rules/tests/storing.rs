//! Which responses are stored, and for how long.

use super::*;
use crate::cache_rules::credentials::{CredentialNames, Credentials};
use crate::cache_rules::directives::Directives;
use crate::cache_rules::freshness::{Freshness, Usability};
use crate::cache_rules::request::{Audience, Requester};
use crate::cache_rules::storable::{Defaults, Exchange, Uncacheable, evaluate};

/// 2000-01-01T00:00:00Z
const NOW: u64 = 946_684_800;

#[derive(Default)]
struct Case {
    requester: Requester,
    request: &'static str,
    defaults: Defaults,
    names: CredentialNames,
    restriction: Restriction,
}

impl Case {
    fn evaluate(&self, status: u16, headers: &str) -> Result<Freshness, Uncacheable> {
        let request = fields(self.request);
        let exchange = Exchange {
            requester: self.requester,
            credentials: &Credentials::read(request.iter(), &self.names, |_| false, |_| false),
            restriction: &self.restriction,
            unix_now: NOW,
            status_ttl: None,
        };
        evaluate(&head(status, headers), &exchange, &self.defaults)
    }

    fn lifetime(&self, headers: &str) -> Result<u64, Uncacheable> {
        self.evaluate(200, headers).map(|freshness| freshness.lifetime.as_secs())
    }
}

#[test]
fn lifetime_comes_from_the_most_specific_header() {
    for (headers, expected) in [
        ("Cache-Control: max-age=5, s-maxage=9", 9),
        ("Cache-Control: max-age=5|Expires: 0", 5),
        ("Cache-Control: no-store|CDN-Cache-Control: max-age=7", 7),
        ("Cache-Control: max-age=5|CDN-Cache-Control: ???", 5),
        ("Expires: Sat, 01 Jan 2000 00:01:00 GMT", 60),
        // The backend's clock is an hour behind.
        ("Date: Fri, 31 Dec 1999 23:00:00 GMT|Expires: Fri, 31 Dec 1999 23:00:30 GMT", 30),
        ("Cache-Control: max-age=5, no-cache|ETag: \"a\"", 0),
        ("Expires: never|ETag: \"a\"", 0),
    ] {
        assert_eq!(Case::default().lifetime(headers), Ok(expected), "{headers}");
    }
}

#[test]
fn x_accel_expires_only_shortens_a_lifetime() {
    let defaults = Defaults { ttl: seconds(30), ..Defaults::default() };
    let case = Case { defaults, ..Case::default() };
    for (headers, expected) in [
        ("X-Accel-Expires: 0", Err(Uncacheable::NoStore)),
        ("X-Accel-Expires: 0|Cache-Control: max-age=5|ETag: \"a\"", Err(Uncacheable::NoStore)),
        ("X-Accel-Expires: @1", Err(Uncacheable::NoStore)),
        ("X-Accel-Expires: 60|Cache-Control: private", Err(Uncacheable::Private)),
        ("X-Accel-Expires: 0|CDN-Cache-Control: max-age=7", Ok(7)),
        ("X-Accel-Expires: 2", Ok(2)),
        ("X-Accel-Expires: @946684803", Ok(3)),
        ("X-Accel-Expires: 60", Ok(30)),
        ("X-Accel-Expires: soon", Ok(30)),
    ] {
        assert_eq!(case.lifetime(headers), expected, "{headers}");
    }
}

#[test]
fn private_and_useless_responses_are_not_stored() {
    use Uncacheable::*;
    for (headers, expected) in [
        ("Cache-Control: max-age=5|Cache-Control: no-store", NoStore),
        ("Cache-Control: max-age=5|CDN-Cache-Control: private", Private),
        ("Cache-Control: public, max-age=5|Set-Cookie: a=b", SetCookie),
        ("Cache-Control: max-age=5|Vary: a|Vary: *", VaryAll),
        ("Cache-Control: max-age=5|Vary: a b", VaryAll),
        ("ETag: \"a\"|Last-Modified: Fri, 31 Dec 1999 23:00:00 GMT", NoLifetime),
        ("Cache-Control: max-age=5|Age: 5", Expired),
        ("CDN-Cache-Control: no-cache=\"X-Token\"|ETag: \"a\"", Private),
        ("Cache-Control: note=\"open, max-age=5", Expired),
        ("Cache-Control: max-age=5, no-cache=\"X-Token\"|ETag: \"a\"", Private),
        ("Cache-Control: max-age=5|Content-Type: Text/Event-Stream ; charset=utf-8", EventStream),
        ("Cache-Control: no-cache|Last-Modified: Fri, 31 Dec 1999 23:00:00 GMT", Expired),
    ] {
        assert_eq!(Case::default().lifetime(headers), Err(expected), "{headers}");
    }
    for status in [206, 304, 401, 412, 416, 429] {
        assert_eq!(Case::default().evaluate(status, "Cache-Control: max-age=5"), Err(Status));
    }
}

#[test]
fn response_to_an_identified_client_needs_explicit_permission() {
    let case =
        |audience| Case { requester: Requester { audience, no_store: false }, ..Case::default() };
    let credentials = Case { request: "Authorization: a", ..case(Audience::Credentials) };
    let identified = case(Audience::Identified);
    assert_eq!(credentials.lifetime("Cache-Control: max-age=5"), Err(Uncacheable::Authorization));
    assert_eq!(credentials.lifetime("Cache-Control: s-maxage=5"), Ok(5));
    assert_eq!(identified.lifetime("Cache-Control: s-maxage=5"), Err(Uncacheable::NotPublic));
    assert_eq!(identified.lifetime("Cache-Control: max-age=5, public"), Ok(5));
}

#[test]
fn response_to_credentials_needs_permission_or_vary() {
    use Uncacheable::{Authorization, Cookie};
    let defaults = Defaults { ttl: seconds(5), ..Defaults::default() };
    // The columns tell whether a request with a cookie, an API key or `Authorization` may share.
    for (headers, expected) in [
        ("", [false, false, false]),
        ("Cache-Control: max-age=5", [false, false, false]),
        ("Cache-Control: max-age=5, must-revalidate", [false, false, false]),
        ("CDN-Cache-Control: stale-if-error=5", [false, false, false]),
        ("Cache-Control: public", [true, true, true]),
        ("Cache-Control: s-maxage=5", [true, true, true]),
        ("CDN-Cache-Control: max-age=5", [true, true, false]),
        ("Cache-Control: max-age=5|Vary: Cookie", [true, false, false]),
        ("Cache-Control: max-age=5|Vary: X-Api-Key, Authorization", [false, true, false]),
        ("Cache-Control: max-age=5, must-revalidate|Vary: Authorization", [false, false, true]),
        ("Vary: Cookie, X-Api-Key, Authorization", [false, true, false]),
    ] {
        let requests = [
            ("Cookie: a=1", Cookie),
            ("X_Api_Key: a", Uncacheable::Credentials),
            ("Authorization: a", Authorization),
        ];
        for ((request, reason), is_stored) in requests.into_iter().zip(expected) {
            let result = Case { request, defaults, ..Case::default() }.lifetime(headers);
            assert_eq!(result, if is_stored { Ok(5) } else { Err(reason) }, "{request} {headers}");
        }
    }
    let both = Case { request: "Cookie: a=1|X-Api-Key: a", ..Case::default() };
    let result = both.lifetime("Cache-Control: max-age=5|Vary: Cookie");
    assert_eq!(result, Err(Uncacheable::Credentials));
}

#[test]
fn configuration_adds_and_exempts_credential_headers() {
    let listed = ["X-Tenant", "User-Agent", "X-Forwarded-For"];
    for (request, is_stored) in [
        ("x-tenant: a", false),
        ("X-Auth-Token: a", false),
        ("Cookie: nameless", false),
        ("Cookie: ;", true),
        ("User-Agent: a|X-Forwarded-For: b|Sec-Fetch-Mode: c", true),
        ("X-Session-Region: a", true),
    ] {
        let names = CredentialNames::new(listed, ["X-SESSION-*"]);
        let result =
            Case { request, names, ..Case::default() }.lifetime("Cache-Control: max-age=5");
        assert_eq!(result.is_ok(), is_stored, "{request}");
    }
}

#[test]
fn private_route_stores_only_responses_that_address_shared_caches() {
    let mut case = Case::default();
    case.restriction.add_header("Cache-Control", "no-store");
    assert_eq!(case.lifetime("Cache-Control: public, max-age=5"), Err(Uncacheable::RoutePrivate));
    assert_eq!(case.lifetime("Cache-Control: s-maxage=5"), Ok(5));
    assert_eq!(case.lifetime("CDN-Cache-Control: max-age=5"), Ok(5));
    case.restriction.add_header("Vary", "*");
    assert_eq!(case.lifetime("Cache-Control: s-maxage=5"), Err(Uncacheable::VaryAll));
}

#[test]
fn default_ttl_applies_only_where_it_is_safe() {
    let defaults = Defaults { ttl: seconds(30), ..Defaults::default() };
    let case = Case { defaults, ..Case::default() };
    assert_eq!(case.lifetime(""), Ok(30));
    assert_eq!(case.lifetime("Cache-Control: max-age=5"), Ok(5));
    assert_eq!(case.lifetime("Pragma: no-cache"), Err(Uncacheable::NoLifetime));
    let private = "Cache-Control: private|CDN-Cache-Control: stale-if-error=5";
    assert_eq!(case.lifetime(private), Err(Uncacheable::NoLifetime));
    for status in [302, 400, 403, 500, 503] {
        assert_eq!(
            case.evaluate(status, "Cache-Control: public"),
            Err(Uncacheable::NoLifetime),
            "{status}"
        );
    }
    let with_cookie = Case { request: "Cookie: session=1", ..case };
    assert_eq!(with_cookie.lifetime(""), Err(Uncacheable::Cookie));
    assert_eq!(with_cookie.lifetime("Cache-Control: public"), Ok(30));
}

#[test]
fn validator_alone_does_not_make_a_personal_response_storable() {
    let headers = "Cache-Control: s-maxage=0, must-revalidate|ETag: \"v1\"";
    let requester = Requester { audience: Audience::Credentials, no_store: false };
    assert_eq!(
        Case { requester, request: "Authorization: a", ..Case::default() }.lifetime(headers),
        Err(Uncacheable::Authorization)
    );
    let with_cookie = Case { request: "Cookie: session=1", ..Case::default() };
    assert_eq!(with_cookie.lifetime(headers), Err(Uncacheable::Cookie));
    assert_eq!(with_cookie.lifetime("Cache-Control: public, max-age=0|ETag: \"v1\""), Ok(0));
}

#[test]
fn revalidation_directives_forbid_stale_responses() {
    let defaults = Defaults { stale_if_error: seconds(50), ..Defaults::default() };
    for (directives, expected) in [
        ("max-age=5", 50),
        ("max-age=5, stale-if-error=9", 9),
        ("max-age=5, stale-if-error=0", 0),
        ("max-age=5, stale-if-error=9, must-revalidate", 0),
        ("s-maxage=5", 0),
        ("s-maxage=5, stale-if-error=9", 9),
        ("max-age=0", 0),
    ] {
        let headers = format!("Cache-Control: {directives}|ETag: \"a\"");
        let freshness = Case { defaults, ..Case::default() }.evaluate(200, &headers).unwrap();
        assert_eq!(freshness.stale_if_error, seconds(expected), "{directives}");
    }
}

#[test]
fn usability_follows_the_age_and_the_request() {
    use Usability::*;
    let headers = "Cache-Control: max-age=10, stale-while-revalidate=5, stale-if-error=20";
    let freshness = Case::default().evaluate(200, headers).unwrap();
    for (age, request, expected) in [
        (9, "", Fresh),
        (10, "", WhileRevalidating),
        (15, "", OnError),
        (30, "", Expired),
        (30, "max-stale", AcceptedStale),
        (30, "max-stale=20", Expired),
        (0, "no-cache", OnError),
        (5, "max-age=5", OnError),
        (5, "min-fresh=6", OnError),
        (5, "min-fresh=5, max-age=6", Fresh),
    ] {
        let mut directives = Directives::default();
        directives.add_line(request.as_bytes());
        assert_eq!(freshness.usability(seconds(age), &directives), expected, "{age} {request}");
    }
}

#[test]
fn not_modified_updates_all_headers_except_those_of_the_content() {
    let stored = head(200, "ETag: W/\"a\"|Content-Encoding: gzip|Age: 9|Link: 1|Link: 2|Kept: 1");
    let update = head(304, "ETag: \"a\"|Content-Encoding: br|link: 3");
    let expected = head(200, "ETag: W/\"a\"|Content-Encoding: gzip|Kept: 1|link: 3");
    assert_eq!(stored.updated_by(&update), Some(expected));
    assert_eq!(stored.updated_by(&head(304, "ETag: \"b\"")), None);
}

#[test]
fn configured_stale_periods_do_not_extend_a_stored_error() {
    let period = seconds(50);
    let defaults = Defaults { ttl: period, stale_while_revalidate: period, stale_if_error: period };
    let case = Case { defaults, ..Case::default() };
    for (status, expected) in [(404, Usability::WhileRevalidating), (503, Usability::Expired)] {
        let freshness = case.evaluate(status, "Cache-Control: max-age=1").unwrap();
        assert_eq!(freshness.usability(seconds(2), &Directives::default()), expected);
    }
}
