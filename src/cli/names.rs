//! Names that a filter was given. One that nobody has would find nothing, and that looks like good news.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use crate::admin::Client;
use crate::admin::api_types::{Backends, FromNodes, NodeMissing, Rules};
use crate::config::nearest;

use super::console::{Fault, failed, remark};

/// Most names that a message lists.
const MOST_LISTED: usize = 20;

/// Whom to ask for the names that there are.
pub(super) struct Names<'a> {
    pub(super) client: &'a Client,
    /// Only the node itself.
    pub(super) local: bool,
}

impl Names<'_> {
    /// What `view` shows of every node that is asked, and who gave no answer.
    async fn all<T: serde::de::DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<(Vec<T>, Vec<NodeMissing>), Fault> {
        if self.local {
            let (_, own) = self.client.view::<T>(path).await.map_err(failed)?;
            return Ok((vec![own], Vec::new()));
        }
        let path = format!("{path}?nodes=all");
        let (_, all) = self.client.view::<FromNodes<T>>(&path).await.map_err(failed)?;
        Ok((all.nodes.into_iter().map(|node| node.answer).collect(), all.missing))
    }

    /// For when nothing was found of `rule`; `routes`: it may be one route of a rule, `web/api`.
    ///
    /// # Errors
    /// No node has it.
    pub(super) async fn check_rule(&self, rule: &str, routes: bool) -> Result<(), Fault> {
        let (nodes, missing) = self.all::<Rules>("/api/v1/rules").await?;
        let mut names = BTreeSet::new();
        for rule in nodes.into_iter().flat_map(|of| of.rules) {
            let named = rule.routes.iter().filter(|route| routes && !route.name.is_empty());
            names.extend(named.map(|route| format!("{}/{}", rule.name, route.name)));
            names.insert(rule.name);
        }
        // The second limit of a rule, or group of a route, has the number behind it.
        let whole = if routes { rule.split('#').next().unwrap_or(rule) } else { rule };
        // A node that is still starting has none yet.
        if names.contains(whole) || names.is_empty() {
            return Ok(());
        }
        let what = format!("no node has a rule `{rule}`{}", hint(rule, &names));
        if missing.is_empty() {
            return Err(Fault::Failed(what));
        }
        let missing: Vec<String> = missing.into_iter().map(|of| of.node).collect();
        remark(format_args!("{what} ({} did not respond)", missing.join(", ")));
        Ok(())
    }

    /// For when nothing was found of `backend`, which may have been one until a while ago.
    pub(super) async fn remark_backend(&self, backend: &str) -> Result<(), Fault> {
        let (nodes, _) = self.all::<Backends>("/api/v1/backends").await?;
        let backends = nodes.into_iter().flat_map(|of| of.backends);
        let names: BTreeSet<String> = backends.flat_map(|of| [of.name, of.address]).collect();
        if !names.contains(backend) && !names.is_empty() {
            remark(format_args!("no node currently has a backend `{backend}`{}", hint(backend, &names)));
        }
        Ok(())
    }
}

fn hint(name: &str, known: &BTreeSet<String>) -> String {
    if let Some(near) = nearest(name, known.iter().map(String::as_str)) {
        return format!("; did you mean `{near}`?");
    }
    let more = if known.len() > MOST_LISTED { ", …" } else { "" };
    let known: Vec<&str> = known.iter().take(MOST_LISTED).map(String::as_str).collect();
    if known.is_empty() {
        String::new()
    } else {
        format!("; available: {}{more}", known.join(", "))
    }
}

/// Refuses what was meant for an address of IPv4 and is none. A client may have other names.
pub(super) fn check_client(client: &str) -> Result<(), Fault> {
    let numbers = client.bytes().all(|byte| byte.is_ascii_digit() || b"./".contains(&byte));
    let meant = numbers && client.matches('.').count() == 3;
    if meant && client.parse::<IpAddr>().is_err() && client.parse::<IpNet>().is_err() {
        let what = format!(
            "`{client}` is not a valid IP address or network; expected a value such as \
             `203.0.113.7` or `203.0.113.0/24`"
        );
        return Err(Fault::Usage(what));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_names_the_nearest_or_all() {
        let known = ["web", "api"].map(str::to_owned).into();
        assert_eq!(hint("wbe", &known), "; did you mean `web`?");
        assert_eq!(hint("zzz", &known), "; available: api, web");
        assert_eq!(hint("zzz", &BTreeSet::new()), "");
    }

    #[test]
    fn only_what_looks_like_an_address_has_to_be_one() {
        for fine in ["203.0.113.7", "203.0.113.0/24", "client.a", "12345", "2001:db8::1", "1.2"] {
            assert!(check_client(fine).is_ok(), "{fine}");
        }
        for wrong in ["203.0.113.300", "203.0.113.0/33", "203.0.113."] {
            assert!(check_client(wrong).is_err(), "{wrong}");
        }
    }
}
