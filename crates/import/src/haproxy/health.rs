//! The options that select a backend's health check.

use serde_json::{Value, json};

use super::section::Section;
use super::statuses;
use crate::directive::{Directive, is_listed};
use crate::output::Output;
use crate::{values, yaml};

/// Translates a backend's check options into `health_check` settings, and reports the options that
/// have no equivalent. The interval and the HTTP method start with HAProxy's defaults.
pub(super) fn translate(section: &Section<'_>, output: &mut Output) -> Value {
    let mut check = json!({ "interval": "2s" });
    // The last option selects the type, so a backend overrides the type in its defaults.
    let selected = section
        .all("option")
        .into_iter()
        .rev()
        .filter(|option| is_listed("*httpchk *-check", &option.name))
        .find_map(|option| section.get(&option.name));
    let kind = selected.map_or("", |option| option.name.as_str());
    if let Some(option) = selected
        && kind == "option httpchk"
    {
        check["type"] = "http".into();
        check["method"] = "OPTIONS".into();
        if request_line(&option.words(), &mut check).is_none() {
            output.report(option.unsupported("health_check"));
        }
        for line in section.all("http-check") {
            if http_step(&line.name, &line.words(), &mut check).is_none() {
                output.report(line.unsupported("health_check"));
            }
        }
        if check["method"] == "HEAD" && !check["expect_body"].is_null() {
            output.report(option.finding(
                "a response to HEAD has no body to test, so the check uses GET; change the method",
            ));
            check["method"] = "GET".into();
        }
        if check["method"] == "GET" {
            check["method"] = Value::Null;
        }
    } else if kind == "option redis-check" {
        check["type"] = "redis".into();
    } else if let Some(option) = selected
        && kind != "option tcp-check"
    {
        if option.arg(0) == "user" {
            check["type"] =
                if option.name.contains("mysql") { "mysql" } else { "postgresql" }.into();
            check["user"] = option.arg(1).into();
            // tidegate always uses the protocol of MySQL 4.1 and later.
            option.take("post-41");
        } else {
            output.report(option.unsupported("health_check.user"));
        }
    }
    if kind == "option tcp-check" {
        match tcp_dialog(&section.all("tcp-check")) {
            Ok(dialog) => yaml::merge(&mut check, &dialog),
            Err(line) => {
                output.report(line.finding(
                    "only the connection is checked; use `health_check.send` and `expect`",
                ))
            }
        }
    }
    check["timeout"] = section.timeout("check", output).into();
    check
}

/// Translates `tcp-check` steps into one exchange, or returns the step that does not fit. A dialog
/// with Redis fits, because Redis accepts all commands in advance.
fn tcp_dialog<'a>(steps: &[&'a Directive]) -> Result<Value, &'a Directive> {
    const REDIS_ACKNOWLEDGMENTS: [&str; 2] = ["+OK", "+PONG"];
    let (mut check, mut sent) = (json!({}), String::new());
    let mut expected: Option<&str> = None;
    for (index, &step) in steps.iter().enumerate() {
        let is_open = expected.is_none_or(|text| REDIS_ACKNOWLEDGMENTS.contains(&text));
        match (step.name.as_str(), &step.words()[..]) {
            ("tcp-check connect", [] | ["default"]) if index == 0 => {}
            ("tcp-check connect", ["port", port]) if index == 0 => {
                check["port"] = values::number(port).ok_or(step)?
            }
            ("tcp-check send", [text]) if is_open || text.starts_with("QUIT") => {
                sent.push_str(text)
            }
            ("tcp-check expect", ["string", "+OK"])
                if expected.is_some() && sent.ends_with("QUIT\r\n") => {}
            ("tcp-check expect", &["string", text]) if is_open => expected = Some(text),
            _ => return Err(step),
        }
    }
    if !sent.is_empty() {
        check["send"] = sent.replace('\\', "\\\\").into();
    }
    check["expect"] = expected.map(|text| text.replace('\\', "\\\\")).into();
    Ok(check)
}

/// Applies the arguments of `option httpchk` to `check`, or returns `None` if they cannot be
/// translated.
fn request_line(words: &[&str], check: &mut Value) -> Option<()> {
    match *words {
        [] => {}
        [path] => set_path(path, check)?,
        [method, path, ref version @ ..] => {
            check["method"] = method.to_ascii_uppercase().into();
            set_path(path, check)?;
            // Older configurations append headers to the version.
            for header in version.join(" ").lines().skip(1) {
                let (name, value) = header.split_once(':')?;
                set_header(name, value.trim(), check)?;
            }
        }
    }
    Some(())
}

/// Applies one `http-check` line to `check`, or returns `None` if it cannot be translated.
fn http_step(name: &str, words: &[&str], check: &mut Value) -> Option<()> {
    match (name, words) {
        ("http-check connect", [] | ["default"]) => {}
        ("http-check connect", ["port", port]) => check["port"] = values::number(port)?,
        ("http-check expect", ["string", text]) if check["expect_body"].is_null() => {
            check["expect_body"] = (*text).into()
        }
        ("http-check expect", _) if check["expect_status"].is_null() => {
            check["expect_status"] = statuses::expected(words)?.into()
        }
        // A request after an expectation would be a second check.
        ("http-check send", _)
            if check["expect_status"].is_null()
                || !words.contains(&"uri")
                || check["path"].is_null() =>
        {
            let mut words = words.iter().copied();
            while let Some(option) = words.next() {
                let value = words.next()?;
                match option {
                    "meth" => check["method"] = value.into(),
                    "uri" => set_path(value, check)?,
                    "hdr" => set_header(value, words.next()?, check)?,
                    "ver" => {}
                    _ => return None,
                }
            }
        }
        _ => return None,
    }
    Some(())
}

fn set_path(path: &str, check: &mut Value) -> Option<()> {
    if !path.starts_with('/') || !path.chars().all(|c| c.is_ascii_graphic()) {
        return None;
    }
    check["path"] = path.into();
    Some(())
}

/// Adds a request header to a health check. Returns `None` if the name is invalid, or if the value
/// is empty or may contain a `%` variable.
fn set_header(name: &str, value: &str, check: &mut Value) -> Option<()> {
    if !values::is_token(name) || value.is_empty() || value.contains('%') {
        return None;
    }
    match name.to_ascii_lowercase().as_str() {
        "host" => check["host"] = value.into(),
        "connection" => {}
        _ => check["headers"][name] = value.into(),
    }
    Some(())
}
