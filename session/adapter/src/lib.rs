//! Everything that Stratavore knows about coding agents, such as Claude Code: how each is started and resumed, where it keeps its
//! conversation, and how to find out what it is doing. See docs/concepts/agents.md. In this crate, "the program" is the coding agent's
//! executable or process.
//!
//! The trait `adapter::Adapter` has one implementation for each [`Kind`] of program. The module `run` starts the program. If the
//! program does not show its own terminal interface, the module `drive` passes messages between it and the user.
//!
//! Each session gives the program a *private home*: a directory for settings and transcripts. The functions here take that
//! directory as the parameter `home_dir`.

mod acp;
mod adapter;
pub mod answer;
mod arguments;
mod chat_command;
mod choice;
mod claude;
mod codex;
mod command;
mod conversation;
mod dialogue;
mod drive;
pub mod failure;
mod files;
pub mod gaps;
pub mod gate;
mod git;
mod home;
pub mod images;
mod login;
pub mod mail;
pub mod provider_error;
pub mod providers;
pub mod questions;
mod reader;
pub mod retry;
pub mod review;
mod run;
pub mod shell;
mod status;
mod steps;
mod stopwatch;
mod table;
mod task;
mod task_facts;
mod tool_details;
mod transcript_text;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use chat_command::ChatCommand;
pub use choice::AgentChoice;
pub use conversation::Conversation;
pub use drive::terminal::accept_long_lines;
pub use home::guarded::hooks::hook_paths;
pub use home::hooks::has_script_extension;
pub use home::{Home, HomeFile, Project};
pub use login::HostLogin;
pub use reader::{Reader, Summary};
pub use run::{PROGRAM_MARK_VARIABLE, Start, has_own_endpoint_or_proxy, run};
pub use status::{Activity, Status, remove_run_state};
pub use steps::Steps;
pub use stopwatch::Stopwatch;
pub use table::{CODING_AGENTS, CodingAgent, how_to_install};
pub use task::Task;
pub use task_facts::TaskFacts;
pub use tool_details::{Edit, ToolDetails};
pub use transcript_text::TranscriptEntry;

/// The folder in the private home where the program keeps its memory files (notes that last across conversations).
pub const MEMORY_FOLDER: &str = "memory";

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Looks up an environment variable.
pub type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {doing} {}: {why}. Check the path, its permissions and the free space on its disk", path.display())]
    File { doing: &'static str, path: PathBuf, why: std::io::Error },
    #[error("cannot run {program}: {why}. {}", install_advice(program))]
    Program { program: String, why: std::io::Error },
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
}

fn install_advice(program: &str) -> String {
    match how_to_install(program) {
        Some(command) => format!("Install it on this host with `{command}`"),
        None => "Check that it is installed on this host and in PATH".to_owned(),
    }
}

/// The kind of program, which selects the adapter. `Acp` is any coding agent that speaks the Agent Client Protocol. `Command` is
/// any other command, such as a shell.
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
    /// The program shows its own terminal interface.
    #[default]
    Terminal,
    /// Stratavore prints the conversation as lines of text, and the program ends when its work is done.
    Task,
    /// Stratavore prints the conversation as lines of text, and the program waits for the next message.
    Chat,
}

/// Chooses the adapter for a command line. The result is [`Kind::Command`] if no adapter recognises the program, or if Stratavore
/// cannot manage the command line as a session, as with `claude --version`.
pub fn recognise_kind(command: &[String]) -> Kind {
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
            Kind::Command => &command::PlainCommand,
        }
    }

    pub fn name(self) -> &'static str {
        self.adapter().properties().name
    }

    pub fn parse(name: &str) -> Option<Self> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Chooses the mode for a command line. `wants_chat` is true if the user asked for a chat, and `has_tty` if a terminal is
    /// available.
    pub fn mode(self, command: &[String], wants_chat: bool, has_tty: bool) -> Mode {
        self.adapter().mode(command, wants_chat, has_tty)
    }

    /// The prompt that a command line has.
    pub fn prompt(self, command: &[String]) -> Option<String> {
        self.adapter().prompt(command)
    }

    /// Whether a driver exchanges messages with the program. Otherwise the program reads its input itself.
    pub fn has_driver(self, command: &[String], mode: Mode) -> bool {
        self != Kind::Command && mode != Mode::Terminal && self.adapter().has_driver(command, mode)
    }

    /// `HOST:PORT`, if the program fetches its maker's announcements from there at each start and has no setting against that.
    pub fn announcements_target(self, mode: Mode) -> Option<&'static str> {
        (self == Kind::Codex && mode == Mode::Terminal).then_some("raw.githubusercontent.com:443")
    }

    /// Whether its driver can give it a message during a turn. The Agent Client Protocol has no way, but OpenCode has its own.
    pub fn takes_corrections(self, command: &[String]) -> bool {
        match self {
            Kind::Claude | Kind::Codex => true,
            _ => {
                self == Kind::Acp
                    && command.first().is_some_and(|program| files::base_name(program) == "opencode")
            }
        }
    }

    /// The program's files that belong in a checkpoint, relative to `home_dir` and sorted. Transcripts and memory files are
    /// stored separately.
    pub fn files_to_checkpoint(self, home_dir: &Path) -> Vec<PathBuf> {
        let paths = self
            .adapter()
            .properties()
            .checkpointed
            .iter()
            .flat_map(|root| files::list_recursively(home_dir, root));
        paths
            .filter(|path| !self.is_transcript(path) && !claude::is_memory_file(path))
            .map(PathBuf::from)
            .collect()
    }

    /// The program's transcript files, relative to `home_dir` and sorted. The program appends lines to them, and might rewrite them.
    pub fn transcripts(self, home_dir: &Path) -> Vec<String> {
        let paths = self
            .adapter()
            .properties()
            .transcripts
            .into_iter()
            .flat_map(|root| files::list_recursively(home_dir, root));
        paths.filter(|path| self.is_transcript(path)).collect()
    }

    /// Whether `path`, relative to the private home, names a transcript file. It is false for a path that leads out of the
    /// private home.
    pub fn is_transcript(self, path: &str) -> bool {
        path.split('/').next() == self.adapter().properties().transcripts
            && path.ends_with(".jsonl")
            && files::is_safe_relative_path(path)
            && !claude::is_memory_file(path)
    }

    /// What the program is doing, according to the files in its private home.
    pub fn status(self, home_dir: &Path) -> Status {
        let status = self.adapter().status(home_dir, status::load(home_dir));
        // A *hidden question* is a question for the user that Stratavore shows, but the program's own screen does not. The
        // program does not report that it is waiting for the answer, so look for such a question here.
        match questions::hidden_question_summary(home_dir) {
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
