//! One run on a host: the real core, with a shell over simulated files and calls.

use stratavore_adapter::mail::{Handed, Message};
use stratavore_adapter::{Kind, Mode};
use stratavore_agent::sessions::core::opening::Circumstances;
use stratavore_agent::sessions::core::{
    Action, Collected, Event, History, Job, Look, Process, Run, Settings,
};
use stratavore_journal::{Begin, CheckpointReason, CheckpointRecord, MessageSource, Record, Totals};
use stratavore_proto::v1::{MailCall, SessionSummary};

use super::Mistake;
use super::program::{Files, Program, TRANSCRIPT};
use super::world::{Cluster, Machine, Part};
use crate::random::Random;

const RUNNER: &str = "runner";

/// What a run can reach.
pub(super) struct Surroundings<'a> {
    pub(super) now_ms: u64,
    pub(super) machine: &'a mut Machine,
    pub(super) cluster: &'a mut Cluster,
    pub(super) random: &'a mut Random,
    pub(super) mistake: Option<Mistake>,
}

#[derive(Debug)]
pub(super) struct HostRun {
    pub(super) epoch: u64,
    pub(super) host: usize,
    parts: Vec<Part>,
    /// A journal's length is its number of records.
    pub(super) journal: Vec<Record>,
    history: History,
    settings: Settings,
    core: Run,
    jobs: Vec<Action>,
    pub(super) program: Program,
    recorded_lines: usize,
    pub(super) tree: Files,
    pub(super) is_same_tree: bool,
    /// `Some` once it has closed, with whether everything was stored.
    pub(super) closed: Option<bool>,
}

fn fold(cluster: &Cluster, parts: &[Part], epoch: u64, journal: &[Record]) -> History {
    let mut history = History::new(Kind::Claude);
    let earlier = parts.iter().map(|part| (part.epoch, &cluster.journals[&part.epoch][..part.length]));
    for (epoch, records) in earlier.chain([(epoch, journal)]) {
        history.begin_journal(epoch);
        records.iter().cloned().for_each(|record| history.apply(record));
    }
    history
}

/// The files of a checkpoint, whose commit here is the list of their names.
pub(super) fn files_of(checkpoint: &CheckpointRecord) -> Files {
    checkpoint.checkpoint.commit.split_whitespace().map(Into::into).collect()
}

impl HostRun {
    /// Prepares a run after the resume point `parts`. `previous` is the newest earlier run on this host.
    pub(super) fn open(
        at: &mut Surroundings<'_>,
        (epoch, host): (u64, usize),
        mode: Mode,
        parts: Vec<Part>,
        previous: Option<&Self>,
    ) -> Self {
        let mut journal = vec![Record::Begin(Box::new(Begin { runner: RUNNER.into(), ..Begin::default() }))];
        at.cluster.journals.insert(epoch, journal.clone());
        let mut history = fold(at.cluster, &parts, epoch, &journal);
        if at.mistake == Some(Mistake::DeliversAgain) {
            history.messages = stratavore_agent::sessions::core::Messages::default();
        }
        let same =
            previous.filter(|run| history.previous_run.as_ref().is_some_and(|last| last.epoch == run.epoch));
        let late = same
            .and_then(|run| Some(&run.journal[parts.iter().find(|part| part.epoch == run.epoch)?.length..]));
        let circumstances = Circumstances {
            runner: RUNNER.into(),
            epoch,
            mode,
            takes_messages: true,
            known_exits: (at.mistake != Some(Mistake::RunsFinishedTask)).then(Vec::new),
            is_same_tree: same.is_some(),
            has_late_lines: late
                .is_some_and(|late| late.iter().any(|record| matches!(record, Record::Said { .. }))),
            now_ms: at.now_ms,
            ..Circumstances::default()
        };
        let (given, waiting) = at.cluster.collect(epoch, circumstances.mail_call(&history), at.mistake);
        let mut opening = circumstances.open(&mut history, given, &waiting);
        if at.mistake == Some(Mistake::TellsNoModel) {
            opening.mail.notice.clear();
        }
        journal.extend(opening.records.iter().cloned().chain([Record::Totals(Totals::default())]));
        let transcript = at.cluster.transcript(&parts);
        let settings = Settings {
            mode,
            checkpoint_ms: 3000,
            takes_messages: true,
            first_ids: opening.mail.ids.clone(),
            summary: SessionSummary { tree: "tree".into(), ..SessionSummary::default() },
            ..Settings::default()
        };
        let mut run = Self {
            tree: same.map_or_else(
                || history.newest_checkpoint.as_ref().map(files_of).unwrap_or_default(),
                |run| run.tree.clone(),
            ),
            is_same_tree: same.is_some(),
            recorded_lines: transcript.len(),
            program: Program::start(mode, &opening, transcript),
            core: Run::default(),
            jobs: Vec::new(),
            closed: None,
            epoch,
            host,
            parts,
            journal,
            history,
            settings,
        };
        run.restart_agent(at.cluster, at.now_ms);
        run
    }

    /// Forgets all that is not on disk. For a closed run, that begins another attempt to store it.
    pub(super) fn restart_agent(&mut self, cluster: &Cluster, now_ms: u64) {
        self.settings.summary.closed |= self.closed.take().is_some();
        self.history = fold(cluster, &self.parts, self.epoch, &self.journal);
        (self.core, self.jobs) = (Run::new(self.settings.clone(), now_ms), Vec::new());
        self.tell_journal(now_ms);
    }

    pub(super) fn reconnect(&mut self, now_ms: u64) {
        self.core.observe(Event::Reconnected, now_ms);
    }

    fn tell_journal(&mut self, now_ms: u64) {
        self.core.observe(Event::Journal(self.history.facts(self.journal.len() as u64).into()), now_ms);
    }

    fn write(&mut self, at: &Surroundings<'_>, records: Vec<Record>) -> Result<(), String> {
        if at.machine.is_disk_full && !records.is_empty() {
            return Err("the disk is full".into());
        }
        records.iter().cloned().for_each(|record| self.history.apply(record));
        self.journal.extend(records);
        self.tell_journal(at.now_ms);
        Ok(())
    }

    /// Lets the program and some of the running jobs go on.
    pub(super) fn advance(&mut self, at: &mut Surroundings<'_>) {
        self.program.advance(&mut self.tree, at.machine.is_disk_full, at.random);
        self.jobs.extend(self.core.next_actions(at.now_ms));
        for action in std::mem::take(&mut self.jobs) {
            let is_local = matches!(action, Action::Look | Action::Write(_) | Action::Close { .. });
            let is_due = (is_local || at.machine.is_connected)
                && at.random.chance(600)
                && (!matches!(action, Action::AwaitMail)
                    || at.cluster.mailbox.complete().any(|message| !message.is_taken));
            match action.job() {
                _ if !is_due => self.jobs.push(action),
                None => self.closed = Some(matches!(action, Action::Close { is_stored: true })),
                Some(job) => self.perform(at, job, action),
            }
        }
    }

    fn perform(&mut self, at: &mut Surroundings<'_>, job: Job, action: Action) {
        let outcome = match action {
            Action::Look => self.look(at),
            Action::Write(entry) => self.write(at, self.history.records_for(entry)),
            Action::Upload => {
                drop(self.upload(at));
                Ok(())
            }
            Action::Checkpoint { reason: Some(reason), .. } => {
                self.checkpoint(at, reason);
                Ok(())
            }
            Action::Report => {
                self.report(at);
                Ok(())
            }
            // The node has carried out the call, and its answer is lost.
            Action::Mail { call, ticket } if at.random.chance(100) => {
                at.cluster.collect(self.epoch, call.clone(), None);
                return self.jobs.push(Action::Mail { call, ticket });
            }
            Action::Mail { call, ticket } => self.collect(at, call, ticket),
            _ => Ok(()),
        };
        self.core.observe(Event::Done(job, outcome), at.now_ms);
    }

    fn look(&mut self, at: &Surroundings<'_>) -> Result<(), String> {
        let mut outcome =
            self.write(at, self.history.messages.records_of(&self.program.typed, MessageSource::Typed));
        while outcome.is_ok()
            && let Some(line) = self.program.transcript.get(self.recorded_lines).cloned()
        {
            if at.machine.is_disk_full {
                outcome = Err("the disk is full".into());
            } else {
                self.journal.extend(self.history.add_line(TRANSCRIPT, 0, line));
                self.recorded_lines += 1;
                self.tell_journal(at.now_ms);
            }
        }
        let process = match &self.program.exit {
            None if self.program.is_stopping => Process::Changing,
            None => Process::Running,
            exit => Process::Ended(exit.clone()),
        };
        let asking = outcome.is_ok().then(|| self.program.asking.clone());
        self.core.observe(
            Event::Looked(Box::new(Look { process, state: self.program.state(), asking, ..Look::default() })),
            at.now_ms,
        );
        outcome
    }

    /// A store that is too full for journals may take a part of one.
    fn upload(&mut self, at: &mut Surroundings<'_>) -> Result<(), String> {
        let stored = at.cluster.journals.entry(self.epoch).or_default();
        let room = if at.cluster.refuses_journals { at.random.index(2) } else { usize::MAX };
        stored.extend(self.journal[stored.len()..].iter().take(room).cloned());
        let outcome =
            if stored.len() == self.journal.len() { Ok(()) } else { Err("the store is full".to_owned()) };
        self.core.observe(Event::Uploaded(outcome.clone().map(|()| self.journal.len() as u64)), at.now_ms);
        outcome
    }

    pub(super) fn checkpoint(&mut self, at: &mut Surroundings<'_>, why: CheckpointReason) {
        let mut record = CheckpointRecord {
            turn: self.history.turns,
            why,
            at_ms: at.now_ms,
            checkpoint: Default::default(),
        };
        record.checkpoint.commit = Vec::from_iter(self.tree.iter().cloned()).join(" ");
        let is_unchanged =
            self.history.newest_checkpoint.as_ref().is_some_and(|newest| files_of(newest) == self.tree);
        let outcome = if at.cluster.refuses_packs && !is_unchanged {
            Err("the store is full".into())
        } else if is_unchanged && why == CheckpointReason::Work {
            self.upload(at)
        } else {
            self.write(at, vec![Record::Checkpoint(record.into())]).and_then(|()| self.upload(at))
        };
        self.core.observe(Event::Checkpointed(outcome), at.now_ms);
    }

    pub(super) fn report(&mut self, at: &mut Surroundings<'_>) {
        self.core
            .take_report(at.now_ms)
            .into_iter()
            .for_each(|summary| at.cluster.record_summary(self.epoch, summary));
    }

    fn collect(&mut self, at: &mut Surroundings<'_>, call: MailCall, ticket: u32) -> Result<(), String> {
        let is_last = call.is_last;
        let (given, waiting): (Vec<Message>, _) = at.cluster.collect(self.epoch, call.clone(), at.mistake);
        let left = stratavore_agent::sessions::core::left_waiting(&call, &given, waiting);
        let mut messages = at.cluster.mailbox.messages.iter();
        let has_interrupt = messages.any(|it| left.contains(&it.id) && it.parts[0].text.ends_with('!'));
        let has_more = !left.is_empty();
        let was_given = !given.is_empty();
        let (records, messages) = self.history.messages.accept(given);
        self.write(at, records)?;
        let was_handed = !messages.is_empty() || (is_last && !was_given);
        if was_handed {
            self.program.handed = Some(Handed { ticket, messages, has_more });
        }
        self.core.observe(Event::Collected(Collected { was_given, was_handed, has_interrupt }), at.now_ms);
        Ok(())
    }
}
