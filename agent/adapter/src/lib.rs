//! Everything that Stratavore knows about agent programs: how each is started and resumed, where it keeps its conversation, and how
//! to find out what it is doing. See docs/agents.md.
//!
//! Each program has one implementation of the trait `adapter::Adapter`. The module `run` starts the program, and `drive` talks to
//! it if it runs without its own screen. Each session gives its program a private home: a directory for settings and transcripts,
//! which the functions here call `dir`.

mod acp;
mod adapter;
mod arguments;
mod claude;
mod codex;
mod command;
mod conversation;
mod dialogue;
mod drive;
mod files;
mod git;
mod home;
mod order;
pub mod questions;
mod readable;
mod reader;
mod run;
mod status;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use conversation::Conversation;
pub use drive::terminal::accept_long_lines;
pub use home::{Home, HomeFile};
pub use order::ChatCommand;
pub use readable::TranscriptEntry;
pub use reader::{Reader, Summary};
pub use run::{Start, has_own_route, run};
pub use status::{Activity, Status, remove_run_state};

/// The agent programs that each host searches for on its `PATH`.
pub const PROGRAMS: &[&str] = &["claude", "codex", "opencode", "copilot", "gemini"];

/// The folder in the private home where the program keeps its memory files (notes that last across conversations).
pub const MEMORY: &str = "memory";

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Looks up an environment variable.
pub type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {doing} {}: {why}. Check the path, its permissions and the free space on its disk", path.display())]
    File { doing: &'static str, path: PathBuf, why: std::io::Error },
    #[error("cannot run {program}: {why}. {}", next_step(program))]
    Program { program: String, why: std::io::Error },
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
}

fn next_step(program: &str) -> String {
    match how_to_install(program) {
        Some(command) => format!("Install it on this host with `{command}`"),
        None => "Check that it is installed on this host and in PATH".to_owned(),
    }
}

/// The shell command that installs one of [`PROGRAMS`].
pub fn how_to_install(program: &str) -> Option<&'static str> {
    Some(match files::base_name(program) {
        "claude" => "npm install -g @anthropic-ai/claude-code",
        "codex" => "npm install -g @openai/codex",
        "opencode" => "npm install -g opencode-ai",
        "copilot" => "npm install -g @github/copilot",
        "gemini" => "npm install -g @google/gemini-cli",
        _ => return None,
    })
}

/// Which adapter runs a command. `Acp` is for agents that speak the Agent Client Protocol, and `Command` for any other command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Claude,
    Codex,
    Acp,
    #[default]
    Command,
}

/// How the user interacts with the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The program shows its own screen.
    #[default]
    Terminal,
    /// Stratavore prints the conversation as lines of text, and the program ends when its work is done.
    Task,
    /// Stratavore prints the conversation as lines of text, and the program waits for the next message.
    Chat,
}

/// Chooses the adapter for a command line.
pub fn recognise(command: &[String]) -> Kind {
    let is_match = |kind: &Kind| kind.adapter().recognises(command) && kind.adapter().can_manage(command);
    Kind::ALL.into_iter().find(is_match).unwrap_or_default()
}

impl Kind {
    pub const ALL: [Kind; 4] = [Kind::Claude, Kind::Codex, Kind::Acp, Kind::Command];

    fn adapter(self) -> &'static dyn adapter::Adapter {
        match self {
            Kind::Claude => &claude::Claude,
            Kind::Codex => &codex::Codex,
            Kind::Acp => &acp::Acp,
            Kind::Command => &command::Plain,
        }
    }

    pub fn name(self) -> &'static str {
        self.adapter().properties().name
    }

    pub fn parse(name: &str) -> Option<Self> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// `chat` is true if the user asked for a chat, and `tty` if the runner may have a terminal.
    pub fn mode(self, command: &[String], chat: bool, tty: bool) -> Mode {
        self.adapter().mode(command, chat, tty)
    }

    /// Empty for [`Kind::Command`].
    pub fn default_command(self) -> Vec<String> {
        self.adapter().properties().command.iter().map(ToString::to_string).collect()
    }

    /// The program's files that belong in a checkpoint (a stored snapshot of the session's files), relative to `dir` and sorted.
    /// Transcripts and memory files are stored separately.
    pub fn agent_files(self, dir: &Path) -> Vec<PathBuf> {
        let found = self
            .adapter()
            .properties()
            .checkpointed
            .iter()
            .flat_map(|root| files::list_recursively(dir, root));
        found
            .filter(|path| !self.is_transcript(path) && !claude::is_memory(path))
            .map(PathBuf::from)
            .collect()
    }

    /// The program's transcript files, relative to `dir` and sorted. The program only appends lines to them.
    pub fn transcripts(self, dir: &Path) -> Vec<String> {
        let found = self
            .adapter()
            .properties()
            .transcripts
            .into_iter()
            .flat_map(|root| files::list_recursively(dir, root));
        found.filter(|path| self.is_transcript(path)).collect()
    }

    /// Whether [`Kind::transcripts`] could return this path. Such a path cannot lead out of the private home.
    pub fn is_transcript(self, path: &str) -> bool {
        path.split('/').next() == self.adapter().properties().transcripts
            && path.ends_with(".jsonl")
            && files::is_safe(path)
            && !claude::is_memory(path)
    }

    /// What the program is doing, according to the files in its private home.
    pub fn status(self, dir: &Path) -> Status {
        let status = self.adapter().status(dir, status::load(dir));
        match questions::hidden_question_summary(dir) {
            Some(what) => Status { activity: Activity::Waiting { what }, ..status },
            None => status,
        }
    }
}

impl Mode {
    pub fn name(self) -> &'static str {
        match self {
            Mode::Terminal => "terminal",
            Mode::Task => "task",
            Mode::Chat => "chat",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        [Mode::Terminal, Mode::Task, Mode::Chat].into_iter().find(|mode| mode.name() == name)
    }
}
