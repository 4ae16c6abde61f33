//! The state of the watches in the admin API, the metrics and the node's problems.

use std::collections::HashSet;

use tidegate_admin::api_types::DiscoveredService;
use tidegate_admin::humanize;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::text::phrases::first_problem;
use tidegate_base::common::time;
use tidegate_proxy::Snapshot;

use crate::feed::Feed;
use crate::tracker::Stage;
use crate::watches::Watches;

const CAUSE_LABELS: [(Stage, &str); 3] = [
    (Stage::List, "list_failed"),
    (Stage::Instances, "list_unusable"),
    (Stage::Watch, "watch_failed"),
];

impl Watches {
    /// Describes each watched service for the admin API. An empty service is not reported as a
    /// problem if it receives no traffic.
    pub fn view(&self, snapshot: &Snapshot) -> Vec<DiscoveredService> {
        let mut services: Vec<DiscoveredService> =
            self.feeds().iter().map(|feed| describe(feed)).collect();
        if services.iter().all(|service| service.problem.is_none()) {
            return services;
        }
        let needed = services_with_traffic(snapshot);
        for service in &mut services {
            // Without an error or ignored instances, the problem is that the service is empty.
            if service.ok && service.ignored == 0 && !needed.contains(&service.name) {
                service.problem = None;
            }
        }
        services
    }

    /// Reports the metrics of each service.
    pub fn collect(&self, out: &mut dyn Sink) {
        for feed in self.feeds() {
            let service = describe(&feed);
            let labels = [("source", service.name.as_str())];
            let help = "Whether the instances of a service follow its API.";
            out.gauge("tidegate_discovery_ok", help, &labels, f64::from(u8::from(service.ok)));
            let failed = feed.read(|tracker| tracker.stage_and_error().map(|(stage, _)| stage));
            for (stage, cause) in CAUSE_LABELS {
                let (help, labels) = ("Why discovery fails.", [labels[0], ("cause", cause)]);
                let value = f64::from(u8::from(failed == Some(stage)));
                out.gauge("tidegate_discovery_error", help, &labels, value);
            }
            let help = "Time since the API last confirmed the instances.";
            let age = service.age_s.unwrap_or_default();
            out.gauge("tidegate_discovery_age_seconds", help, &labels, age);
            for (state, count) in [("used", service.instances), ("ignored", service.ignored)] {
                let (help, labels) = ("Discovered instances.", [labels[0], ("state", state)]);
                out.gauge("tidegate_discovery_instances", help, &labels, count as f64);
            }
        }
    }

    /// Describes the most serious problem, and counts the others.
    pub fn problem_summary(&self, snapshot: &Snapshot) -> Option<String> {
        let mut services = self.view(snapshot);
        // Failing services sort first, so that the summary names one of them.
        services.sort_by_key(|service| service.ok);
        let problems = services.iter().filter_map(|service| {
            let is_outdated = !service.ok && service.instances > 0;
            let age = if is_outdated { service.age_s.map(humanize::seconds) } else { None };
            let effect = age.map(|age| format!("; using the list from {age} ago"));
            let (name, problem) = (&service.name, service.problem.as_ref()?);
            Some(format!("{name}: {problem}{}", effect.unwrap_or_default()))
        });
        first_problem(problems, Some("`tidegate backends`"))
    }
}

/// The names of the services that are not only in groups with weight 0.
fn services_with_traffic(snapshot: &Snapshot) -> HashSet<String> {
    let idle = snapshot.idle_pools();
    let pools = snapshot.pools().filter(|pool| !idle.contains(pool));
    let backends = pools.flat_map(|pool| &pool.plan().backends);
    backends.filter_map(|backend| Some(backend.address.service()?.to_string())).collect()
}

fn describe(feed: &Feed) -> DiscoveredService {
    feed.read(|tracker| {
        let ignored = tracker.ignored.example.as_ref().map(|first| format!("ignored: {first}"));
        let problems: Vec<_> = tracker.problem().into_iter().chain(ignored.as_deref()).collect();
        DiscoveredService {
            name: feed.service.to_string(),
            ok: tracker.error().is_none(),
            instances: tracker.list.as_ref().map_or(0, |list| list.instances.len() as u64),
            ignored: tracker.ignored.count as u64,
            age_s: tracker.list.as_ref().map(|list| list.age(time::now()).as_secs_f64()),
            problem: (!problems.is_empty()).then(|| problems.join("; ")),
        }
    })
}
