//! Purges, and their races with fetches.

use super::*;
use crate::cache_rules::directives::Directives;
use crate::cache_rules::freshness::Usability;
use crate::cache_rules::ignored::IgnoredNames;

const URLS: [&str; 6] = ["a/p", "a/p?q", "a/p/1", "a/page", "ab/p", "b/p"];

fn url(text: &str) -> Purge {
    Purge::Url(parse_url_pattern(text).unwrap())
}

fn prefix(text: &str) -> Purge {
    Purge::Prefix(parse_url_pattern(text).unwrap())
}

/// One purge of each kind that covers `a/p` with the tag `t`.
fn each_kind() -> [Purge; 4] {
    [url("a/p"), prefix("/"), Purge::Tag("T".into()), Purge::All]
}

#[test]
fn purge_removes_exactly_the_matching_urls() {
    for (purge, expected) in [
        (url("https://A.:8443/x/../%70#top"), &["a/p"][..]),
        (url("a/p?q"), &["a/p?q"]),
        (url("/p"), &["a/p", "ab/p", "b/p"]),
        (prefix("http://a/p/"), &["a/p/1"]),
        (prefix("a/p"), &["a/p", "a/p?q", "a/p/1", "a/page"]),
        (prefix("https://b"), &["b/p"]),
        (Purge::Tag("a/PAGE".into()), &["a/page"]),
        (Purge::All, &URLS),
    ] {
        let (caches, store) = new_store(MIB);
        URLS.iter().for_each(|url| get(url).store(&store, &format!("Surrogate-Key: x {url}"), 1));
        assert_eq!(caches.purge(&purge, time::now()), expected.len() as u64, "{purge:?}");
        let removed = Vec::from_iter(URLS.into_iter().filter(|url| !get(url).is_stored(&store)));
        assert_eq!(removed, expected, "{purge:?}");
    }
}

#[test]
fn resource_url_has_the_host_without_its_port() {
    for (authority, host) in [
        ("A1:80", "a1"),
        ("a.:", "a"),
        ("10.0.0.1", "10.0.0.1"),
        ("[::1]", "[::1]"),
        ("[::1]:8", "[::1]"),
    ] {
        assert_eq!(resource_url(authority, "/", None), format!("/ {host}"));
    }
}

#[test]
fn invalid_purge_arguments_are_rejected() {
    for text in ["", "ftp://a/", "http:///a", "*.a/", "a/b c", "a/%zz", "?q", "user@a/", "./page"] {
        assert!(parse_url_pattern(text).is_err(), "{text}");
    }
    assert!(["", "a b", "a,b", "a\n"].iter().all(|tag| parse_purge_tag(tag).is_err()));
}

#[test]
fn non_ascii_url_purges_the_form_that_browsers_send() {
    let (caches, store) = new_store(MIB);
    get("a/caf%C3%A9?q=%C3%A9").store(&store, "", 1);
    assert_eq!(caches.purge(&url("a/café?q=é"), time::now()), 1);
}

#[test]
fn purge_removes_every_variant_and_spelling() {
    for purge in each_kind() {
        let (caches, store) = new_store(MIB);
        Request("a/p", "V: 1").store(&store, "Vary: V|Cache-Tag: t", 1);
        Request("a/p", "V: 2").store(&store, "Vary: V", 1);
        get("A:8080//p").store(&store, "", 1);
        assert_eq!(caches.purge(&purge, time::now()), 3, "{purge:?}");
    }
}

#[test]
fn large_purge_continues_over_many_batches() {
    for purge in [prefix("a/"), Purge::Tag("a".into())] {
        let (caches, store) = new_store(16 * MIB);
        for (index, host) in (0..2000).zip(["a", "b"].iter().cycle()) {
            get(&format!("{host}/{index}")).store(&store, &format!("Cache-Tag: {host}"), 1);
        }
        assert_eq!((caches.purge(&purge, time::now()), store.usage().responses), (1000, 1000));
    }
}

#[test]
fn fetch_that_started_before_a_purge_is_not_stored() {
    for purge in each_kind() {
        let (caches, store) = new_store(MIB);
        let started_at = time::now();
        let (purged, unrelated) = (get("a/p").lead(&store), get("b/p").lead(&store));
        caches.purge(&purge, started_at + seconds(1));
        get("a/p").complete(&purged, started_at, "Cache-Tag: t", 1);
        get("b/p").complete(&unrelated, started_at, "Cache-Tag: other", 1);
        assert!(!get("a/p").is_stored(&store), "{purge:?}");
        let is_selective = matches!(purge, Purge::Url(_) | Purge::Tag(_));
        assert_eq!(get("b/p").is_stored(&store), is_selective, "{purge:?}");

        get("a/p").complete(&get("a/p").lead(&store), started_at + seconds(2), "Cache-Tag: t", 1);
        assert!(get("a/p").is_stored(&store), "{purge:?}");
    }
}

#[test]
fn request_after_a_purge_does_not_join_an_older_fetch() {
    let (caches, store) = new_store(MIB);
    let old = get("a/p").lead(&store);
    assert!(matches!(get("a/p").join(&store), Joined::Waiter(_)));
    caches.purge(&url("a/p"), time::now());
    let _new = get("a/p").lead(&store);
    drop(old);
    assert!(matches!(get("a/p").join(&store), Joined::Waiter(_)));
}

#[test]
fn peer_copy_from_before_a_purge_is_recognized() {
    let (resource, tags, now) = (get("a/p").key().url, fields("Cache-Tag: t"), time::now());
    for purge in each_kind() {
        let (caches, store) = new_store(MIB);
        caches.purge(&purge, now + seconds(1));
        // Older prefixes are merged into one time for all URLs.
        for index in 0..1100 {
            caches.purge(&prefix(&format!("/other/{index}")), now - seconds(1));
        }
        assert!(store.is_purged(&resource, tags.iter(), now), "{purge:?}");
        assert!(!store.is_purged(&resource, tags.iter(), now + seconds(2)), "{purge:?}");
    }
    let (_caches, store) = new_store(MIB);
    store.invalidate(&resource, now);
    assert!(store.is_purged(&resource, tags.iter(), now));
}

#[test]
fn many_invalidations_do_not_affect_other_urls() {
    let ((_caches, store), now) = (new_store(MIB), time::now());
    let is_purged = |url: &str, fetched_at| store.is_purged(url, fields("").iter(), fetched_at);
    (0..20_000).for_each(|index| _ = store.invalidate(&format!("/{index} a"), now));
    assert!(is_purged("/0 a", now) && !is_purged("/other a", now));
    (20_000..60_000).for_each(|index| _ = store.invalidate(&format!("/{index} a"), now));
    assert!(is_purged("/32000 a", now) && !is_purged("/32000 a", now + seconds(1)));
    assert!(!is_purged("/other a", now));
}

#[test]
fn slow_fetch_does_not_replace_a_later_one() {
    let ((_caches, store), now) = (new_store(MIB), time::now());
    let (key, request) = (get("a/").key(), fields(""));
    let Joined::Leader(slow) = store.join((&key, &request.iter()), None, Coalescing::None, now)
    else {
        panic!()
    };
    get("a/").complete(&get("a/").lead(&store), now + seconds(1), "", 2);
    get("a/").complete(&slow, now, "", 1);
    assert_eq!(get("a/").find(&store, now).unwrap().content.length(), 2);
}

#[test]
fn fetch_that_is_no_longer_shared_is_stored_unless_it_is_purged() {
    for is_purged in [false, true] {
        let (caches, store) = new_store(MIB);
        let stalled = get("a/p").lead(&store);
        let Joined::Waiter(waiter) = get("a/p").join(&store) else { panic!("no fill is running") };
        waiter.stop_sharing(&store);
        let _replacement = get("a/p").lead(&store);
        if is_purged {
            caches.purge(&url("a/p"), time::now());
        }
        get("a/p").complete(&stalled, time::now(), "", 1);
        assert_eq!(get("a/p").is_stored(&store), !is_purged);
    }
}

#[test]
fn soft_purge_ends_the_lifetime_once() {
    for purge in each_kind().map(|purge| purge.soft_if(true)) {
        let ((caches, store), now) = (new_store(MIB), time::now());
        get("a/p").complete(&get("a/p").lead(&store), now, "Cache-Tag: t", 1);
        assert_eq!([5, 9].map(|delay| caches.purge(&purge, now + seconds(delay))), [1, 1]);
        let entry = get("a/p").find(&store, now).unwrap().entry;
        assert_eq!(entry.current_freshness().lifetime, seconds(5));
        assert_eq!(entry.usability(now + seconds(5), &Directives::default()), Usability::Expired);
    }
}

#[test]
fn soft_purge_covers_fills_and_peer_copies_until_they_are_revalidated() {
    let (resource, tags, now) = (get("a/p").key().url, fields("Cache-Tag: t"), time::now());
    for purge in each_kind() {
        let (caches, store) = new_store(MIB);
        let fill = get("a/p").lead(&store);
        caches.purge(&purge.soft_if(true), now + seconds(1));
        get("a/p").complete(&fill, now, "Cache-Tag: t", 1);
        assert!(!get("a/p").is_stored(&store));
        assert!(store.is_soft_purged(&resource, tags.iter(), now));
        assert!(!store.is_soft_purged(&resource, tags.iter(), now + seconds(2)));
        assert!(!store.is_purged(&resource, tags.iter(), now));
    }
}

#[test]
fn purge_extends_to_the_url_without_ignored_parameters() {
    let names = IgnoredNames::new(["ref".to_owned()]).unwrap();
    for (purge, expected) in [
        (url("a/p?ref=1&q"), vec![url("a/p?q")]),
        (url("/p?ref").soft_if(true), vec![url("/p").soft_if(true)]),
        (url("/p?re"), vec![]),
        (prefix("/p?q=1&re"), vec![prefix("/p?q=1")]),
        (prefix("/p?ref=1"), vec![url("/p"), prefix("/p?")]),
        (prefix("/p?q"), vec![]),
    ] {
        assert_eq!(crate::cache::purge::without_parameters(&purge, &names), expected, "{purge:?}");
    }
}
