//! A flood of one-time keys against a table that is much too small to hold them.

use std::net::IpAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidegate_base::common::{LimitId, time};
use tidegate_limits::{
    Action, Algorithm, Decision, LimitKey, LimitPlan, LimitScope, Limiter, Quota, Sharing,
};

const FLOOD_KEYS: u32 = 1_000_000;
const ABUSERS: u32 = 20;
const COMPLIANT_CLIENTS: u32 = 200;

pub(crate) fn plan(rate: f64, burst: f64, max_keys: u32) -> LimitPlan {
    LimitPlan {
        id: LimitId(1),
        algorithm: Algorithm::TokenBucket(Quota { rate, burst }),
        scope: LimitScope::Cluster,
        key: LimitKey::Client,
        action: Action::Reject,
        ipv6_prefix: 64,
        exempt: Vec::new(),
        shadow: false,
        max_keys,
        sharing: Sharing::default(),
    }
}

/// A generator whose seed is printed, and taken from `SIM_SEED` when that is set.
fn seeded_rng(default_seed: u64) -> StdRng {
    let seed = std::env::var("SIM_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or(default_seed);
    println!("SIM_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

/// Sends a million new keys in one second, mixed with abusers at `abuse_factor` times their rate
/// limit and compliant clients at 80% of it. Asserts that abusers exceed the limit by at most 5%,
/// that all other clients are admitted, and that memory stays bounded.
fn assert_limits_hold_under_key_flood(rate: f64, burst: f64, abuse_factor: f64, max_keys: u32) {
    let mut rng = seeded_rng(9);
    let plan = plan(rate, burst, max_keys);
    let start = time::now();
    let limiter = Limiter::new(plan, 1, rng.random(), start);
    let abuser = |n: u32| IpAddr::V4((0x0a00_0000 + n).into());
    let compliant_client = |n: u32| IpAddr::V4((0x0b00_0000 + n).into());
    let mut admitted = [0u32; ABUSERS as usize];

    let step = Duration::from_secs(1) / FLOOD_KEYS;
    let per_step = 1.0 / f64::from(FLOOD_KEYS);
    let (mut abusive_due, mut compliant_due) = (0.0, 0.0);
    let (mut next_abuser, mut next_compliant) = (0, 0);
    for n in 0..FLOOD_KEYS {
        let now = start + step * n;
        let one_shot = IpAddr::V6((0x2001_0db8_u128 << 96 | u128::from(n) << 64).into());
        assert_eq!(limiter.admit(one_shot, now), Decision::Admit);
        abusive_due += rate * abuse_factor * f64::from(ABUSERS) * per_step;
        while abusive_due >= 1.0 {
            abusive_due -= 1.0;
            let decision = limiter.admit(abuser(next_abuser), now);
            admitted[next_abuser as usize] += u32::from(decision == Decision::Admit);
            next_abuser = (next_abuser + 1) % ABUSERS;
        }
        compliant_due += rate * 0.8 * f64::from(COMPLIANT_CLIENTS) * per_step;
        while compliant_due >= 1.0 {
            compliant_due -= 1.0;
            assert_eq!(limiter.admit(compliant_client(next_compliant), now), Decision::Admit);
            next_compliant = (next_compliant + 1) % COMPLIANT_CLIENTS;
        }
    }
    let max_ratio = f64::from(*admitted.iter().max().unwrap()) / (rate + burst);
    let counts = limiter.counts();
    println!("{rate}/s, burst {burst}, {max_keys} keys: abusers at {max_ratio:.3}; {counts:?}");
    assert!(max_ratio <= 1.05, "an abuser got {max_ratio} of the limit");
    assert!(limiter.bytes() <= 57 * max_keys as usize && counts.keys <= u64::from(max_keys));
}

#[test]
fn key_flood_keeps_abusers_limited_and_admits_compliant_clients() {
    assert_limits_hold_under_key_flood(100.0, 50.0, 10.0, 131_072);
}

#[test]
fn key_flood_on_small_table_does_not_evict_abusers() {
    assert_limits_hold_under_key_flood(5.0, 10.0, 100.0, 65_536);
}
