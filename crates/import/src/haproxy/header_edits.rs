//! Combines HAProxy's successive header rules into one set of edits for each direction.

use serde_json::{Value, json};

use crate::route::{self, HeaderEdit};
use crate::yaml;

/// The edits so far. A method returns `None` if tidegate cannot express the result.
#[derive(Default)]
pub(super) struct HeaderEdits {
    request: Value,
    response: Value,
    /// The request headers that rules have changed, in lowercase.
    changed: Vec<String>,
}

impl HeaderEdits {
    /// Whether a rule has changed the request header with this lowercase name.
    pub(super) fn has_changed(&self, name: &str) -> bool {
        self.changed.iter().any(|changed| changed == name)
    }

    pub(super) fn edit_request(&mut self, name: &str, edit: HeaderEdit) -> Option<()> {
        self.require_original_inputs(&edit)?;
        let lowercase = name.to_ascii_lowercase();
        let is_first = !self.has_changed(&lowercase);
        self.changed.push(lowercase.clone());
        match edit {
            HeaderEdit::Set(value) | HeaderEdit::Add(value)
                if is_first && route::is_sent_by_default(name, &value) =>
            {
                Some(())
            }
            HeaderEdit::Add(value)
                if is_first && lowercase == "x-forwarded-for" && value == "{client}" =>
            {
                Some(())
            }
            // Adding would repeat the header that tidegate sends itself.
            HeaderEdit::Add(value) if lowercase == "x-forwarded-proto" => {
                HeaderEdit::Set(value).apply(name, &mut self.request)
            }
            edit => edit.apply(name, &mut self.request),
        }
    }

    /// Edits all responses, or those with `statuses`.
    pub(super) fn edit_response(
        &mut self,
        name: &str,
        edit: &HeaderEdit,
        statuses: Option<&str>,
    ) -> Option<()> {
        self.require_original_inputs(edit)?;
        // `by_status` applies last, so an edit that must follow one of its entries becomes one too.
        let conditional = self.response["by_status"].to_string().to_ascii_lowercase();
        if statuses.is_none()
            && !conditional.contains(&format!("\"{}\"", name.to_ascii_lowercase()))
        {
            return edit.apply(name, &mut self.response);
        }
        let mut entry = json!({ "status": statuses.unwrap_or("100-599") });
        edit.apply(name, &mut entry)?;
        yaml::push(&mut self.response["by_status"], entry);
        Some(())
    }

    /// Returns the route's settings. `forwards_client` stands for `option forwardfor`.
    pub(super) fn settings(&self, forwards_client: bool) -> Value {
        const NAME: &str = "X-Forwarded-For";
        let mut request = self.request.clone();
        // HAProxy's `del-header` removes only the client's value, but `remove` also tidegate's own.
        let mut removed =
            self.request["remove"].as_array().into_iter().flatten().filter_map(Value::as_str);
        if forwards_client && removed.any(|name| name.eq_ignore_ascii_case(NAME)) {
            HeaderEdit::Add("{client}".to_owned()).apply(NAME, &mut request);
        }
        json!({ "request_headers": request, "response_headers": self.response })
    }

    /// Templates see the headers as the client sent them.
    fn require_original_inputs(&self, edit: &HeaderEdit) -> Option<()> {
        let (HeaderEdit::Set(value) | HeaderEdit::Add(value)) = edit else { return Some(()) };
        self.changed.iter().all(|header| !value.contains(&format!("{header}}}"))).then_some(())
    }
}
