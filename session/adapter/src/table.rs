//! The table of coding agents. Whatever offers or names one outside this crate reads it here.

use crate::{Kind, files};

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
        logins: &["OPENAI_API_KEY"],
        model_options: &["--model", "-m"],
        task_arguments: &["exec", "e"],
    },
    acp("OpenCode", "opencode", &["acp"], "npm install -g opencode-ai"),
    acp("Copilot CLI", "copilot", &["--acp"], "npm install -g @github/copilot"),
    acp("Gemini CLI", "gemini", &["--acp"], "npm install -g @google/gemini-cli"),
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
        logins: &[],
        model_options: &[],
        task_arguments: &[],
    }
}

impl CodingAgent {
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
        let Some(agent) = self.coding_agent() else { return Vec::new() };
        [&agent.program].into_iter().chain(agent.arguments).map(ToString::to_string).collect()
    }
}
