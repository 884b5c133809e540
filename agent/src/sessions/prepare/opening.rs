//! The part of a preparation that says what the program begins with.

use stratavore_adapter::mail::Message;
use stratavore_adapter::{Kind, Mode};
use stratavore_journal::Record;
use stratavore_proto::v1::MailCall;

use super::Preparation;
use crate::sessions::core::opening::Circumstances;
use crate::sessions::journal::{self, Journal};
use crate::sessions::work::planning::{ask_for_plan, describe_discarded};
use crate::sessions::{Error, images, mail, now_ms, run_blocking};

impl Preparation<'_> {
    /// Fetches the messages that the run begins with, and lets the core decide how it begins.
    pub(super) async fn open(&mut self, journal: &mut Journal, is_same_tree: bool) -> Result<(), Error> {
        let previous_epoch = journal.previous_run.as_ref().map(|run| run.epoch);
        let previous_part = self.plan.parts.iter().find(|part| Some(part.epoch) == previous_epoch);
        let (session_dir, previous_part) = (self.session_dir.clone(), previous_part.copied());
        let has_late_lines =
            move || Ok(previous_part.map_or(Ok(false), |part| journal::has_late_lines(&session_dir, part))?);
        let start = &self.plan.start;
        let circumstances = Circumstances {
            // `plan.runner` is the id followed by the epoch.
            runner: self.plan.runner.split('-').next().unwrap_or_default().into(),
            epoch: self.plan.epoch,
            mode: start.mode,
            takes_messages: start.kind.has_driver(&start.command, start.mode),
            runs_command: self.runs_command(),
            launch_message: start.message.clone(),
            prompt: start.prompt(),
            known_exits: self.plan.known_exits.clone(),
            after_lack_of_memory: self.plan.after_lack_of_memory,
            is_woken: start.is_woken,
            has_action: self.plan.work.action.is_some(),
            is_fresh: self.plan.work.is_fresh,
            can_commit_again: self.plan.work.publishing.is_some()
                && !self.plan.work.is_planning
                && (start.is_woken || (start.mode == Mode::Task && journal.turns > 0)),
            is_same_tree,
            has_late_lines: run_blocking(has_late_lines).await?,
            gaps: std::mem::take(&mut self.gaps),
            unconfirmed_hosts: std::mem::take(&mut self.unconfirmed_hosts),
            now_ms: now_ms(),
        };
        let (given, waiting) = self.fetch_messages(circumstances.mail_call(journal)).await?;
        Box::pin(self.import_pushes(journal, &given)).await?;
        let summary = journal.reader.summary();
        let opening = circumstances.open(journal, given, &waiting);
        self.plan.work.rounds_used = journal.rounds_used;
        self.plan.work.strays = journal.strays.clone();
        self.plan.work.test_history = journal.change.tests.clone();
        self.plan.work.commit_message.clone_from(&journal.commit_message);
        self.plan.work.title = journal.unpublished_title.clone().filter(|_| self.plan.work.merged.is_none());
        for record in opening.records {
            match record {
                Record::Said { text, .. } => self.show_and_record_note(text),
                record => self.records.push(record),
            }
        }
        let begins = summary.own_id.is_none() || opening.is_new_conversation;
        let start = &mut self.plan.start;
        let was_task = start.mode == Mode::Chat && self.plan.work.is_task;
        if was_task && journal.turns > 0 && opening.message.is_none() {
            self.gateway
                .status_writer
                .write_line(&format!("the last answer ended with: {}", summary.last_sentence));
            self.gateway.status_writer.write_line(&format!(
                "type a message to go on; `stratavore sessions show {} --transcript` has the conversation",
                start.name
            ));
        }
        (start.dir, start.own_id, start.model) =
            (self.session_dir.coding_agent_home(), summary.own_id, summary.model);
        start.person.clone_from(&self.plan.person);
        start.subdirectory = journal
            .newest_checkpoint
            .as_ref()
            .map(|record| record.checkpoint.line.start_in.clone())
            .unwrap_or_default();
        (start.message, start.mail, self.plan.finished_with) =
            (opening.message, opening.mail, opening.finished_with);
        if opening.is_new_conversation {
            (start.new_conversation, start.session) = (true, uuid::Uuid::new_v4().to_string());
        }
        self.brief(journal, begins);
        if let Some(note) = describe_discarded(&journal.discarded) {
            self.progress.warn(note);
        }
        if self.plan.work.is_planning {
            ask_for_plan(&mut self.plan.start, &self.plan.work, begins);
        }
        self.fetch_images(begins).await;
        self.session_dir.install_gate(&self.plan.start).await
    }

    fn runs_command(&self) -> bool {
        let plan = &self.plan;
        plan.start.kind == Kind::Command
            && plan.work.is_task
            && !plan.start.is_woken
            && plan.preview.is_none()
    }

    /// Returns the messages that the run begins with, and the ids of those that still wait.
    async fn fetch_messages(&self, call: MailCall) -> Result<(Vec<Message>, Vec<String>), Error> {
        if self.plan.start.kind == Kind::Command || !self.plan.work.may_call_model() {
            return Ok(Default::default());
        }
        mail::call(self.gateway, call).await
    }

    async fn fetch_images(&self, begins_conversation: bool) {
        let start = &self.plan.start;
        let prompt = start.prompt().filter(|_| begins_conversation);
        let queued = start.mail.queued.iter().map(|message| &message.text);
        for text in Vec::from_iter(prompt.iter().chain(&start.message).chain(queued)) {
            images::fetch_all(self.gateway, self.session_dir, text).await;
        }
    }
}
