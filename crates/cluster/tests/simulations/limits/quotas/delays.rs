//! `action: delay` books tokens at the key's owner.

use tidegate_limits::Action;

use super::*;

const CLIENT: Client = (0, 1);

fn delaying(nodes: usize, plan: LimitPlan) -> Harness {
    let action = Action::Delay { queue: 1000, max: SECOND };
    let mut harness = Harness::new(1, LAN, nodes, vec![vec![LimitPlan { action, ..plan }]]);
    run(&mut harness, 3000);
    harness
}

fn run(harness: &mut Harness, steps: u32) {
    (0..steps).for_each(|_| harness.step());
}

/// The workers of a client each have one request in flight, and need 0.7 s of tokens together.
#[test]
fn request_whose_wait_fits_is_not_rejected() {
    let limit = NonZeroU32::new(2).unwrap();
    let algorithm = Algorithm::FixedWindow { limit, window: SECOND / 5 };
    let window = LimitPlan { algorithm, ..plan(1.0, 1.0) };
    for (plan, rate, burst) in
        cases([(plan(10.0, 1.0), 10, 1), (window, 10, 2), (plan(200.0, 200.0), 200, 200)])
    {
        for nodes in cases([3, 10]) {
            let mut harness = delaying(nodes, plan.clone());
            let mut sent = 0;
            for _ in 0..5000 {
                while sent - harness.totals.admitted < rate * 7 / 10 {
                    harness.request(sent as usize % nodes, CLIENT);
                    sent += 1;
                }
                harness.step();
            }
            let harness::Totals { admitted, rejected, .. } = harness.totals;
            assert_eq!(rejected, 0, "{nodes} nodes, {plan:?}");
            assert!(
                admitted.abs_diff(5 * rate + burst) <= 2,
                "{admitted} on {nodes} nodes, {plan:?}"
            );
        }
    }
}

#[test]
fn clients_that_leave_return_their_tokens() {
    let mut harness = delaying(3, plan(10.0, 1.0));
    (0..15).for_each(|n| harness.request(n % 3, CLIENT));
    run(&mut harness, 10);
    assert_eq!((harness.totals.admitted, harness.totals.rejected), (1, 4));
    harness.cancel_requests();
    run(&mut harness, 10);
    (0..10).for_each(|n| harness.request(n % 3, CLIENT));
    harness.finish_requests();
    assert_eq!((harness.totals.admitted, harness.totals.rejected), (11, 4));
}
