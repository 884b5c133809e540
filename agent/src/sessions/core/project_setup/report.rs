//! Writes a setup task's log, and the progress from which its report is made.

use std::collections::BTreeSet;

use stratavore_journal::setup::SetupProgress;
use stratavore_proto::PRIVATE_ADDRESS_REASON;
use stratavore_settings::project::NAME;

use super::{Lab, Refusal, Setup, Situation, Tried, proof};

const NAMES_SHOWN: usize = 20;
/// Leaves room for the last warnings within the report's limit.
const NOTES_BYTES_MAX: usize = 22 << 10;

impl<L: Lab> Setup<L> {
    pub(super) fn refusals(&self) -> Vec<Refusal> {
        self.lab.refusals().into_iter().filter(|refusal| !refusal.is_allowed_now).collect()
    }

    /// What a person should know about the outcome.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut all = Vec::new();
        for Refusal { target, reason, .. } in self.refusals() {
            if reason == PRIVATE_ADDRESS_REASON {
                all.push(format!("warning: {target} has a private address, so add it to `agent.egress_private` on each host"));
            }
        }
        if let Some(Tried { draft, proof, .. }) = &self.best {
            if self.original.draft.preview.is_some() && draft.preview.is_none() {
                all.push("warning: the repair has removed the `preview` section".into());
            }
            all.extend(proof.warnings());
            all.extend(self.situation.proposal.gaps(draft));
        }
        all
    }

    /// Tells the reviewer of a pull request where the file is from, and what merging it changes.
    pub(super) fn describe_outcome(&self) -> String {
        let Situation { proposal, existing, is_committed, .. } = &self.situation;
        let Tried { draft, proof, is_by_agent } = self.outcome();
        let sources = if proposal.ci_files.is_empty() { "manifests" } else { "CI and manifests" };
        let repair = if *is_by_agent { ", and a coding agent has repaired it" } else { "" };
        let mut parts = vec![format!(
            "`{NAME}` tells Stratavore how to set up a fresh checkout, and which checks judge a task. It was derived from the \
             repository's {sources}{repair}."
        )];
        if *is_committed {
            let changes = proposal.update(existing).map(|update| update.changes).unwrap_or_default();
            parts.push("Until this is merged, tasks use the old file.".into());
            parts.push(String::from_iter(changes.iter().map(|change| format!("- {change}\n"))));
        } else {
            parts.push(
                "Tasks use the setup that is stored with the project, whether you merge this or not. Merge it to keep and edit \
                 the setup in the repository."
                    .into(),
            );
        }
        if draft.preview.is_some() {
            let verb = if proof.preview_failure.is_some() { "does not work yet" } else { "works" };
            parts.push(format!("Its preview {verb}."));
        }
        parts.retain(|part| !part.is_empty());
        Vec::from_iter(parts.iter().map(|part| part.trim_end())).join("\n\n")
    }

    pub(super) fn publish(&mut self) {
        let Situation { proposal, existing, is_committed, .. } = &self.situation;
        let Tried { draft, proof, is_by_agent } = self.outcome();
        let mut files = draft.new_files.clone();
        // A stored setup has to be complete, and `init` has added this one to the uploaded files.
        if let Some(name) = draft.workspace.ca_file.as_ref().filter(|name| name.starts_with(".stratavore")) {
            files.extend(self.lab.read(name).map(|content| (name.clone(), content)));
        }
        let refused = self.refusals().into_iter().filter(|refusal| refusal.reason != PRIVATE_ADDRESS_REASON);
        let progress = SetupProgress {
            text: draft.text.clone(),
            files,
            failure: proof.failure.clone(),
            output: if proof.failure.is_some() { proof::last_lines(&proof.output) } else { String::new() },
            failed_tests: proof
                .failed_tests
                .iter()
                .take(NAMES_SHOWN)
                .map(|name| format!("{name:.300}"))
                .collect(),
            is_by_agent: *is_by_agent,
            has_tests: !draft.checks.commands.is_empty() && !proposal.finds_no_tests(draft),
            notes: [self.notes.clone(), self.warnings()].concat(),
            open_gates: draft.checks.open_suites().map(|entry| entry.suite.clone()).collect(),
            changes_file: draft.text != *existing,
            had_committed_file: *is_committed,
            refused: refused.map(|refusal| refusal.target).take(NAMES_SHOWN).collect(),
        };
        self.lab.publish(&progress);
    }

    /// Tells the log and the report. The oldest notes make room.
    pub(super) fn say(&mut self, text: &str) {
        self.lab.say(text);
        let text = format!("{text:.6000}");
        // Several lines are shown as a block.
        let is_block = text.contains('\n');
        self.notes.push(if is_block {
            format!("\n  {}\n", text.trim_end().replace('\n', "\n  "))
        } else {
            text
        });
        while self.notes.iter().map(String::len).sum::<usize>() > NOTES_BYTES_MAX {
            self.notes.remove(0);
        }
    }

    pub(super) fn say_list(&mut self, heading: &str, items: &[String]) {
        if !items.is_empty() {
            self.say(heading);
            self.say(&format!("{}\n", items.join("\n")));
        }
    }

    pub(super) fn say_failing(&mut self, tests: &BTreeSet<String>) {
        let more = (tests.len() > NAMES_SHOWN).then(|| format!("and {} more", tests.len() - NAMES_SHOWN));
        let names =
            Vec::from_iter(tests.iter().take(NAMES_SHOWN).map(|name| format!("{name:.300}")).chain(more));
        self.say_list("these tests already fail on the unchanged code:", &names);
    }

    pub(super) fn say_output(&mut self, output: &str) {
        let lines = String::from_iter(proof::last_lines(output).lines().map(|line| format!("| {line}\n")));
        if !lines.is_empty() {
            self.say(&lines);
        }
    }
}
