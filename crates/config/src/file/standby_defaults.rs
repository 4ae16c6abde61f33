//! The health check defaults of pools with a `role` or with `balance: active_standby`. They are part
//! of the file, so that the digest distinguishes them from other explicit values.

use super::*;

pub(crate) const ROLE_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const PATRONI_PORT: u16 = 8008;

impl File {
    /// Replaces the general defaults of the keys that are missing from `written`.
    pub(super) fn with_standby_defaults(mut self, written: &Yaml) -> File {
        for (i, upstream) in self.upstreams.iter_mut().enumerate() {
            let Some(upstream) = upstream else { continue };
            apply(&mut upstream.health_check, Some(upstream.balance), &written["upstreams"][i]);
        }
        for (i, rule) in self.rules.iter_mut().enumerate() {
            let Some(rule) = rule else { continue };
            apply(&mut rule.health_check, Some(rule.balance), &written["rules"][i]);
            apply_to_routes(&mut rule.routes, &written["rules"][i]["routes"]);
        }
        self
    }
}

fn apply_to_routes(routes: &mut [Option<Route>], written: &Yaml) {
    for (i, route) in routes.iter_mut().enumerate() {
        let Some(route) = route else { continue };
        if let Some(check) = &mut route.health_check {
            apply(check, route.balance, &written[i]);
        }
        apply_to_routes(&mut route.routes, &written[i]["routes"]);
    }
}

/// `written` is the upstream, rule or route that contains `check`.
fn apply(check: &mut HealthCheck, balance: Option<Balance>, written: &Yaml) {
    let is_unset = |key: &str| written["health_check"][key].is_null();
    if check.kind == CheckType::Patroni {
        check.port.get_or_insert(PATRONI_PORT);
    }
    if check.role.is_some() && is_unset("interval") {
        check.interval = Scalar(ROLE_INTERVAL);
    }
    let has_standbys = check.role.is_some() || balance == Some(Balance::ActiveStandby);
    if has_standbys && check.kind != CheckType::None && is_unset("on_down") {
        check.on_down = None;
    }
}
