//! Combines HAProxy's successive header rules into one set of edits for each direction.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::{Value, json};

use crate::directive::Directive;
use crate::route::{self, HeaderEdit};
use crate::{values, yaml};

const FORWARDED_FOR: &str = "X-Forwarded-For";

/// The edits so far. A method returns `None` if tidegate cannot express the result.
#[derive(Default)]
pub(super) struct HeaderEdits {
    /// Whether the route passes the forwarded headers of any peer, as HAProxy does.
    is_behind_proxy: bool,
    request: Value,
    response: Value,
    /// The request headers that rules have changed, in lowercase, and whether each is now present.
    changed: HashMap<String, bool>,
    /// The request headers whose incoming value must not be copied.
    overwritten: Vec<String>,
    /// The optional headers that `http.forwarded_headers` must list.
    generated: Vec<&'static str>,
    /// Whether a rule has added the client's address to `X-Forwarded-For`.
    appends_client: bool,
}

impl HeaderEdits {
    pub(super) fn new(is_behind_proxy: bool) -> HeaderEdits {
        HeaderEdits { is_behind_proxy, ..HeaderEdits::default() }
    }

    /// Whether a request header is present, or `None` if no rule has changed it.
    pub(super) fn is_present(&self, name: &str) -> Option<bool> {
        self.changed.get(&name.to_ascii_lowercase()).copied()
    }

    /// Lets tidegate write a forwarded header, which keeps the value of a trusted proxy. Returns
    /// `false` if tidegate would not write `value` for other peers on this listener.
    pub(super) fn generate(&mut self, name: &str, value: &str, port: u16, is_tls: bool) -> bool {
        let scheme = if is_tls { "https" } else { "http" };
        let lowercase = name.to_ascii_lowercase();
        match (lowercase.as_str(), value) {
            // `{client}` is the address that a trusted proxy reports.
            ("x-forwarded-for" | "x-real-ip", "{client}") => {
                return self.edit_request(name, HeaderEdit::Set(value.to_owned())).is_some();
            }
            ("x-forwarded-proto", _) if value == scheme || value == "{scheme}" => {}
            ("x-forwarded-host", "{host}") if self.is_present("host").is_none() => {
                self.generated.push("X-Forwarded-Host")
            }
            ("x-forwarded-port", _) if value == port.to_string() => {
                self.generated.push("X-Forwarded-Port")
            }
            _ => return false,
        }
        self.overwritten.push(lowercase.clone());
        self.changed.insert(lowercase, true);
        true
    }

    pub(super) fn edit_request(&mut self, name: &str, edit: HeaderEdit) -> Option<()> {
        self.require_original_inputs(&edit)?;
        let lowercase = name.to_ascii_lowercase();
        let is_present = !matches!(edit, HeaderEdit::Remove);
        let is_first = self.changed.insert(lowercase.clone(), is_present).is_none();
        if !matches!(edit, HeaderEdit::Add(_)) {
            self.overwritten.push(lowercase.clone());
        }
        match edit {
            // The copy of the proxy's header replaces the header that tidegate sends itself.
            HeaderEdit::Add(_)
                if self.is_behind_proxy && lowercase == "x-forwarded-proto" && is_first =>
            {
                edit.apply(name, &mut self.request)
            }
            HeaderEdit::Set(value) | HeaderEdit::Add(value)
                if is_first && route::is_sent_by_default(name, &value) =>
            {
                Some(())
            }
            HeaderEdit::Add(value)
                if is_first && lowercase == "x-forwarded-for" && value == "{client}" =>
            {
                self.appends_client = true;
                Some(())
            }
            // Adding would repeat the header that tidegate sends itself.
            HeaderEdit::Add(value) if lowercase == "x-forwarded-proto" => {
                self.overwritten.push(lowercase);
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

    /// Applies the `option forwardfor` lines of a frontend and its backend, after all their rules.
    pub(super) fn forward_client(&mut self, options: &[&Directive], sets_source: bool) {
        if options.is_empty() {
            return;
        }
        let client = "{client}".to_owned();
        match self.is_present(FORWARDED_FOR) {
            // HAProxy's `del-header` removes only the client's value, but `remove` also tidegate's.
            Some(false) => _ = self.edit_request(FORWARDED_FOR, HeaderEdit::Add(client)),
            // HAProxy's last entry is then the client, whereas tidegate would append the proxy.
            None if sets_source || options.iter().all(|line| line.has("if-none")) => {
                self.edit_request(FORWARDED_FOR, HeaderEdit::Set(client));
            }
            _ => self.appends_client |= !options.iter().any(|line| excepts_loopback(line)),
        }
    }

    /// Returns the route's settings.
    pub(super) fn settings(&self) -> Value {
        let mut route =
            json!({ "request_headers": self.request, "response_headers": self.response });
        if self.is_behind_proxy {
            let overwritten: Vec<_> = self.overwritten.iter().map(String::as_str).collect();
            route::copy_forwarded(&mut route["request_headers"], &overwritten, self.appends_client);
        }
        if !self.generated.is_empty() {
            route["http"]["forwarded_headers"] =
                [&[FORWARDED_FOR, "X-Forwarded-Proto"][..], &self.generated[..]].concat().into();
        }
        route
    }

    /// Templates see the headers as the client sent them.
    fn require_original_inputs(&self, edit: &HeaderEdit) -> Option<()> {
        let (HeaderEdit::Set(value) | HeaderEdit::Add(value)) = edit else { return Some(()) };
        self.changed.keys().all(|header| !value.contains(&format!("{header}}}"))).then_some(())
    }
}

fn excepts_loopback(forwardfor: &Directive) -> bool {
    let network = forwardfor.value_of("except").and_then(values::network);
    network.is_some_and(|network| network.contains(&IpAddr::from(Ipv4Addr::LOCALHOST)))
}
