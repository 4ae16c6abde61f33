//! No order of packets, events, lost events and commands exceeds a limit or leaks a count.

use proptest::prelude::*;

use super::*;
use crate::upstream::QueuePlan;

const MAX_FLOWS: u32 = 5;
const TOKENS: u32 = 6;

/// An action, and the client and port that it concerns.
type Step = (u8, u8, u16);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec((0..24_u8, 1..4_u8, 1..4_u16), 0..200)
}

fn limited(spec: RuleSpec, preserve_client_ip: bool) -> RuleSpec {
    let mut spec = with_rate_limit(spec, TOKENS);
    spec.forwarding = Forwarding::Kernel { preserve_client_ip };
    (spec.caps.total, spec.caps.per_client) = (limit(MAX_FLOWS), limit(2));
    spec.pool.backends.iter_mut().for_each(|backend| backend.max_connections = limit(2));
    spec.idle_timeout = 4 * SECOND;
    spec
}

fn apply(bench: &mut Bench, action: u8, key: FlowKey) {
    match action {
        0..=4 => bench.kernel().send_first(key),
        5..=7 => bench.kernel().answer(key),
        8..=10 => bench.kernel().acknowledge(key),
        11 => bench.kernel().refuse(key),
        12 => bench.kernel().half_close(key),
        13 => bench.kernel().close(key, CLIENT_CLOSE),
        14 => bench.kernel().close(key, CLIENT_RESET),
        15 => bench.kernel().delete(key),
        16 => bench.kernel().loses_events = key.client.port() == 1,
        17 => bench.kernel().is_full = key.client.port() == 1,
        18 => bench.wait(SECOND / 2 * u32::from(key.client.port())),
        19 => {
            let bans = (key.client.port() == 1).then(|| (key.client.ip().into(), true));
            bench.bans.publish(Bans::new(bans));
            let _runtime = bench.runtime.enter();
            bench.engine.check_cuts(bench.now);
        }
        20 if key.client.port() == 1 => bench.engine.release(key.listener.ip()),
        _ => bench.turn(),
    }
}

/// Runs `steps`, and then lets all flows time out.
fn run(mut bench: Bench, steps: &[Step], key: fn(u8, u16) -> FlowKey) -> Bench {
    let protocol = key(1, 1).protocol;
    for &(action, client, port) in steps {
        apply(&mut bench, action, key(client, port));
        let (open, permits) =
            (bench.kernel().open_count(protocol), bench.rule.caps.as_ref().unwrap().active());
        assert!(permits <= MAX_FLOWS && bench.slots().iter().all(|slots| *slots <= 2));
        assert!(open <= permits as usize, "{open} entries have {permits} permits");
        assert!(open <= bench.slots().iter().sum::<u32>() as usize);
    }
    bench.wait(30 * SECOND);
    assert_eq!(bench.kernel().open_count(protocol), 0);
    bench.assert_nothing_is_held();
    bench
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn tcp_flows_release_everything(steps in steps(), preserve_client_ip: bool) {
        let mut spec = limited(tcp_rule(), preserve_client_ip);
        spec.pool.queue = QueuePlan { size: 1, timeout: 60 * SECOND };
        run(Bench::new(spec), &steps, tcp);
    }

    #[test]
    fn udp_flows_release_everything(steps in steps()) {
        run(Bench::new(limited(udp_rule(), false)), &steps, udp);
    }

    #[test]
    fn unverified_flows_spend_no_tokens(mut steps in steps(), preserve_client_ip: bool) {
        steps.retain(|(action, ..)| !(8..=10).contains(action));
        let bench = run(Bench::new(limited(tcp_rule(), preserve_client_ip)), &steps, tcp);
        let limiter = bench.rule.limiter.as_ref().unwrap();
        for client in 1..4 {
            let admit = || limiter.admit(tcp(client, 1).client.ip(), time::now());
            let tokens = (0..10).filter(|_| admit() == tidegate_limits::Decision::Admit).count();
            prop_assert_eq!(tokens, TOKENS as usize);
        }
    }
}
