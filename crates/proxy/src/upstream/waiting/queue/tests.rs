use std::net::SocketAddr;

use ipnet::IpNet;
use tidegate_limits::fair_order::Priority;

use super::*;
use crate::upstream::tests::{plan, start_pool};
use crate::upstream::{PoolPlan, QueueClient};

/// Ten times the default. If an operation visited all waiters, the test would take minutes.
const SIZE: u32 = 10_000;

#[tokio::test]
async fn long_fair_queue_sheds_low_priority_and_alternates_between_clients() {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let pool = start_pool(PoolPlan { connection_limit: 1.try_into().ok(), ..plan(&[address]) });
    let now = time::now();
    let enqueue = |bucket, priority| {
        let mut ticket = Ticket::new(QueueClient::Network(IpNet::default()), priority);
        Arc::get_mut(&mut ticket).unwrap().bucket = bucket;
        let request = SlotRequest {
            generation: pool.generation(),
            view: pool.view().clone(),
            seed: PickSeed { number: 0, noise: 0, client: 0 },
            excluded: Box::default(),
            subset: None,
            follows_reload: false,
            permits: None,
            is_fair: true,
            ticket: Some(Arc::clone(&ticket)),
            low_priority_limit: None,
        };
        (pool.queue().enqueue(SIZE, now..now, request).unwrap(), ticket)
    };
    let (mut running, _ticket) = enqueue(0, Priority::Normal);
    let mut slot = running.reply.try_recv().unwrap();
    let crawlers = Vec::from_iter((0..SIZE as usize).map(|id| enqueue(id % 4096, Priority::Low)));
    let [mut first, mut second] = [1, 2]
        .map(|bucket| Vec::from_iter((0..SIZE / 2).map(|_| enqueue(bucket, Priority::Normal))));
    for (mut entry, _) in crawlers {
        assert!(matches!(entry.reply.try_recv(), Ok(QueueReply::Overflow)));
    }
    // The tickets stay counted, so each slot puts its client behind the other one.
    for (entry, _) in first.iter_mut().zip(&mut second).flat_map(|(a, b)| [a, b]) {
        drop(slot);
        slot = entry.reply.try_recv().unwrap();
    }
    assert_eq!(pool.queue().waiter_count(), 0);
}
