//! Seeds for stored ACME records and the messages that carry them.

use serde_json::json;
use tidegate_acme::message::{Request, Response};
use tidegate_acme::{Challenge, ChallengeKind, PendingOrder, Record, RecordKey, Secret, TxtValue};

pub(super) fn records() -> Vec<Vec<u8>> {
    let challenge = Challenge {
        kind: ChallengeKind::Http01,
        token: "token".to_owned(),
        key_authorization: "token.thumbprint".to_owned(),
    };
    let order = PendingOrder {
        url: "https://ca.test/order".to_owned(),
        account_url: "https://ca.test/account".to_owned(),
        created_ms: 1,
        key: Secret::new(vec![1, 2, 3]),
        challenge: Some(challenge),
        failures: 1,
        is_txt_listed: true,
        is_validated: false,
    };
    let record = Record::new(RecordKey::certificate("https://ca.test/directory", "a.test"));
    let txt = TxtValue { provider: "api".into(), owner: "a.test.".into(), value: "v".into() };
    let record = Record { txt_values: vec![txt], failed_nodes: vec![7], ..record };
    let record = record.edited(1, 2, |record| record.order = Some(order));
    let messages = [
        json!({ "version": 1, "record": record }),
        json!(Request::Push(Box::new(record.clone()))),
        json!(Response::Records(vec![record])),
    ];
    messages.iter().map(|message| message.to_string().into_bytes()).collect()
}
