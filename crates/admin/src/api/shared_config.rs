//! The API of shared configuration: applying a bundle, rolling back, and the history.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_base::common::text::masked;

use super::commands::CommandError;
use crate::api_types::SiteChange;
use crate::query::Query;
#[cfg(test)]
use crate::schema_types;

/// Maximum size of a bundle. The cluster cannot replicate a larger bundle.
pub const MAX_BODY_BYTES: usize = 32 << 20;
/// Maximum size of a revision's message.
const MAX_MESSAGE_BYTES: usize = 500;

/// An apply or a rollback, with its options and its message.
pub type ChangeRequest = (ConfigChange, ChangeOptions, Option<String>);

/// A requested change. A bundle contains secrets, so this type does not implement `Debug`.
#[derive(Clone)]
pub enum ConfigChange {
    /// Applies this encoded bundle.
    Apply(Bytes),
    /// Restores this revision, or else the parent of the current one.
    Rollback(Option<u64>),
}

/// The options of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeOptions {
    /// Only validate.
    pub dry_run: bool,
    /// The revision that must be current. 0 means that there is none.
    pub expect: Option<u64>,
    /// Proceed without unreachable nodes, as long as a majority takes part.
    pub allow_missing: bool,
    /// Proceed although a rule loses all or most of its hosts.
    pub allow_removal: bool,
    /// Proceed without a majority, and without nodes that cannot take part.
    pub force: bool,
    /// In a rollback, keep the current contents of all referenced files, not only of credential files.
    pub keep_files: bool,
    /// In a rollback, restore all files and variables, even if rejected clients regain access.
    pub restore_files: bool,
}

impl ConfigChange {
    /// Parses a request. `bundle` is the body of an apply, or `None` for a rollback.
    pub(crate) fn parse(
        query: &Query,
        bundle: Option<&[u8]>,
    ) -> Result<ChangeRequest, CommandError> {
        // A misspelled `dry_run` must not turn into a real change.
        let known = [
            "revision",
            "keep_files",
            "restore_files",
            "dry_run",
            "expect",
            "allow_missing",
            "allow_removal",
            "force",
            "message",
        ];
        query.reject_unknown(if bundle.is_some() { &known[3..] } else { &known })?;
        let flag =
            |name| parameter(query, name, "`true` or `false`").map(Option::unwrap_or_default);
        let number = |name| parameter(query, name, "a revision number");
        let options = ChangeOptions {
            dry_run: flag("dry_run")?,
            expect: number("expect")?,
            allow_missing: flag("allow_missing")?,
            allow_removal: flag("allow_removal")?,
            force: flag("force")?,
            keep_files: flag("keep_files")?,
            restore_files: flag("restore_files")?,
        };
        if options.keep_files && options.restore_files {
            let message = "`keep_files` and `restore_files` contradict each other; set only one";
            return Err(CommandError::Invalid(message.to_owned()));
        }
        let change = match bundle {
            Some([]) => return Err(CommandError::Invalid("the request has no bundle".to_owned())),
            Some(bundle) => ConfigChange::Apply(Bytes::copy_from_slice(bundle)),
            None => ConfigChange::Rollback(number("revision")?),
        };
        Ok((change, options, query.get("message").and_then(revision_message)))
    }
}

/// Makes `text` one line of plain text with a limited size. Returns `None` if it is blank. A long
/// text is truncated, because it is often a commit message, which must not fail a deployment.
pub fn revision_message(text: &str) -> Option<String> {
    let mut message = masked(&Vec::from_iter(text.split_whitespace()).join(" "));
    if message.len() > MAX_MESSAGE_BYTES {
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES - '…'.len_utf8()));
        message.push('…');
    }
    (!message.is_empty()).then_some(message)
}

/// Selects the revisions to compare.
#[derive(Clone, Copy, Debug)]
pub struct DiffQuery {
    /// The revision with the old values.
    pub from: u64,
    /// The revision with the new values. The default is the current revision.
    pub to: Option<u64>,
}

impl DiffQuery {
    pub(crate) fn parse(query: &Query) -> Result<DiffQuery, CommandError> {
        query.reject_unknown(&["from", "to"])?;
        let number = |name| parameter(query, name, "a revision number");
        let missing = || CommandError::Invalid("the URL needs a revision, as in `?from=1`".into());
        Ok(DiffQuery { from: number("from")?.ok_or_else(missing)?, to: number("to")? })
    }
}

fn parameter<T: std::str::FromStr>(
    query: &Query,
    name: &str,
    expected: &str,
) -> Result<Option<T>, CommandError> {
    let invalid = |_| CommandError::Invalid(format!("`{name}` must be {expected}"));
    query.get(name).map(str::parse).transpose().map_err(invalid)
}

/// The result of an apply or a rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApplyReport {
    /// The overall result.
    pub outcome: ApplyOutcome,
    /// Why the change failed.
    pub error: Option<String>,
    /// The nodes on which the new rules have served traffic, even if the change then failed.
    #[serde(default)]
    pub activated: Vec<String>,
    /// The new revision, if one was committed.
    pub revision: Option<u64>,
    /// The revision that was current before.
    pub parent: Option<u64>,
    /// The differences from the running rules.
    pub changes: Vec<Difference>,
    /// The sites that are added, changed and removed.
    #[serde(default)]
    pub sites: Vec<SiteChange>,
    /// The referenced files that differ, and the changed configuration files that neither `changes`
    /// nor `sites` names.
    #[serde(default)]
    pub files: Vec<FileDifference>,
    /// Each known member's verdict, by name.
    pub nodes: Vec<NodeVerdict>,
    /// The duration of each phase.
    pub timings: ApplyTimings,
}

/// The overall result of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ApplyOutcome {
    /// A new revision was committed.
    Applied,
    /// The bundle equals that of the current revision.
    Unchanged,
    /// A dry run found no obstacle.
    Valid,
    /// No revision was committed.
    Failed,
}

/// One changed setting, or one added or removed rule, route or upstream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Difference {
    /// `added`, `changed` or `removed`.
    #[cfg_attr(test, schemars(with = "schema_types::ChangeKind"))]
    pub change: String,
    /// The rule; `None` for a top-level key.
    pub rule: Option<String>,
    /// The setting; `None` for a whole rule.
    pub path: Option<String>,
    /// The first host of the top-level route that contains the setting.
    #[serde(default)]
    pub site: Option<String>,
    /// The `name` of that route.
    #[serde(default)]
    pub route: Option<String>,
    /// The file of that route or of the upstream, if the rules are in a directory.
    #[serde(default)]
    pub file: Option<String>,
    /// The line on which that route or upstream starts.
    #[serde(default)]
    pub line: Option<u64>,
    /// The previous value as abbreviated JSON without secrets; `None` for a default.
    pub old: Option<String>,
    /// The new value, like `old`.
    pub new: Option<String>,
    /// The change as lines of YAML, each of which starts with `-`, `+` or a space.
    #[serde(default)]
    pub lines: Vec<String>,
}

/// One added, changed or removed file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FileDifference {
    /// `added`, `changed` or `removed`.
    #[cfg_attr(test, schemars(with = "schema_types::ChangeKind"))]
    pub change: String,
    /// The path in the rules.
    pub path: String,
    /// The contents or their change, such as `1 key removed`.
    pub summary: String,
}

/// One node's part in a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeVerdict {
    /// The node's name.
    pub node: String,
    /// The node's result.
    pub result: NodeResult,
    /// The node's errors, one per line.
    pub message: Option<String>,
    /// The node's warnings about the bundle.
    pub warnings: Vec<String>,
}

/// The result of a change on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeResult {
    /// The change ended before the node received the bundle.
    Reachable,
    /// The node accepted the bundle, but did not activate it.
    Valid,
    /// The node runs and has stored the revision.
    Applied,
    /// The node activated the revision, and the change was then aborted.
    RolledBack,
    /// The bundle is invalid on the node, or the node failed its probation.
    Rejected,
    /// Another change came first.
    Conflict,
    /// The node has failed, did not respond, or is starting or stopping.
    Unreachable,
    /// The node has not enabled shared configuration.
    Unsupported,
}

/// The duration of the phases of a change, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApplyTimings {
    /// From the request until all nodes have validated the bundle.
    pub validate_ms: u64,
    /// Activation on the first node and on the others.
    pub activate_ms: u64,
    /// Both probations.
    pub probation_ms: u64,
    /// The commit, or the rollback after a failure.
    pub commit_ms: u64,
}

impl ApplyTimings {
    /// The time from the first activation until the end of the change.
    pub fn after_validation(&self) -> Duration {
        Duration::from_millis(self.activate_ms + self.probation_ms + self.commit_ms)
    }
}

/// The shared configuration of one node.
/// It is present only with `cluster.shared_config`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SharedConfigStatus {
    /// The origin of the running rules.
    pub source: RulesSource,
    /// The running revision.
    pub revision: Option<u64>,
    /// The ID of the running revision, in hexadecimal.
    pub revision_id: Option<String>,
    /// The newest committed revision that the node has.
    pub stored_revision: Option<u64>,
    /// Whether the running revision is not committed yet.
    pub on_probation: bool,
    /// Whether the node has compared its revision with the cluster since it started.
    pub confirmed: bool,
    /// The names of the nodes of which a change needs a majority. Empty until all nodes can vote.
    #[serde(default)]
    pub voters: Vec<String>,
    /// Why the node cannot store or activate the newest revision.
    pub error: Option<String>,
}

/// The origin of a node's running rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RulesSource {
    /// A revision of the shared configuration.
    Shared,
    /// The node's own file, because the node has no revision.
    File,
    /// The node runs no rules, because it cannot use its stored revision.
    None,
}

impl fmt::Display for SharedConfigStatus {
    /// One line, as `tidegate status` shows it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.source, self.revision) {
            (_, Some(revision)) => write!(f, "shared configuration, revision {revision}")?,
            (RulesSource::File, _) => {
                f.write_str("this node's file, until the first `tidegate apply`")?
            }
            _ => f.write_str("NONE")?,
        }
        if self.on_probation {
            f.write_str(", on probation")?;
        }
        if !self.confirmed {
            f.write_str(", UNCONFIRMED: not compared with the cluster since the node started")?;
        }
        Ok(())
    }
}

/// `GET /api/v1/config/history`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ConfigHistory {
    /// The state of the queried node.
    pub status: SharedConfigStatus,
    /// The recent revisions, newest first.
    pub revisions: Vec<RevisionInfo>,
}

/// One committed revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RevisionInfo {
    /// The revision number.
    pub revision: u64,
    /// The revision ID, in hexadecimal.
    pub id: String,
    /// The ID of the revision that it replaced.
    pub parent_id: Option<String>,
    /// A keyed hash of its bundle. Revisions with equal bundles have equal digests.
    pub digest: String,
    /// When it was applied, RFC 3339 UTC.
    pub created_at: String,
    /// The node that received the command.
    pub node: String,
    /// Whether that node reached a majority of the known members.
    pub majority: bool,
    /// For a rollback, the restored revision.
    pub restores: Option<u64>,
    /// The rules that it added, changed and removed.
    pub summary: String,
    /// The name of the author's token, if that token is from the credential store.
    #[serde(default)]
    pub token: Option<String>,
    /// The author's IP address.
    #[serde(default)]
    pub client: Option<IpAddr>,
    /// The author's description of the change.
    #[serde(default)]
    pub message: Option<String>,
}

/// `GET /api/v1/config/diff`. Secrets are masked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ConfigDiff {
    /// The revision with the old values.
    pub from: u64,
    /// The revision with the new values.
    pub to: u64,
    /// The settings that differ.
    pub changes: Vec<Difference>,
    /// The sites that are added, changed and removed.
    pub sites: Vec<SiteChange>,
    /// The referenced files that differ, and the changed configuration files that neither `changes`
    /// nor `sites` names.
    pub files: Vec<FileDifference>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_becomes_one_bounded_line_of_text() {
        let parse = |query: &str| {
            let query = Query::parse(&format!("/?{query}").parse().unwrap());
            ConfigChange::parse(&query, None).unwrap().2
        };
        assert_eq!(parse("message=+Fix%0A%0Ait%1B%5B2J%E2%80%AE").unwrap(), "Fix it?[2J?");
        assert_eq!((parse("message=%0A"), parse("force=true")), (None, None));
        let long = parse(&format!("message={}", "%C3%A4".repeat(251))).unwrap();
        assert_eq!(long, "ä".repeat(248) + "…");
        assert_eq!(revision_message(&long).as_ref(), Some(&long));
    }
}
