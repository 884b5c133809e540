//! The trait that is implemented for each supported coding agent (Claude Code, Codex, ...), and the types that its methods use.
//! In this file, "the program" is the coding agent.
//!
//! The program keeps its settings and transcripts in a directory, its *home*, such as `~/.claude`. Each session has a separate
//! home, called its *private home*.
//!
//! The functions in `run.rs` ask the adapter how to start the program, and pass it the session's settings as a [`Start`]. The
//! host agent asks the adapter how to read the program's files.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::dialogue::Dialogue;
use crate::reader::Thread;
use crate::{Env, Mode, Result, Start, Status, ToolDetails, TranscriptEntry};

/// Starts one kind of coding agent and interprets its files.
///
/// Only `restore`, `prepare` and `status` do I/O themselves. The other methods get what they need through their arguments. The default
/// methods suit a program that keeps no conversation.
pub(crate) trait Adapter {
    fn properties(&self) -> Properties;

    /// Whether the command line starts this adapter's program.
    fn recognises(&self, command: &[String]) -> bool;

    /// Whether Stratavore can manage this command line as a session. It cannot if the arguments start no conversation (such as
    /// `--version`), or select an existing conversation (such as `--resume`).
    fn can_manage(&self, _command: &[String]) -> bool {
        true
    }

    /// Chooses how the program runs (see [`choose_mode`]). `wants_chat` is true if the user asked for a chat, and `has_tty` if a
    /// terminal is available.
    fn mode(&self, command: &[String], wants_chat: bool, has_tty: bool) -> Mode;

    fn prompt(&self, _command: &[String]) -> Option<String> {
        None
    }

    /// Whether `plan` gives a task or chat a dialogue. It does not if the user has asked for the program's own output.
    fn has_driver(&self, _command: &[String], _mode: Mode) -> bool {
        true
    }

    /// Brings back what the program knew in the session's earlier runs but does not restore itself. Called once, before `plan`.
    fn restore(&self, _start: &mut Start, _host: &Host) -> Result<()> {
        Ok(())
    }

    /// Decides the arguments, environment and files with which the program starts. It changes nothing on the machine.
    fn plan(&self, start: &Start, host: &Host) -> Result<Launch>;

    /// Whether the program's own settings select the model's endpoint or the HTTP proxy for it. If they do, Stratavore does not
    /// send the requests through its model proxy. `_has_url` is true if an environment variable names an endpoint.
    fn has_own_endpoint_or_proxy(&self, _start: &Start, _host: &Host, _has_url: bool) -> bool {
        false
    }

    /// Completes the result of `plan` with steps that have side effects, such as running another command.
    fn prepare(&self, _start: &Start, _host: &Host, _launch: &mut Launch) -> Result<()> {
        Ok(())
    }

    /// Returns the program's status. It combines `saved`, the status that Stratavore wrote into the private home `_dir`, with
    /// what the program's own files say.
    fn status(&self, _dir: &Path, saved: Status) -> Status {
        saved
    }

    /// Returns a key that identifies the conversation that a transcript file belongs to.
    fn conversation_key<'a>(&self, file: &'a str) -> &'a str {
        file
    }

    /// Applies one line of a transcript to `_thread`, the state of the conversation. Returns the entries to show to people for
    /// that line.
    fn apply_transcript_line(&self, _thread: &mut Thread, _line: &Value) -> Vec<TranscriptEntry> {
        Vec::new()
    }

    /// The tool calls and results in one line of a transcript.
    fn tool_details(&self, _line: &Value) -> Vec<ToolDetails> {
        Vec::new()
    }

    /// The path at which the program would keep the transcript `file` if its working directory were `_cwd`.
    fn transcript_path_for(&self, file: &str, _cwd: &Path) -> String {
        file.to_owned()
    }

    /// The shell command that resumes the conversation `_id` on the user's own machine. `_provider` is the conversation's model
    /// provider. `_home` is the program's home on that machine, and `_read` reads the settings files there.
    fn local_resume_command(
        &self,
        _id: &str,
        _provider: Option<String>,
        _home: &Path,
        _read: ReadFile,
    ) -> String {
        String::new()
    }
}

/// The fixed properties of a coding agent. Paths are relative to the program's home directory.
#[derive(Default)]
pub(crate) struct Properties {
    pub(crate) name: &'static str,
    /// The name that the program prints for `--version`, and the oldest supported version. Later versions with the same major
    /// number are supported too.
    pub(crate) version: Option<(&'static str, [u32; 3])>,
    /// The environment variable that sets the program's home, and the default home relative to `$HOME`.
    pub(crate) home: Option<(&'static str, &'static str)>,
    /// The folder of transcripts.
    pub(crate) transcripts: Option<&'static str>,
    /// The paths that are included in checkpoints.
    pub(crate) checkpointed: &'static [&'static str],
    /// The user's personal settings files, which are copied to the host that runs the session. The most important come first.
    pub(crate) user_settings_files: &'static [&'static str],
    /// The name of the file in which the program expects the credentials for the model provider.
    pub(crate) login: Option<&'static str>,
    /// Files that describe an earlier run and must be removed before the next run. Each pair is a folder and a prefix of file
    /// names.
    pub(crate) stale_files: &'static [(&'static str, &'static str)],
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
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<Vec<u8>>;

/// The information about the machine and the session that [`Adapter::plan`] can use.
pub(crate) struct Host<'a> {
    pub(crate) env: Env<'a>,
    pub(crate) read: ReadFile<'a>,
    pub(crate) exists: &'a dyn Fn(&Path) -> bool,
    /// The directories in which the user asked the program to work. The program must not ask whether to trust them.
    pub(crate) trusted_dirs: Vec<String>,
    /// The transcript files in the private home.
    pub(crate) transcripts: Vec<String>,
    /// The id of the conversation to resume. It is set only if that conversation's transcript exists.
    pub(crate) resume: Option<String>,
    /// The model provider that the conversation to resume was started with.
    pub(crate) provider: Option<String>,
    /// Whether the session has a conversation from an earlier run.
    pub(crate) has_conversation: bool,
}

impl Host<'_> {
    /// Returns the first message to send to the program. It consists of the prompt, followed by
    /// `start.message`, the message that was given for this run. If the session already has a conversation, the prompt was sent in
    /// an earlier run and is left out.
    pub(crate) fn first_message(&self, start: &Start) -> Option<String> {
        let prompt = start.prompt();
        let message = match (prompt.as_ref().filter(|_| !self.has_conversation), &start.message) {
            (Some(prompt), Some(message)) if prompt != message => Some(format!("{prompt}\n\n{message}")),
            (prompt, message) => prompt.or(message.as_ref()).cloned(),
        };
        if self.has_conversation || start.briefing.is_empty() {
            return message;
        }
        let wait =
            || format!("{}Do nothing yet: the user will say what comes next.", crate::mail::NOTICE_MARK);
        Some(format!("{}\n\n{}", start.briefing, message.unwrap_or_else(wait)))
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
    /// An existing file with credentials for the model provider. The private home gets a link to it, which is named
    /// [`Properties::login`].
    pub(crate) login: Option<PathBuf>,
    /// Warnings for the user, which are printed on stderr.
    pub(crate) warnings: Vec<String>,
    /// Whether to give the program an empty stdin, for a program that would otherwise wait forever for the end of its input.
    pub(crate) no_stdin: bool,
    /// The protocol in which the current process exchanges messages with the program. With `None`, the program replaces the
    /// current process (`exec`).
    pub(crate) dialogue: Option<Box<dyn Dialogue>>,
    /// The first message of the dialogue.
    pub(crate) message: Option<String>,
}

impl Launch {
    pub(crate) fn add_arguments<'a>(&mut self, arguments: impl IntoIterator<Item = &'a str>) {
        self.arguments.extend(arguments.into_iter().map(str::to_owned));
    }
}

/// Chooses among the three modes. In `Terminal` mode the program shows its own screen. In the other two, the conversation is
/// printed as lines of text: a `Task` ends when its work is done, and a `Chat` waits for the next message.
pub(crate) fn choose_mode(
    wants_non_interactive: bool,
    has_prompt: bool,
    wants_chat: bool,
    has_tty: bool,
) -> Mode {
    if wants_chat {
        Mode::Chat
    } else if wants_non_interactive || (has_prompt && !has_tty) {
        Mode::Task
    } else if has_tty {
        Mode::Terminal
    } else {
        Mode::Chat
    }
}
