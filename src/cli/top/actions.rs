//! What an operator can have the node do from the screen, and the question that comes before.

use serde_json::{Value, json};
use crate::admin::commands::CommandKind;

/// An order to the cluster; the last one is for the asked node alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Drain {
        backend: String,
        cut: bool,
        force: bool,
    },
    Undrain {
        backend: String,
    },
    /// The route is empty for the rule's own backends.
    Weigh {
        rule: String,
        route: String,
        backend: String,
        weight: String,
        force: bool,
    },
    Ban {
        client: String,
        length: Option<String>,
        cut: bool,
    },
    Unban {
        client: String,
    },
    Reload,
}

/// What stands in the window that asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Question {
    pub(super) text: String,
    /// What has been typed, where a yes is not enough.
    pub(super) typed: Option<String>,
    pub(super) order: Order,
}

impl Question {
    pub(super) fn yes_or_no(text: String, order: Order) -> Question {
        Question { text, typed: None, order }
    }

    pub(super) fn weight((rule, route): (&str, &str), backend: &str, weight: u32) -> Question {
        let slash = if route.is_empty() { "" } else { "/" };
        let text = format!(
            "Set the weight of {backend} in {rule}{slash}{route} on every node. Weight 0 \
             receives no new traffic."
        );
        let [rule, route, backend] = [rule, route, backend].map(str::to_owned);
        let order = Order::Weigh { rule, route, backend, weight: String::new(), force: false };
        Question { text, typed: Some(weight.to_string()), order }
    }

    /// Whom, where the selected row is of a client; else it is typed.
    pub(super) fn ban(client: Option<&str>) -> Question {
        Question {
            text: "Ban a client on every node. Enter ADDRESS [DURATION] [cut]. Without a \
                 duration the ban is permanent, and `cut` also closes open connections."
                .to_owned(),
            typed: Some(client.map_or_else(String::new, |client| format!("{client} 10m"))),
            order: Order::Ban { client: String::new(), length: None, cut: false },
        }
    }

    /// What a node refused to do unasked, since it would leave `last_of` without backends.
    pub(super) fn all_the_same(order: Order, last_of: &[String]) -> Option<Question> {
        let (backend, order) = match order {
            Order::Drain { backend, cut, .. } => {
                (backend.clone(), Order::Drain { backend, cut, force: true })
            }
            Order::Weigh { rule, route, backend, weight, .. } => {
                (backend.clone(), Order::Weigh { rule, route, backend, weight, force: true })
            }
            _ => return None,
        };
        let text = format!(
            "{backend} is the last available backend of {}: without it, clients will be \
             rejected. Continue?",
            last_of.join(", ")
        );
        Some(Question::yes_or_no(text, order))
    }

    /// Which keys answer.
    pub(super) fn keys(&self) -> &'static str {
        match (&self.typed, &self.order) {
            (Some(_), _) => "Enter: confirm   Esc: cancel",
            (None, Order::Drain { .. }) => {
                "y: yes   c: yes, and close its open connections   any other key: no"
            }
            (None, _) => "y: yes   any other key: no",
        }
    }

    /// The order with what was typed; none when nothing was.
    pub(super) fn filled(self) -> Option<Order> {
        let typed = self.typed.unwrap_or_default();
        let mut words = typed.split_whitespace().map(str::to_owned);
        let first = words.next()?;
        match self.order {
            Order::Weigh { rule, route, backend, force, .. } => {
                Some(Order::Weigh { rule, route, backend, weight: first, force })
            }
            Order::Ban { .. } => {
                let (cut, length): (Vec<_>, Vec<_>) = words.partition(|word| word == "cut");
                let length = (!length.is_empty()).then(|| length.concat());
                Some(Order::Ban { client: first, length, cut: !cut.is_empty() })
            }
            order => Some(order),
        }
    }
}

impl Order {
    /// The command that the node takes; a reload is none.
    pub(super) fn command(&self) -> Option<(CommandKind, Value)> {
        Some(match self {
            Order::Drain { backend, cut, force } => {
                (CommandKind::Drain, json!({ "backend": backend, "cut": cut, "keep_last": !force }))
            }
            Order::Undrain { backend } => (CommandKind::Undrain, json!({ "backend": backend })),
            Order::Weigh { rule, route, backend, weight, force } => {
                // The node says what is wrong with a weight that is no number.
                let weight = weight.parse::<u32>().map_or_else(|_| json!(weight), Value::from);
                let body = json!({
                    "rule": rule, "route": route, "backend": backend, "weight": weight, "keep_last": !force,
                });
                (CommandKind::SetWeight, body)
            }
            Order::Ban { client, length, cut } => {
                (CommandKind::Ban, json!({ "client": client, "for": length, "cut": cut }))
            }
            Order::Unban { client } => (CommandKind::Unban, json!({ "client": client })),
            Order::Reload => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(question: Question, text: &str) -> Option<String> {
        let order = Question { typed: Some(text.to_owned()), ..question }.filled()?;
        let (kind, body) = order.command().unwrap();
        // What the node reads of it.
        Some(match kind.read(body.to_string().as_bytes()) {
            Ok(command) => format!("{command:?}"),
            Err(error) => error.text().into_owned(),
        })
    }

    #[test]
    fn what_is_typed_is_what_the_node_reads() {
        let ban = |text| typed(Question::ban(None), text);
        assert_eq!(ban("  "), None);
        let whole = ban("203.0.113.7").unwrap();
        assert!(whole.contains("203.0.113.7/32, length: None, cut: false"), "{whole}");
        let short = ban("203.0.113.0/24 10m cut").unwrap();
        assert!(short.contains("length: Some(600s), cut: true"), "{short}");
        assert!(ban("somebody").unwrap().contains("neither an address"));

        let weight =
            |text| typed(Question::weight(("web", "api"), "10.0.0.7:80", 1), text).unwrap();
        let three = weight("3");
        assert!(three.contains("weight: 3, keep_last: true"), "{three}");
        assert!(three.contains(r#"rule: Some("web"), route: Some("api")"#), "{three}");
        assert!(weight("much").contains("the body is not what"));
    }
}
