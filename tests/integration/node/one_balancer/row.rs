//! A row of the table: a rule with one section that has a `scope`, and the traffic for that rule.

use std::fmt;

use super::traffic::Traffic;

/// The part of the configuration that contains a row's section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    TcpRule,
    HttpRule,
    Route,
}

pub(super) struct Row {
    pub(super) traffic: Traffic,
    pub(super) level: Level,
    pub(super) section: &'static str,
    /// The keys of the section, apart from `scope`.
    settings: String,
    /// The other keys of the rule or route.
    other_keys: Vec<String>,
    pub(super) backends: usize,
}

impl Row {
    /// A row with one backend.
    pub(super) fn new(
        traffic: Traffic,
        level: Level,
        section: &'static str,
        settings: &str,
    ) -> Row {
        let settings = settings.to_owned();
        Row { traffic, level, section, settings, other_keys: Vec::new(), backends: 1 }
    }

    pub(super) fn with(mut self, keys: &str) -> Row {
        self.other_keys.push(keys.to_owned());
        self
    }

    pub(super) fn with_backends(self, backends: usize) -> Row {
        Row { backends, ..self }
    }

    /// The YAML keys of the rule.
    pub(super) fn rule(&self, scope: &str, addresses: &[String]) -> String {
        // A backend that the test holds back must not count as slow or unhealthy.
        let health = "health_check: { type: none }, outlier: { failures: 0 }";
        let keys = format!("backends: {addresses:?}, {health}, {}", self.keys(scope));
        match self.level {
            Level::TcpRule => format!("protocol: tcp, {keys}"),
            Level::HttpRule => format!("protocol: http, {keys}"),
            Level::Route => format!("protocol: http, routes: [{{ name: all, {keys} }}]"),
        }
    }

    fn keys(&self, scope: &str) -> String {
        let mut keys = vec![format!("{}: {{ scope: {scope}, {} }}", self.section, self.settings)];
        keys.extend_from_slice(&self.other_keys);
        keys.join(", ")
    }
}

impl fmt::Display for Row {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Row { traffic, level, backends, .. } = self;
        write!(formatter, "{traffic:?}, {level:?}, pool of {backends}, {}", self.keys("cluster"))
    }
}
