//! Keeps a starting node unready until it knows the instances of its services.

use std::time::{Duration, Instant};

use tidegate_base::common::Service;
use tidegate_base::common::text::phrases::list_up_to;

/// An API outage affects all nodes, so it must not keep their other rules out of service.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The services of the node's first rules.
pub(crate) struct FirstLists {
    services: Vec<Service>,
    deadline: Instant,
}

impl FirstLists {
    pub(crate) fn new(mut services: Vec<Service>, now: Instant) -> FirstLists {
        services.sort();
        FirstLists { services, deadline: now + MAX_WAIT }
    }

    pub(crate) fn not_ready_reason(
        &self,
        now: Instant,
        lacks_list: impl Fn(&Service) -> bool,
    ) -> Option<String> {
        if now >= self.deadline {
            return None;
        }
        let missing = list_up_to(1, self.services.iter().filter(|service| lacks_list(service)));
        (!missing.is_empty()).then(|| format!("service discovery has not listed {missing} yet"))
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn waits_for_every_service_until_the_deadline() {
        let services = ["a", "b"].map(|name| Service::consul(name, None).unwrap());
        let start = time::now();
        let lists = FirstLists::new(services.to_vec(), start);
        let reason =
            lists.not_ready_reason(start + MAX_WAIT / 2, |service| *service == services[1]);
        assert_eq!(reason.unwrap(), "service discovery has not listed consul:b yet");
        assert_eq!(lists.not_ready_reason(start + MAX_WAIT, |_| true), None);
    }
}
