//! Patroni's REST API: <https://patroni.readthedocs.io/en/latest/rest_api.html>.

use serde_json::Value;

use super::shown;
use crate::health::role::{RoleReport, ServerRole};

/// Evaluates the response to `GET /primary`, and describes the member for operators. The status
/// shows only whether the member holds the leader lock, so it can be 200 while PostgreSQL is stopped
/// or not yet promoted. `Err` means that the response states no role.
pub fn read_patroni_status(status: u16, body: &[u8]) -> Result<(RoleReport, String), String> {
    let member: Value = serde_json::from_slice(body).unwrap_or_default();
    let (200 | 503, Some(state)) = (status, member["state"].as_str()) else {
        return Err(format!("status {status}, not a Patroni response"));
    };
    match state {
        "running" => {}
        // A restart begins with a checkpoint, which can take minutes, and Patroni notices its end
        // late. The start time comes from a query, so it shows that PostgreSQL serves clients.
        "restarting" | "starting" if !member["postmaster_start_time"].is_null() => {}
        // Patroni's own query has failed, which a short overload can cause.
        "unknown" => return Err("Patroni cannot query PostgreSQL".to_owned()),
        _ => {
            let description = format!("PostgreSQL is not running: {}", shown(state.as_bytes()));
            return Ok((RoleReport::Stopped, description));
        }
    }
    // Patroni omits this tag unless it is in effect, and otherwise repeats its configured value.
    let is_excluded = !matches!(member["tags"]["noloadbalance"], Value::Null | Value::Bool(false));
    let (role, description) = match member["role"].as_str().unwrap_or_default() {
        "primary" | "master" if status == 200 => (ServerRole::LockHolder, "primary"),
        "primary" | "master" => (ServerRole::Reserved, "primary without the leader lock"),
        "replica" | "standby_leader" if is_excluded => {
            (ServerRole::Reserved, "replica with the noloadbalance tag")
        }
        // Other replicas take the new clients, whose sessions the restart would end.
        "replica" | "standby_leader" if state != "running" => {
            (ServerRole::StaleReplica, "replica that is starting or restarting")
        }
        "replica" => (ServerRole::Replica, "replica"),
        "standby_leader" => (ServerRole::Replica, "leader of a standby cluster"),
        other => return Err(format!("unknown role `{}`", shown(other.as_bytes()))),
    };
    Ok((RoleReport::Serving(role), description.to_owned()))
}
