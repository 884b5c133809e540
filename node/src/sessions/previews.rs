//! Chooses and copies the files of a preview, and removes the previews that are no longer needed.

use std::collections::BTreeSet;

use stratavore_checkpoint::PreviewSettings;
use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{CheckpointReason, CheckpointRecord, Pinned, Point, Record, Terms, names};
use stratavore_model::command::{DeleteSession, Kill, Selector};
use stratavore_model::session::preview::{PreviewSpec, Status};
use stratavore_model::session::{JournalPosition, Origin};
use stratavore_model::{Actor, Command, Rejected, RunnerId, SessionRecord, State};

use super::Sessions;
use crate::error::ApiError;

/// A checkpoint, with the terms that the session had when it was taken.
#[derive(Debug, Clone)]
struct Version {
    record: Box<CheckpointRecord>,
    terms: Box<Terms>,
}

/// The parts of a source's journals that a preview needs.
#[derive(Debug, Default)]
struct SourceJournal {
    first: Option<Version>,
    /// The wanted checkpoint. If none is wanted, the newest that was not taken during a turn.
    result: Option<Version>,
    terms: Box<Terms>,
    pinned: Option<Box<Pinned>>,
    added_settings: Option<PreviewSettings>,
    /// The commit with which published work was last compared.
    assessed_base: Option<String>,
}

impl SourceJournal {
    fn apply(&mut self, record: Record, wanted: Option<&str>) {
        match record {
            Record::Terms(terms) => self.terms = terms,
            Record::Pinned(pinned) => self.pinned = Some(pinned),
            Record::Preview(settings) => self.added_settings = Some(*settings),
            Record::Assessment(assessment) => self.assessed_base = assessment.base,
            Record::Checkpoint(record) => {
                let is_result = wanted.map_or(record.why != CheckpointReason::Work, |commit| {
                    commit == record.checkpoint.commit
                });
                let version = Version { record, terms: self.terms.clone() };
                // A task with several predecessors has a second start, after their merge.
                if self.first.is_none() || version.record.why == CheckpointReason::Start {
                    self.first = Some(version.clone());
                }
                if is_result {
                    self.result = Some(version);
                }
            }
            _ => {}
        }
    }
}

fn missing_files() -> Rejected {
    Rejected::bad_argument(
        "session",
        "the session's files are not stored yet",
        "open the preview when the session has finished its turn",
    )
}

impl Sessions {
    async fn read_source(&self, origin: &Origin, wanted: Option<&str>) -> Result<SourceJournal, ApiError> {
        let end = Point { epoch: origin.end.epoch, offset: origin.end.offset };
        let mut records = Records::until(self, &origin.scope, Some(end)).await?;
        let mut journal = SourceJournal::default();
        while let Some(record) = records.next(self).await? {
            journal.apply(record, wanted);
        }
        Ok(journal)
    }

    /// Decides which files and secrets a new preview of `source` gets.
    pub(crate) async fn plan_preview(
        &self,
        source: &SessionRecord,
        is_base: bool,
    ) -> Result<(PreviewSpec, Origin), ApiError> {
        let settled = self.raft.read(|state| source.settled_checkpoint(state));
        let scope = source.id.to_string();
        let Point { epoch, offset } =
            conversation::journal_ends(self, &scope).await?.pop().ok_or_else(missing_files)?;
        let origin = Origin { scope, end: JournalPosition { epoch, offset }, turn: None };
        let SourceJournal { first, result, terms, assessed_base, .. } =
            self.read_source(&origin, settled).await?;
        let result = result.ok_or_else(missing_files)?;
        if !is_base && settled.is_none() && result.record.why == CheckpointReason::Start {
            return Err(missing_files().into());
        }
        if let Some(worktree) = result.record.checkpoint.worktree().filter(|_| !is_base) {
            let message = format!(
                "the session's work is in the linked worktree {worktree}, which a preview does not run"
            );
            return Err(Rejected::bad_argument(
                "session",
                message,
                "ask the agent to move its work to the main working tree",
            )
            .into());
        }
        let moved_base = result.record.checkpoint.moved_base().map(String::from);
        let base_commit =
            moved_base.or(assessed_base).or_else(|| result.terms.settings_commit.clone()).filter(|_| is_base);
        let version = first.filter(|_| is_base && base_commit.is_none()).unwrap_or(result);
        // A fork of a guarded session has read its terms from files that a stranger may have shaped.
        let is_trusted = !source.spec.is_guarded() || terms.settings_commit.is_some();
        let spec = PreviewSpec {
            source: source.id,
            turn: source.summary.checkpoint_turn,
            source_base: source.base().map(String::from),
            is_base,
            checkpoint: version.record.checkpoint.commit,
            base_commit,
            person: self.raft.read(|state| source.person(state).to_string()),
            secrets: terms
                .preview
                .filter(|_| is_trusted)
                .map(|settings| settings.secrets)
                .unwrap_or_default(),
        };
        Ok((spec, origin))
    }

    /// Like [`Self::copy_origin`], but copies one checkpoint and no conversation.
    pub(super) async fn copy_for_preview(
        &self,
        origin: &Origin,
        preview: &PreviewSpec,
        session: &SessionRecord,
    ) -> Result<(), ApiError> {
        let source = self.read_source(origin, Some(&preview.checkpoint)).await?;
        let Version { record, terms } = source.result.ok_or_else(missing_files)?;
        let scope = session.id.to_string();
        self.copy_packs(&record.checkpoint, &origin.scope, &scope, &mut BTreeSet::new()).await?;
        // The checkpoint may lack a commit that the source fetched later.
        let terms = Terms {
            settings_commit: terms.settings_commit,
            source: terms.source,
            preview: source
                .terms
                .preview
                .or_else(|| source.added_settings.filter(|_| !session.spec.is_guarded())),
            ..Terms::default()
        };
        let mut buffer = Vec::new();
        Record::Begin(Box::default()).write(&mut buffer);
        source.pinned.into_iter().for_each(|pinned| Record::Pinned(pinned).write(&mut buffer));
        Record::Terms(terms.into()).write(&mut buffer);
        Record::Checkpoint(Box::new(CheckpointRecord { turn: 0, why: CheckpointReason::Start, ..*record }))
            .write(&mut buffer);
        Record::End { cut: false, by_itself: false }.write(&mut buffer);
        self.append_all(&names::journal(&scope, 0), 0, buffer.into()).await.map(drop)
    }

    /// A preview has nothing to save, so it gets no grace period.
    pub(crate) async fn kill_preview(&self, runner: RunnerId) -> Result<(), ApiError> {
        let selector = Selector::Runners(vec![runner.to_string()]);
        self.propose(Actor::System, Command::Kill(Kill { selector, force: true })).await
    }

    pub(super) async fn clean_up_previews(&self) {
        if let Some(runner) =
            self.raft.read(|state| stratavore_scheduler::preview_to_stop(state, state.now()))
            && let Err(error) = self.kill_preview(runner).await
        {
            tracing::debug!(%runner, %error, "an unused preview could not be stopped; retrying");
        }
        let survey = |state: &State| {
            let is_closed =
                |row: &SessionRecord| row.owning_runner(state).is_none() && !row.is_being_stored(state);
            Vec::from_iter(state.previews().map(|row| (row.id, row.preview_status(state), is_closed(row))))
        };
        for (session, status, is_closed) in self.raft.read(survey) {
            let result = match status {
                Status::Unwanted(runner) => self.kill_preview(runner).await,
                Status::Over if is_closed => {
                    self.propose(Actor::System, Command::DeleteSession(DeleteSession { session })).await
                }
                _ => continue,
            };
            if let Err(error) = result {
                tracing::debug!(%session, %error, "the cleanup of a preview failed; retrying");
            }
        }
    }
}
