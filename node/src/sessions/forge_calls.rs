//! Answers what the host of a publishing session asks about its forge.

use std::sync::Arc;
use std::time::Duration;

use stratavore_contributions::materials::{self, Sink};
use stratavore_contributions::{Contribution, Setting};
use stratavore_forge::{Account, Error};
use stratavore_journal::publishing::{Author, CommitRules};
use stratavore_model::State;
use stratavore_proto::frame;
use stratavore_proto::v1::{ForgePiece, HostAnswer};
use stratavore_raft::ReadError;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Sessions;
use super::calls::SessionRun;
use super::merged::merged_pull;
use crate::error::ApiError;

const PIECE_BYTES: usize = frame::FRAME_BYTES_MAX / 2;
const PIECE_TIMEOUT: Duration = Duration::from_mins(1);
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// Each holds one file in memory.
static COLLECTIONS: Semaphore = Semaphore::const_new(3);

struct HostStream<'a>(&'a mut quinn::SendStream);

impl HostStream<'_> {
    async fn send(&mut self, piece: ForgePiece) -> Result<(), Error> {
        let answer = Box::new(HostAnswer { forge_piece: Some(piece), ..HostAnswer::default() });
        let sent = timeout(PIECE_TIMEOUT, frame::write(self.0, &*answer)).await;
        sent.ok()
            .and_then(Result::ok)
            .ok_or_else(|| Error::Unavailable("the host has stopped reading".into()))
    }
}

impl Sink for HostStream<'_> {
    async fn file(&mut self, name: String, content: Vec<u8>) -> Result<(), Error> {
        // An empty file has one piece too.
        for from in (0..content.len().max(1)).step_by(PIECE_BYTES) {
            let data = content[from..content.len().min(from + PIECE_BYTES)].to_vec().into();
            self.send(ForgePiece { file: name.clone(), data, omission: None }).await?;
        }
        Ok(())
    }

    async fn omission(&mut self, text: String) -> Result<(), Error> {
        self.send(ForgePiece { omission: Some(text), ..ForgePiece::default() }).await
    }
}

fn unavailable(error: Error) -> ApiError {
    ReadError::Unavailable(error.to_string()).into()
}

impl Sessions {
    fn contribution_of(&self, run: SessionRun) -> Result<(Setting, Box<Contribution>), ApiError> {
        let (session, _) = self.committing_run(run)?;
        let read = |state: &State| {
            Some((
                crate::forges::setting(state, &session.project)?,
                Contribution::of_row(state.contribution_of(&session)?).ok()?.into(),
            ))
        };
        self.raft.read(read).ok_or_else(|| ApiError::Denied("the session's work is not published".into()))
    }

    /// As JSON.
    pub(super) async fn commit_rules(&self, run: SessionRun) -> Result<Vec<u8>, ApiError> {
        // The leader may just have refused a rewrite, or given a live session its pull request.
        self.raft.linearize().await?;
        let (session, _) = self.committing_run(run)?;
        let mut rules = match session.spec.publishing() {
            Some(_) => self.rules_of_contribution(run).await?,
            None => CommitRules::default(),
        };
        rules.merged = self.raft.read(|state| merged_pull(state, &session));
        serde_json::to_vec(&rules).map_err(|error| ApiError::Internal(error.to_string()))
    }

    async fn rules_of_contribution(&self, run: SessionRun) -> Result<CommitRules, ApiError> {
        let (setting, contribution) = self.contribution_of(run)?;
        let mut rules = contribution.commit_rules(&setting);
        let account =
            timeout(ACCOUNT_TIMEOUT, async { self.forges.client(&setting.forge)?.account().await }).await;
        rules.author =
            account.ok().and_then(Result::ok).map(|Account { name, email }| Author { name, email });
        Ok(rules)
    }

    pub(super) async fn send_forge_files(
        &self,
        run: SessionRun,
        stream: &mut quinn::SendStream,
    ) -> Result<(), ApiError> {
        self.raft.linearize().await?;
        let (session, _) = self.current_run(run)?;
        if !session.spec.is_guarded() {
            return Err(ApiError::Denied("only a guarded session reads text from a forge".into()));
        }
        let threads = crate::forges::threads_of(&session.spec);
        let (setting, mut contribution) = if session.spec.publishing().is_some() {
            self.contribution_of(run)?
        } else {
            match self.raft.read(|state| crate::forges::setting(state, &session.project)) {
                Some(setting) if !threads.is_empty() => (setting, Box::default()),
                _ => return Ok(()),
            }
        };
        contribution.refer_to(threads);
        let _place = COLLECTIONS.acquire().await;
        let rows =
            self.raft.read(|state| Vec::from_iter(state.contributions_of(&setting.forge.project).cloned()));
        let all = Vec::from_iter(rows.iter().flat_map(Contribution::of_row).map(Arc::new));
        let client = self.forges.client(&setting.forge).map_err(unavailable)?;
        Box::pin(materials::collect(&*client, &setting, &contribution, &all, &mut HostStream(stream)))
            .await
            .map_err(unavailable)
    }
}
