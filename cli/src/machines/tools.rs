//! What a service needs besides our programs: git, some packages and the coding agents. They count only if the service can run them.

use clap::Args;
use clap::builder::PossibleValuesParser;
use stratavore_adapter::CODING_AGENTS;

use super::Role;
use super::machine::Machine;
use super::plan::numbers;
use super::ssh::{Reply, assignments};
use crate::errors::{Exit, Failure, Result};

const TOOLS: &str = concat!(include_str!("scripts/packages.sh"), include_str!("scripts/tools.sh"));

const GIT_MIN: [u32; 2] = [2, 39];

#[derive(Debug, Clone, Args)]
pub(super) struct InstallArg {
    /// Install git and these coding agents where they are missing, and fail unless sessions then work.
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',', value_parser = installable())]
    pub(super) install: Vec<String>,
}

fn installable() -> PossibleValuesParser {
    PossibleValuesParser::new(std::iter::once("git").chain(CODING_AGENTS.iter().map(|agent| agent.program)))
}

/// What `scripts/tools.sh` has found and done.
#[derive(Debug)]
pub(super) struct Tools {
    role: Role,
    git_version: Option<String>,
    missing_packages: Vec<String>,
    /// The coding agents that the service can run.
    pub(super) agents: Vec<String>,
    /// The names and paths of those that only the person can.
    unusable: Vec<(String, String)>,
    pub(super) installed: Vec<String>,
    failed: Vec<String>,
}

/// Installs the coding agents in `wanted`. Unless that is empty, missing packages are installed too.
pub(super) async fn survey(machine: &Machine, role: Role, wanted: &[String]) -> Result<Tools> {
    let agents: Vec<String> = CODING_AGENTS
        .iter()
        .filter_map(|agent| {
            Some(format!("{} {}\n", agent.program, agent.install.strip_prefix("npm install -g ")?))
        })
        .collect();
    let variables = assignments(&[
        ("wanted", &wanted.join(" ")),
        ("agents", &agents.concat()),
        ("login_home", &machine.facts.home),
    ]);
    Ok(Tools::parse(&machine.ask(role, &(variables + TOOLS)).await?, role))
}

/// What the person should know of a survey.
pub(super) fn notes(survey: &Result<Tools>) -> Vec<String> {
    match survey {
        Ok(tools) => tools.notes(),
        Err(failure) => vec![format!("its tools are unknown: {}", failure.render_one_line())],
    }
}

impl Tools {
    pub(super) fn parse(reply: &Reply, role: Role) -> Self {
        let all = |key: &str| reply.all(key).into_iter().map(str::to_owned).collect();
        let unusable = reply.all("unusable").into_iter().filter_map(|line| line.split_once(' '));
        Self {
            role,
            git_version: reply.get("git").split(' ').nth(2).map(str::to_owned),
            missing_packages: all("missing"),
            agents: all("agent"),
            unusable: unusable.map(|(name, path)| (name.to_owned(), path.to_owned())).collect(),
            installed: all("installed"),
            failed: all("failed"),
        }
    }

    fn has_no_agent_at_all(&self) -> bool {
        self.role == Role::Host && self.agents.is_empty() && self.unusable.is_empty()
    }

    /// What is worth offering to install.
    pub(super) fn lacking(&self) -> Vec<String> {
        let mut names = self.missing_packages.clone();
        names.extend(self.unusable.iter().map(|(name, _)| name.clone()));
        names.extend(self.has_no_agent_at_all().then(|| CODING_AGENTS[0].program.to_owned()));
        names
    }

    pub(super) fn failure(&self) -> Option<Failure> {
        (!self.failed.is_empty()).then(|| {
            Failure::new(Exit::Generic, "it has joined, but cannot get all its tools")
                .cause(self.failed.join("; "))
                .advise("install them there by hand, and run this command again")
        })
    }

    fn notes(&self) -> Vec<String> {
        let command = if self.role == Role::Node { "cluster create" } else { "hosts add" };
        let users_of = |package: &str| match (package, self.role) {
            ("git", Role::Node) => "pull requests and diffs",
            ("git", Role::Host) => "sessions",
            ("tzdata", _) => "time zones",
            _ => "connections to other services",
        };
        let mut notes: Vec<String> = self.installed.iter().map(|what| format!("installed: {what}")).collect();
        for package in &self.missing_packages {
            notes.push(format!(
                "{package} is missing; {} need it, and {command} --install git brings it",
                users_of(package)
            ));
        }
        if let Some(version) =
            self.git_version.as_ref().filter(|version| numbers(version).as_slice() < GIT_MIN.as_slice())
        {
            notes.push(format!(
                "git {version} is too old; {} need {}.{}, so install a newer one there",
                users_of("git"),
                GIT_MIN[0],
                GIT_MIN[1]
            ));
        }
        for (name, path) in &self.unusable {
            notes.push(format!("the service cannot run {path}; {command} --install {name} gives it its own"));
        }
        if self.has_no_agent_at_all() {
            notes.push(format!(
                "it has no coding agent; {command} --install {} brings one",
                CODING_AGENTS[0].program
            ));
        }
        notes
    }
}
