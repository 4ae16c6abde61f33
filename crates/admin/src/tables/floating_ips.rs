//! Floating IPs.

use std::fmt::Write as _;

use tidegate_base::common::text::masked_lines;

use super::layout::{Table, Width};
use crate::api_types::{FloatingIp, FloatingIpState, FloatingIps};

/// `tidegate ips`.
pub fn render_floating_ips(view: &FloatingIps, width: Width) -> String {
    if view.ips.is_empty() {
        return "no floating IPs\n".to_owned();
    }
    let has_copies = view.ips.iter().any(|ip| ip.copies.is_some());
    let mut columns = vec!["ADDRESS", "HOLDER", "STANDBY", ">TERM", "THIS NODE", "INTERFACE"];
    let has_groups = view.ips.iter().any(|ip| ip.group.is_some());
    if has_groups {
        columns.push("GROUP");
    }
    if has_copies {
        columns.extend([">FLOWS", "COPIES"]);
    }
    let mut table = Table::new(&columns);
    let mut problems = String::new();
    for ip in &view.ips {
        let state = match ip.state {
            FloatingIpState::Holder => "holder",
            FloatingIpState::Standby => "standby",
            FloatingIpState::Ineligible => "ineligible",
        };
        let mut row = vec![
            ip.address.to_string(),
            ip.holder.clone().unwrap_or_else(|| "none".to_owned()),
            if ip.standbys.is_empty() { "-".to_owned() } else { ip.standbys.join(",") },
            ip.term.to_string(),
            state.to_owned(),
            ip.interface.clone().unwrap_or_else(|| "-".to_owned()),
        ];
        if has_groups {
            row.push(ip.group.clone().unwrap_or_else(|| "-".to_owned()));
        }
        if has_copies {
            row.extend(copy_cells(ip));
        }
        table.rows.push(row);
        if let (Some(problem), Some(fix)) = (&ip.problem, &ip.fix) {
            let _ = writeln!(problems, "warning: {}: {problem}; {fix}", ip.address);
        }
    }
    table.render(width) + &masked_lines(&problems)
}

/// Returns the cells of the columns `FLOWS` and `COPIES`.
fn copy_cells(ip: &FloatingIp) -> [String; 2] {
    let Some(copies) = &ip.copies else { return ["-".to_owned(), "-".to_owned()] };
    let state = if !copies.behind.is_empty() {
        format!("{} behind", copies.behind.join(","))
    } else if copies.up_to_date.is_empty() {
        "none".to_owned()
    } else {
        "up to date".to_owned()
    };
    [copies.flows.to_string(), state]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn copies_are_shown_only_with_kernel_rules() {
        let render = |copies: serde_json::Value| {
            let ip = json!({
                "address": "10.0.0.100", "holder": "a", "term": 1, "standbys": ["b", "c"],
                "state": "holder", "interface": "eth0", "acquisitions": 1, "copies": copies,
            });
            let view = serde_json::from_value(json!({ "ips": [ip] })).unwrap();
            let text = render_floating_ips(&view, None);
            text.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert!(!render(json!(null)).contains("COPIES"));
        let current = render(json!({ "flows": 12, "up_to_date": ["b", "c"], "behind": [] }));
        assert!(current.ends_with("eth0 12 up to date"), "{current}");
        let outdated = render(json!({ "flows": 12, "up_to_date": ["b"], "behind": ["c"] }));
        assert!(outdated.ends_with("eth0 12 c behind"), "{outdated}");
    }
}
