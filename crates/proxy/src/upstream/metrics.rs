//! Metrics of backends.

use tidegate_base::common::metrics::{Sample, Sink};

use super::{BackendState, BackendStatus, CircuitStatus, PoolStatus};

impl PoolStatus {
    /// Reports the metrics of each backend, with `pool` as the `rule` label. Only the pools of HTTP
    /// rules have request counters.
    pub fn collect(&self, pool: &str, is_http: bool, out: &mut dyn Sink) {
        for backend in &self.backends {
            collect_backend(backend, pool, is_http, out);
        }
        if self.backends.is_empty() {
            return;
        }
        let help = "Backends by state: up, standby, down, drain or ejected.";
        for state in ["up", "standby", "down", "drain", "ejected"] {
            let count =
                self.backends.iter().filter(|backend| backend.state_label() == state).count();
            // Most pools can have no standbys, and do not need this series.
            if state == "standby" && count == 0 {
                continue;
            }
            let labels = &[("rule", pool), ("state", state)];
            out.gauge("tidegate_backend_states", help, labels, count as f64);
        }
    }
}

fn collect_backend(backend: &BackendStatus, pool: &str, is_http: bool, out: &mut dyn Sink) {
    let address = backend
        .address
        .as_ref()
        .map_or_else(|| backend.name.to_string(), |resolved| resolved.to_string());
    let labels = &[("rule", pool), ("backend", address.as_str())];

    if let Some(name) = &backend.label {
        let labels = &[labels[0], labels[1], ("name", &**name)];
        out.flag("tidegate_backend_info", "The name of a named backend. Always 1.", labels, true);
    }
    let help = "1 if this node considers the backend up or standby: not down, ejected or draining.";
    out.flag("tidegate_backend_up", help, labels, backend.state == BackendState::Up);
    let help = "1 if this node checks the backend, 0 if it relies on other nodes.";
    out.flag("tidegate_backend_checked_here", help, labels, backend.checked_here);
    if let Some(circuit) = &backend.circuit {
        let help = "1 while the backend's circuit is open or half-open.";
        out.flag("tidegate_breaker_open", help, labels, *circuit != CircuitStatus::Closed);
    }

    let help = "Active connections or HTTP requests from this node to the backend.";
    out.gauge("tidegate_backend_connections_active", help, labels, backend.active.into());
    let help = "Active connections or HTTP requests from all nodes to the backend, using each \
                peer's last report.";
    let active = f64::from(backend.active) + f64::from(backend.elsewhere);
    out.gauge("tidegate_backend_cluster_connections_active", help, labels, active);
    if let Some(limit) = backend.limit {
        let help = "Current limit on concurrent connections or requests to the backend.";
        out.gauge("tidegate_backend_connection_limit", help, labels, limit.into());
    }
    let help = "Connections from this node to the backend.";
    out.counter("tidegate_backend_connections_total", help, labels, backend.connections);
    let help = "Failed connection attempts to the backend.";
    out.counter("tidegate_backend_connect_failures_total", help, labels, backend.connect_failures);
    let help = "Times that this node has ejected the backend.";
    out.counter("tidegate_backend_ejections_total", help, labels, backend.ejections);

    if is_http {
        let help = "Requests sent to the backend, by status class. A request without a response \
                    counts as 5xx.";
        for (code, count) in backend.requests.status_series() {
            let labels = &[labels[0], labels[1], ("code", code)];
            out.counter("tidegate_backend_requests_total", help, labels, count);
        }
    }
    if backend.address.is_some() {
        let help = "Time from sending a request to the start of the backend's response.";
        let (is_used, histogram) = (backend.requests.requests() > 0, backend.requests.histogram());
        let metric = ("tidegate_backend_seconds", help);
        out.record_if_used(is_used, metric, labels, Sample::Histogram(&histogram));
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::metrics::TestSink;

    use super::*;

    fn backend(name: &str, state: BackendState) -> BackendStatus {
        BackendStatus {
            zone: None,
            name: name.parse().unwrap(),
            label: Some("app1".into()),
            address: None,
            state,
            role: None,
            is_standby: false,
            weight: 1,
            backup: false,
            active: 7,
            elsewhere: 14,
            limit: Some(100),
            connections: 600,
            connect_failures: 4,
            requests: Default::default(),
            last_check: String::new(),
            own: None,
            votes: Vec::new(),
            checked_here: true,
            circuit: Some(CircuitStatus::Closed),
            ejection: None,
            ejections: 2,
        }
    }

    #[test]
    fn standby_is_healthy_and_has_its_own_state() {
        let backends =
            vec![BackendStatus { is_standby: true, ..backend("a:80", BackendState::Up) }];
        let mut sink = TestSink::default();
        PoolStatus { backends, ..PoolStatus::default() }.collect("db", false, &mut sink);
        sink.assert_contains(&[
            "tidegate_backend_up{rule=db,backend=a:80} 1",
            "tidegate_backend_states{rule=db,state=standby} 1",
            "tidegate_backend_states{rule=db,state=up} 0",
        ]);
    }

    #[test]
    fn reports_each_backend_and_counts_unchecked_as_down() {
        let backends =
            vec![backend("a:80", BackendState::Up), backend("b:80", BackendState::Unchecked)];
        let mut sink = TestSink::default();
        PoolStatus { backends, ..PoolStatus::default() }.collect("web", true, &mut sink);
        sink.assert_contains(&[
            "tidegate_backend_up{rule=web,backend=a:80} 1",
            "tidegate_backend_info{rule=web,backend=a:80,name=app1} 1",
            "tidegate_backend_up{rule=web,backend=b:80} 0",
            "tidegate_breaker_open{rule=web,backend=a:80} 0",
            "tidegate_backend_connections_active{rule=web,backend=a:80} 7",
            "tidegate_backend_cluster_connections_active{rule=web,backend=a:80} 21",
            "tidegate_backend_connect_failures_total{rule=web,backend=b:80} 4",
            "tidegate_backend_ejections_total{rule=web,backend=b:80} 2",
            "tidegate_backend_requests_total{rule=web,backend=a:80,code=5xx} 0",
            "tidegate_backend_states{rule=web,state=down} 1",
            "tidegate_backend_states{rule=web,state=ejected} 0",
        ]);
    }
}
