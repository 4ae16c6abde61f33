//! Network profiles: foca's settings and the timeouts derived from them. See
//! `docs/internals/cluster.md` for the measurements behind them.

use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::time::Duration;

use foca::{Config, PeriodicParams};

use crate::wire::MAX_PAYLOAD;

/// How long foca remembers a member that is down.
const DOWN_MEMBER_RETENTION: Duration = Duration::from_secs(600);

/// The network between the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Profile {
    /// A single site, with round trips of a few milliseconds.
    #[default]
    Lan,
    /// Multiple sites, with round trips of 100 ms or more and routes that may fail for seconds.
    Wan,
}

impl Profile {
    /// Returns the profile's name in the configuration.
    pub fn label(self) -> &'static str {
        match self {
            Profile::Lan => "lan",
            Profile::Wan => "wan",
        }
    }

    /// Returns foca's settings for a cluster of `cluster_size` nodes.
    pub fn foca_config(self, cluster_size: usize) -> Config {
        let common = Config {
            max_transmissions: max_transmissions(cluster_size),
            probe_period: self.probe_period(),
            probe_rtt: self.probe_period() / 2,
            suspect_to_down_after: self.suspicion_timeout_for(cluster_size),
            remove_down_after: Some(DOWN_MEMBER_RETENTION),
            max_packet_size: ONE.saturating_add(MAX_PAYLOAD - 1),
            notify_down_members: true,
            // `RejoinSchedule` contacts lost members, and it never stops.
            periodic_announce_to_down_members: None,
            ..Config::new_wan(NonZeroU32::MIN)
        };
        match self {
            Profile::Lan => Config {
                num_indirect_probes: ONE.saturating_add(2),
                periodic_announce: periodic(10_000, ONE),
                periodic_gossip: periodic(100, ONE.saturating_add(2)),
                ..common
            },
            // Keeps foca's default gossip rate (every 500 ms, to 4 members). Its default probing
            // (every 5 s, with 30 s or more to refute) would take 40 s to detect a failure.
            Profile::Wan => common,
        }
    }

    /// Interval between probes. Half is for the direct reply and half for indirect probes.
    pub fn probe_period(self) -> Duration {
        match self {
            Profile::Lan => Duration::from_millis(500),
            Profile::Wan => Duration::from_secs(2),
        }
    }

    /// Time that a suspect has to refute the suspicion in a cluster of up to ten nodes.
    pub fn suspicion_timeout(self) -> Duration {
        match self {
            Profile::Lan => Duration::from_millis(1500),
            Profile::Wan => Duration::from_secs(8),
        }
    }

    /// The suspicion timeout of `cluster_size` nodes. It grows with the logarithm of the size, like the
    /// time that gossip takes, and is twice as long with 100 nodes as with 10.
    pub fn suspicion_timeout_for(self, cluster_size: usize) -> Duration {
        let extra = ((cluster_size as f64).log10() - 1.0).max(0.0);
        self.suspicion_timeout() + self.suspicion_timeout().mul_f64(extra)
    }

    /// Failed probes further apart than this do not accumulate in the local health score.
    pub fn probe_failure_window(self) -> Duration {
        10 * self.probe_period()
    }

    /// Time until all peers of a small cluster know that a node has failed, allowing for packet loss.
    pub fn failure_detection_time(self) -> Duration {
        4 * self.probe_period() + 4 * self.suspicion_timeout()
    }
}

const ONE: NonZeroUsize = NonZeroUsize::MIN;

/// Returns foca's setting for a task that contacts `num_members` members every `interval_ms`.
fn periodic(interval_ms: u64, num_members: NonZeroUsize) -> Option<PeriodicParams> {
    Some(PeriodicParams { frequency: Duration::from_millis(interval_ms), num_members })
}

/// Number of times that an update is sent. With foca's defaults (2, 4 and 8 for 3, 10 and 100
/// nodes), some updates never reach all members.
pub fn max_transmissions(cluster_size: usize) -> NonZeroU8 {
    let count = 4.0 * ((cluster_size + 1) as f64).log10().ceil();
    // The result is at least 10. `NonZeroU8::MIN` supplies the 1 that is subtracted.
    NonZeroU8::MIN.saturating_add((count as u8).max(10) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lan_profile_keeps_measured_settings() {
        let lan = Profile::Lan.foca_config(10);
        assert_eq!(lan.probe_period, Duration::from_millis(500));
        assert_eq!(lan.probe_rtt, Duration::from_millis(250));
        assert_eq!(lan.suspect_to_down_after, Duration::from_millis(1500));
        assert_eq!(Profile::Lan.foca_config(100).suspect_to_down_after, Duration::from_secs(3));
        assert_eq!(lan.max_transmissions.get(), 10);
        assert_eq!(lan.num_indirect_probes.get(), 3);
        assert_eq!(Profile::Lan.failure_detection_time(), Duration::from_secs(8));
        assert_eq!(Profile::Lan.probe_failure_window(), Duration::from_secs(5));
    }

    #[test]
    fn profiles_allow_time_for_indirect_probes_and_refutation() {
        for profile in [Profile::Lan, Profile::Wan] {
            let foca_config = profile.foca_config(100);
            assert!(foca_config.probe_rtt < foca_config.probe_period);
            assert!(foca_config.suspect_to_down_after >= 3 * foca_config.probe_period);
            assert_eq!(foca_config.max_packet_size.get(), MAX_PAYLOAD);
            assert_eq!(foca_config.max_transmissions, max_transmissions(100));
        }
    }
}
