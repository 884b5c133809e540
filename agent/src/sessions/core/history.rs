//! What a session's journals say, folded from their records.

use stratavore_adapter::answer::{APPROVAL_MARK, Answer, Answers, REVIEW_MARK, ROUND_MARK};
use stratavore_adapter::{Kind, Reader, TranscriptEntry};
use stratavore_checkpoint::{Checkpoint, TestChanges};
use stratavore_journal::assessment::{Assessment, Opinion};
use stratavore_journal::change::Event;
use stratavore_journal::setup::SetupProgress;
use stratavore_journal::{
    CheckpointReason, CheckpointRecord, Ending, Handover, MessageRecord, MessageSource, Pinned, Record, Stop,
    Strays, Terms, Totals, Verdict,
};
use stratavore_proto::v1::{SessionSummary, SetupOrigin, TaskReport};

use super::chain::Chain;
use super::interruption::{Interruption, InterruptionLog};
use super::{ChangeLog, Messages, repetition};

#[derive(Debug, Clone)]
pub struct History {
    /// Parses transcript lines, and keeps a summary of the conversation.
    pub reader: Reader,
    /// The number of turns that have ended, in all runs.
    pub turns: u32,
    /// The number of turns that ended in earlier runs.
    pub turns_before: u32,
    pub answers: Answers,
    /// The plan that a person has approved last.
    pub approved_plan: Option<String>,
    /// The files that the session has begun with.
    pub first_checkpoint: Option<Checkpoint>,
    pub test_changes: TestChanges,
    pub strays: Strays,
    /// As in [`Record::Discarded`], until the model works again.
    pub discarded: Vec<String>,
    /// The newest, which may be of other files than the newest checkpoint has.
    pub assessment: Option<Assessment>,
    /// The newest that a reviewer has given.
    pub opinion: Option<Opinion>,
    /// Whether the transcript has its findings.
    pub is_opinion_sent: bool,
    /// How many messages with findings the transcript has.
    pub reviews_sent: u32,
    /// Of the last report, like the message for a commit that is still due.
    pub report_id: Option<String>,
    pub commit_message: Option<String>,
    /// The newest title, unless the work has been published since.
    pub unpublished_title: Option<String>,
    pub newest_checkpoint: Option<CheckpointRecord>,
    /// The newest checkpoint that the next one does not replace. Only those taken automatically within a turn are replaced.
    pub permanent_checkpoint: Option<CheckpointRecord>,
    /// The temporary checkpoints since then.
    pub chain: Chain,
    /// See [`Record::SavedSteps`].
    pub saved_steps: Option<u64>,
    /// The most recent earlier run that was prepared completely.
    pub previous_run: Option<PreviousRun>,
    pub messages: Messages,
    /// Set from the session's first run in a sandbox on.
    pub pinned: Option<Pinned>,
    pub terms: Option<Terms>,
    /// Only of a setup task.
    pub setup: Option<SetupProgress>,
    pub handover: Option<Handover>,
    /// The newest checkpoint has the files of only one of several predecessors.
    pub is_merge_due: bool,
    /// Of the newest runner, like `rounds_used`.
    pub verdict: Verdict,
    /// How many messages about failed checks the transcript has.
    pub rounds_used: u32,
    /// The tests of `verdict` are recorded.
    pub has_test_list: bool,
    pub change: ChangeLog,
    pub(super) interruptions: InterruptionLog,
    /// The run whose journal is being read.
    run: PreviousRun,
    is_run_prepared: bool,
    /// As in the summary.
    steps: u64,
    /// The newest loss that can affect the change, unless a user has resumed the session since.
    lost_work: Option<String>,
}

/// How a run ended, as far as its journal says.
#[derive(Debug, Clone, Default)]
pub struct PreviousRun {
    pub epoch: u64,
    pub runner: String,
    /// `None` if the journal has no end.
    pub stopped_within_turn: Option<bool>,
    pub exited_by_itself: bool,
    /// `None` also if the journal's end does not name it.
    pub ending: Option<Ending>,
    /// `None` likewise.
    pub stop: Option<Stop>,
    pub(super) interruption: Option<Interruption>,
    pub are_files_stored: bool,
    /// False if the journal is of a format without records of messages.
    pub records_messages: bool,
}

/// What [`super::Run`] has written to the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// The turns of these messages have ended.
    Handled(Vec<String>),
    End {
        handled: Vec<String>,
        cut: bool,
        by_itself: bool,
        ending: Ending,
    },
    /// Whether the newest checkpoint has the files of a run that has ended.
    FilesStored(bool),
}

/// What [`super::Run`] needs to know of a journal that has `length` bytes on disk.
#[derive(Debug, Clone, Default)]
pub struct JournalFacts {
    pub length: u64,
    /// The fields of the summary that follow from the journal.
    pub summary: SessionSummary,
    pub(super) verdict: Verdict,
    pub(super) task: TaskReport,
    /// The answer to the last message.
    pub(super) answer: Answer,
    /// What its answer would propose as a plan.
    pub(super) plan_steps: Option<Result<Vec<String>, String>>,
    /// What a task shows as `missing`. Unlike a chat, it has no user whose own edits could be lost.
    pub(super) missing_in_task: String,
    /// See [`ChangeLog::earlier_failure`].
    pub(super) earlier_failure: Option<String>,
    pub(super) checkpointed_turn: u32,
    /// How many tool calls that can change files have finished, and how many of them the newest checkpoint has.
    pub(super) finished_steps: u64,
    pub(super) saved_steps: u64,
    /// See [`Checkpoint::outdated`].
    pub(super) has_outdated_files: bool,
    pub(super) has_running_call: bool,
    pub(super) in_turn: bool,
    pub(super) has_ended_turn: bool,
    pub(super) has_end: bool,
    pub(super) are_files_stored: bool,
    /// The ids of the messages that are not delivered.
    pub(super) pending: Vec<String>,
    pub(super) recent: Vec<String>,
    pub(super) recent_count: usize,
}

impl History {
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        Self {
            reader: Reader::new(kind),
            turns: 0,
            turns_before: 0,
            answers: Answers::default(),
            approved_plan: None,
            first_checkpoint: None,
            test_changes: TestChanges::default(),
            strays: Strays::default(),
            discarded: Vec::new(),
            assessment: None,
            opinion: None,
            is_opinion_sent: false,
            reviews_sent: 0,
            report_id: None,
            commit_message: None,
            unpublished_title: None,
            newest_checkpoint: None,
            permanent_checkpoint: None,
            chain: Chain::default(),
            saved_steps: None,
            previous_run: None,
            messages: Messages::default(),
            pinned: None,
            terms: None,
            setup: None,
            handover: None,
            is_merge_due: false,
            verdict: Verdict::default(),
            rounds_used: 0,
            has_test_list: false,
            change: ChangeLog::default(),
            interruptions: InterruptionLog::default(),
            run: PreviousRun::default(),
            is_run_prepared: false,
            steps: 0,
            lost_work: None,
        }
    }

    /// Says that the following records are those of the journal of `epoch`.
    pub fn begin_journal(&mut self, epoch: u64) {
        if self.is_run_prepared && self.run.stopped_within_turn.is_none() {
            self.note_interruption();
        }
        let ended = std::mem::replace(&mut self.run, PreviousRun { epoch, ..PreviousRun::default() });
        if std::mem::take(&mut self.is_run_prepared) {
            self.previous_run = Some(ended);
        }
        // A run starts from the newest checkpoint, so it must not replace that one.
        (self.permanent_checkpoint, self.turns_before) = (self.newest_checkpoint.clone(), self.turns);
        self.chain.end();
    }

    pub fn apply(&mut self, record: Record) {
        self.change.see(&record);
        self.follow_runs(&record);
        match record {
            Record::Begin(begin) => {
                self.messages
                    .begin_run(self.previous_run.as_ref().is_some_and(|run| run.runner != begin.runner));
                if self.previous_run.as_ref().is_none_or(|run| run.runner != begin.runner) {
                    (self.verdict, self.rounds_used) = Default::default();
                }
                self.lost_work.take_if(|_| self.messages.missing.is_empty());
                self.run.runner = begin.runner;
            }
            Record::Line { file, text, .. } => drop(self.read_line(&file, &text)),
            Record::Call { id, description } => self.reader.announce_call(&id, &description),
            Record::Turn(turns) => self.turns = turns,
            Record::SavedSteps(count) => self.saved_steps = Some(count),
            Record::Checkpoint(checkpoint) => {
                self.saved_steps = None;
                self.chain
                    .add(&checkpoint, self.permanent_checkpoint.as_ref().map(|record| &record.checkpoint));
                if checkpoint.why != CheckpointReason::Work {
                    self.first_checkpoint.get_or_insert_with(|| checkpoint.checkpoint.clone());
                    self.permanent_checkpoint = Some((*checkpoint).clone());
                }
                (self.newest_checkpoint, self.is_merge_due) = (Some(*checkpoint), false);
            }
            Record::Handover(handover) => {
                (self.is_merge_due, self.handover) = (handover.needs_merge(), Some(*handover))
            }
            // A run writes its first totals at the end of its preparation. Journal 0 is what the session was created with.
            Record::Totals(_) => self.is_run_prepared = self.run.epoch > 0,
            Record::Message(message) => self.add_message(message),
            Record::Delivered(id) => self.messages.mark_delivered(id),
            Record::Stop(stop) => self.run.stop = Some(*stop),
            Record::Ending(ending) => self.run.ending = Some(ending),
            Record::End { cut, by_itself } => {
                (self.run.stopped_within_turn, self.run.exited_by_itself) = (Some(cut), by_itself);
                self.note_interruption();
            }
            Record::FilesStored(are_stored) => self.run.are_files_stored = are_stored,
            Record::Opened(_) => {
                self.run.records_messages = true;
                self.reader.forget_background();
                self.messages.unrecorded.clear();
            }
            Record::Pinned(pinned) => self.pinned = Some(*pinned),
            Record::Terms(terms) => self.terms = Some(*terms),
            Record::Verdict(verdict) => {
                self.rounds_used = if *verdict == Verdict::default() { 0 } else { self.rounds_used };
                verdict.strays.iter().for_each(|strays| self.strays.clone_from(strays));
                self.verdict = *verdict;
                self.has_test_list = false;
            }
            Record::Setup(progress) => {
                self.setup = Some(*progress);
                self.change.see_automation(&self.test_changes.automation_ids);
            }
            Record::Discarded(edits) => self.discarded = edits,
            Record::Tests(_) => self.has_test_list = true,
            Record::Report(report) => {
                let title = report.statement.title.or_else(|| self.unpublished_title.take());
                self.unpublished_title = title.filter(|_| report.contribution.is_empty());
                self.report_id = Some(report.id);
                self.commit_message = report.statement.commit_message;
            }
            Record::Assessment(assessment) => self.set_assessment(*assessment),
            Record::TestChanges(changes) => {
                self.change.see_automation(&changes.automation_ids);
                self.test_changes = *changes;
            }
            Record::Change(event) => match *event {
                Event::Lost(what) => self.lost_work = Some(what),
                Event::Merged(_) => self.unpublished_title = None,
                _ => {}
            },
            Record::Said { .. }
            | Record::Traffic(_)
            | Record::Preview(_)
            | Record::Definition(_)
            | Record::LastReports(_) => {}
        }
    }

    fn follow_runs(&mut self, record: &Record) {
        match record {
            Record::Begin(begin) => self.answers.begin_run(&begin.runner, begin.chat),
            Record::Change(event) if let Event::Run(run) = &**event => self.answers.set_task(run.is_task),
            Record::End { by_itself: true, .. } => self.answers.end_run(),
            _ => {}
        }
    }

    fn set_assessment(&mut self, assessment: Assessment) {
        let is_new =
            |opinion: &&Opinion| opinion.problem.is_none() && Some(*opinion) != self.opinion.as_ref();
        if let Some(opinion) = assessment.opinion.as_ref().filter(is_new) {
            self.opinion = Some(opinion.clone());
            self.is_opinion_sent = false;
        }
        self.assessment = Some(assessment);
    }

    /// Call it when the journal of the current run has no more lines.
    fn note_interruption(&mut self) {
        self.run.interruption = Interruption::of(&self.run, &self.reader);
        if let Some(interruption) = &self.run.interruption {
            self.interruptions.add(interruption);
        }
    }

    fn add_message(&mut self, message: MessageRecord) {
        if message.id.starts_with(super::messages::FILE_LOSS_PREFIX) {
            self.change.see_loss_of_files();
            // Even if no call is known to be lost, the last ones may not have reached the journal.
            if self.reader.summary().own_id.is_some() && !self.is_last_turn_stored() {
                self.lost_work = Some(message.about.clone());
            }
        }
        if repetition::is_notice(&message) && !message.about.is_empty() {
            self.interruptions.add_remark(message.about.clone());
        }
        if message.text.starts_with(APPROVAL_MARK) {
            self.approved_plan =
                self.answers.newest().text().map(String::from).or_else(|| self.approved_plan.take());
        }
        self.messages.add(message);
    }

    /// How many messages, tool calls and results the conversation has.
    #[must_use]
    pub const fn steps(&self) -> u64 {
        self.steps
    }

    /// The run whose journal is being read.
    pub(super) const fn current_run(&self) -> &PreviousRun {
        &self.run
    }

    /// Whether the newest checkpoint was taken after all of the model's work.
    pub(super) fn is_last_turn_stored(&self) -> bool {
        self.turns > 0
            && !self.reader.summary().in_turn
            && self.messages.pending().all(|record| record.source != MessageSource::Continue)
            && self
                .permanent_checkpoint
                .as_ref()
                .is_some_and(|record| record.why != CheckpointReason::Work && record.turn >= self.turns)
    }

    fn read_line(&mut self, file: &str, text: &str) -> Vec<TranscriptEntry> {
        let entries = self.reader.read(file, text.as_bytes());
        self.steps += entries.iter().filter(|entry| entry.role != "note").count() as u64;
        entries.iter().for_each(|entry| self.answers.see(&entry.role, &entry.text));
        if entries.iter().any(|entry| ["agent", "tool"].contains(&entry.role.as_str())) {
            self.change.see_model();
            self.discarded.clear();
        }
        for entry in entries.iter().filter(|entry| entry.role == "person") {
            self.messages.see(&entry.text);
            if entry.text.lines().any(|line| line.starts_with(REVIEW_MARK)) {
                self.reviews_sent += 1;
                self.is_opinion_sent = true;
            }
            self.rounds_used += u32::from(entry.text.lines().any(|line| line.starts_with(ROUND_MARK)));
        }
        entries
    }

    /// Applies a new line of a transcript, which ends at the offset `end` of `file`, and returns its records.
    pub fn add_line(&mut self, file: &str, end: u64, text: String) -> Vec<Record> {
        let said = self
            .read_line(file, &text)
            .into_iter()
            .map(|TranscriptEntry { role, text }| Record::Said { role, text });
        let mut records: Vec<_> =
            [Record::Line { file: file.into(), end, text }].into_iter().chain(said).collect();
        let turns = self.reader.summary().turns;
        if turns > self.turns {
            self.turns = turns;
            records.push(Record::Turn(turns));
        }
        records
    }

    /// The records that are still missing for `entry`.
    #[must_use]
    pub fn records_for(&self, entry: Entry) -> Vec<Record> {
        match entry {
            Entry::Handled(ids) => self.messages.settle(&ids),
            Entry::End { .. } if self.run.stopped_within_turn.is_some() => Vec::new(),
            Entry::End { handled, cut, by_itself, ending } => {
                [self.messages.settle(&handled), vec![Record::Ending(ending), Record::End { cut, by_itself }]]
                    .concat()
            }
            Entry::FilesStored(are_stored) => Vec::from_iter(
                (self.run.ending.is_some() && self.run.are_files_stored != are_stored)
                    .then_some(Record::FilesStored(are_stored)),
            ),
        }
    }

    /// The summary of the conversation so far, with `at_ms` left at 0.
    #[must_use]
    pub fn totals(&self) -> Totals {
        let summary = self.reader.summary();
        Totals {
            at_ms: 0,
            own_id: summary.own_id.unwrap_or_default(),
            title: summary.title,
            turns: self.turns,
            last_sentence: summary.last_sentence,
            input_tokens: summary.input_tokens,
            output_tokens: summary.output_tokens,
            cache_tokens: summary.cache_tokens,
            files_changed: self
                .newest_checkpoint
                .as_ref()
                .map_or(0, |record| record.checkpoint.files_changed),
        }
    }

    /// Call it only while all records that were applied are on disk.
    #[must_use]
    pub fn facts(&self, length: u64) -> JournalFacts {
        let (totals, conversation, last) =
            (self.totals(), self.reader.summary(), self.newest_checkpoint.as_ref());
        let summary = SessionSummary {
            own_id: totals.own_id,
            title: totals.title,
            model: conversation.model.unwrap_or_default(),
            turns: totals.turns,
            steps: self.steps,
            last_sentence: totals.last_sentence,
            input_tokens: totals.input_tokens,
            output_tokens: totals.output_tokens,
            cache_tokens: totals.cache_tokens,
            files_changed: totals.files_changed,
            checkpoint: last.map(|record| record.checkpoint.commit.clone()).unwrap_or_default(),
            checkpoint_turn: last.map_or(0, |record| record.turn),
            checkpoint_bytes: last
                .map_or(0, |record| record.checkpoint.packs.iter().map(|pack| pack.bytes).sum()),
            checkpoint_at_ms: last.map_or(0, |record| record.at_ms),
            left_out: last.map(|record| record.checkpoint.left_out.clone()).unwrap_or_default(),
            missing: self.messages.missing.clone(),
            setup_origin: self.terms.as_ref().and_then(setup_origin),
            change: self.change_summary().map(|summary| summary.into_proto().into()),
            ..SessionSummary::default()
        };
        let pending = self.messages.pending().filter(|record| record.source != MessageSource::Hint);
        JournalFacts {
            length,
            summary,
            verdict: super::task_report::verdict_with_evidence(self),
            task: super::task_report::of_history(self),
            answer: self.answers.newest().clone(),
            plan_steps: self.answers.newest().text().map(super::plan_steps::of_plan),
            earlier_failure: self.change.earlier_failure().cloned(),
            missing_in_task: self.lost_work.as_ref().unwrap_or(&self.messages.missing_for_good).clone(),
            finished_steps: self.reader.steps().count(),
            saved_steps: self.saved_steps.unwrap_or(0),
            has_outdated_files: last.is_some_and(|record| record.checkpoint.outdated > 0),
            has_running_call: self.reader.steps().running().next().is_some(),
            checkpointed_turn: self.permanent_checkpoint.as_ref().map_or(0, |record| record.turn),
            in_turn: conversation.in_turn,
            has_ended_turn: self.turns > self.turns_before,
            has_end: self.run.stopped_within_turn.is_some(),
            are_files_stored: self.run.are_files_stored,
            pending: pending.map(|record| record.id.clone()).collect(),
            recent: self.messages.recent.iter().cloned().collect(),
            recent_count: self.messages.recent_count,
        }
    }
}

fn setup_origin(terms: &Terms) -> Option<Box<SetupOrigin>> {
    const OUTDATED_MAX: usize = 10;
    let source = terms.source.clone()?;
    Some(Box::new(SetupOrigin {
        kind: source.origin.as_str().into(),
        sources: source.digest,
        outdated: terms.outdated.iter().take(OUTDATED_MAX).cloned().collect(),
        branch: source.branch,
        commit: source.commit,
        has_uncommitted_sources: source.has_uncommitted_sources,
    }))
}
