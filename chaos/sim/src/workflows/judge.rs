//! Compares what the cluster has decided with what has really happened.

use anyhow::{Context, Result, ensure};
use stratavore_model::session::result::Outcome;
use stratavore_model::workflow::Handed;
use stratavore_model::{RunnerState, SessionRecord, Want};

use super::truth::{Files, Run, Standing};
use super::world::World;

impl World {
    pub(super) fn row(&self, session: usize) -> Result<&SessionRecord> {
        let session = &self.truth.sessions[session];
        self.lab.state.session(session.id).with_context(|| format!("{} has vanished", session.name))
    }

    /// Runs after every entry, since each must draw all of its consequences.
    pub(super) fn judge(&mut self) -> Result<()> {
        for task in 0..self.truth.tasks.len() {
            let sessions = self.truth.tasks[task].sessions.clone();
            let sessions = Vec::from_iter(sessions.filter(|at| !self.truth.sessions[*at].is_deleted));
            sessions.iter().try_for_each(|at| self.follow_runner(*at))?;
            if let Some(winner) = self.truth.due_choice(&self.truth.tasks[task]) {
                self.truth.choose(winner);
                self.tell_of("chosen by the rule", winner);
            }
            for at in sessions {
                self.judge_result(at)?;
                self.judge_release(at)?;
            }
        }
        Ok(())
    }

    fn follow_runner(&mut self, at: usize) -> Result<()> {
        let owner = self.row(at)?.owning_runner(&self.lab.state).map(|owner| owner.state);
        let runner = self.row(at)?.runner.and_then(|id| self.lab.state.runner(id));
        let ended_in =
            runner.filter(|runner| runner.state == RunnerState::Terminated).and_then(|runner| runner.epoch);
        let session = &mut self.truth.sessions[at];
        // An exit that is reported after a fence still counts, if the runner has not been placed again.
        if let Some(run) = self.truth.runs.iter().position(|run| Some(run.epoch) == ended_in) {
            session.current = Some(run);
            self.truth.runs[run].is_end_heard = true;
        }
        let was_live = std::mem::replace(&mut session.is_live, owner.is_some());
        if owner == Some(RunnerState::Pending) {
            session.current = None;
        }
        if was_live != session.is_live && session.inheritance.is_none() && !session.is_stopped {
            self.tell_of(if was_live { "skipped" } else { "waits again" }, at);
        }
        Ok(())
    }

    fn judge_result(&self, at: usize) -> Result<()> {
        let session = &self.truth.sessions[at];
        let name = &session.name;
        let row = self.row(at)?;
        let is_done = row.is_done(&self.lab.state);
        match self.truth.of_session(at) {
            Standing::Succeeded(_) => ensure!(is_done, "the success of {name} does not count"),
            other => ensure!(!is_done, "{name} counts as a success, but is {other:?}"),
        }
        let stored = row.task.result.as_ref().map(|result| result.outcome);
        ensure!(
            stored.is_some_and(Outcome::is_success) == is_done,
            "the stored result of {name} is {stored:?}"
        );
        let task = &self.truth.tasks[session.task];
        let is_chosen = task.sessions.len() > 1 && task.chosen == Some(at);
        ensure!(
            row.is_chosen() == is_chosen,
            "{name} should {}be chosen",
            if is_chosen { "" } else { "not " }
        );
        let goes_on = row
            .owning_runner(&self.lab.state)
            .is_some_and(|owner| owner.want == Want::Run || owner.restart_wanted);
        ensure!(!(session.is_stopped && goes_on), "{name} was stopped, and goes on");
        Ok(())
    }

    fn judge_release(&mut self, at: usize) -> Result<()> {
        let session = &self.truth.sessions[at];
        let name = session.name.clone();
        if session.inheritance.is_none() && !session.is_stopped {
            let predecessors = self.truth.predecessors(session);
            if predecessors.contains(&Standing::Failed) {
                ensure!(!session.is_live, "{name} is not skipped after {predecessors:?}");
                let detail = self.row(at)?.detail(&self.lab.state);
                ensure!(
                    detail.starts_with("skipped: "),
                    "{name} does not say that it is skipped: {detail:?}"
                );
            } else {
                ensure!(session.is_live, "{name} stays skipped after {predecessors:?}");
            }
            let handed = |run: &Run| Handed {
                session: self.truth.sessions[run.session].id,
                epoch: run.epoch,
                checkpoint: run.last_checkpoint(),
                accepted_despite: self.truth.sessions[run.session].accepted.map(|_| String::new()),
            };
            let all: Option<Vec<_>> = predecessors
                .iter()
                .map(|standing| self.truth.successful_run(*standing).map(handed))
                .collect();
            if all.as_ref().is_some_and(|all| !all.is_empty()) {
                self.tell_of("released", at);
            }
            self.truth.sessions[at].inheritance = all;
        }
        let row = self.row(at)?;
        let due = &self.truth.sessions[at].inheritance;
        let mut given = Vec::from_iter(row.handed().cloned());
        // The successor must be told of a failure, in whatever words.
        given.iter_mut().flat_map(|handed| &mut handed.accepted_despite).for_each(String::clear);
        ensure!(
            given == due.as_deref().unwrap_or_default(),
            "{name} is given {given:?}, and should get {due:?}"
        );
        let is_admitted = row.owning_runner(&self.lab.state).is_some_and(|owner| owner.admitted);
        ensure!(due.is_some() || !is_admitted, "{name} takes a place while it waits");
        Ok(())
    }

    /// The cluster has given the session a host.
    pub(super) fn judge_placement(&self, at: usize) -> Result<()> {
        let session = &self.truth.sessions[at];
        let name = &session.name;
        ensure!(session.inheritance.is_some(), "{name} starts before its predecessors have succeeded");
        ensure!(!session.is_paused, "{name} starts although it is paused");
        let may_retry = self.truth.tasks[session.task].restarts_on_failure;
        for run in self.truth.runs.iter().filter(|run| run.session == at) {
            ensure!(!run.is_alive(), "{name} runs twice: it is {:?} on host-{}", run.process, run.host);
            let is_final = run.has_finished() && (run.work.passes || !may_retry);
            ensure!(
                !is_final || session.asked_at > run.epoch.index,
                "{name} starts again, and nobody has asked"
            );
        }
        Ok(())
    }

    /// The cluster has let the person choose this attempt.
    pub(super) fn judge_choice(&self, at: usize) -> Result<()> {
        let task = &self.truth.tasks[self.truth.sessions[at].task];
        let is_final =
            task.chosen.is_some_and(|chosen| chosen != at && self.truth.heirs(chosen).next().is_some());
        ensure!(!is_final, "the choice at {} changes after it was handed on", task.name);
        Ok(())
    }

    /// The cluster has let the person accept this session. Returns the run whose files that hands on.
    pub(super) fn judge_acceptance(&self, at: usize) -> Result<usize> {
        let session = &self.truth.sessions[at];
        let last = self.truth.runs.iter().rposition(|run| run.session == at);
        last.filter(|run| self.truth.runs[*run].files == Files::Stored && !session.is_live)
            .with_context(|| format!("{} is accepted without its last files", session.name))
    }

    /// The cluster has let the person delete this session.
    pub(super) fn judge_deletion(&self, at: usize) -> Result<()> {
        let truth = &self.truth;
        let needs_it = |heir: usize| {
            !truth.sessions[heir].is_deleted && truth.runs.iter().all(|run| run.session != heir)
        };
        ensure!(
            !truth.heirs(at).any(needs_it),
            "{} is deleted before its files are copied",
            truth.sessions[at].name
        );
        Ok(())
    }
}
