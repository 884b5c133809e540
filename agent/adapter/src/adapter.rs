//! The trait that each supported agent program (Claude Code, Codex, ...) implements, and the types that its methods use.
//!
//! Each session gives its program a private home: a directory for the program's settings and transcripts. The functions in `run.rs`
//! ask the adapter how to start the program there, and the host's agent asks it how to read the program's files.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::dialogue::Dialogue;
use crate::reader::Thread;
use crate::{Env, Mode, Result, Start, Status, TranscriptEntry};

/// Only `prepare` and `status` access the machine directly. The default methods suit a program that keeps no conversation.
pub(crate) trait Adapter {
    fn properties(&self) -> Properties;

    /// Whether the command line starts this adapter's program.
    fn recognises(&self, command: &[String]) -> bool;

    /// False if the arguments start no conversation (such as `--version`), or select an existing one (such as `--resume`).
    fn can_manage(&self, _command: &[String]) -> bool {
        true
    }

    /// `chat` is true if the user asked for a chat, and `tty` if the runner may have a terminal.
    fn mode(&self, command: &[String], chat: bool, tty: bool) -> Mode;

    /// Decides the arguments, environment and files with which the program starts. It changes nothing on the machine.
    fn plan(&self, start: &Start, host: &Host) -> Result<Launch>;

    /// Whether the program's own settings select the model's endpoint or the network route to it. `has_url` is true if the
    /// environment names an endpoint.
    fn has_own_route(&self, _start: &Start, _host: &Host, _has_url: bool) -> bool {
        false
    }

    /// Completes the result of `plan` with steps that have side effects, such as running another command.
    fn prepare(&self, _start: &Start, _host: &Host, _launch: &mut Launch) -> Result<()> {
        Ok(())
    }

    /// Combines `saved`, the status that Stratavore wrote into the private home `dir`, with what the program's own files say.
    fn status(&self, _dir: &Path, saved: Status) -> Status {
        saved
    }

    /// Returns a key for the conversation that a transcript file belongs to.
    fn thread_of<'a>(&self, file: &'a str) -> &'a str {
        file
    }

    /// Applies one line of a transcript to the state of its conversation, and returns the line's readable entries.
    fn read(&self, _thread: &mut Thread, _line: &Value) -> Vec<TranscriptEntry> {
        Vec::new()
    }

    /// Where the program would keep this transcript if it worked in `cwd`.
    fn local_path(&self, file: &str, _cwd: &Path) -> String {
        file.to_owned()
    }

    /// The shell command that resumes a conversation on the user's own machine, where `home` is the program's home directory.
    fn local_resume(&self, _id: &str, _provider: Option<String>, _home: &Path, _read: Read) -> String {
        String::new()
    }
}

/// The fixed properties of an agent program. Paths are relative to the program's home directory.
#[derive(Default)]
pub(crate) struct Properties {
    pub(crate) name: &'static str,
    /// The command line to use if the user gives none.
    pub(crate) command: &'static [&'static str],
    /// The program's name in the output of `--version`, and the oldest supported version. Later versions with the same major number
    /// are supported too.
    pub(crate) version: Option<(&'static str, [u32; 3])>,
    /// The environment variable that sets the program's home, and the default home relative to `$HOME`.
    pub(crate) home: Option<(&'static str, &'static str)>,
    /// The folder of transcripts.
    pub(crate) transcripts: Option<&'static str>,
    /// The paths that are included in checkpoints (the stored snapshots of a session's files).
    pub(crate) checkpointed: &'static [&'static str],
    /// The user's settings files that are copied to every host, the most important first.
    pub(crate) personal: &'static [&'static str],
    /// The file with the login.
    pub(crate) login: Option<&'static str>,
    /// Files that describe an earlier run and must be removed before the next, each as a folder and a prefix of file names.
    pub(crate) stale: &'static [(&'static str, &'static str)],
}

impl Properties {
    /// The program's home when the user runs it without Stratavore.
    pub(crate) fn default_home(&self, env: Env) -> Option<PathBuf> {
        let (variable, folder) = self.home?;
        let path = |name| env(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        path(variable).or_else(|| Some(path("HOME")?.join(folder)))
    }
}

/// Reads a file, or returns `None` if it cannot be read.
pub(crate) type Read<'a> = &'a dyn Fn(&Path) -> Option<Vec<u8>>;

/// The information about the machine and the session that [`Adapter::plan`] may use.
pub(crate) struct Host<'a> {
    pub(crate) env: Env<'a>,
    pub(crate) read: Read<'a>,
    /// The directories in which the user asked the program to work. The program must not ask whether to trust them.
    pub(crate) trusted: Vec<String>,
    /// The transcript files in the private home.
    pub(crate) transcripts: Vec<String>,
    /// The conversation to resume. Its transcript exists.
    pub(crate) resume: Option<String>,
    /// The model provider that the conversation to resume was started with.
    pub(crate) provider: Option<String>,
    /// The session has a conversation from an earlier run.
    pub(crate) has_conversation: bool,
}

impl Host<'_> {
    /// Joins the prompt of the command line, `typed`, with the message for this run. The prompt is sent only in the session's first
    /// run.
    pub(crate) fn first_message(&self, typed: Option<&String>, start: &Start) -> Option<String> {
        match (typed.filter(|_| !self.has_conversation), &start.message) {
            (Some(typed), Some(message)) if typed != message => Some(format!("{typed}\n\n{message}")),
            (typed, message) => typed.or(message.as_ref()).cloned(),
        }
    }
}

/// How to start the program.
#[derive(Default)]
pub(crate) struct Launch {
    /// The command line without the program's name.
    pub(crate) arguments: Vec<String>,
    pub(crate) env: Vec<(&'static str, String)>,
    /// The files to write before the start: a path relative to the private home, and the content.
    pub(crate) files: Vec<(&'static str, String)>,
    /// The file to link as the program's login.
    pub(crate) login: Option<PathBuf>,
    /// Warnings for the user, which are printed on stderr.
    pub(crate) notes: Vec<String>,
    /// Give the program an empty stdin. It would otherwise wait for the end of a pipe that is never closed.
    pub(crate) no_stdin: bool,
    /// The protocol in which this process talks to the program. Without one, the program replaces this process.
    pub(crate) dialogue: Option<Box<dyn Dialogue>>,
    /// The first message of the dialogue.
    pub(crate) message: Option<String>,
}

impl Launch {
    pub(crate) fn add<'a>(&mut self, arguments: impl IntoIterator<Item = &'a str>) {
        self.arguments.extend(arguments.into_iter().map(str::to_owned));
    }
}

/// Chooses the mode for a program that supports all three. `task` is true if the command line asks for a non-interactive run, and
/// `prompt` if it has a prompt.
pub(crate) fn mode(task: bool, prompt: bool, chat: bool, tty: bool) -> Mode {
    if chat {
        Mode::Chat
    } else if task || (prompt && !tty) {
        Mode::Task
    } else if tty {
        Mode::Terminal
    } else {
        Mode::Chat
    }
}
