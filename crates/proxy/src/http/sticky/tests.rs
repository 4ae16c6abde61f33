use tidegate_http::headers::cookie::SameSite;

use super::*;

const HOUR: u32 = 3600;
const NOW: u32 = 1_700_000_000;

fn plan(ttl: u32) -> StickyPlan {
    StickyPlan::Cookie(CookiePlan {
        name: "tg".to_owned(),
        ttl: Duration::from_secs(ttl.into()),
        path: "/".to_owned(),
        domain: None,
        secure: None,
        same_site: SameSite::Lax,
    })
}

fn sticky(pool_name: &str, ttl: u32) -> StickySessions {
    StickySessions::new(&plan(ttl), pool_name, &Arc::default())
}

/// A cookie of `pool_name` that names the backend `address`, set `age` seconds ago.
fn make_cookie(pool_name: &str, address: u64, age: u32) -> String {
    let keys = CookieKeys::default();
    let name = format!("tg-{:08x}", keys.scope(pool_name));
    let placement = Placement { address, name: 0, group: 1, issued_at: NOW - age };
    let mut value = Vec::new();
    keys.write(&mut value, name.as_bytes(), placement, [0; 12], NOW);
    format!("{name}={}", String::from_utf8(value).unwrap())
}

fn choice() -> SelectionParams<'static> {
    SelectionParams::for_client(tidegate_base::common::ClientAddr(([127, 0, 0, 1], 1).into()))
}

/// Returns the cookie that `sticky` selects from `cookies`. The route's backends are 1 and 2.
fn read_cookie(sticky: &StickySessions, cookies: &[String]) -> Option<ParsedCookie> {
    let cookies = cookies.join("; ");
    let fields = [Field { name: "Cookie", value: cookies.as_bytes() }];
    match sticky.read_binding(&fields, RequestUrl::default(), &choice(), NOW, |backend| {
        backend.address_hash < 3
    }) {
        Binding::Cookie(cookie) => cookie.current,
        Binding::Hash(_) => panic!("no cookie was read"),
    }
}

fn address(found: Option<ParsedCookie>) -> Option<u64> {
    found.map(|found| found.placement.address)
}

#[test]
fn cookie_is_valid_until_ttl_and_renewed_after_half() {
    let sticky = sticky("web", HOUR);
    for (age, is_valid, needs_renewal) in
        [(0, true, false), (HOUR / 2 - 1, true, false), (HOUR / 2, true, true), (HOUR, true, true)]
    {
        let found = read_cookie(&sticky, &[make_cookie("web", 1, age)]);
        assert_eq!(
            found.map(|found| found.needs_renewal),
            is_valid.then_some(needs_renewal),
            "{age}"
        );
    }
    assert_eq!(address(read_cookie(&sticky, &[make_cookie("web", 1, HOUR + 1)])), None);
    // A cookie without a TTL never expires and is never renewed.
    let without_ttl = StickySessions::new(&plan(0), "web", &Arc::default());
    let found = read_cookie(&without_ttl, &[make_cookie("web", 1, 100 * HOUR)]);
    assert_eq!(found.map(|found| found.needs_renewal), Some(false));
}

#[test]
fn default_cookie_is_valid_at_any_age_and_is_renewed() {
    let sticky = StickySessions { has_drain_timeout: true, ..sticky("web", 0) };
    for (age, needs_renewal, drain_timeout) in [
        (0, false, DrainTimeout::RecentCookie),
        (HOUR / 2, true, DrainTimeout::RecentCookie),
        (1000 * HOUR, true, DrainTimeout::OldCookie),
    ] {
        let found = read_cookie(&sticky, &[make_cookie("web", 1, age)]).unwrap();
        assert_eq!(found.needs_renewal, needs_renewal, "{age}");
        assert_eq!(found.backend.drain_timeout, drain_timeout, "{age}");
    }
}

/// The test routes have the backends 1 and 2. A cookie for backend 2 is accepted whichever route set
/// it, and a cookie for the unknown backend 9 only by the route that set it.
#[test]
fn cookie_is_shared_only_by_routes_with_same_backends() {
    for pool_name in ["web", "web/a", "other"] {
        assert_eq!(
            address(read_cookie(&sticky(pool_name, HOUR), &[make_cookie("web/a", 2, 0)])),
            Some(2)
        );
    }
    let foreign = make_cookie("web/a", 9, 0);
    assert_eq!(address(read_cookie(&sticky("web/b", HOUR), std::slice::from_ref(&foreign))), None);
    // The route's own cookie names a removed backend, but still identifies the group.
    let own_cookie = read_cookie(&sticky("web/a", HOUR), std::slice::from_ref(&foreign)).unwrap();
    assert!(!own_cookie.is_route_backend && own_cookie.placement.group == 1);
    let both = [foreign, make_cookie("web/b", 1, 5)];
    assert_eq!(address(read_cookie(&sticky("web/b", HOUR), &both)), Some(1));
    assert_eq!(
        address(read_cookie(&sticky("web/a", HOUR), &both)),
        Some(1),
        "an existing backend wins"
    );
}

#[test]
fn newest_cookie_wins_in_any_order() {
    let mut cookies =
        vec![make_cookie("web", 2, 50), make_cookie("web", 1, 10), make_cookie("web/a", 2, 30)];
    for _ in 0..3 {
        cookies.rotate_left(1);
        for pool_name in ["web", "web/a", "web/b"] {
            assert_eq!(address(read_cookie(&sticky(pool_name, HOUR), &cookies)), Some(1));
        }
    }
}

#[test]
fn ignores_malformed_and_unrelated_cookies() {
    let valid = make_cookie("web", 1, 0);
    let value = valid.split_once('=').unwrap().1;
    for text in [
        String::new(),
        valid.replace("tg-", "TG-"),
        valid.replace("tg-", "tg"),
        format!("tg={value}"),
        format!("tg-0000000={value}"),
        format!("tg-0000000G={value}"),
        format!("{valid}x"),
        valid.replace('=', ""),
        "tg-00000000=".to_owned(),
        "a=b; ".repeat(1600),
    ] {
        assert_eq!(
            address(read_cookie(&sticky("web", HOUR), std::slice::from_ref(&text))),
            None,
            "{text}"
        );
    }
    let with_other_cookies =
        ["a=b; ".repeat(1600), valid.replace('=', "=\"") + "\"", "c=d".to_owned()];
    assert_eq!(address(read_cookie(&sticky("web", HOUR), &with_other_cookies)), Some(1));
}

#[test]
fn header_binding_hashes_value_or_falls_back_to_address() {
    let hash_for = |value: Option<&str>| {
        let sticky =
            StickySessions::new(&StickyPlan::Header("x-user".into()), "web", &Arc::default());
        let field = value.map(|value| Field { name: "X-User", value: value.as_bytes() });
        let fields: Vec<_> = field.into_iter().collect();
        match sticky.read_binding(&fields, RequestUrl::default(), &choice(), NOW, |_| false) {
            Binding::Hash(hash) => hash,
            Binding::Cookie(_) => panic!("no header was read"),
        }
    };
    assert_eq!(hash_for(Some("a")), hash_for(Some("a")));
    assert_ne!(hash_for(Some("a")), hash_for(Some("b")));
    // Otherwise, all clients without the header would share one backend.
    assert_eq!((hash_for(None), hash_for(Some(""))), (choice().hash_key, choice().hash_key));
}
