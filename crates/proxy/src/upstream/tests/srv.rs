//! SRV backends, against a name server that returns SRV records only over TCP.

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, Record};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// The priority, weight and port of each record. Without records, queries get an error code.
type Records = Arc<Mutex<Vec<(u16, u16, u16)>>>;

/// Serves `records` with TTL 0. Their target is `a.test`, whose address the response includes.
async fn name_server(records: &Records, error: ResponseCode) -> PoolDeps {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let resolver = Resolver::with_nameserver(listener.local_addr().unwrap());
    let (records, target) = (Arc::clone(records), Name::from_ascii("a.test.").unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let Ok(length) = stream.read_u16().await else { continue };
            let mut bytes = vec![0; length.into()];
            stream.read_exact(&mut bytes).await.unwrap();
            let query = Message::from_vec(&bytes).unwrap();
            let mut reply = Message::new(query.metadata.id, MessageType::Response, OpCode::Query);
            for &(priority, weight, port) in records.lock().iter() {
                let data = RData::SRV(SRV::new(priority, weight, port, target.clone()));
                reply.add_answer(Record::from_rdata(query.queries[0].name().clone(), 0, data));
            }
            if reply.answers.is_empty() {
                reply.metadata.response_code = error;
            }
            let address = RData::from(std::net::IpAddr::from([127, 0, 0, 1]));
            reply.additionals.push(Record::from_rdata(target.clone(), 0, address));
            let bytes = reply.to_vec().unwrap();
            let _ = stream.write_u16(bytes.len() as u16).await;
            let _ = stream.write_all(&bytes).await;
        }
    });
    PoolDeps { resolver, ..deps() }
}

fn srv_plan() -> PoolPlan {
    let backends = vec![backend(Endpoint::srv("_web._tcp.test").unwrap())];
    PoolPlan { backends, ..checked_plan(&[]) }
}

#[tokio::test]
async fn weights_and_priorities_follow_the_records() {
    let (light, heavy) = (Server::start().await, Server::start().await);
    let (second, third) = (Server::start().await, Server::start().await);
    let [a, b, c, d] = [&light, &heavy, &second, &third].map(|server| server.address);
    let list = vec![(30, 1, d.port()), (10, 0, a.port()), (20, 1, c.port()), (10, 3, b.port())];
    let records = Arc::new(Mutex::new(list));
    let pool =
        Pool::start(srv_plan(), name_server(&records, ResponseCode::ServFail).await, None, 1);
    wait_until("all targets are up", || pool.snapshot().usable == 4).await;
    assert_eq!(dial_counts(&pool, 8).await, HashMap::from([(a, 2), (b, 6)]));

    records.lock()[3].1 = 1;
    wait_until("the weight changes", || backend_status(&pool, b).weight == 1).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(a, 2), (b, 2)]));

    light.stop().await;
    heavy.stop().await;
    wait_until("the first priority is down", || pool.snapshot().usable == 2).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(c, 4)]));
    second.stop().await;
    assert_eq!(dial_counts(&pool, 2).await, HashMap::from([(d, 2)]));
}

#[tokio::test]
async fn failed_lookups_keep_the_list_even_across_a_reload() {
    let server = Server::start().await;
    let records = Arc::new(Mutex::new(vec![(0, 1, server.address.port())]));
    let deps = name_server(&records, ResponseCode::ServFail).await;
    let old = Pool::start(srv_plan(), deps.clone(), None, 1);
    wait_until("the target is up", || old.snapshot().usable == 1).await;

    records.lock().clear();
    let pool = Pool::start(srv_plan(), deps, Some(&old), 1);
    old.close();
    let name = &pool.plan().backends[0].address;
    let has_failed = || pool.inner().state.lock().sources.lookup_error(name).is_some();
    wait_until("a lookup fails", has_failed).await;
    assert_eq!(dial_counts(&pool, 1).await, HashMap::from([(server.address, 1)]));
}

#[tokio::test]
async fn deleted_name_loses_its_backends_after_the_hold_time_even_across_a_reload() {
    let server = Server::start().await;
    let records = Arc::new(Mutex::new(vec![(0, 1, server.address.port())]));
    let deps = name_server(&records, ResponseCode::NXDomain).await;
    let old = Pool::start(srv_plan(), deps.clone(), None, 1);
    wait_until("the target is up", || old.snapshot().usable == 1).await;

    records.lock().clear();
    let (name, now) = (&old.plan().backends[0].address, tidegate_base::common::time::now());
    let hold_time = old.plan().denied_name_expiry();
    let hold = |is_denied, now| {
        old.inner().state.lock().sources.hold_records(name, is_denied, hold_time, now)
    };
    assert_eq!(hold(true, now - hold_time * 2), Some(hold_time));
    assert_eq!(hold(false, now - hold_time), None, "an outage restarts the hold time");
    assert_eq!(hold(true, now - hold_time), Some(hold_time));
    let pool = Pool::start(srv_plan(), deps, Some(&old), 1);
    old.close();
    assert_eq!(pool.snapshot().usable, 1);
    wait_until("the target is removed", || pool.snapshot().usable == 0).await;
}
