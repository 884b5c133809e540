//! The table of coding agents. Whatever offers or names one outside this crate reads it here.

use crate::{AgentChoice, Kind, files};

/// A coding agent that is known by name.
#[derive(Debug, PartialEq, Eq)]
pub struct CodingAgent {
    /// Its adapter.
    pub kind: Kind,
    /// Its name for people.
    pub label: &'static str,
    /// Its executable, which each host looks for on its `PATH`.
    pub program: &'static str,
    /// What follows the executable if the person gives no command.
    pub arguments: &'static [&'static str],
    /// The shell command that installs it.
    pub install: &'static str,
    /// The provider that it is known to use, by its name in the model proxy.
    pub provider: Option<&'static str>,
    /// The model APIs that it can use.
    pub apis: &'static [&'static str],
    /// The secrets that log it in. A form offers the first.
    pub logins: &'static [&'static str],
    /// The spellings of its option for the model. A launch writes the first.
    pub model_options: &'static [&'static str],
    /// The spellings of the argument that makes it do one task and exit. A launch writes the first.
    pub task_arguments: &'static [&'static str],
}

/// The first entry of a kind is what that kind starts by default.
pub const CODING_AGENTS: &[CodingAgent] = &[
    CodingAgent {
        kind: Kind::Claude,
        label: "Claude Code",
        program: "claude",
        arguments: &[],
        install: "npm install -g @anthropic-ai/claude-code",
        provider: Some("anthropic"),
        apis: &["anthropic", "bedrock"],
        logins: &["ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN", "CLAUDE_CODE_OAUTH_TOKEN"],
        model_options: &["--model"],
        task_arguments: &["-p", "--print"],
    },
    CodingAgent {
        kind: Kind::Codex,
        label: "Codex",
        program: "codex",
        arguments: &[],
        install: "npm install -g @openai/codex",
        provider: Some("openai"),
        apis: &["openai"],
        logins: &["OPENAI_API_KEY"],
        model_options: &["--model", "-m"],
        task_arguments: &["exec", "e"],
    },
    // `opencode acp` has no such option, so the adapter moves it into the configuration.
    CodingAgent {
        apis: &["anthropic", "openai", "gemini"],
        model_options: &["--model", "-m"],
        ..acp("OpenCode", "opencode", &["acp"], "npm install -g opencode-ai")
    },
    acp("Copilot CLI", "copilot", &["--acp"], "npm install -g @github/copilot"),
    CodingAgent {
        apis: &["gemini"],
        model_options: &["--model", "-m"],
        ..acp("Gemini CLI", "gemini", &["--acp"], "npm install -g @google/gemini-cli")
    },
];

/// The Agent Client Protocol has no common options, and says nothing about the provider.
const fn acp(
    label: &'static str,
    program: &'static str,
    arguments: &'static [&'static str],
    install: &'static str,
) -> CodingAgent {
    CodingAgent {
        kind: Kind::Acp,
        label,
        program,
        arguments,
        install,
        provider: None,
        apis: &[],
        logins: &[],
        model_options: &[],
        task_arguments: &[],
    }
}

impl CodingAgent {
    /// The coding agents that can use this model API, the most specialised first.
    pub fn for_api(api: &str) -> impl Iterator<Item = &'static Self> + use<> {
        let mut agents = Vec::from_iter(CODING_AGENTS.iter().filter(|agent| agent.apis.contains(&api)));
        agents.sort_by_key(|agent| agent.apis.len());
        agents.into_iter()
    }

    /// The entry whose executable is called exactly this.
    pub fn of_program(program: &str) -> Option<&'static Self> {
        CODING_AGENTS.iter().find(|agent| agent.program == program)
    }
}

/// The shell command that installs a known coding agent, given the name or path of its executable.
pub fn how_to_install(program: &str) -> Option<&'static str> {
    CodingAgent::of_program(files::base_name(program)).map(|agent| agent.install)
}

impl Kind {
    /// What runs when a launch needs a coding agent and nobody has named one.
    pub const DEFAULT_AGENT: Self = Self::Claude;

    /// What this kind starts by default. It is `None` for [`Kind::Command`].
    pub fn coding_agent(self) -> Option<&'static CodingAgent> {
        CODING_AGENTS.iter().find(|agent| agent.kind == self)
    }

    /// Whether the kind's name is enough to tell which program is meant.
    pub fn names_one_program(self) -> bool {
        CODING_AGENTS.iter().filter(|agent| agent.kind == self).count() == 1
    }

    /// The command line that starts the program if the person gives none. It is empty for [`Kind::Command`].
    pub fn default_command(self) -> Vec<String> {
        AgentChoice::from(self).default_command()
    }
}
