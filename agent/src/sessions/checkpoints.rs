//! Checkpoints of a session run. S6: first the packs are stored, then the record that names them, then the row.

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

use super::owner::{Access, Subject};
use super::{
    Error, Gateway, Owner, Plan, SessionDir, SessionRun, Sessions, blocking, journal, locked, now_ms,
    session_dir,
};

/// Packs move between the store and the agent's own vault. An account has a separate vault. All these methods block.
impl SessionDir {
    fn transit(&self) -> Result<Vault, Error> {
        Ok(Vault::open(&self.under(None).vault())?)
    }

    /// Moves new packs out of the account's vault.
    fn export(&self, packs: &[Pack]) -> Result<Vault, Error> {
        let transit = self.transit()?;
        if self.owner.account().is_some() {
            let copied = packs.iter().try_for_each(|pack| {
                let from =
                    self.owner.open(&self.owner.pack_path(self.vault(), pack.clone())?, Access::Read)?;
                io::copy(&mut from.take(pack.bytes), &mut File::create(transit.pack_path(pack))?).map(drop)
            });
            self.owner.remove_packs(self.vault(), packs.to_vec())?;
            copied.inspect_err(|_| {
                packs.iter().for_each(|pack| drop(fs::remove_file(transit.pack_path(pack))))
            })?;
        }
        Ok(transit)
    }

    /// Moves fetched packs into the account's vault.
    fn import(&self, transit: &Vault, packs: &[Pack]) -> Result<(), Error> {
        for pack in packs.iter().filter(|_| self.owner.account().is_some()) {
            let mut to =
                self.owner.open(&self.owner.pack_path(self.vault(), pack.clone())?, Access::Replace)?;
            io::copy(&mut File::open(transit.pack_path(pack))?, &mut to)?;
            fs::remove_file(transit.pack_path(pack))?;
        }
        Ok(())
    }
}

impl Sessions {
    /// Refuses a directory whose copy would take the host's keys and logins along.
    pub(super) fn check_tree(&self, tree: &Path) -> Result<(), Error> {
        let real = tree.canonicalize()?;
        let private = std::env::home_dir().into_iter().chain([self.registry.dir().pki()]);
        if private.filter_map(|dir| dir.canonicalize().ok()).any(|dir| dir.starts_with(&real)) {
            let why = "holds a home directory or the host's keys, so its files are not copied; give the project a directory of its own";
            return Err(Error::Failed(format!("{} {why}", tree.display())));
        }
        Ok(())
    }

    /// None if nothing has changed.
    async fn store(
        &self,
        gateway: &Gateway,
        (session_dir, trees): (&SessionDir, Trees<'_>),
        subject: Subject,
    ) -> Result<Option<Checkpoint>, Error> {
        self.check_tree(&subject.tree)?;
        // Without the lock, sessions that start together would each store the history.
        let project = self.lock_of(&format!("{}{}", names::PROJECT, trees.project));
        let (_first, histories) = match subject.base {
            None => (Some(project.lock().await), trees.histories(gateway).await?),
            Some(_) => (None, Vec::new()),
        };
        let (session_dir, status_writer) = (session_dir.clone(), gateway.status_writer.for_job());
        let (vault, taken) = self
            .heavy(move || {
                let taken = session_dir.owner.take(subject, histories, status_writer)?;
                Ok((session_dir.export(taken.as_ref().map_or(&[], |taken| &taken.new_packs))?, taken))
            })
            .await?;
        let Some(mut taken) = taken else { return Ok(None) };
        // A tree that returns to an earlier state gives the same pack again, and a name that was discarded stays deleted.
        for new in taken.new_packs.iter_mut().filter(|pack| !pack.shared) {
            let copy = now_ms();
            taken.checkpoint.packs.iter_mut().filter(|pack| *pack == new).for_each(|pack| pack.copy = copy);
            new.copy = copy;
        }
        if let Err(error) = trees.send(gateway, &vault, &taken).await {
            // Nothing will ever reference the part that was uploaded.
            for key in taken
                .new_packs
                .iter()
                .filter(|pack| !pack.shared)
                .map(|pack| names::pack(trees.scope, "", pack))
                .collect::<Vec<_>>()
            {
                if remote::list(gateway, &key).await.is_ok_and(|begun| !begun.is_empty()) {
                    remote::ask(gateway, &key, 0, Verb::Discard(true)).await.ok();
                }
            }
            return Err(error);
        }
        Ok(Some(taken.checkpoint))
    }

    /// Stores a directory of this host for a session on another one; the checkpoint as JSON.
    pub(crate) async fn lend(&self, source: LendStream) -> Result<Vec<u8>, Error> {
        let gateway = self.gateway(&source.session, names::number(source.epoch.unwrap_or_default()));
        let (owner, lock) =
            (Owner::of(self.account(&source.person, source.isolated).await?.as_ref()), self.lock_of("lent"));
        let session_dir =
            SessionDir { session: "lent".into(), root: self.registry.dir().sessions().join("lent"), owner };
        self.check_tree(source.directory.as_ref())?;
        let _turn = lock.lock().await;
        let subject =
            Subject { vault: session_dir.vault(), tree: source.directory.into(), ..Subject::default() };
        let trees = Trees { scope: &source.session, project: &source.project };
        let stored = self.store(&gateway, (&session_dir, trees), subject).await;
        blocking(move || {
            let removed = session_dir.owner.remove(session_dir.work());
            session_dir::remove(&session_dir.root)?;
            removed
        })
        .await?;
        Ok(serde_json::to_vec(&stored?)?)
    }

    /// Fetches the parts of a checkpoint that the vault lacks, then works with it.
    pub(super) async fn with_fetched(
        &self,
        gateway: &Gateway,
        (session_dir, plan): (&SessionDir, &Plan),
        checkpoint: Checkpoint,
        work: impl FnOnce(Checkpoint) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let (own, wanted) = (session_dir.clone(), checkpoint.clone());
        let (transit, packs) =
            blocking(move || Ok((own.transit()?, own.owner.missing(own.vault(), wanted)?))).await?;
        Trees { scope: &session_dir.session, project: &plan.project }
            .fetch(gateway, &transit, &packs)
            .await?;
        let session_dir = session_dir.clone();
        self.heavy(move || {
            let done = session_dir.import(&transit, &packs).and_then(|()| work(checkpoint));
            session_dir.owner.remove_packs(session_dir.vault(), packs).ok();
            done
        })
        .await
    }
}

impl SessionRun {
    fn trees(&self) -> Trees<'_> {
        Trees { scope: &self.session_dir.session, project: &self.plan.project }
    }

    /// Returns when a majority has the tree as it is now.
    pub(super) async fn checkpoint(self: &Arc<Self>, why: Why) -> Result<(), Error> {
        let _turn = self.vault.lock().await;
        Box::pin(self.take(why)).await.map(drop)
    }

    /// The same at a user's request, also updating the row.
    pub(crate) async fn store_now(self: &Arc<Self>) -> Result<(), Error> {
        let before = locked(&self.seen).length;
        if self.plan.ended_ms == 0 {
            self.journal(|session_run, journal| {
                journal.follow(&session_run.session_dir, &session_run.secrets)
            })
            .await?;
        }
        self.checkpoint(Why::Asked).await?;
        if locked(&self.seen).length != before {
            self.tell().await;
        }
        Ok(())
    }

    async fn take(self: &Arc<Self>, why: Why) -> Result<Checkpoint, Error> {
        let (turn, base, last) = self
            .journal(|_, journal| Ok((journal.turns, journal.base.clone(), journal.last.clone())))
            .await?;
        let at_ms = now_ms();
        let [kept, newest] = [&base, &last].map(|mark| mark.as_ref().map(|mark| mark.checkpoint.clone()));
        let subject = Subject {
            vault: self.session_dir.vault(),
            tree: self.tree().into(),
            agent: Some((self.plan.start.kind, self.session_dir.agent())),
            base: kept.clone(),
            last: newest.clone(),
            secrets: self.secrets.clone(),
        };
        let taken = self.sessions.store(&self.gateway, (&self.session_dir, self.trees()), subject).await?;
        let is_marked = |mark: &Mark| {
            why == Why::Work || (mark.why != Why::Work && mark.turn == turn && why != Why::BeforeRewind)
        };
        let is_news = taken.is_some() || !last.as_ref().is_some_and(is_marked);
        let checkpoint =
            taken.or_else(|| newest.clone()).ok_or_else(|| Error::Failed("no checkpoint was made".into()))?;
        if is_news {
            // Later ones build on the first.
            let why = if base.is_none() && why == Why::Work { Why::Asked } else { why };
            let mark = Box::new(Mark { turn, why, at_ms, checkpoint: checkpoint.clone() });
            self.journal(|_, journal| journal.append([Record::Checkpoint(mark)])).await?;
        }
        self.ship().await?;
        if let Some((kept, replaced)) =
            kept.zip(newest).filter(|(kept, old)| ![&kept.commit, &checkpoint.commit].contains(&&old.commit))
        {
            self.discard(&replaced, [kept, checkpoint.clone()]).await;
        }
        Ok(checkpoint)
    }

    /// Otherwise a file that changes throughout a long turn would fill the store. Anything left by a failure only takes space.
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
        self.sessions.heavy(move || session_dir.owner.prune(session_dir.vault(), keep)).await.ok();
    }

    /// S6: re-uploads the parts of the conversation and of the last tree that the store has lost.
    pub(super) async fn refill(self: &Arc<Self>) -> Result<(), Error> {
        let (scope, own) =
            (&self.session_dir.session, Point { epoch: self.plan.epoch, offset: locked(&self.seen).length });
        let ends = conversation::ends(&self.gateway, scope).await?;
        for part in self.plan.parts.iter().chain([&own]) {
            let has = ends.iter().find(|end| end.epoch == part.epoch).map_or(0, |end| end.offset);
            remote::upload(
                &self.gateway,
                &names::journal(scope, part.epoch),
                &self.session_dir.journal(part.epoch),
                has,
                part.offset,
            )
            .await?;
        }
        let _turn = self.vault.lock().await;
        let last = self.journal(|_, journal| Ok(journal.last.clone())).await?;
        let is_whole = match last {
            Some(last) => self.trees().has(&self.gateway, &last.checkpoint.packs).await?,
            None => false,
        };
        if !is_whole && self.plan.has_tree() {
            self.journal(|_, journal| {
                (journal.base, journal.last) = (None, None);
                Ok(())
            })
            .await?;
            Box::pin(self.take(Why::Asked)).await?;
        }
        Ok(())
    }

    /// Replaces the current tree, which is stored first, with the tree of a turn.
    pub(crate) async fn rewind(self: &Arc<Self>, turn: u32) -> Result<(), Error> {
        let shares = |other: &&Arc<Self>| {
            other.tree() == self.tree() && other.session_dir.session != self.session_dir.session
        };
        if let Some(other) = locked(&self.sessions.live).values().find(shares) {
            return Err(Error::Failed(format!(
                "session {} works in that directory, too",
                other.plan.start.name
            )));
        }
        if locked(&self.seen).busy == Some(true) {
            return Err(Error::Failed(
                "the agent is in the middle of a turn: wait for its end, or interrupt it".into(),
            ));
        }
        let _turn = self.vault.lock().await;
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
        let (present, tree) = (Box::pin(self.take(Why::BeforeRewind)).await?, self.tree().to_owned());
        locked(&self.seen).summary.apart = true;
        let session_dir = self.session_dir.clone();
        let rewind = move |to| session_dir.owner.rewind(session_dir.vault(), to, present, tree);
        self.sessions
            .with_fetched(&self.gateway, (&self.session_dir, &self.plan), wanted.checkpoint, rewind)
            .await?;
        Box::pin(self.take(Why::Asked)).await?;
        self.tell().await;
        Ok(())
    }
}
