//! The table of `tidegate split`.

use super::layout::{Table, Width};
use crate::api::splits::Splits;

/// `tidegate split`: one row per group.
pub fn render_splits(view: &Splits, width: Width) -> String {
    if view.groups.is_empty() {
        return "no route or upstream has several groups\n".to_owned();
    }
    let mut table = Table::new(&["ROUTE", "GROUP", ">SHARE", ">WEIGHT", ">CONFIGURED"]);
    for group in &view.groups {
        table.rows.push(vec![
            group.route.clone(),
            group.group.clone(),
            format!("{:.1}%", group.share * 100.0),
            group.weight.to_string(),
            group.configured_weight.to_string(),
        ]);
    }
    table.render(width)
}
