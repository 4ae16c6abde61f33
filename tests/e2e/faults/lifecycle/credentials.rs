//! Creates, revokes and presents the API keys and admin tokens of the credential store.

use serde_json::{Value, json};

use super::record::{Credential, CredentialKind, CredentialProbe, Receipt};
use super::sample::text;
use super::{KEYS_PORT, retry};
use crate::faults::clients::{admin_change, connect_locally, exchange};
use crate::faults::operator::Operator;
use crate::faults::step::Operation;
use crate::faults::testbed::{ADMIN_PORT, Testbed};

const KINDS: [CredentialKind; 2] = [CredentialKind::ApiKey, CredentialKind::AdminToken];
/// Each sample presents one in this many of the credentials that the round has not changed.
const STRIDE: usize = 8;
/// The number of valid credentials of each kind at the start of a round.
const MIN_VALID: usize = 4;

/// Creates a key and a token, and returns whether both were acknowledged.
pub(in crate::faults) fn create(operator: &Operator<'_>) -> bool {
    KINDS.map(|kind| create_one(operator, kind).is_some()) == [true; 2]
}

/// Revokes a key and a token, and returns whether both revocations were acknowledged.
pub(in crate::faults) fn revoke(operator: &Operator<'_>) -> bool {
    KINDS.map(|kind| revoke_one(operator, kind).is_some()) == [true; 2]
}

/// Creates credentials until the next round has enough to revoke.
pub(super) fn restock(operator: &Operator<'_>) {
    let is_scarce = |kind| {
        let credentials = &operator.bed.history.lock().lifecycle.credentials;
        let valid = credentials.iter().filter(|credential| credential.revocation_start.is_none());
        valid.filter(|credential| credential.kind == kind).count() < MIN_VALID
    };
    while KINDS.into_iter().any(is_scarce) {
        retry(operator.bed, || operator.run(Operation::CreateCredentials));
    }
}

/// The calling thread must be in the node's network namespace.
pub(super) fn probe_some(bed: &Testbed, node: usize, turn: usize) {
    let start = bed.history.lock().start;
    probe(bed, node, |index, credential| {
        credential.has_changed_since(start) || index % STRIDE == turn % STRIDE
    });
}

pub(super) fn probe_all(bed: &Testbed) {
    for (node, machine) in bed.machines.iter().enumerate() {
        // The checker ignores a probe without a response, so every credential must get one here.
        retry(bed, || machine.host.run_inside(|| probe(bed, node, |_, _| true)));
    }
}

/// Presents a credential to the node in the calling thread's network namespace.
pub(super) fn status(credential: &Credential) -> Option<u16> {
    let (port, request) = match credential.kind {
        CredentialKind::ApiKey => (KEYS_PORT, "GET /"),
        CredentialKind::AdminToken => (ADMIN_PORT, "GET /api/v1/members"),
    };
    let header = format!("Authorization: Bearer {}\r\n", credential.secret);
    Some(exchange(connect_locally(port)?, request, &header, "")?.0)
}

/// Returns whether every selected credential got a response.
fn probe(bed: &Testbed, node: usize, is_selected: impl Fn(usize, &Credential) -> bool) -> bool {
    let mut is_complete = true;
    let credentials = bed.history.lock().lifecycle.credentials.clone();
    for (index, credential) in credentials.iter().enumerate() {
        if is_selected(index, credential) {
            let (span, status) = bed.timed(|| status(credential));
            is_complete &= status.is_some();
            let probe = CredentialProbe { span, node, credential: index, status };
            bed.history.lock().lifecycle.credential_probes.push(probe);
        }
    }
    is_complete
}

fn create_one(operator: &Operator<'_>, kind: CredentialKind) -> Option<()> {
    let name = format!("n{}-{:.6}", operator.node, operator.bed.now());
    let (id, secret, creation) = match kind {
        CredentialKind::ApiKey => {
            let body = json!({ "user": name });
            let (response, receipt) = change(operator, "api-keys?store=customers", &body)?;
            (text(&response["id"]), text(&response["key"]), receipt)
        }
        CredentialKind::AdminToken => {
            let body = json!({ "name": name, "role": "read" });
            let (response, receipt) = change(operator, "tokens", &body)?;
            (name, text(&response["token"]), receipt)
        }
    };
    let credential =
        Credential { kind, id, secret, creation, revocation_start: None, revocation: None };
    operator.bed.history.lock().lifecycle.credentials.push(credential);
    Some(())
}

/// Revokes the oldest credential of a kind, except for the first, which stays valid for the whole run.
fn revoke_one(operator: &Operator<'_>, kind: CredentialKind) -> Option<()> {
    let bed = operator.bed;
    let (index, id) = {
        let credentials = &mut bed.history.lock().lifecycle.credentials;
        let of_kind = credentials.iter_mut().enumerate().filter(|(_, other)| other.kind == kind);
        let (index, oldest) =
            of_kind.skip(1).find(|(_, other)| other.revocation_start.is_none())?;
        oldest.revocation_start = Some(bed.now());
        (index, oldest.id.clone())
    };
    let (route, body) = match kind {
        CredentialKind::ApiKey => ("api-keys/revoke?store=customers", json!({ "id": id })),
        CredentialKind::AdminToken => ("tokens/revoke", json!({ "name": id })),
    };
    let (_, receipt) = change(operator, route, &body)?;
    bed.history.lock().lifecycle.credentials[index].revocation = Some(receipt);
    Some(())
}

fn change(operator: &Operator<'_>, route: &str, body: &Value) -> Option<(Value, Receipt)> {
    let Operator { bed, node, .. } = *operator;
    let (span, result) = bed.timed(|| admin_change(route, body));
    let outcome = match &result {
        Ok(response) => format!("{} copies", response["copies"]),
        Err(error) => format!("failed: {error}"),
    };
    bed.note(span.start, format!("n{node} $ POST {route} {body} until {:.2}: {outcome}", span.end));
    let response = result.ok()?;
    let copies = response["copies"].as_u64().expect("a receipt has `copies`") as usize;
    Some((response, Receipt { at: span.end, node, copies }))
}
