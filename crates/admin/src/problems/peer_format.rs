//! The JSON form of problems in a node's report to its peers. The field names are a wire format.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Problem, ProblemCode, Severity};

#[derive(Serialize, Deserialize)]
struct PeerProblem {
    code: ProblemCode,
    subject: String,
    key: String,
    level: Severity,
    text: String,
    help: String,
    since: Option<f64>,
    /// Repeats a code, and is never read. Version 0.8.0 cannot parse a problem without it.
    #[serde(default)]
    is_delivery: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    backends: Vec<String>,
}

pub(crate) fn serialize<S: Serializer>(problems: &[Problem], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(problems.iter().map(|problem| PeerProblem {
        code: problem.code,
        subject: problem.subject.clone(),
        key: problem.key.clone(),
        level: problem.level,
        text: problem.text.clone(),
        help: problem.help.clone(),
        since: problem.since,
        is_delivery: problem.code == ProblemCode::WebhookFailed,
        backends: problem.backends.clone(),
    }))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Problem>, D::Error> {
    Ok(Vec::<PeerProblem>::deserialize(input)?.into_iter().map(decode).collect())
}

fn decode(entry: PeerProblem) -> Problem {
    // Problems with different unknown codes must stay apart.
    let subject =
        if entry.code == ProblemCode::Unknown { entry.key.clone() } else { entry.subject };
    Problem {
        subject,
        key: entry.key,
        help: entry.help,
        since: entry.since,
        backends: entry.backends,
        ..Problem::new(entry.code, entry.level, entry.text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{json, value};

    use super::*;

    #[test]
    fn released_format_is_read_and_written() {
        let problem = Problem::reported(ProblemCode::WebhookFailed, "status 500");
        let released = json!({
            "code": problem.code,
            "subject": problem.subject,
            "key": problem.key,
            "level": "bad",
            "text": "cannot deliver a webhook message: status 500",
            "help": "webhook-delivery",
            "since": null,
            "is_delivery": true,
        });
        let problems = [problem];
        assert_eq!(deserialize(json!([released])).unwrap(), problems);
        let written = serialize(&problems, value::Serializer).unwrap();
        for (field, expected) in released.as_object().unwrap() {
            assert_eq!(written[0].get(field), Some(expected));
        }
        assert_eq!(deserialize(written).unwrap(), problems);
    }

    #[test]
    fn problem_parses_without_is_delivery() {
        let problems = [Problem::reported(ProblemCode::WebhookFailed, "status 500")];
        let mut written = serialize(&problems, value::Serializer).unwrap();
        written[0].as_object_mut().unwrap().remove("is_delivery").unwrap();
        assert_eq!(deserialize(written).unwrap(), problems);
    }

    #[test]
    fn problems_with_unknown_codes_stay_apart() {
        let entries = ["a", "b"].map(|key| {
            json!({ "code": "newer", "subject": "", "key": key, "level": "warn", "text": "", "help": "" })
        });
        let problems = deserialize(json!(entries)).unwrap();
        let expected = [(ProblemCode::Unknown, "a"), (ProblemCode::Unknown, "b")];
        assert_eq!(Vec::from_iter(problems.iter().map(Problem::identity)), expected);
    }
}
