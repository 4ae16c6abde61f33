//! A full cache beside transfers that need its memory.

use tidegate_test_support::origin::VersionedOrigin;

use super::*;
use crate::harness::load::start_upload;
use crate::harness::wait_until_with_message;

const PAGE_BYTES: usize = 500_000;

#[test]
fn cache_gives_up_its_memory_before_a_transfer_is_reset_and_regains_it() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let content = |_: &str, _| ("Cache-Control: max-age=600\r\n".into(), vec![b'a'; PAGE_BYTES]);
    let origin = VersionedOrigin::start((Ipv4Addr::LOCALHOST, 0).into(), content);
    let web = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())));
    let config = format!(
        "workers: 1\nmax_memory: 128MiB\nrules:\n  - {{ name: web, listen: '{web}', protocol: http, \
         cache: true, http: {{ request_buffer: 8MiB }}, health_check: {{ type: none }}, \
         backends: ['{}'] }}\n",
        origin.address
    );
    let node = Node::start(Host::local(), "caching", &config);
    let metric = |name: &str| node.metric(name, &[]).unwrap() as u64;
    let cached_mib = || metric("tidegate_cache_bytes") / MIB;
    let mut pages = 0..;
    let mut fill_cache = || {
        let fetch = || {
            for page in pages.by_ref().take(20) {
                assert_eq!(http_get(web, &format!("/{page}")).unwrap().0, 200);
            }
            (cached_mib() >= 56).then_some(())
        };
        wait_until("the cache is full", 3 * DEFAULT_TIMEOUT, fetch);
    };
    fill_cache();

    // These uploads take half of the limit, so they fit only beside a cache of less than 40 MiB.
    let uploads: Vec<_> = (0..8).map(|_| start_upload(web, 8_000_000)).collect();
    let has_shrunk = || (cached_mib() < 40).then_some(());
    wait_until_with_message(DEFAULT_TIMEOUT, has_shrunk, || format!("{} MiB", cached_mib()));
    assert_eq!(metric("tidegate_memory_closed_connections_total"), 0);

    drop(uploads);
    fill_cache();
}
