//! Eviction and the memory limit.

use proptest::prelude::*;

use super::*;
use crate::compression::ContentEncoding;

#[test]
fn popular_response_survives_a_scan_of_ten_times_the_limit() {
    let (_caches, store) = new_store(MIB);
    get("a/popular").store(&store, "", 10_000);
    for index in 0..1000 {
        get(&format!("a/{index}")).store(&store, "", 10_000);
        assert!(get("a/popular").is_stored(&store), "evicted after {index}");
        assert!(store.usage().bytes <= MIB, "{:?}", store.usage());
    }
    let usage = store.usage();
    assert!(usage.bytes > MIB * 9 / 10, "{usage:?}");
    assert_eq!(usage.responses + usage.evictions, 1001);
}

#[test]
fn shrunk_store_stays_small_until_it_may_regrow() {
    let (_caches, store) = new_store(4 * MIB);
    let fill = || (0..500).for_each(|index| get(&format!("a/{index}")).store(&store, "", 10_000));
    fill();
    let full = store.stored_bytes();
    assert!((3 * MIB..3 * MIB + 20_000).contains(&store.shrink(3 * MIB)));
    store.set_max_size(4 * MIB);
    fill();
    assert!(store.usage().bytes <= MIB, "{:?}", store.usage());

    assert!(store.regrow(MIB));
    fill();
    assert!((MIB * 3 / 2..=2 * MIB).contains(&store.usage().bytes), "{:?}", store.usage());
    assert!(!store.regrow(3 * MIB));
    fill();
    assert!(store.stored_bytes() > full * 9 / 10);
}

#[test]
fn repeated_responses_displace_those_requested_once() {
    let (_caches, store) = new_store(4 * MIB);
    (0..90).for_each(|index| get(&format!("a/once{index}")).store(&store, "", 50_000));
    let pages = Vec::from_iter((0..55).map(|index| format!("a/page{index}")));
    for page in pages.iter().cycle().take(10 * pages.len()) {
        if !get(page).is_stored(&store) {
            get(page).store(&store, "", 50_000);
        }
    }
    assert_eq!(pages.iter().filter(|page| get(page).is_stored(&store)).count(), pages.len());
}

#[test]
fn response_of_a_quarter_of_the_limit_is_stored_in_a_full_cache() {
    let (_caches, store) = new_store(4 * MIB);
    (0..500).for_each(|index| get(&format!("a/{index}")).store(&store, "", 10_000));
    get("a/large").store(&store, "", MIB as usize);
    assert!(get("a/large").is_stored(&store));
}

#[test]
fn fetches_displace_stored_responses_up_to_half_of_the_limit() {
    let (_caches, store) = new_store(4 * MIB);
    (0..500).for_each(|index| get(&format!("a/{index}")).store(&store, "", 10_000));
    let fill = get("a/large").lead(&store);
    let reserve = || {
        let (writer, _) = fill.new_body(Some(MIB * 9 / 10));
        writer.reserve();
        (store.make_room(MIB), writer)
    };
    let (first, second) = (reserve(), reserve());
    assert!(first.0 && second.0);
    assert!(store.usage().bytes <= 4 * MIB, "{:?}", store.usage());
    assert!(!reserve().0);
    let (third, _) = fill.new_body(Some(MIB / 2));
    third.reserve();
    assert!(!store.make_room(MIB / 2) && store.make_room(1000));
    drop(third);
    drop(first);
    assert!(reserve().0);
}

#[test]
fn removed_response_counts_until_its_last_client_is_done() {
    let (caches, store) = new_store(MIB);
    get("a/").store(&store, "", 100_000);
    let being_sent = get("a/").find(&store, time::now());
    caches.purge(&Purge::All, time::now());
    assert!(store.usage().bytes > 100_000);
    drop(being_sent);
    assert_eq!(store.usage().bytes, 0);
}

#[test]
fn invented_variants_do_not_displace_one_that_is_used() {
    let (_caches, store) = new_store(MIB);
    let common = Request("a/", "Lang: common");
    common.store(&store, "Vary: Lang", 1);
    assert!(common.is_stored(&store));
    for index in 0..10 * MAX_VARIANTS {
        Request("a/", &format!("Lang: {index}")).store(&store, "Vary: Lang", 1);
    }
    assert_eq!(store.usage().responses, MAX_VARIANTS as u64);
    assert!(common.is_stored(&store) && !Request("a/", "Lang: 0").is_stored(&store));
}

#[test]
fn one_client_at_a_time_records_a_compressed_form() {
    let (_caches, store) = new_store(MIB);
    get("a/").store(&store, "", 10_000);
    let content = get("a/").find(&store, time::now()).unwrap().content;
    let (before, gzip) = (store.usage().bytes, ContentEncoding::Gzip);
    let now = time::now();
    let mut abandoned = content.record_encoding(gzip, now).unwrap();
    abandoned.append(b"partial");
    assert!(content.record_encoding(gzip, now).is_none());
    assert!(content.record_encoding(gzip, now + seconds(60)).is_some());
    drop(abandoned);
    assert!(content.encoded(gzip).is_none());

    let mut recorder = content.record_encoding(gzip, now).unwrap();
    recorder.append(&[1; 5000]);
    recorder.finish();
    assert_eq!(content.encoded(gzip).unwrap().slice(0), [1; 5000]);
    assert!(store.usage().bytes >= before + 5000);
}

proptest! {
    /// Each step stores a response, or purges a tag if its length is a multiple of 10.
    #[test]
    fn indexes_and_accounting_stay_consistent(
        steps in prop::collection::vec((0..12_u8, 0..3_u8, 0..4_u8, 0..200_000_usize), 1..80),
    ) {
        let (caches, store) = new_store(MIB);
        for (url, variant, tag, length) in steps {
            if length % 10 == 0 {
                caches.purge(&Purge::Tag(tag.to_string()), time::now());
                continue;
            }
            let (url, variant) = (format!("a/{url}"), format!("V: {variant}"));
            Request(&url, &variant).store(&store, &format!("Vary: V|Cache-Tag: {tag}"), length);
            prop_assert!(store.usage().bytes <= MIB, "{:?}", store.usage());
        }
        let urls = (0..12).filter_map(|url| store.peek(&get(&format!("a/{url}")).key().url));
        let stored = urls.map(|resource| resource.variants().len() as u64).sum::<u64>();
        prop_assert_eq!(store.usage().responses, stored);
        let purge = |tag: i32| caches.purge(&Purge::Tag(tag.to_string()), time::now());
        prop_assert_eq!((0..4).map(purge).sum::<u64>(), stored);
        prop_assert_eq!((store.usage().responses, store.usage().bytes), (0, 0));
    }
}
