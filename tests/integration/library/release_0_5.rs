//! Programs written against 0.5.0 still compile and behave the same.

use std::time::{Duration, Instant};

use tidegate::health::{Dialogue, Finding, MysqlLogin, MysqlTlsRequest, Step};
use tidegate::traffic::fair_order::{Class, FairOrder};

#[test]
fn mysql_login_follows_the_tls_request() {
    // The greeting ends with the lower capability flags, where 0x0800 is `CLIENT_SSL`.
    let greeting = [&b"\x16\0\0\0\x0a8.4.1\0"[..], &[0; 13], &[0, 0x08]].concat();
    let Step::End { send, finding: Finding::Up(version) } = MysqlTlsRequest.read(&greeting) else {
        panic!("the greeting was not accepted");
    };
    assert_eq!(send.len(), 36);

    let mut login = MysqlLogin::over_tls("check", version);
    assert!(login.opening().ends_with(b"check\0\0mysql_native_password\0"));
    let ok = b"\x01\0\0\x03\0";
    assert!(matches!(login.read(ok), Step::Continue { .. }));
    let Step::End { finding, .. } = login.read(ok) else { panic!("the check has no result") };
    assert_eq!(finding, Finding::Up("logged in, 8.4.1".to_owned()));
}

#[test]
fn fair_order_uses_lifo_while_the_queue_does_not_empty() {
    let (mut order, class, old) = (FairOrder::default(), Class::default(), Instant::now());
    let [new, later] = [1, 2].map(|seconds| old + Duration::from_secs(seconds));
    order.update(old, [class].into_iter());
    assert!(order.position(class, old) < order.position(class, new));
    assert_eq!(order.rank(class, new).since, new);

    order.update(new, [class].into_iter());
    assert!(order.position(class, new) < order.position(class, old));
    order.record_served(later, order.position(class, new));
    assert_eq!(order.rank(class, old).since, later);

    order.update(later, [].into_iter());
    assert!(order.position(class, old) < order.position(class, new));
}
