//! Decides how a run begins: whether the program starts at all, what it is sent first, and what the person and the model are told
//! about anything that did not come along (rules S11 and S12 in docs/internals/protocol.md).

use std::time::{Duration, UNIX_EPOCH};

use stratavore_adapter::Mode;
use stratavore_adapter::mail::{MailStart, Message, NOTICE_MARK, is_slash_command};
use stratavore_journal::change::Event;
use stratavore_journal::{CheckpointReason, MessageRecord, MessageSource, Record};
use stratavore_proto::v1::MailCall;
use stratavore_proto::v1::mail_call::Take;

use super::lost_steps::{LostSteps, general_advice};
use super::messages::FILE_LOSS_PREFIX;
use super::verdict::CHECKS_FAILED;
use super::{History, PreviousRun, fresh, repetition};

const MOVED_TEXT: &str = "Continue. The session was moved to another machine.";
const INTERRUPTED_TEXT: &str = "Continue. The session was interrupted and has been started again.";
const LACK_OF_MEMORY_TEXT: &str = " It was stopped because its machine ran short of memory.";
const UNANSWERED_TEXT: &str = "You were waiting for an answer when the session was stopped. If the conversation says that the user \
    rejected or interrupted that request, the stop wrote that: nobody refused it. Ask again if you still need it.";
const BACKGROUND_TEXT: &str = "The commands that you ran in the background were stopped with the session. Run again what you still need.";
const RETRY_TEXT: &str = "Continue the task. It has failed, and has been started again with the files as you left them. End with your \
    whole report on the task.";

/// What the host has found while it prepared the run.
#[derive(Debug, Clone, Default)]
pub struct Circumstances {
    /// The runner's id.
    pub runner: String,
    pub epoch: u64,
    pub mode: Mode,
    /// Whether the program has a driver, which fetches messages itself.
    pub takes_messages: bool,
    /// The program is a task's plain command, and not a coding agent.
    pub runs_command: bool,
    /// The message of `launch` or `resume -m`.
    pub launch_message: Option<String>,
    pub prompt: Option<String>,
    /// The runner's earlier epochs that the cluster knows to have exited by themselves. `None` if the node does not say.
    pub known_exits: Option<Vec<u64>>,
    pub after_lack_of_memory: bool,
    /// The cluster has started the runner, which never begins a conversation again.
    pub is_woken: bool,
    /// The runner is only to check or update the files, so it does not take up an earlier runner's turn.
    pub has_action: bool,
    /// The runner is to begin a fresh conversation with its launch message.
    pub is_fresh: bool,
    /// The run ends with a commit, which can be repeated without the program's work.
    pub can_commit_again: bool,
    /// The tree is the one that the previous run left on this host.
    pub is_same_tree: bool,
    /// That run has written more to its journal than the conversation continues with.
    pub has_late_lines: bool,
    /// The transcript lines that follow a gap.
    pub gaps: Vec<String>,
    /// The hosts that might have had a run that a recovery has lost, and that have not sent what they have.
    pub unconfirmed_hosts: Vec<String>,
    pub now_ms: u64,
}

#[derive(Debug, Clone, Default)]
pub struct Opening {
    /// For the journal. The person is shown the notes among them.
    pub records: Vec<Record>,
    pub message: Option<String>,
    pub mail: MailStart,
    /// A finished task is restarted, and gets its prompt again.
    pub is_new_conversation: bool,
    /// The program has done its work in an earlier run. This one only exits with the same code.
    pub finished_with: Option<i32>,
}

/// Something that did not come along.
struct Loss {
    id: String,
    /// For the person and the model.
    about: String,
    /// For the model.
    advice: String,
    /// It is known that work is missing, so the model is told even if nobody has a message for it.
    is_certain: bool,
    /// The change may lack work for which the conversation or the user gives it credit.
    affects_change: bool,
}

fn note(text: String) -> Record {
    Record::Said { role: "note".into(), text }
}

impl Circumstances {
    fn previous_run<'a>(&self, history: &'a History) -> Option<&'a PreviousRun> {
        history.previous_run.as_ref().filter(|run| run.runner == self.runner)
    }

    /// The launch's message, unless the transcript has it.
    fn unsent_launch_message(&self, history: &History) -> Option<Message> {
        // If the run has not recorded its messages, a conversation shows that it has sent this one.
        let was_sent_unrecorded = self.previous_run(history).is_some_and(|run| !run.records_messages)
            && history.reader.summary().own_id.is_some();
        let text = self
            .launch_message
            .clone()
            .filter(|_| !was_sent_unrecorded && !history.messages.is_delivered(&self.runner))?;
        Some(Message { id: self.runner.clone(), text, ..Message::default() })
    }

    /// The exit code, if the program has ended by itself and the cluster starts it again only because it never heard of that.
    fn finished_with(&self, history: &History) -> Option<i32> {
        let run = self.previous_run(history).filter(|run| run.exited_by_itself)?;
        let code = run.ending.and_then(|ending| ending.code).unwrap_or(0);
        let lacks_commit = self.can_commit_again
            && [0, CHECKS_FAILED.into()].contains(&code)
            && self.loss_of_files(history).is_some();
        // A model can make up for lost files.
        let can_redo = history.reader.summary().own_id.is_some()
            && self.loss_of_files(history).is_some_and(|loss| loss.is_certain);
        // The checks may have run on newer files than this host has.
        let must_check = self.mode == Mode::Task
            && code == 0
            && !history.verdict.results.is_empty()
            && history.reader.summary().own_id.is_some()
            && self.loss_of_files(history).is_some();
        (!self.is_wanted_restart(history) && !can_redo && !lacks_commit && !must_check).then_some(code)
    }

    fn is_wanted_restart(&self, history: &History) -> bool {
        self.previous_run(history).is_some_and(|run| {
            run.exited_by_itself && self.known_exits.as_ref().is_none_or(|exits| exits.contains(&run.epoch))
        })
    }

    fn loss_of_files(&self, history: &History) -> Option<Loss> {
        let run = history.previous_run.as_ref().filter(|_| !self.is_same_tree)?;
        let id = format!("{FILE_LOSS_PREFIX}{}", self.epoch);
        let has_model = history.reader.summary().own_id.is_some();
        let steps = LostSteps::of(history).filter(|_| has_model);
        let affects_change = match &steps {
            Some(steps) => steps.has_loss(),
            None if has_model => !history.is_last_turn_stored(),
            None => run.exited_by_itself,
        };
        let Some(newest) = &history.newest_checkpoint else {
            let about = "no checkpoint was stored: what the session has done to files is missing here".into();
            return Some(Loss { id, about, advice: general_advice(), is_certain: true, affects_change });
        };
        let has_lost_steps = steps.as_ref().is_some_and(LostSteps::has_loss);
        let is_certain = !run.are_files_stored
            && (has_lost_steps || newest.why == CheckpointReason::Work || newest.turn < history.turns);
        let is_possible =
            run.stopped_within_turn.is_none() || (run.ending.is_some() && !run.are_files_stored);
        let when = humantime::format_rfc3339_seconds(
            UNIX_EPOCH + Duration::from_millis(newest.at_ms.min(self.now_ms)),
        );
        let any = if is_certain && (has_lost_steps || steps.is_none()) { "" } else { "any " };
        let calls = steps.as_ref().map(LostSteps::describe).unwrap_or_default();
        // The host may have had turns of which the store knows nothing, so "1 of 1" would promise too much.
        let place = match history.turns {
            turns if newest.turn < turns => format!(", after {} of {turns} turns", newest.turn),
            turns if history.reader.summary().in_turn => format!(", before the end of turn {}", turns + 1),
            0 => String::new(),
            turns => format!(", after turn {turns}, the last one that was stored"),
        };
        let cause = if run.stopped_within_turn.is_none() {
            "stopped responding"
        } else {
            "did not store the final state"
        };
        let about = format!(
            "the previous host {cause}, so the session continued with the files of {when}{place}; {any}later changes are missing{calls}"
        );
        (is_certain || is_possible).then_some(Loss {
            id,
            about,
            advice: steps.as_ref().map_or_else(general_advice, LostSteps::advice),
            is_certain,
            affects_change,
        })
    }

    fn losses(&self, history: &History) -> Vec<Loss> {
        let late = (self.is_same_tree && self.has_late_lines).then(|| Loss {
            id: format!("late-{}", self.epoch),
            about:
                "the end of the previous run is not part of the conversation, but the files have its changes"
                    .into(),
            advice: "Check the files before you repeat anything.".into(),
            is_certain: false,
            affects_change: false,
        });
        let gap = self.gaps.last().map(|line| Loss {
            id: format!("gap-{line}"),
            about: "a part of the conversation was never written down, probably because the disk was full; what came before and after it is there".into(),
            advice: "The files can have changes that you do not remember.".into(),
            is_certain: false, affects_change: false,
        });
        let restored = (!self.unconfirmed_hosts.is_empty()).then(|| Loss {
            id: format!("restored-{}", self.epoch),
            about: format!(
                "the cluster was restored from a backup, and {} {} did not answer: any work that the session did there after the backup might be missing",
                if self.unconfirmed_hosts.len() == 1 { "host" } else { "hosts" },
                self.unconfirmed_hosts.join(", ")
            ),
            advice: "The user might refer to turns that you do not have.".into(),
            is_certain: false, affects_change: true,
        });
        // The row shows the last of them, which must not make the calls that it names look like all.
        let mut files = self.loss_of_files(history);
        if let Some(files) = files.as_mut().filter(|_| restored.is_some()) {
            files
                .about
                .insert_str(0, "tool calls since the restored backup are unknown, and may run twice; ");
        }
        let losses = [restored, files, late, gap].into_iter().flatten();
        losses.filter(|loss| !history.messages.is_known(&loss.id)).collect()
    }

    /// What person and model are told about the tool calls that the end of the previous run has stopped.
    fn interruption(&self, history: &History) -> Vec<Record> {
        let Some(run) = &history.previous_run else { return Vec::new() };
        // A host agent that has restarted opens the same run again.
        let is_told = history.current_run().records_messages;
        let Some(interruption) = run.interruption.as_ref().filter(|_| !is_told) else { return Vec::new() };
        let mut records = Vec::from_iter(interruption.remarks().into_iter().map(note));
        // After a host's death, the notice of the loss lists the calls without a result.
        let is_in_loss =
            run.stopped_within_turn.is_none() && !self.is_same_tree && LostSteps::of(history).is_some();
        if let Some(text) = interruption.notice().filter(|_| !is_in_loss) {
            records.push(self.own_message(
                "interrupted",
                MessageSource::Hint,
                format!("{NOTICE_MARK}{text}"),
            ));
        }
        records
    }

    /// The call with which the run fetches the messages that it begins with.
    #[must_use]
    pub fn mail_call(&self, history: &History) -> MailCall {
        let take = match self.mode {
            _ if self.finished_with(history).is_some() => Take::Nothing,
            Mode::Chat if self.takes_messages && self.unsent_launch_message(history).is_none() => {
                Take::Answers
            }
            Mode::Chat if self.takes_messages => Take::Next,
            _ => Take::All,
        };
        let delivered = history.messages.recent.iter().cloned().collect();
        MailCall { delivered, take: take.into(), releases: true, ..MailCall::default() }
    }

    /// `given` and `waiting` are the answer to [`Self::mail_call`]. `history` takes in the records.
    #[must_use]
    pub fn open(&self, history: &mut History, given: Vec<Message>, waiting: &[String]) -> Opening {
        let mut opening = Opening { finished_with: self.finished_with(history), ..Opening::default() };
        let has_model = history.reader.summary().own_id.is_some();
        let (launch_message, losses) = (self.unsent_launch_message(history), self.losses(history));
        // Once the transcript has that message, a later run of the same runner continues the fresh conversation.
        let is_fresh = self.is_fresh && has_model && launch_message.is_some();
        // Only a chat can wait for a person's next message.
        let must_redo = self.mode != Mode::Chat && losses.iter().any(|loss| loss.is_certain);
        let awaits_background = self.awaits_background(history);
        let coming: Vec<_> =
            given.iter().chain(&launch_message).map(|message| &message.id).chain(waiting).collect();
        let repeated = repetition::records(self, history, &coming);
        let interruption = self.interruption(history);
        opening.write(history, [Record::Opened(true)].into_iter().chain(interruption));
        if self.launch_message.is_some()
            && launch_message.is_none()
            && !history.messages.is_delivered(&self.runner)
        {
            opening.write(history, [Record::Delivered(self.runner.clone())]);
        }
        // One interruption counts once, however much it has lost.
        let counted = losses.iter().rposition(|loss| loss.affects_change);
        for (index, Loss { id, about, advice, .. }) in losses.into_iter().enumerate() {
            opening.write(history, (counted == Some(index)).then(|| Event::Lost(about.clone()).into()));
            let text = format!("{NOTICE_MARK}Note that {about}. {advice}");
            let notice = MessageRecord {
                id: id.clone(),
                text,
                source: MessageSource::Loss,
                about: about.clone(),
                sender: None,
            };
            opening.write(history, [note(about), Record::Message(notice)]);
            opening.write(history, (!has_model).then_some(Record::Delivered(id)));
        }
        // The tree now equals the newest checkpoint, and a later loss must not name the same steps again.
        let steps = Record::SavedSteps(history.reader.steps().count());
        opening.write(history, (!self.is_same_tree).then_some(steps));
        if let Some(code) = opening.finished_with {
            let text =
                format!("the program has already ended with exit code {code}, so it is not started again");
            opening.write(history, [note(text)]);
            return opening;
        }
        if has_model {
            self.add_own_messages(
                &mut opening,
                history,
                must_redo || awaits_background || self.has_unfinished_turn(history),
            );
            let hint = awaits_background.then(|| {
                self.own_message("background", MessageSource::Hint, format!("{NOTICE_MARK}{BACKGROUND_TEXT}"))
            });
            let retry = self.retry(history);
            opening.write(history, hint.into_iter().chain(retry));
        }
        opening.write(history, repeated);
        if is_fresh {
            self.introduce_fresh(&mut opening, history);
        }
        // The person says what comes next.
        if launch_message.is_some() || (self.has_action && self.previous_run(history).is_none()) {
            opening.drop_pending(history, MessageSource::Continue);
        }
        // A stored runner can have the launch's message only in its spec.
        let unqueued = launch_message.filter(|message| !waiting.contains(&message.id));
        let (records, sent) = history.messages.accept(given.into_iter().chain(unqueued).collect());
        opening.write(history, records);
        opening.is_new_conversation = is_fresh || (has_model && self.starts_over(history));
        if self.is_wanted_restart(history) && history.verdict != Default::default() {
            opening.write(history, [Record::Verdict(Box::default())]);
        }
        self.compose(&mut opening, history, sent);
        opening
    }

    fn starts_over(&self, history: &History) -> bool {
        self.mode == Mode::Task
            && history.messages.pending().all(|record| record.source != MessageSource::Continue)
            && !self.is_woken
            && self.is_wanted_restart(history)
    }

    /// The other hints are about the earlier conversation.
    fn introduce_fresh(&self, opening: &mut Opening, history: &mut History) {
        let text = fresh::notice(history, self.prompt.as_deref());
        opening.drop_pending(history, MessageSource::Hint);
        opening.write(
            history,
            [note(fresh::NOTE.into()), self.own_message(fresh::ID_PREFIX, MessageSource::Hint, text)],
        );
    }

    fn own_message(&self, name: &str, source: MessageSource, text: String) -> Record {
        Record::Message(MessageRecord {
            id: format!("{name}-{}", self.epoch),
            text,
            source,
            about: String::new(),
            sender: None,
        })
    }

    /// Whether a task's last turn has ended before its work was done. A shutdown can end the turn after the host agent is gone,
    /// and a task can be stopped while it waits to retry a failed turn.
    fn has_unfinished_turn(&self, history: &History) -> bool {
        // After its own exit, any other task continues through `retry`.
        let is_due = self.previous_run(history).is_some_and(|run| !run.exited_by_itself || self.is_woken);
        self.mode == Mode::Task
            && is_due
            && (history.reader.task_facts().is_turn_unfinished || history.reader.summary().in_turn)
    }

    /// Whether a task was stopped between two turns, while it waited for commands in the background.
    fn awaits_background(&self, history: &History) -> bool {
        self.mode == Mode::Task
            && history.previous_run.as_ref().is_some_and(|run| !run.exited_by_itself)
            && !history.reader.task_facts().background.is_empty()
    }

    /// A failed task goes on in its conversation. In a new one, the model would repeat its work on files that have it already.
    fn retry(&self, history: &History) -> Option<Record> {
        let code = self.previous_run(history)?.ending?.code?;
        let is_due = self.mode == Mode::Task
            && code != 0
            && !self.is_woken
            && self.is_wanted_restart(history)
            && history.messages.pending().all(|record| record.source != MessageSource::Continue);
        is_due.then(|| self.own_message("retry", MessageSource::Continue, RETRY_TEXT.into()))
    }

    /// Records the request to continue an interrupted turn, and what else the model should know about the interruption.
    fn add_own_messages(&self, opening: &mut Opening, history: &mut History, must_redo: bool) {
        let Some(run) = history.previous_run.clone() else { return };
        let was_cut =
            must_redo || run.stopped_within_turn.unwrap_or_else(|| history.reader.summary().in_turn);
        let left_out = history.newest_checkpoint.as_ref().map(|newest| newest.checkpoint.left_out.join(", "));
        let left_out = left_out.filter(|names| !self.is_same_tree && !names.is_empty());
        let continues = [
            if self.is_same_tree { INTERRUPTED_TEXT } else { MOVED_TEXT },
            if self.after_lack_of_memory { LACK_OF_MEMORY_TEXT } else { "" },
        ];
        // A start on the old host can have failed before its request was sent, and that request says nothing of a move.
        let is_outdated = |record: &MessageRecord| {
            record.source == MessageSource::Continue && !record.text.starts_with(MOVED_TEXT)
        };
        let must_reword = !self.is_same_tree && history.messages.pending().any(is_outdated);
        if must_reword {
            opening.drop_pending(history, MessageSource::Continue);
        }
        let was_asking = run.ending.is_some_and(|ending| ending.was_asking);
        for (name, source, text) in [
            (
                "unanswered",
                MessageSource::Hint,
                was_asking.then(|| format!("{NOTICE_MARK}{UNANSWERED_TEXT}")),
            ),
            (
                "left-out",
                MessageSource::Hint,
                left_out.map(|names| {
                    format!("{NOTICE_MARK}These files were not copied to this machine: {names}.")
                }),
            ),
            ("continue", MessageSource::Continue, (was_cut || must_reword).then(|| continues.concat())),
        ] {
            let is_said = |text: &String| {
                history.messages.pending().any(|record| {
                    record.text == *text || (record.source == source && source == MessageSource::Continue)
                })
            };
            let record = text.filter(|text| !is_said(text)).map(|text| self.own_message(name, source, text));
            opening.write(history, record);
        }
    }

    fn compose(&self, opening: &mut Opening, history: &mut History, sent: Vec<Message>) {
        let of = |history: &History, sources: &[MessageSource]| -> Vec<Message> {
            let pending = history.messages.pending().filter(|record| sources.contains(&record.source));
            pending
                .map(|record| Message {
                    interrupts: false,
                    is_push: false,
                    id: record.id.clone(),
                    text: record.text.clone(),
                    sender: record.sender.clone(),
                })
                .collect()
        };
        let join = |messages: &[Message]| {
            messages.iter().map(|message| message.text.as_str()).collect::<Vec<_>>().join("\n\n")
        };
        let (notices, mut first) = (
            of(history, &[MessageSource::Loss, MessageSource::Hint]),
            of(history, &[MessageSource::Continue]),
        );
        let typed = of(history, &[MessageSource::Typed]);
        opening.mail.is_on = self.takes_messages;
        if self.takes_messages && (self.mode == Mode::Chat || (first.is_empty() && sent.is_empty())) {
            opening.mail.queued = typed;
        } else {
            first.extend(typed);
        }
        first.extend(sent);
        if self.takes_messages {
            let begins = history.reader.summary().own_id.is_none() || opening.is_new_conversation;
            let later = first.split_off(joinable_count(self.prompt.as_deref().filter(|_| begins), &first));
            opening.mail.queued.splice(..0, later);
        }
        // A driver can put a notice before a later message. Elsewhere it would take a turn of its own.
        if self.takes_messages {
            opening.mail.notice = join(&notices);
            opening.mail.is_notice_urgent = history.messages.pending().any(repetition::is_notice);
        } else if !first.is_empty() {
            first.splice(0..0, notices);
        } else {
            opening.drop_pending(history, MessageSource::Hint);
        }
        opening.message = (!first.is_empty()).then(|| join(&first));
        opening.mail.ids = first.into_iter().map(|message| message.id).collect();
    }
}

/// How many of the messages can share a turn with each other, and with the prompt. A slash command needs a turn of its own.
fn joinable_count(prompt: Option<&str>, messages: &[Message]) -> usize {
    let plain = messages.iter().take_while(|message| !is_slash_command(&message.text)).count();
    match prompt {
        Some(prompt) if is_slash_command(prompt) => 0,
        Some(_) => plain,
        None => plain.max(1).min(messages.len()),
    }
}

impl Opening {
    fn write(&mut self, history: &mut History, records: impl IntoIterator<Item = Record>) {
        for record in records {
            history.apply(record.clone());
            self.records.push(record);
        }
    }

    fn drop_pending(&mut self, history: &mut History, source: MessageSource) {
        let pending = history.messages.pending().filter(|record| record.source == source);
        let records: Vec<_> = pending.map(|record| Record::Delivered(record.id.clone())).collect();
        self.write(history, records);
    }
}
