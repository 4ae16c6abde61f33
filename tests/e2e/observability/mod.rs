//! Logs, metrics, alerts, traces and dashboards.

mod access_log;
mod admin_access;
pub(crate) mod alerts;
pub(crate) mod dashboard;
mod monitoring;
pub(crate) mod otlp;
mod syslog;
mod top;
mod webhooks;
