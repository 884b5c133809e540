//! What Stratavore knows about agent programs: how each is started and resumed, where it keeps its conversation, and what it
//! is doing. Each program is one implementation of `adapter::Adapter`; `run` and `drive` are the shell around all of them.
//! See docs/agents.md.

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
mod reader;
mod run;
mod said;
mod status;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use conversation::Conversation;
pub use drive::terminal::accept_long_lines;
pub use home::{Home, HomeFile};
pub use order::Order;
pub use reader::{Reader, Summary};
pub use run::{Start, has_own_route, run};
pub use said::TranscriptEntry;
pub use status::{Activity, Status, forget_state};

/// The names that hosts look for.
pub const PROGRAMS: &[&str] = &["claude", "codex", "opencode", "copilot", "gemini"];

/// Where the program keeps its memory, relative to its private home.
pub const MEMORY: &str = "memory";

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Gives the value of a variable of the environment.
pub type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {doing} {}: {why}. Check the path, its permissions and the room on its disk", path.display())]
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Claude,
    Codex,
    Acp,
    #[default]
    Command,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The program's own screen.
    #[default]
    Terminal,
    /// Text; ends when the work is done.
    Task,
    /// Text; waits for the next message.
    Chat,
}

/// The adapter for a command as it was typed.
pub fn recognise(command: &[String]) -> Kind {
    let fits = |kind: &Kind| kind.adapter().recognises(command) && kind.adapter().can_manage(command);
    Kind::ALL.into_iter().find(fits).unwrap_or_default()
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
        self.adapter().facts().name
    }

    pub fn parse(name: &str) -> Option<Self> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// `chat`: the person asked for one. `tty`: the runner may have a terminal.
    pub fn mode(self, command: &[String], chat: bool, tty: bool) -> Mode {
        self.adapter().mode(command, chat, tty)
    }

    /// Empty for [`Kind::Command`].
    pub fn default_command(self) -> Vec<String> {
        self.adapter().facts().command.iter().map(ToString::to_string).collect()
    }

    /// The regular files that checkpoints carry beside transcripts, relative to `dir`, sorted.
    pub fn agent_files(self, dir: &Path) -> Vec<PathBuf> {
        let found = self.adapter().facts().carried.iter().flat_map(|root| files::below(dir, root));
        found
            .filter(|path| !self.is_transcript(path) && !claude::is_memory(path))
            .map(PathBuf::from)
            .collect()
    }

    /// All files that only grow by lines, relative to `dir`, sorted.
    pub fn transcripts(self, dir: &Path) -> Vec<String> {
        let found = self.adapter().facts().transcripts.into_iter().flat_map(|root| files::below(dir, root));
        found.filter(|path| self.is_transcript(path)).collect()
    }

    /// Whether [`Kind::transcripts`] could name this path. It then stays inside of the directory.
    pub fn is_transcript(self, path: &str) -> bool {
        path.split('/').next() == self.adapter().facts().transcripts
            && path.ends_with(".jsonl")
            && files::is_safe(path)
            && !claude::is_memory(path)
    }

    pub fn status(self, dir: &Path) -> Status {
        let status = self.adapter().status(dir, status::load(dir));
        match questions::hidden_wait(dir) {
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
