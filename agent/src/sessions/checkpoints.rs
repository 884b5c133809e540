//! Takes, stores and restores the checkpoints of a session. A checkpoint is a snapshot of the session's work tree. Its content is
//! in packs (files of git objects), which a local repository, the *vault*, creates. The packs are uploaded through a [`Gateway`] to
//! the *store* on the nodes. A `shared` pack holds committed history, and belongs to all sessions of the project.
//!
//! Each start of a session has a *journal*, an append-only log in which a [`Mark`] records a checkpoint. The order of writes ensures
//! that nothing refers to missing data: first the packs, then the mark that names them, then the session's row in the cluster's state.
//! That is rule S6 in docs/protocol.md.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use stratavore_checkpoint::{Checkpoint, Pack, Vault};
use stratavore_journal::conversation::{self, is_of_turn};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Mark, Point, Record, Why, names, remote};
use stratavore_proto::v1::LendStream;
use stratavore_proto::v1::store_request::Verb;

use super::owner::{Access, CheckpointSource};
use super::{
    Error, Gateway, Owner, RunPlan, SessionDir, SessionRun, Sessions, blocking, journal, locked, now_ms,
    session_dir,
};

/// Only the agent's own vault exchanges packs with the store. A session that is isolated under a Unix account has a separate vault,
/// so its packs are copied between the two. `self.owner` accesses files as that account, if there is one. All these methods block.
impl SessionDir {
    fn agent_vault(&self) -> Result<Vault, Error> {
        Ok(Vault::open(&self.for_account(None).vault())?)
    }

    /// Moves new packs from the account's vault, if there is one, to the agent's vault, and returns the agent's vault.
    fn export_packs(&self, packs: &[Pack]) -> Result<Vault, Error> {
        let agent_vault = self.agent_vault()?;
        if self.owner.account().is_some() {
            let copied = packs.iter().try_for_each(|pack| {
                let from =
                    self.owner.open(&self.owner.pack_path(self.vault(), pack.clone())?, Access::Read)?;
                io::copy(&mut from.take(pack.bytes), &mut File::create(agent_vault.pack_path(pack))?)
                    .map(drop)
            });
            self.owner.remove_packs(self.vault(), packs.to_vec())?;
            copied.inspect_err(|_| {
                packs.iter().for_each(|pack| drop(fs::remove_file(agent_vault.pack_path(pack))))
            })?;
        }
        Ok(agent_vault)
    }

    /// Moves fetched packs into the account's vault.
    fn import_packs(&self, agent_vault: &Vault, packs: &[Pack]) -> Result<(), Error> {
        for pack in packs.iter().filter(|_| self.owner.account().is_some()) {
            let mut to =
                self.owner.open(&self.owner.pack_path(self.vault(), pack.clone())?, Access::Replace)?;
            io::copy(&mut File::open(agent_vault.pack_path(pack))?, &mut to)?;
            fs::remove_file(agent_vault.pack_path(pack))?;
        }
        Ok(())
    }
}

impl Sessions {
    /// Refuses a directory that contains the home directory or the host's keys, because a checkpoint of it would copy credentials.
    pub(super) fn check_tree(&self, tree: &Path) -> Result<(), Error> {
        let real = tree.canonicalize()?;
        let private_dirs = std::env::home_dir().into_iter().chain([self.registry.dir().pki()]);
        if private_dirs.filter_map(|dir| dir.canonicalize().ok()).any(|dir| dir.starts_with(&real)) {
            let why = "holds a home directory or the host's keys, so its files are not copied; give the project a directory of its own";
            return Err(Error::Failed(format!("{} {why}", tree.display())));
        }
        Ok(())
    }

    /// Takes a checkpoint and uploads its packs. Returns `None` if nothing has changed. `trees` names the session and the
    /// project under which the store keeps the packs.
    async fn store(
        &self,
        gateway: &Gateway,
        (session_dir, trees): (&SessionDir, Trees<'_>),
        checkpoint_source: CheckpointSource,
    ) -> Result<Option<Checkpoint>, Error> {
        self.check_tree(&checkpoint_source.tree)?;
        // Without the lock, sessions that start together would each upload the repository's history, which a project needs only
        // once.
        let project_lock = self.lock_of(&format!("{}{}", names::PROJECT, trees.project));
        let (_history_guard, histories) = match checkpoint_source.base {
            None => (Some(project_lock.lock().await), trees.histories(gateway).await?),
            Some(_) => (None, Vec::new()),
        };
        let (session_dir, status_writer) = (session_dir.clone(), gateway.status_writer.for_job());
        let (vault, taken) = self
            .run_tree_job(move || {
                let taken = session_dir.owner.take(checkpoint_source, histories, status_writer)?;
                Ok((session_dir.export_packs(taken.as_ref().map_or(&[], |taken| &taken.new_packs))?, taken))
            })
            .await?;
        let Some(mut taken) = taken else { return Ok(None) };
        // A tree that returns to an earlier state gives the same pack again, but the store never accepts a discarded name again. So
        // the time becomes part of the name, through the field `copy`.
        for new in taken.new_packs.iter_mut().filter(|pack| !pack.shared) {
            let copy = now_ms();
            taken.checkpoint.packs.iter_mut().filter(|pack| *pack == new).for_each(|pack| pack.copy = copy);
            new.copy = copy;
        }
        if let Err(error) = trees.send(gateway, &vault, &taken).await {
            // Nothing will ever reference the packs that were uploaded, so discard them. Their names need no project, as none is shared.
            for key in taken
                .new_packs
                .iter()
                .filter(|pack| !pack.shared)
                .map(|pack| names::pack(trees.scope, "", pack))
                .collect::<Vec<_>>()
            {
                if remote::list(gateway, &key).await.is_ok_and(|uploaded| !uploaded.is_empty()) {
                    remote::ask(gateway, &key, 0, Verb::Discard(true)).await.ok();
                }
            }
            return Err(error);
        }
        Ok(Some(taken.checkpoint))
    }

    /// *Lends* a project directory of this host: stores it for a session whose own host lacks it. Returns the checkpoint as JSON.
    pub(crate) async fn store_for_other_host(&self, source: LendStream) -> Result<Vec<u8>, Error> {
        let gateway = self.gateway(&source.session, names::number(source.epoch.unwrap_or_default()));
        let (owner, lock) =
            (Owner::of(self.account(&source.person, source.isolated).await?.as_ref()), self.lock_of("lent"));
        let session_dir =
            SessionDir { session: "lent".into(), root: self.registry.dir().sessions().join("lent"), owner };
        self.check_tree(source.directory.as_ref())?;
        let _guard = lock.lock().await;
        let checkpoint_source = CheckpointSource {
            vault: session_dir.vault(),
            tree: source.directory.into(),
            ..CheckpointSource::default()
        };
        let trees = Trees { scope: &source.session, project: &source.project };
        let stored = self.store(&gateway, (&session_dir, trees), checkpoint_source).await;
        blocking(move || {
            let removed = session_dir.owner.remove(session_dir.work());
            session_dir::remove(&session_dir.root)?;
            removed
        })
        .await?;
        Ok(serde_json::to_vec(&stored?)?)
    }

    /// Downloads the packs of a checkpoint that the vault lacks, runs `work`, and removes the downloaded packs.
    pub(super) async fn with_fetched(
        &self,
        gateway: &Gateway,
        (session_dir, plan): (&SessionDir, &RunPlan),
        checkpoint: Checkpoint,
        work: impl FnOnce(Checkpoint) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let (dir, wanted) = (session_dir.clone(), checkpoint.clone());
        let (agent_vault, packs) =
            blocking(move || Ok((dir.agent_vault()?, dir.owner.missing(dir.vault(), wanted)?))).await?;
        Trees { scope: &session_dir.session, project: &plan.project }
            .fetch(gateway, &agent_vault, &packs)
            .await?;
        let session_dir = session_dir.clone();
        self.run_tree_job(move || {
            let result = session_dir.import_packs(&agent_vault, &packs).and_then(|()| work(checkpoint));
            session_dir.owner.remove_packs(session_dir.vault(), packs).ok();
            result
        })
        .await
    }
}

impl SessionRun {
    fn trees(&self) -> Trees<'_> {
        Trees { scope: &self.session_dir.session, project: &self.plan.project }
    }

    /// Takes a checkpoint, and returns when a majority of the nodes has stored it.
    pub(super) async fn checkpoint(self: &Arc<Self>, why: Why) -> Result<(), Error> {
        let _guard = self.checkpoint_lock.lock().await;
        Box::pin(self.take_checkpoint(why)).await.map(drop)
    }

    /// Takes a checkpoint at a user's request, and updates the session's row if anything has changed.
    pub(crate) async fn store_now(self: &Arc<Self>) -> Result<(), Error> {
        // `view` is the journal's latest state.
        let length_before = locked(&self.view).length;
        // While the program runs, first copy the new lines of its transcript into the journal.
        if self.plan.ended_ms == 0 {
            self.journal(|session_run, journal| {
                journal.follow(&session_run.session_dir, &session_run.secrets)
            })
            .await?;
        }
        self.checkpoint(Why::Asked).await?;
        if locked(&self.view).length != length_before {
            self.report_summary().await;
        }
        Ok(())
    }

    /// Takes a checkpoint and records it in the journal. The caller holds `checkpoint_lock`.
    ///
    /// A checkpoint with the reason `Why::Work` is taken within a turn and is temporary: the next one replaces it. All others are
    /// permanent. The journal's `base` is the newest permanent checkpoint, and its `last` is the newest of either kind.
    async fn take_checkpoint(self: &Arc<Self>, why: Why) -> Result<Checkpoint, Error> {
        let (turn, base, last) = self
            .journal(|_, journal| Ok((journal.turns, journal.base.clone(), journal.last.clone())))
            .await?;
        let at_ms = now_ms();
        let [kept, newest] = [&base, &last].map(|mark| mark.as_ref().map(|mark| mark.checkpoint.clone()));
        let checkpoint_source = CheckpointSource {
            vault: self.session_dir.vault(),
            tree: self.tree().into(),
            agent: Some((self.plan.start.kind, self.session_dir.agent())),
            base: kept.clone(),
            last: newest.clone(),
            secrets: self.secrets.clone(),
        };
        let taken =
            self.sessions.store(&self.gateway, (&self.session_dir, self.trees()), checkpoint_source).await?;
        // Whether an unchanged tree needs no new mark, because the last one serves this purpose too.
        let is_already_recorded = |mark: &Mark| {
            why == Why::Work || (mark.why != Why::Work && mark.turn == turn && why != Why::BeforeRewind)
        };
        let needs_record = taken.is_some() || !last.as_ref().is_some_and(is_already_recorded);
        let checkpoint =
            taken.or_else(|| newest.clone()).ok_or_else(|| Error::Failed("no checkpoint was made".into()))?;
        if needs_record {
            // The first checkpoint must be permanent, because later ones build on it.
            let why = if base.is_none() && why == Why::Work { Why::Asked } else { why };
            let mark = Box::new(Mark { turn, why, at_ms, checkpoint: checkpoint.clone() });
            self.journal(|_, journal| journal.append([Record::Checkpoint(mark)])).await?;
        }
        self.upload_journal().await?;
        // The previous checkpoint is obsolete if it was temporary and differs from the new one.
        if let Some((kept, replaced)) =
            kept.zip(newest).filter(|(kept, old)| ![&kept.commit, &checkpoint.commit].contains(&&old.commit))
        {
            self.discard(&replaced, [kept, checkpoint.clone()]).await;
        }
        Ok(checkpoint)
    }

    /// Deletes the packs that only a replaced temporary checkpoint needed. Otherwise a file that changes throughout a long turn
    /// would fill the store. Errors are ignored, because a leftover pack only takes space.
    async fn discard(&self, replaced: &Checkpoint, keep: [Checkpoint; 2]) {
        for pack in &replaced.packs {
            if !pack.shared && !keep.iter().any(|kept| kept.packs.contains(pack)) {
                remote::ask(
                    &self.gateway,
                    &names::pack(&self.session_dir.session, "", pack),
                    0,
                    Verb::Discard(true),
                )
                .await
                .ok();
            }
        }
        let session_dir = self.session_dir.clone();
        self.sessions.run_tree_job(move || session_dir.owner.prune(session_dir.vault(), keep)).await.ok();
    }

    /// Uploads again the parts of the conversation and of the last checkpoint that the store lacks, for example after a restore
    /// from a backup (rule S6).
    pub(super) async fn upload_missing(self: &Arc<Self>) -> Result<(), Error> {
        let (scope, own_journal) =
            (&self.session_dir.session, Point { epoch: self.plan.epoch, offset: locked(&self.view).length });
        // How much of each journal the store has.
        let ends = conversation::ends(&self.gateway, scope).await?;
        // `parts` are the journals of earlier starts, each with the length that belongs to the conversation.
        for part in self.plan.parts.iter().chain([&own_journal]) {
            let stored_length = ends.iter().find(|end| end.epoch == part.epoch).map_or(0, |end| end.offset);
            remote::upload(
                &self.gateway,
                &names::journal(scope, part.epoch),
                &self.session_dir.journal(part.epoch),
                stored_length,
                part.offset,
            )
            .await?;
        }
        let _guard = self.checkpoint_lock.lock().await;
        let last = self.journal(|_, journal| Ok(journal.last.clone())).await?;
        let is_complete = match last {
            Some(last) => self.trees().has(&self.gateway, &last.checkpoint.packs).await?,
            None => false,
        };
        if !is_complete && self.plan.has_tree() {
            // Forget the earlier checkpoints, so that the new one does not build on missing packs.
            self.journal(|_, journal| {
                (journal.base, journal.last) = (None, None);
                Ok(())
            })
            .await?;
            Box::pin(self.take_checkpoint(Why::Asked)).await?;
        }
        Ok(())
    }

    /// Replaces the work tree with its state at the end of `turn`. The current tree is stored first.
    pub(crate) async fn rewind(self: &Arc<Self>, turn: u32) -> Result<(), Error> {
        let uses_same_tree = |other: &&Arc<Self>| {
            other.tree() == self.tree() && other.session_dir.session != self.session_dir.session
        };
        if let Some(other) = locked(&self.sessions.live).values().find(uses_same_tree) {
            return Err(Error::Failed(format!(
                "session {} works in that directory, too",
                other.plan.start.name
            )));
        }
        if locked(&self.view).busy == Some(true) {
            return Err(Error::Failed(
                "the agent is in the middle of a turn: wait for it to end, or interrupt it".into(),
            ));
        }
        let _guard = self.checkpoint_lock.lock().await;
        let wanted = self.journal(move |session_run, journal| {
            let mut found = None;
            for part in session_run
                .plan
                .parts
                .iter()
                .chain([&Point { epoch: session_run.plan.epoch, offset: journal.length }])
            {
                journal::read(&session_run.session_dir, *part, |record| {
                    if let Record::Checkpoint(mark) = record
                        && is_of_turn(&mark, turn)
                    {
                        found.get_or_insert(mark);
                    }
                    Ok(())
                })?;
            }
            Ok(found.filter(|mark| mark.turn == turn))
        });
        let wanted =
            wanted.await?.ok_or_else(|| Error::Failed(format!("there is no checkpoint of turn {turn}")))?;
        let (current, tree) =
            (Box::pin(self.take_checkpoint(Why::BeforeRewind)).await?, self.tree().to_owned());
        // Tells the user that the tree from before the rewind is kept, apart from the conversation.
        locked(&self.view).summary.apart = true;
        let session_dir = self.session_dir.clone();
        let rewind = move |to| session_dir.owner.rewind(session_dir.vault(), to, current, tree);
        self.sessions
            .with_fetched(&self.gateway, (&self.session_dir, &self.plan), wanted.checkpoint, rewind)
            .await?;
        Box::pin(self.take_checkpoint(Why::Asked)).await?;
        self.report_summary().await;
        Ok(())
    }
}
