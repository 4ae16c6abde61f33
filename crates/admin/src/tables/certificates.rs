//! Certificates from files and from ACME.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use tidegate_base::common::text::masked;

use super::layout::{KeyValueLines, Table, Width};
use crate::api::certificates::names::NameReport;
use crate::api_types::{Certificate, CertificateSource, Certificates};
use crate::humanize;

/// The last column appears only if there are on-demand names.
const COLUMNS: &[&str] =
    &["NAME", "~RULES", "STATE", "EXPIRES", ">LEFT", "RENEWAL", "~SOURCE", "LAST USE"];

/// `tidegate certificates`. `now` is in Unix seconds.
pub fn render_certificates(view: &Certificates, now: f64, width: Width) -> String {
    if view.certificates.is_empty() {
        return "no certificates\n".to_owned();
    }
    let has_on_demand = view.certificates.iter().any(|certificate| certificate.on_demand.is_some());
    let columns = if has_on_demand { COLUMNS } else { &COLUMNS[..COLUMNS.len() - 1] };
    let mut table = Table::new(columns);
    // An outage of the CA gives every name the same error.
    let mut names_by_error: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for certificate in &view.certificates {
        let mut cells = row(certificate, now);
        cells.truncate(columns.len());
        table.rows.push(cells);
        if let Some(error) = &certificate.error {
            names_by_error.entry(&error.message).or_default().push(&certificate.name);
        }
    }
    let order_errors = names_by_error
        .into_iter()
        .map(|(message, names)| format!("{}: {message}", humanize::short_list(names)));
    let file_errors = view.files_error.iter().flat_map(|errors| errors.lines()).map(str::to_owned);
    let mut text = table.render(width);
    for error in order_errors.chain(file_errors) {
        let _ = writeln!(text, "error: {}", masked(&error));
    }
    text
}

/// `tidegate certificates show`. `now` is in Unix seconds.
pub fn render_name_report(report: &NameReport, now: f64) -> String {
    let mut lines = KeyValueLines::default();
    lines.add("name", &report.name);
    lines.add("status", &report.summary);
    if !report.rules.is_empty() {
        lines.add("rules", &report.rules.join(", "));
    }
    if let Some(certificate) = &report.acme {
        lines.add("CA", &certificate.location);
        if certificate.next_renewal.is_some() {
            lines.add("next order", &renewal(certificate, now));
        }
    }
    if let Some(hint) = &report.hint {
        lines.add("hint", hint);
    }
    lines.render()
}

fn row(certificate: &Certificate, now: f64) -> Vec<String> {
    let rules = certificate.rules.join(",");
    let expiry_date = match &certificate.expires {
        Some(time) => time.chars().take("YYYY-MM-DD".len()).collect(),
        None => "-".to_owned(),
    };
    let time_left = match certificate.expires_s {
        Some(expires) if expires > now => humanize::seconds(expires - now),
        _ => "-".to_owned(),
    };
    let source = match certificate.source {
        CertificateSource::Acme => "ACME",
        CertificateSource::File if certificate.fallback => "fallback",
        CertificateSource::File => "file",
        CertificateSource::CaFile => "CA file",
    };
    let last_use = match &certificate.on_demand {
        Some(usage) => format!("{} ago", humanize::seconds((now - usage.last_used_s).max(0.0))),
        None => "-".to_owned(),
    };
    // These names have no self-signed placeholder.
    let is_pending =
        (certificate.on_demand.is_some() || certificate.fallback) && certificate.serial.is_none();
    let state = if is_pending { "pending" } else { certificate.state.label() };
    vec![
        certificate.name.clone(),
        if rules.is_empty() { "-".to_owned() } else { rules },
        state.to_owned(),
        expiry_date,
        time_left,
        renewal(certificate, now),
        format!("{source} {}", certificate.location),
        last_use,
    ]
}

/// Formats the RENEWAL column: when the next ACME order starts, and how many attempts have failed.
/// Certificates from files show `manual`. `now` is in Unix seconds.
fn renewal(certificate: &Certificate, now: f64) -> String {
    if certificate.on_demand.as_ref().is_some_and(|usage| usage.denied) {
        return "denied".to_owned();
    }
    let next = certificate.next_renewal_s.filter(|next| *next > now);
    let when = match next {
        _ if certificate.source != CertificateSource::Acme => return "manual".to_owned(),
        Some(next) => format!("in {}", humanize::seconds(next - now)),
        None if certificate.ordering => "in progress".to_owned(),
        // A retry that is due may still wait for the order budget.
        None if certificate.error.is_some() => "queued".to_owned(),
        None => "now".to_owned(),
    };
    match &certificate.error {
        Some(error) => format!("retry {when} ({} failed)", error.attempts),
        None => when,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::certificates::fixtures::{START_MS, describe, failing, issued, placeholder};

    #[test]
    fn lists_certificates_and_prints_each_error_once_as_text() {
        let error = "no\nerror: \u{1b}[2J";
        let statuses = vec![
            issued("a.test"),
            failing(issued("b.test"), error),
            failing(placeholder("c.test"), error),
        ];
        let files_error = Some("a.key is missing".to_owned());
        let view = Certificates { certificates: describe(statuses, 90), files_error };
        let expected = "\
NAME    RULES  STATE        EXPIRES     LEFT  RENEWAL                 SOURCE
a.test  site   valid        2027-01-07  2d6h  in 6h                   ACME https://ca.test/dir
b.test  site   valid        2027-01-07  2d6h  retry in 7h (2 failed)  ACME https://ca.test/dir
c.test  site   self-signed  -              -  retry in 7h (2 failed)  ACME https://ca.test/dir
error: b.test, c.test: no?error: ?[2J
error: a.key is missing
";
        let now = (START_MS / 1000 + 90 * 3600) as f64;
        assert_eq!(render_certificates(&view, now, None), expected);
    }
}
