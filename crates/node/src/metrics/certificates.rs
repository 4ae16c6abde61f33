//! Metrics of certificates: their validity periods, and the state of the ACME orders.

use tidegate_acme::{CertificateStatus, OrderCounts};
use tidegate_base::common::metrics::{Labels, Sink};
use tidegate_net::tls::{Expiring, ExpiringKind};

/// The error types of RFC 8555 (section 6.7) and its extensions. They bound the `error` label.
const ERROR_TYPES: &[&str] = &[
    "accountDoesNotExist",
    "alreadyReplaced",
    "badCSR",
    "badNonce",
    "badPublicKey",
    "badSignatureAlgorithm",
    "caa",
    "compound",
    "connection",
    "dns",
    "externalAccountRequired",
    "incorrectResponse",
    "invalidContact",
    "invalidProfile",
    "malformed",
    "orderNotReady",
    "rateLimited",
    "rejectedIdentifier",
    "serverInternal",
    "tls",
    "unauthorized",
    "unsupportedContact",
    "unsupportedIdentifier",
    "userActionRequired",
];
const ERROR_TYPE_PREFIX: &str = "urn:ietf:params:acme:error:";

/// Reports the validity period of a certificate, CA, CRL or OCSP response from a file.
pub(super) fn collect_file(item: &Expiring, out: &mut dyn Sink) {
    let file = item.file.display().to_string();
    let labels = &[
        ("kind", item.kind.label()),
        ("file", file.as_str()),
        ("name", item.name.as_str()),
        ("serial", item.serial.as_str()),
    ];
    let has_start = matches!(item.kind, ExpiringKind::Certificate | ExpiringKind::Authority);
    collect_validity(labels, has_start.then_some(item.from_ms), item.until_ms, out);
}

/// Reports the ACME names. A node without any reports nothing.
pub(crate) fn collect_acme(
    statuses: &[CertificateStatus],
    counts: OrderCounts,
    out: &mut dyn Sink,
) {
    if statuses.is_empty() {
        return;
    }
    let help = "ACME orders that this node ran, by result: issued or failed.";
    for (result, count) in [("issued", counts.issued), ("failed", counts.failed)] {
        out.counter("tidegate_acme_orders_total", help, &[("result", result)], count);
    }
    for status in statuses {
        let name = ("name", status.name.as_str());
        let help = "1 while a name is served with a self-signed certificate.";
        out.flag("tidegate_acme_placeholder", help, &[name], status.certificate.is_none());
        if let Some(served) = &status.certificate {
            let kind = ExpiringKind::Certificate.label();
            let labels = &[("kind", kind), ("file", ""), name, ("serial", served.serial.as_str())];
            collect_validity(labels, Some(served.not_before_ms), served.not_after_ms, out);
        }
        if let Some(next_ms) = status.next_order_ms() {
            let help = "Unix time of a name's next renewal, or of the retry after a failure.";
            out.gauge("tidegate_acme_renewal_timestamp_seconds", help, &[name], seconds(next_ms));
        }
        if let Some(failure) = &status.failure {
            let help = "Consecutive failed orders for a name, with the cause of the latest one.";
            let labels =
                &[name, ("reason", failure.kind.label()), ("error", error_type(&failure.message))];
            out.gauge("tidegate_acme_consecutive_failures", help, labels, failure.count.into());
        }
    }
}

fn collect_validity(labels: Labels, from_ms: Option<u64>, until_ms: u64, out: &mut dyn Sink) {
    let help = "Unix time at which a certificate, CA, CRL or OCSP response in use expires.";
    out.gauge("tidegate_certificate_expiry_timestamp_seconds", help, labels, seconds(until_ms));
    if let Some(from_ms) = from_ms {
        let help = "Unix time at which the validity period of a certificate or CA in use starts.";
        out.gauge("tidegate_certificate_start_timestamp_seconds", help, labels, seconds(from_ms));
    }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

/// Returns the first ACME error type in `message`: `other` if it is not a standard type, and `none`
/// if the CA sent no error.
fn error_type(message: &str) -> &'static str {
    let Some((_, rest)) = message.split_once(ERROR_TYPE_PREFIX) else { return "none" };
    let word = rest.split(|c: char| !c.is_ascii_alphanumeric()).next();
    ERROR_TYPES.iter().copied().find(|known| word == Some(known)).unwrap_or("other")
}

#[cfg(test)]
mod tests {
    use tidegate_admin::api::certificates::fixtures::{failing, issued, placeholder};
    use tidegate_base::common::metrics::TestSink;

    use super::*;

    #[test]
    fn reports_validity_renewal_and_failures_of_each_name() {
        let error = "http-01: urn:ietf:params:acme:error:dns: NXDOMAIN";
        let statuses = [issued("a"), failing(placeholder("b"), error)];
        let mut out = TestSink::default();
        collect_acme(&statuses, OrderCounts { issued: 1, failed: 2 }, &mut out);
        out.assert_contains(&[
            "tidegate_certificate_start_timestamp_seconds{kind=certificate,file=,name=a,serial=0a} 1798761600",
            "tidegate_certificate_expiry_timestamp_seconds{kind=certificate,file=,name=a,serial=0a} 1799280000",
            "tidegate_acme_renewal_timestamp_seconds{name=a} 1799107200",
            "tidegate_acme_renewal_timestamp_seconds{name=b} 1799110800",
            "tidegate_acme_placeholder{name=a} 0",
            "tidegate_acme_placeholder{name=b} 1",
            "tidegate_acme_consecutive_failures{name=b,reason=validation,error=dns} 2",
            "tidegate_acme_orders_total{result=failed} 2",
        ]);
    }

    #[test]
    fn ca_cannot_choose_label_values() {
        assert_eq!(error_type("urn:ietf:params:acme:error:dnsAnything"), "other");
        assert_eq!(error_type("connection refused"), "none");
    }
}
