//! Runs operator commands, and records whether they were acknowledged.

use std::fs;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use super::clients::{admin_request, admin_view, client_address};
use super::history::{Key, Register, Write};
use super::lifecycle::{backups, bursts, credentials, rollbacks, rotation};
use super::origin::HTTP_PORT;
use super::rules::{self, BACKEND_NAME, DOMAINS, FLOATING_IP};
use super::step::{Operation, Version};
use super::testbed::Testbed;
use crate::acme::TIMEOUT;
use crate::harness::try_run;

/// Short enough that some bans arrive during the handover of an upgrade.
const BAN_INTERVAL: Duration = Duration::from_millis(10);

/// An operator who is logged in to one node.
pub(super) struct Operator<'a> {
    pub(super) bed: &'a Testbed,
    pub(super) node: usize,
    pub(super) round: usize,
}

impl Operator<'_> {
    /// Returns whether the command was acknowledged.
    pub(super) fn run(&self, operation: Operation) -> bool {
        let Operator { bed, node, round } = *self;
        let is_acknowledged = bed.machines[node].host.run_inside(|| match operation {
            Operation::Apply => self.write(Register::Rules, || self.apply()),
            Operation::ToggleBans => self.toggle_bans(),
            Operation::SetWeight => self.write(Register::Weight, || {
                let weight = round as u32 + 1;
                let line = format!("backend weight --rule web {BACKEND_NAME}:{HTTP_PORT} {weight}");
                (weight, self.cli(&line))
            }),
            Operation::Purge => {
                self.write(Register::Page, || (bed.origin.http.publish(), self.cli("purge /page")))
            }
            Operation::ResetQuota => {
                let is_acknowledged = self.cli(&format!("limits reset {}", Key::Spent.name(round)));
                bed.history.lock().resets.push(is_acknowledged);
                is_acknowledged
            }
            // The other names are left to the automatic renewal.
            Operation::Renew => self.cli(&format!("certificates renew {}", DOMAINS[0])),
            Operation::Reload => self.cli("reload"),
            Operation::Upgrade => self.cli("upgrade"),
            Operation::Install(version) => self.install(version),
            Operation::Forget(peer) => self.cli(&format!("forget {}", bed.name(peer))),
            Operation::MoveIp => self.cli(&format!("ips move {FLOATING_IP} {}", bed.name(node))),
            Operation::CreateCredentials => credentials::create(self),
            Operation::RevokeCredentials => credentials::revoke(self),
            Operation::RotateKeys => rotation::rotate(self),
            Operation::Rollback => rollbacks::roll_back(self),
            Operation::RevertEdit => rollbacks::revert_edit(self),
            Operation::Backup => backups::take(self),
            Operation::Burst => bursts::send(bed),
        });
        let kind = format!("{operation:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        *bed.acknowledged.lock().entry(kind).or_default() += usize::from(is_acknowledged);
        is_acknowledged
    }

    /// Returns whether every node validates the first rules at this node's request.
    pub(super) fn dry_run(&self) -> bool {
        let line = format!("apply {} --dry-run", self.write_rules(1));
        self.bed.machines[self.node].host.run_inside(|| self.cli(&line))
    }

    fn install(&self, version: Version) -> bool {
        let machine = &self.bed.machines[self.node];
        machine.install(version);
        assert!(self.cli("upgrade"), "{:?}", self.bed.history.lock().notes.last());
        let pid = &admin_view("status").expect("the new process responds")["pid"];
        assert_eq!(fs::read_link(format!("/proc/{pid}/exe")).unwrap(), version.binary());
        true
    }

    fn apply(&self) -> (u32, bool) {
        let bed = self.bed;
        let version = bed.applies.fetch_add(1, Ordering::Relaxed) + 1;
        let line = format!("apply {}", self.write_rules(version));
        if bed.features.is_some() {
            return (version, rollbacks::publish(self, &line, version));
        }
        (version, self.cli(&(line + " --allow-missing")))
    }

    /// Writes a version of the rules, and returns the path of the file.
    fn write_rules(&self, version: u32) -> String {
        let bed = self.bed;
        let quota = rules::overridden_quota(version);
        let line = |round| format!("{} {quota}\n", Key::Overridden.name(round));
        let overrides: String = (0..=bed.round_count).map(line).collect();
        let overrides = bed.site.write(&format!("overrides-{version}"), &overrides);
        let mut text = rules::render(bed, version, &overrides);
        text.extend(bed.features.as_ref().map(|features| features.rules(version)));
        bed.site.write(&format!("rules-{version}.yaml"), &text)
    }

    fn toggle_bans(&self) -> bool {
        let (start, initial) = (self.bed.now(), self.bed.history.lock().initial);
        let mut count = 0;
        for client in 0..u128::BITS {
            let value = u32::from(initial.get(Register::Ban(client)) == Some(0));
            let request = if value == 1 { "POST /api/v1/bans" } else { "POST /api/v1/bans/lift" };
            let body = format!(r#"{{"client": "{}"}}"#, client_address(client));
            let send = || (value, matches!(admin_request(request, &body), Some((200, _))));
            count += u32::from(self.write(Register::Ban(client), send));
            thread::sleep(BAN_INTERVAL);
        }
        let (node, end) = (self.node, self.bed.now());
        self.bed.note(start, format!("n{node} $ ban/unban: {count} acknowledged until {end:.2}"));
        count > 0
    }

    /// `command` returns the value that it wrote, and whether it was acknowledged.
    pub(super) fn write(&self, register: Register, command: impl FnOnce() -> (u32, bool)) -> bool {
        let (span, (value, is_acknowledged)) = self.bed.timed(command);
        let write = Write { span, node: self.node, register, value, is_acknowledged };
        self.bed.history.lock().writes.push(write);
        is_acknowledged
    }

    pub(super) fn cli(&self, line: &str) -> bool {
        self.output(line).is_some()
    }

    /// Returns the standard output of a command that succeeds. The calling thread must be in the
    /// node's network namespace.
    pub(super) fn output(&self, line: &str) -> Option<String> {
        let mut command = self.bed.command(line);
        let (span, output) = self.bed.timed(|| try_run(&mut command, TIMEOUT));
        let code = output.as_ref().and_then(|output| output.status.code());
        let streams = output.map(|output| [output.stdout, output.stderr]).unwrap_or_default();
        let [stdout, stderr] = streams.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let text = format!("{stdout}{stderr}");
        assert_ne!(code, Some(2), "invalid command line {line:?}: {text}");
        let words: Vec<_> = text.split_whitespace().collect();
        let tail = words[words.len().saturating_sub(40)..].join(" ");
        let outcome = if code == Some(0) { "ok" } else { "failed" };
        let note = format!("n{} $ {line}: {outcome} at {:.2}: {tail}", self.node, span.end);
        self.bed.note(span.start, note);
        (code == Some(0)).then_some(stdout)
    }
}
