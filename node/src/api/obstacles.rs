//! Finds the *obstacles* of a launch: what would make it fail, or wait until a person changes the farm. A full or cordoned host is
//! none, and neither is what the cluster cannot know, such as the programs of a machine that a pool has yet to create.

use stratavore_adapter::CodingAgent;
use stratavore_model::runner::sandbox::HOST_LOGIN;
use stratavore_model::session::PROGRAM_FEATURE_PREFIX;
use stratavore_model::{HostRecord, HostState, Isolation, ProjectName, RunnerRecord, State};
use stratavore_proto::v1::{Obstacle, ObstacleKind};

use crate::convert::credentials::{Credentials, Run};

/// What a launch needs of the farm.
pub(super) struct Needs<'a> {
    pub(super) credentials: &'a Credentials<'a>,
    pub(super) project: &'a ProjectName,
    /// The known coding agent that the command starts from the host's `PATH`.
    pub(super) agent: Option<&'static CodingAgent>,
    pub(super) command: &'a [String],
    pub(super) isolation: Isolation,
    pub(super) host: Option<&'a str>,
}

fn obstacle(kind: ObstacleKind, what: impl Into<String>, next: impl Into<String>) -> Obstacle {
    Obstacle { kind: kind.into(), what: what.into(), next: next.into(), secret: None }
}

impl Needs<'_> {
    pub(super) fn obstacles(&self, state: &State) -> Vec<Obstacle> {
        let may_get_hosts =
            self.host.is_none() && state.pools().any(|pool| !pool.is_closing && pool.settings.max > 0);
        let mut all = if may_get_hosts { Vec::new() } else { self.missing_on_hosts(state) };
        let refusal =
            self.credentials.certain_refusal().map(|(what, next)| obstacle(ObstacleKind::Login, what, next));
        all.extend(refusal.or_else(|| self.missing_login(state)));
        all
    }

    fn hosts<'s>(&self, state: &'s State) -> Vec<&'s HostRecord> {
        let is_wanted = |host: &&HostRecord| {
            self.host.is_none_or(|name| host.name.as_str() == name || host.id.to_string() == name)
        };
        state.hosts().filter(|host| host.state == HostState::Ready).filter(is_wanted).collect()
    }

    fn missing_on_hosts(&self, state: &State) -> Vec<Obstacle> {
        let all = self.hosts(state);
        if all.is_empty() {
            let what =
                self.host.map_or_else(|| "no host is ready".into(), |name| format!("{name} is not ready"));
            let next = "`stratavore hosts` shows their states, and `stratavore hosts add MACHINE` adds one";
            return vec![obstacle(ObstacleKind::Host, what, next)];
        }
        let mut fitting = all.clone();
        let mut found = Vec::new();
        let mut require = |kind, holds: &dyn Fn(&HostRecord) -> bool, what: &str, next: &str| {
            if fitting.iter().any(|host| holds(host)) {
                return fitting.retain(|host| holds(host));
            }
            let subject = match self.host {
                Some(name) => format!("{name} lacks"),
                None if all.iter().any(|host| holds(host)) => "each host that fits otherwise lacks".into(),
                None => "no host has".into(),
            };
            found.push(obstacle(kind, format!("{subject} {what}"), next));
        };
        let level = self.isolation;
        let doctor = "`stratavore doctor` says why, and what to install";
        let what =
            if level.is_sandboxed() { format!("a {}", level.as_str()) } else { "accounts for people".into() };
        require(ObstacleKind::Isolation, &|host| level.is_offered_by(host), &what, doctor);
        if state.project(self.project).is_some_and(|project| project.has_docker_at(level)) {
            let what = "the Docker engine that the project's @docker asks for";
            require(ObstacleKind::Docker, &|host| level.has_docker_on(host), what, doctor);
        }
        if level.is_sandboxed() {
            require(
                ObstacleKind::Program,
                &|host| !host.lacks_git(),
                "git",
                "install the package git on a host",
            );
        }
        if let Some(agent) = self.agent {
            let next = format!("run `{}` on a host", agent.install);
            require(ObstacleKind::Program, &|host| host.has_program(agent.program), agent.label, &next);
        }
        found
    }

    pub(super) fn sees_host_login(&self, state: &State) -> bool {
        !self.isolation.is_sandboxed()
            || state.project(self.project).is_some_and(|project| project.sandbox_rules().allows(HOST_LOGIN))
    }

    fn missing_login(&self, state: &State) -> Option<Obstacle> {
        let agent = self.agent.filter(|agent| agent.needs_known_login(self.command))?;
        if self.credentials.names().iter().any(|name| agent.is_login_variable(name)) {
            return None;
        }
        let program = format!("{PROGRAM_FEATURE_PREFIX}{}", agent.program);
        let samples = state.pools().filter_map(|pool| Some(&pool.sample.as_ref()?.features));
        let known = self.hosts(state).into_iter().map(|host| &host.features).chain(samples);
        let hosts = Vec::from_iter(known.filter(|features| features.contains(&program)));
        let all_report = |feature: String| hosts.iter().all(|features| features.contains(&feature));
        // The login of a person's own account is not known.
        if hosts.is_empty() || !all_report(agent.no_key_feature()) || self.isolation == Isolation::User {
            return None;
        }
        let what = match (all_report(agent.no_login_feature()), self.sees_host_login(state)) {
            (true, _) => format!("{} has no login", agent.label),
            (false, false) => {
                format!("{} has no login, since a sandbox does not get that of its host", agent.label)
            }
            (false, true) => return None,
        };
        let secret = agent.logins.first()?;
        let next = format!(
            "run `stratavore secrets set {secret}`, or `stratavore providers set` for a gateway or your own server"
        );
        Some(Obstacle { secret: Some((*secret).into()), ..obstacle(ObstacleKind::Login, what, next) })
    }
}

/// What the person who launched `runner` should know about its keys.
pub(super) fn login_notes(state: &State, runner: &RunnerRecord) -> Vec<String> {
    let credentials = Run::of(&runner.created_by, &runner.project, &runner.spec).credentials(state);
    let mut notes = credentials.launch_notes();
    if credentials.refusal().is_none() {
        notes.extend(login_warning(state, runner, &credentials));
    }
    notes
}

/// `launch` accepts a task without a login, since the coding agent's own settings may have one. So this is only a warning.
fn login_warning(state: &State, runner: &RunnerRecord, credentials: &Credentials<'_>) -> Option<String> {
    let program = runner.spec.session.as_ref()?.needs.strip_prefix(PROGRAM_FEATURE_PREFIX)?;
    let needs = Needs {
        credentials,
        project: &runner.project,
        agent: CodingAgent::of_program(program),
        command: &runner.spec.command,
        isolation: runner.spec.isolation,
        host: None,
    };
    needs.missing_login(state).map(|found| format!("warning: {}; {}", found.what, found.next))
}
