//! The host agent's part in a commit that the leader asks for outside a run: beside an idle program, or while the session rests.

use std::sync::Arc;

use stratavore_checkpoint::CheckSettings;
use stratavore_journal::change::Event;
use stratavore_journal::publishing::CommitRules;
use stratavore_journal::{Record, Terms};
use stratavore_proto::v1;

use super::journal::Journal;
use super::repository::contents::Commits;
use super::start_log::Progress;
use super::target::Receiver;
use super::terms::{check_owns_tree, fetch, published_target};
use super::work::{CommitOrder, Publishing, Work};
use super::{Error, Exec, SessionRun, forge};

impl SessionRun {
    pub(crate) const fn is_resting(&self) -> bool {
        self.plan.ended_ms != 0
    }

    /// A resting session can still make the commit in a run, so its host makes none that is worse.
    async fn rules_for_commit(&self) -> Result<CommitRules, Error> {
        match forge::commit_rules(&self.gateway).await? {
            Some(rules) if rules.author.is_some() => Ok(rules),
            _ if self.is_resting() => Err(Error::Transient(
                "the cluster has not named the author and the rules for the commit".into(),
            )),
            rules => Ok(rules.unwrap_or_default()),
        }
    }

    /// Fetches, and prepares the process that merges and commits. The guard keeps a second one waiting. The text says why nothing
    /// was fetched.
    pub(crate) async fn prepare_commit(
        self: &Arc<Self>,
        publishing: v1::Publishing,
        request: v1::TunnelStream,
    ) -> Result<(Exec, tokio::sync::OwnedMutexGuard<()>, Option<String>), Error> {
        let Self { sessions, session_dir, plan, gateway, .. } = &**self;
        let mut publishing = Publishing::from(publishing);
        check_owns_tree(session_dir, plan)?;
        let guard = sessions.lock_of(&format!("commit of {}", session_dir.session)).lock_owned().await;
        publishing.take_rules(self.rules_for_commit().await?, plan.start.is_guarded);
        let known = self.with_journal(|_, journal| Ok(journal.change.target.clone())).await?;
        let receiver = Receiver { progress: &Progress::unseen(sessions, gateway), dir: session_dir, plan };
        let merged = receiver.if_not_followed(publishing.rules.merged.clone()).await?;
        let mut note = None;
        if !publishing.pushed.is_empty()
            || publishing.merges_base
            || merged.is_some()
            || published_target(&publishing, known.clone()).is_none()
        {
            match Box::pin(fetch(receiver, &mut publishing)).await {
                Ok(_) => {}
                Err(error) if self.is_resting() => return Err(Error::Transient(error.to_string())),
                Err(error) => note = Some(format!("new commits were not fetched, because {error}\n")),
            }
        }
        if self.is_paused() {
            return Err(Error::Transient("the session is paused".into()));
        }
        if self.core.lock().is_within_turn() || (self.is_running() && plan.work.follows(&plan.start)) {
            return Err(Error::Transient("the session is working".into()));
        }
        let merged = merged.filter(|_| publishing.fetched_base.is_some());
        let target = published_target(&publishing, known.clone());
        let mut events = Vec::from_iter(merged.as_ref().map(|pull| Event::Merged(pull.number)));
        events.extend(target.clone().filter(|target| known.as_ref() != Some(target)).map(Event::Target));
        // A rewind must not undo the commits that somebody else has pushed.
        if let Some(tip) = publishing.branch_tip.clone().filter(|tip| *tip != publishing.pushed) {
            let mut run = plan.work.describe_run(&plan.start);
            run.foreign_tip = Some(tip);
            events.push(Event::Run(run));
        }
        let record = move |run: &Self, journal: &mut Journal| {
            journal.queue(events.into_iter().map(Into::into));
            journal.sync()?;
            Ok(run.work_for_commit(journal))
        };
        let work = Work { target, merged, publishing: Some(publishing), ..self.with_journal(record).await? };
        let commits = Commits { incoming: work.commits_to_merge(), ..Commits::default() };
        let unfetched = Box::pin(receiver.provide_contents(&work, commits)).await?.unwrap_or_default();
        if self.is_resting() && !unfetched.is_empty() {
            return Err(Error::Transient(unfetched.join("; ")));
        }
        let order = CommitOrder {
            work,
            start: self.start_beside_program(),
            carry: plan.recipe.settings.carry.clone(),
            is_resting: self.is_resting(),
        };
        let command_line =
            crate::isolation::commit_command_line(plan.sandbox.is_some(), serde_json::to_string(&order)?);
        Ok((Box::pin(self.prepare_exec(command_line, request)).await?, guard, note))
    }

    /// It is passed in one argument, which holds at most 128 KiB.
    fn work_for_commit(&self, journal: &Journal) -> Work {
        let terms = Terms { checks: CheckSettings::default(), ..self.plan.work.terms.clone() };
        let mut work = Work { terms, base_rule: journal.base_rule(), ..Work::default() };
        if self.is_resting() {
            work.owns_tree = true;
            work.commit_message.clone_from(&journal.commit_message);
            work.title.clone_from(&journal.unpublished_title);
            work.strays = journal.strays.clone();
        }
        work
    }

    /// Stores the tree, and what the commit has to tell the pull request.
    pub(crate) async fn store_commit(self: &Arc<Self>) -> Result<(), Error> {
        if self.is_resting() {
            self.with_journal(|run, journal| {
                let report = forge::read_report(run, journal.report_id.as_deref());
                journal.queue(report.map(|report| Record::Report(report.into())));
                journal.sync()
            })
            .await?;
        }
        self.checkpoint_now().await
    }
}
