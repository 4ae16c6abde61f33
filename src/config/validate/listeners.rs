//! Validation of listeners: address conflicts and proxy loops.

use std::collections::HashMap;
use std::net::SocketAddr;

use super::Diagnostics;
use crate::base::{Endpoint, ListenAddr};
use crate::proxy::RulePlan;

/// `rules` are paired with their index in the file. `ours` lists the node's own listeners and the
/// keys that set them. Port 0 conflicts only with an identical address, because the system chooses
/// the port but a listener is identified by its configured address.
pub(super) fn check(
    rules: &[(usize, RulePlan)],
    ours: &[(&'static str, SocketAddr)],
    diagnostics: &mut Diagnostics<'_>,
) {
    for (i, (other, same)) in ours.iter().enumerate() {
        if let Some((one, address)) = ours[..i].iter().find(|(_, own)| overlap(*own, *same)) {
            let message = format!("{same} conflicts with `{one}` ({address})");
            diagnostics.error(other, message, "give one of them another port");
        }
    }
    let mut owners = Owners::default();
    for (i, rule) in rules {
        for (l, listen) in rule.listen.iter().enumerate() {
            let at = format!("rules[{i}].listen[{l}]");
            check_overlap(*listen, rule, &at, &owners, diagnostics);
            if listen.port() != 0 {
                for (key, own) in ours.iter().filter(|(_, own)| overlap(*own, *listen)) {
                    let message =
                        format!("{listen} of rule `{}` conflicts with `{key}` ({own})", rule.name);
                    diagnostics.error(&at, message, "give one of them another port");
                }
                check_loop(*listen, rule, *i, diagnostics);
            }
            owners.add((*listen, at, rule));
        }
    }
}

/// The address, field and rule of each listener so far. Indexed because there may be tens of
/// thousands.
#[derive(Default)]
struct Owners<'r> {
    all: Vec<(SocketAddr, String, &'r RulePlan)>,
    by_address: HashMap<SocketAddr, usize>,
    by_port: HashMap<u16, Vec<usize>>,
    /// Wildcard listeners, by port.
    unspecified: HashMap<u16, Vec<usize>>,
}

impl<'r> Owners<'r> {
    fn add(&mut self, owner: (SocketAddr, String, &'r RulePlan)) {
        let (address, index) = (owner.0, self.all.len());
        self.by_address.entry(address).or_insert(index);
        self.by_port.entry(address.port()).or_default().push(index);
        if address.ip().is_unspecified() {
            self.unspecified.entry(address.port()).or_default().push(index);
        }
        self.all.push(owner);
    }

    /// The listeners that could conflict with `listen`, in order.
    fn rivals(
        &self,
        listen: SocketAddr,
    ) -> impl Iterator<Item = &(SocketAddr, String, &'r RulePlan)> {
        let wide = listen.ip().is_unspecified();
        let others = if wide { &self.by_port } else { &self.unspecified };
        let same = self.by_address.get(&listen).filter(|_| !wide);
        let mut found: Vec<_> =
            others.get(&listen.port()).into_iter().flatten().chain(same).collect();
        found.sort_unstable();
        found.into_iter().map(|index| &self.all[*index])
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() != 0 && ListenAddr(one).overlaps(ListenAddr(other))
}

fn check_overlap(
    listen: SocketAddr,
    rule: &RulePlan,
    at: &str,
    owners: &Owners<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (other, other_at, owner) in owners.rivals(listen) {
        if *other == listen {
            let message = if std::ptr::eq(*owner, rule) {
                format!("{listen} appears twice in rule `{}`", rule.name)
            } else {
                format!(
                    "{listen} of rule `{}` is already used by rule `{}` ({other_at})",
                    rule.name, owner.name
                )
            };
            diagnostics.error(at, message, "give one of them another address or port");
            return;
        }
        // One rule may listen on both families: `0.0.0.0` and `[::]`.
        let families = std::ptr::eq(*owner, rule) && other.is_ipv4() != listen.is_ipv4();
        if ListenAddr(*other).overlaps(ListenAddr(listen)) && !families {
            let message = format!(
                "{listen} of rule `{}` overlaps {other} of rule `{}` ({other_at})",
                rule.name, owner.name
            );
            diagnostics.error(at, message, "give one of them another port");
            return;
        }
    }
}

/// Whether a connection to `backend` would reach `listen`.
pub(crate) fn is_loop(listen: SocketAddr, backend: SocketAddr) -> bool {
    let here = backend.ip().is_loopback() && ListenAddr(listen).covers(backend.ip());
    backend == listen || (here && backend.port() == listen.port())
}

/// Reports backends that would connect back to the rule's own listener.
fn check_loop(listen: SocketAddr, rule: &RulePlan, i: usize, diagnostics: &mut Diagnostics<'_>) {
    for (b, backend) in rule.pool.backends.iter().enumerate() {
        let Some(address) = backend.address.literal() else { continue };
        if is_loop(listen, address) {
            let message =
                format!("{address} is the rule's own listener {listen}, which would cause a loop");
            let at = match backend.routed {
                true => {
                    route_to(&backend.address, rule, &format!("rules[{i}].tls.routes"), diagnostics)
                }
                false => format!("rules[{i}].backends[{b}].address"),
            };
            diagnostics.error(&at, message, "write the address of the backend server");
        }
    }
}

/// The field that names `backend` in the first route that uses it.
fn route_to(
    backend: &Endpoint,
    rule: &RulePlan,
    routes: &str,
    diagnostics: &Diagnostics<'_>,
) -> String {
    let all = rule.tls.as_ref().map_or(&[][..], |tls| &tls.routes);
    let named = all.iter().enumerate().find_map(|(r, route)| {
        let b = route.backends.iter().position(|one| one == backend)?;
        Some((r, b, route.backends.len()))
    });
    // If items were rejected, the indexes in the plan no longer match those in the file.
    let moved = |list: &str, len: usize| diagnostics.positions.has(&format!("{list}[{len}]"));
    match named {
        Some((r, b, len)) if !moved(routes, all.len()) => match format!("{routes}[{r}].backends") {
            list if moved(&list, len) => list,
            list => format!("{list}[{b}]"),
        },
        _ => routes.to_owned(),
    }
}
