//! Coordinates `tidegate apply` and `tidegate config rollback` on the node that receives them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::shared_config::{ApplyOutcome, ApplyReport, ChangeOptions, ConfigChange};
use tidegate_admin::{caller, humanize};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::quorum::Survey;
use tidegate_cluster::replication::{
    Author, Coordinator, Digest, Failure, History, Mode, Objection, Phase, Progress, Request,
    Response, Revision, RevisionId, Step,
};
use tidegate_config::bundle::{Bundle, Extraction, KeptFiles};

use super::activation::{Replicator, run_blocking};
use super::peers::MAX_CONCURRENT_REQUESTS;
use super::proposer::{Poll, Proposal};
use super::removal::check_removals;
use super::report::{self, Differences, Recorder};
use super::restored_access::check_access;
use super::revision_diff::find_revision;
use super::traffic_guard::GUARDED;
use crate::change::edit_checks::RuleSummary;
use crate::services::readiness::FirstChange;

const LOG_TARGET: &str = "tidegate::node::shared_config::apply";

/// The error for a node without `cluster.shared_config`.
pub(crate) fn not_enabled() -> CommandError {
    let message = "this node does not use shared configuration; set `cluster.shared_config: true` \
                   on every node and restart it";
    CommandError::Conflict(message.to_owned())
}

impl Replicator {
    /// Coordinates one apply or rollback: surveys the members, validates the bundle locally,
    /// proposes it as the next revision, and reports each node's result. Once the proposal has been
    /// sent to the peers, a failure is returned in the report rather than as an error.
    async fn change(
        &self,
        change: ConfigChange,
        options: ChangeOptions,
        message: Option<String>,
    ) -> Result<ApplyReport, CommandError> {
        let conflict = |message: &str| CommandError::Conflict(message.to_owned());
        let unavailable =
            |objection: Objection| conflict(&format!("this node {}", objection.message()));
        let _coordinating = self.shared.apply_lock.try_lock().map_err(|_| {
            conflict("this node is already applying a change; retry when it has finished")
        })?;
        if !self.node.phase.is_serving() {
            return Err(conflict("this node is still starting; retry when it is ready"));
        }
        if !options.force && self.shared.revision_ids().is_empty() {
            self.readiness.gate.delay_first_change().await;
        }
        let local = self.local_status().map_err(unavailable)?.node;
        let mut recorder = Recorder::new(time::now());
        let Poll { statuses, survey, .. } = Box::pin(self.survey()).await;
        let reachability: Vec<_> =
            statuses.iter().map(|(m, status)| (m.node_id, status.clone().map(drop))).collect();
        let members: Vec<_> = statuses.into_iter().map(|(member, _)| member).collect();
        let first_warning = Box::pin(self.check_first_apply(options)).await?;
        // Without voters, no majority could approve the first revision of a new cluster.
        let starts_cluster = first_warning.is_some() && survey.base.is_none();
        recorder.add_warnings(local, Vec::from_iter(first_warning));
        let history = self.check_parent(options, &survey, starts_cluster)?;
        let (payload, restores, kept_notice) = match change {
            ConfigChange::Apply(bundle) => (normalize(bundle).await?, None, None),
            ConfigChange::Rollback(number) => {
                let target = rollback_target(history.as_ref(), number)?;
                if let (None, true, Some(history)) = (number, options.restore_files, &history) {
                    reject_undoing_rollback(history.head(), target)?;
                }
                let payload = self.find_payload(target).await.map_err(CommandError::NotFound)?;
                let (payload, notice) = match history.as_ref().zip(kept_files(options)) {
                    Some((history, kept)) => {
                        let combined = Box::pin(self.keep_files(payload, target, history, kept));
                        combined.await.map_err(CommandError::Conflict)?
                    }
                    None => (payload, None),
                };
                (payload, Some(target.number), notice)
            }
        };
        let digest = Digest::of(&payload);
        let head = history.as_ref().map(History::head);
        let is_unchanged = restores.is_none() && head.is_some_and(|head| head.digest == digest);

        let guard = self.lock().await.map_err(unavailable)?;
        // The difference must be relative to the revision that the survey may have just fetched.
        let _ = self.converge(&guard).await;
        let staged = match self.stage(payload.clone(), Extraction::Write).await {
            Ok(staged) => staged.reject_unsafe(restores.is_some()),
            Err(Objection::Unavailable(error)) => return Err(bad_local_disk(error)),
            Err(objection) => Err(objection.message().to_owned()),
        };
        let staged = staged.map(Arc::new).map_err(|errors| {
            // The earlier rules may not fit the files that a rollback has kept.
            let notice = kept_notice.as_ref().map(|text| format!("\n{text}")).unwrap_or_default();
            CommandError::Invalid(format!("the configuration is invalid:\n{errors}{notice}"))
        })?;
        // A change cannot proceed without its coordinator, so no peer is reserved before this check.
        let bundle = payload.clone();
        self.write_store(move |store| store.prepare(&bundle)).await.map_err(bad_local_disk)?;
        drop(guard);
        *self.shared.proposed.lock() = Arc::downgrade(&staged);
        let (base, plan) = (Arc::clone(&staged.base), Arc::clone(&staged.plan));
        let may_remove =
            options.allow_removal || is_unchanged || undoes_last_apply(history.as_ref(), restores);
        let comparison = run_blocking(move || {
            let removal = if may_remove { None } else { check_removals(&base, &plan).err() };
            let allow_removal = options.allow_removal || removal.is_some();
            let users = match restores {
                Some(revision) if !options.restore_files => {
                    let options = ChangeOptions { allow_removal, ..options };
                    check_access(&base, &plan, revision, options).err()
                }
                // A rollback returns to earlier names, and cannot state their prefix.
                Some(_) => None,
                None => RuleSummary::of(&base).check_edit(&plan).err(),
            };
            let objection = users.into_iter().chain(removal).reduce(join_errors);
            Ok((Differences::between(&base, &plan), objection))
        });
        let (changes, objection) = comparison.await.map_err(CommandError::Conflict)?;
        let files = Box::pin(self.compare_files(&staged, history.as_ref(), restores)).await;
        let files = files.map_err(CommandError::Conflict)?;
        recorder.add_warnings(local, Vec::from_iter(kept_notice));
        recorder.add_warnings(local, files.warnings());
        // An unconfirmed node may know only a part of the members.
        let is_confirmed = self.shared.replica.lock().is_confirmed();
        let has_majority =
            is_confirmed && Coordinator::has_majority(&reachability) && survey.has_quorum();
        let (client, token) =
            caller::current().map(|caller| (caller.address, caller.token)).unzip();
        // `History::extend` fills in the number and the parent.
        let revision = Revision {
            number: 0,
            id: RevisionId(rand::random()),
            parent: None,
            digest,
            coordinator: local,
            coordinator_name: self.node.name.to_string(),
            created_ms: time::unix_ms(),
            has_majority,
            restores,
            summary: changes.summarize(&files.differences),
            author: Some(Author { client, token: token.flatten(), message }),
        };
        let proposal = History::extend(history.as_ref(), revision);
        let revision = proposal.head().clone();
        // Repeating an apply only checks that all nodes are reachable and accept the bundle.
        // A change with an objection is validated too, so that one report has all objections.
        let dry_run = options.dry_run || is_unchanged || objection.is_some();
        let ChangeOptions { allow_missing, force, .. } = options;
        let mode = Mode { dry_run, allow_missing, force, starts_cluster };
        let may_impose = force || starts_cluster;
        let mut coordinator = Coordinator::new(proposal, reachability, mode);
        self.shared.replica.lock().set_coordinating(Some(revision.id));
        let mut result =
            self.drive(&mut coordinator, may_impose, &members, &payload, &mut recorder).await;
        self.shared.replica.lock().set_coordinating(None);
        if is_unchanged
            && let Some(history) = &history
            && result.is_ok()
            && !options.dry_run
        {
            // A new decision keeps an earlier change that is in doubt from taking effect later.
            let holders = coordinator.participants().collect();
            result =
                Box::pin(self.decide(Proposal { history, parent: head, holders, force })).await;
        }
        if result.is_ok() && !has_majority && !mode.dry_run {
            let warning = "this change has no majority, so it is discarded if an absent node returns \
                           with a revision of the same or a higher number";
            recorder.add_warnings(local, vec![warning.to_owned()]);
        }
        if result.is_err() && !mode.dry_run {
            recorder.add_warnings(local, files.failure_warnings());
        }

        if matches!(result, Err(Failure::InDoubt)) && !mode.dry_run {
            // The cluster can still commit this revision, and no other node records its author.
            let (name, details) = (&self.node.name, describe(&revision));
            let text =
                format!("{name} proposed {revision}, which may still be committed: {details}");
            self.node.events.tell(EventKind::AdminRequest, &revision, text);
        }

        let mut report = recorder.finish(&coordinator, result, &members, &survey.absent_voters());
        (report.changes, report.sites) = (changes.settings, changes.sites);
        report.files = [changes.files, files.differences].concat();
        report.error = objection.into_iter().chain(report.error).reduce(join_errors);
        report.parent = head.map(|head| head.number);
        match &report.error {
            Some(error) => {
                tracing::warn!(target: LOG_TARGET, error, dry_run = options.dry_run, "apply failed")
            }
            None if is_unchanged => report.outcome = ApplyOutcome::Unchanged,
            None if mode.dry_run => report.outcome = ApplyOutcome::Valid,
            None => {
                report.outcome = ApplyOutcome::Applied;
                report.revision = Some(revision.number);
                let text =
                    format!("{} applied {revision}: {}", self.node.name, describe(&revision));
                self.node.events.tell(EventKind::ConfigApplied, &revision, text);
                Box::pin(self.obsolete_overrides.end_obsolete_overrides()).await;
            }
        }
        Ok(report)
    }

    /// Requests the status of all members, fetches the newest revision among them, and brings the
    /// voters up to date.
    async fn survey(&self) -> Poll {
        let poll = self.poll_and_catch_up().await;
        if self.due_voters(&poll).is_none() {
            return poll;
        }
        Box::pin(self.reconcile()).await;
        self.poll_and_catch_up().await
    }

    /// Requests the status of all members, and stores any newer revision that a peer has or that
    /// the voters have decided on.
    async fn poll_and_catch_up(&self) -> Poll {
        let poll = Box::pin(self.poll()).await;
        for (member, status) in &poll.statuses {
            if let (Ok(status), false) = (status, member.is_local) {
                self.catch_up(poll.requested_at, member, status, poll.survey.listed.len()).await;
            }
        }
        self.commit_decided().await;
        poll
    }

    /// Returns a warning if no peer has confirmed that the cluster is new. Fails if the cluster
    /// may have rules that this node lacks, and the change is not forced.
    async fn check_first_apply(
        &self,
        options: ChangeOptions,
    ) -> Result<Option<String>, CommandError> {
        // A revision that the node cannot activate is corrected by an ordinary apply.
        if !self.shared.revision_ids().is_empty() {
            return Ok(None);
        }
        match self.readiness.gate.check_first_apply().await {
            FirstChange::Accepted(warning) => Ok(Some(warning)),
            FirstChange::Rejected(reason) if !options.force => Err(CommandError::Conflict(
                format!("{reason}; `--force` starts a separate history on this node"),
            )),
            FirstChange::Rejected(_) | FirstChange::Ordinary => Ok(None),
        }
    }

    /// Returns the newest known history, which the change will extend, or `None` before the first
    /// revision. Fails if its revision is not the one in `options.expect`, or if this node's
    /// revision may be outdated and the change neither is forced nor `starts_cluster`.
    fn check_parent(
        &self,
        options: ChangeOptions,
        survey: &Survey,
        starts_cluster: bool,
    ) -> Result<Option<History>, CommandError> {
        let decided = self.shared.decided_history();
        let replica = self.shared.replica.lock();
        if !replica.is_confirmed() && !options.force && !starts_cluster {
            let responding = survey.responders.values().map(|(voter, _)| &voter.name);
            if let Some(error) = report::explain_lost_votes(&survey.absent_voters(), responding) {
                return Err(CommandError::Conflict(error));
            }
            let peers = match &survey.absent_voters()[..] {
                [] => "its peers".to_owned(),
                names => humanize::list(names),
            };
            return Err(CommandError::Conflict(format!(
                "this node has not reached {peers} since it started, so it has no majority and its \
                 revision may be outdated; start the missing nodes, use another node, or use \
                 `--force` if they are gone for good"
            )));
        }
        let mut history = History::newest(replica.history(), decided.as_ref()).cloned();
        if let (Some(history), Some(committed)) = (&mut history, replica.history()) {
            history.complete(committed);
        }
        let current = history.as_ref().map_or(0, |history| history.head().number);
        match options.expect {
            Some(expected) if expected != current => Err(CommandError::Conflict(format!(
                "the current revision is {current}, not {expected}; see `tidegate config history`"
            ))),
            _ => Ok(history),
        }
    }

    /// Executes the coordinator's steps until the change has ended.
    async fn drive(
        &self,
        coordinator: &mut Coordinator,
        force: bool,
        members: &[MemberView],
        payload: &Bytes,
        recorder: &mut Recorder,
    ) -> Result<(), Failure> {
        let members: HashMap<_, _> =
            members.iter().map(|member| (member.node_id, member)).collect();
        loop {
            let (phase, request, to) = match coordinator.step() {
                Step::Send { phase, request, to } => (phase, request, to),
                Step::Decide => {
                    let (history, holders) =
                        (coordinator.proposal(), coordinator.participants().collect());
                    let proposal = Proposal { history, parent: history.parent(), holders, force };
                    let result = Box::pin(self.decide(proposal)).await;
                    recorder.end_phase(time::now(), Phase::Decide);
                    coordinator.record_decision(result);
                    continue;
                }
                Step::Done(result) => return result,
            };
            let payload = match request {
                Request::Validate(_) | Request::DryRun => payload.clone(),
                Request::Activate(_) if !coordinator.mode().force => Bytes::from_static(GUARDED),
                _ => Bytes::new(),
            };
            let mut requests = Vec::new();
            for node in to {
                let (member, request, payload) = (members[&node], &request, payload.clone());
                requests.push(async move { (node, self.send(member, request, payload).await) });
            }
            let responses = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
            let mut results = Vec::new();
            for (node, response) in responses.collect::<Vec<_>>().await {
                let result = match response {
                    Ok((Response::Done { warnings }, _)) => {
                        recorder.add_warnings(node, warnings);
                        Ok(())
                    }
                    Ok(_) => Err(Objection::Unavailable("sent an invalid response".to_owned())),
                    Err(objection) => Err(objection),
                };
                if let (Phase::Abort, Err(objection)) = (phase, &result)
                    && coordinator.nodes().get(&node) == Some(&Progress::Activated)
                {
                    let warning = format!("the rollback is not confirmed: {}", objection.message());
                    recorder.add_warnings(node, vec![warning]);
                }
                results.push((node, result));
            }
            recorder.end_phase(time::now(), phase);
            coordinator.advance(results);
        }
    }

    /// Runs a change on the whole cluster.
    ///
    /// # Errors
    /// The change was rejected before any peer saw it.
    pub(crate) async fn change_shared_config(
        self: Arc<Self>,
        change: ConfigChange,
        options: ChangeOptions,
        message: Option<String>,
    ) -> Result<ApplyReport, CommandError> {
        // This change must not restore an override that the previous change has ended.
        Box::pin(self.obsolete_overrides.end_obsolete_overrides()).await;
        let client = caller::current();
        // A separate task finishes the change even if the client disconnects.
        let task = tokio::spawn(async move {
            let result =
                caller::scope(client, Box::pin(self.change(change, options, message))).await;
            let counters = &self.shared.counters;
            match result.as_ref().map(|report| report.outcome) {
                _ if options.dry_run => {}
                Ok(ApplyOutcome::Applied) => _ = counters.committed.fetch_add(1, Relaxed),
                Ok(ApplyOutcome::Unchanged | ApplyOutcome::Valid) => {}
                Ok(ApplyOutcome::Failed) | Err(_) => _ = counters.failed.fetch_add(1, Relaxed),
            }
            result
        });
        task.await.map_err(|error| CommandError::Conflict(error.to_string()))?
    }
}

/// Parses and re-encodes a bundle, so that equal bundles have equal digests.
async fn normalize(bundle: Bytes) -> Result<Bytes, CommandError> {
    let encode = move || Bundle::parse(&bundle).and_then(|b| b.encode()).map_err(|e| e.to_string());
    run_blocking(encode).await.map(Bytes::from).map_err(CommandError::Invalid)
}

/// The error of a coordinator that cannot use its disk.
fn bad_local_disk(error: String) -> CommandError {
    CommandError::Conflict(format!(
        "this node {error}; fix its disk, or run the command on another node with `--allow-missing`"
    ))
}

fn join_errors(first: String, second: String) -> String {
    [first, second].join("; in addition, ")
}

/// Describes `revision` for its record in the history of changes.
fn describe(revision: &Revision) -> String {
    let rollback = revision.restores.map(|number| format!("rollback to {number}: "));
    let message = revision.author.as_ref().and_then(|author| author.message.as_ref());
    let message = message.map(|text| format!("\"{text}\" ")).unwrap_or_default();
    format!("{}{message}{}", rollback.unwrap_or_default(), revision.summary)
}

/// The files that a rollback keeps, or `None` if it restores all of them.
fn kept_files(options: ChangeOptions) -> Option<KeptFiles> {
    if options.restore_files {
        return None;
    }
    Some(if options.keep_files { KeptFiles::All } else { KeptFiles::Credentials })
}

/// Fails if `head` is a rollback. `--restore-files` is then usually meant to complete that rollback,
/// but its default target, the `parent`, is the revision that was rolled back.
fn reject_undoing_rollback(head: &Revision, parent: &Revision) -> Result<(), CommandError> {
    let Some(restored) = head.restores else { return Ok(()) };
    Err(CommandError::Conflict(format!(
        "`--restore-files` needs a revision number, because the current revision is a rollback; \
         `tidegate config rollback {restored} --restore-files` restores all files of revision \
         {restored}, and `tidegate config rollback {} --restore-files` undoes the rollback",
        parent.number
    )))
}

/// Whether a change that `restores` this revision only undoes the last apply. Undoing a rollback does
/// not count, because a command that is repeated by mistake would bring back the bad revision.
fn undoes_last_apply(history: Option<&History>, restores: Option<u64>) -> bool {
    let Some(history) = history else { return false };
    history.head().restores.is_none()
        && history.parent().is_some_and(|parent| restores == Some(parent.number))
}

/// The revision with `number`, or else the parent of the current revision.
fn rollback_target(
    history: Option<&History>,
    number: Option<u64>,
) -> Result<&Revision, CommandError> {
    let Some(number) = number else {
        let no_parent = || CommandError::NotFound("there is no earlier revision".to_owned());
        return history.and_then(History::parent).ok_or_else(no_parent);
    };
    find_revision(history, number)
}
