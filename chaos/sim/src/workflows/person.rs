//! A person who launches graphs of tasks, and gives any command to any session at any time. A refused command changes nothing.

use anyhow::{Context, Result};
use stratavore_model::command::{
    AcceptTask, ChooseAttempt, DeleteSession, Kill, PauseRunner, Restart, Selector,
};
use stratavore_model::session::{SESSIONS_FEATURE, Workspace};
use stratavore_model::workflow::{self, ChoiceRule};
use stratavore_model::{Command, Isolation, OnDisconnect, RestartPolicy, RunnerId, SessionSpec};

use super::Mistake;
use super::truth::{Session, Standing, Task};
use super::world::{HOLD_SECONDS, PROJECT, World};
use crate::decisions::lab::{admin, tasks};

pub(super) fn pause_command(runner: RunnerId, paused: bool) -> Command {
    Command::PauseRunner(PauseRunner { runner: runner.to_string(), paused })
}

impl World {
    pub(super) fn act(&mut self) -> Result<()> {
        let any = self.random.index(self.truth.sessions.len());
        // Most commands would be refused for most sessions.
        let prefer = |fits: &dyn Fn(usize) -> bool| {
            (any..self.truth.sessions.len()).chain(0..any).find(|at| fits(*at)).unwrap_or(any)
        };
        let started = |at: usize| self.truth.sessions[at].current.is_some();
        match self.random.below(200) {
            0..2 => self.launch(1),
            2..5 => self.kill(any),
            5..7 => self.kill(prefer(&|at| started(at) && self.truth.sessions[at].is_live)),
            7..11 => self.restart(any),
            11..17 => self.resume(any, false),
            17..25 => {
                self.resume(prefer(&|at| started(at) && self.truth.of_session(at) == Standing::Failed), false)
            }
            25 => self.resume(any, true),
            26..33 => self.pause(prefer(&|at| started(at) && self.truth.sessions[at].is_live), true),
            33..40 => self.pause(prefer(&|at| self.truth.sessions[at].is_paused), false),
            40..42 => self.choose(any),
            42..44 => self.delete(prefer(&started)),
            44..46 => self.accept(any),
            46..48 => self.accept(prefer(&|at| started(at) && self.truth.of_session(at) == Standing::Failed)),
            _ => Ok(()),
        }
    }

    /// Launches new tasks in one request. They come after each other, or after earlier ones.
    pub(super) fn launch(&mut self, count: usize) -> Result<()> {
        let known_sessions = self.truth.sessions.len();
        let mut requests = Vec::new();
        for _ in 0..count {
            let request = self.invent_task();
            requests.insert(self.random.index(requests.len() + 1), request);
        }
        // The answer may get lost, and the request is then repeated.
        let request_id = Some(self.lab.request_id_with_age(0));
        for _ in 0..self.random.between(1, 3) {
            let command = self.lab.tasks_command(requests.clone());
            self.lab.apply(admin(), request_id, command).reply.into_result()?;
        }
        for session in &mut self.truth.sessions[known_sessions..] {
            session.id = self.lab.session_named(&session.name).id;
        }
        self.judge()
    }

    fn invent_task(&mut self) -> workflow::Task {
        let number = self.truth.tasks.len();
        let name = format!("task{number}");
        let sessions_of = |task: usize| &self.truth.sessions[self.truth.tasks[task].sessions.clone()];
        let exists = |task: &usize| sessions_of(*task).iter().any(|session| !session.is_deleted);
        let after =
            Vec::from_iter((0..number).filter(exists).filter(|_| self.random.index(2 * number + 2) < 3));
        let is_sandboxed =
            after.iter().flat_map(|task| sessions_of(*task)).any(|session| session.is_sandboxed);
        let rivals = if self.random.chance(400) { 1 + self.random.index(2) } else { 0 };
        let first = self.truth.sessions.len();
        self.truth.sessions.extend((0..=rivals).map(|attempt| Session {
            name: if rivals == 0 { name.clone() } else { format!("{name}-{}", attempt + 1) },
            task: number,
            is_live: true,
            is_sandboxed,
            ..Session::default()
        }));
        let task = Task {
            name,
            after,
            sessions: first..self.truth.sessions.len(),
            rule: ChoiceRule::ALL[self.random.index(ChoiceRule::ALL.len())],
            chosen: (rivals == 0).then_some(first),
            restarts_on_failure: self.random.chance(150),
        };
        let request = self.request_for(&task, is_sandboxed);
        self.tell("launched", format!("{task:?}"));
        self.truth.tasks.push(task);
        request
    }

    fn request_for(&self, task: &Task, is_sandboxed: bool) -> workflow::Task {
        let after = Vec::from_iter(task.after.iter().map(|task| self.truth.tasks[*task].name.as_str()));
        let mut request = tasks::task(&task.name, &after);
        let spec = &mut request.spec;
        spec.session = Some(Box::new(SessionSpec {
            agent: "command".into(),
            needs: SESSIONS_FEATURE.into(),
            workspace: Workspace::Worktree,
            ..SessionSpec::default()
        }));
        spec.on_disconnect = OnDisconnect::Stop;
        spec.hold_ms = HOLD_SECONDS * 1000;
        spec.restart = if task.restarts_on_failure { RestartPolicy::OnFailure } else { RestartPolicy::Never };
        if is_sandboxed {
            spec.isolation = Isolation::Sandbox;
        }
        request.rivals = vec![request.spec.clone(); task.sessions.len() - 1];
        request.rule = if self.makes(Mistake::IgnoresRule) { ChoiceRule::First } else { task.rule };
        if self.makes(Mistake::ForgetsPredecessors) {
            request.after.truncate(1);
        }
        request
    }

    /// Returns whether the cluster has accepted the command.
    fn ask(&mut self, kind: &'static str, at: usize, command: Command) -> bool {
        let answer = self.lab.apply_as_admin(command);
        match &answer {
            Ok(_) => self.tell_of(kind, at),
            Err(refusal) => self.tell("refused", format!("{kind}: {}", refusal.message)),
        }
        answer.is_ok()
    }

    fn runner(&self, at: usize) -> Result<RunnerId> {
        self.row(at)?.runner.context("a session has no runner")
    }

    fn kill(&mut self, at: usize) -> Result<()> {
        let selector = Selector::Runners(vec![self.runner(at)?.to_string()]);
        let kill = Kill { selector, force: self.random.chance(400) };
        if self.ask(if kill.force { "kill --force" } else { "kill" }, at, Command::Kill(kill)) {
            self.truth.sessions[at].is_stopped = true;
        }
        self.judge()
    }

    fn note_start(&mut self, at: usize) {
        let session = &mut self.truth.sessions[at];
        session.asked_at = self.lab.index;
        session.accepted = None;
        session.is_stopped = false;
        session.is_paused = false;
    }

    fn restart(&mut self, at: usize) -> Result<()> {
        if self.ask("restart", at, Command::Restart(Restart { runner: self.runner(at)?.to_string() })) {
            self.note_start(at);
        }
        self.judge()
    }

    pub(super) fn resume(&mut self, at: usize, into_sandbox: bool) -> Result<()> {
        let mut launch = self.lab.launch_command(PROJECT, 1);
        launch.spec = (*self.row(at)?.spec).clone();
        launch.spec.session.iter_mut().for_each(|session| session.resumes = true);
        if into_sandbox && !self.makes(Mistake::ForgetsSandbox) {
            launch.spec.isolation = Isolation::Sandbox;
        }
        if self.ask(if into_sandbox { "resume in a sandbox" } else { "resume" }, at, Command::Launch(launch))
        {
            self.note_start(at);
            self.truth.sessions[at].is_sandboxed |= into_sandbox;
        }
        if self.makes(Mistake::SkipsForGood) {
            for other in
                (at + 1..self.truth.sessions.len()).filter(|other| !self.truth.sessions[*other].is_live)
            {
                self.lab.kill(&[self.runner(other)?], false).ok();
            }
        }
        self.judge()
    }

    pub(super) fn pause(&mut self, at: usize, paused: bool) -> Result<()> {
        let kind = if paused { "pause" } else { "unpause" };
        if self.truth.sessions[at].is_paused != paused
            && self.ask(kind, at, pause_command(self.runner(at)?, paused))
        {
            self.truth.sessions[at].is_paused = paused;
        }
        self.judge()
    }

    pub(super) fn choose(&mut self, at: usize) -> Result<()> {
        if self.ask(
            "choose",
            at,
            Command::ChooseAttempt(ChooseAttempt { session: self.truth.sessions[at].id }),
        ) {
            self.judge_choice(at)?;
            self.truth.choose(at);
        }
        self.judge()
    }

    fn accept(&mut self, at: usize) -> Result<()> {
        let accept = AcceptTask { session: self.truth.sessions[at].id, reason: None, warnings: Vec::new() };
        let has_succeeded = matches!(self.truth.of_session(at), Standing::Succeeded(_));
        if self.ask("accept", at, Command::AcceptTask(accept)) && !has_succeeded {
            self.truth.sessions[at].accepted = Some(self.judge_acceptance(at)?);
        }
        self.judge()
    }

    fn delete(&mut self, at: usize) -> Result<()> {
        let was_chosen = self.row(at)?.is_chosen();
        if self.ask(
            "delete",
            at,
            Command::DeleteSession(DeleteSession { session: self.truth.sessions[at].id }),
        ) {
            self.judge_deletion(at)?;
            self.truth.delete(at);
            if was_chosen && self.makes(Mistake::ChoosesAgain) {
                for rival in self.truth.tasks[self.truth.sessions[at].task].sessions.clone() {
                    let choose = ChooseAttempt { session: self.truth.sessions[rival].id };
                    self.lab.apply_as_admin(Command::ChooseAttempt(choose)).ok();
                }
            }
        }
        self.judge()
    }
}
