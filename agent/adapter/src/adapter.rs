//! The trait that gives all agent programs a common interface.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::dialogue::Dialogue;
use crate::reader::Thread;
use crate::{Env, Mode, Result, Start, Status, TranscriptEntry};

/// Only `prepare` and `status` touch the machine. The defaults are those of a program without conversations.
pub(crate) trait Adapter {
    fn facts(&self) -> Facts;

    fn recognises(&self, command: &[String]) -> bool;

    /// False if the arguments ask for no conversation, or choose one themselves.
    fn can_manage(&self, _command: &[String]) -> bool {
        true
    }

    fn mode(&self, command: &[String], chat: bool, tty: bool) -> Mode;

    fn plan(&self, start: &Start, host: &Host) -> Result<Launch>;

    /// Whether the program's settings route to the model differently from the environment. `has_url`: the environment names an endpoint.
    fn has_own_route(&self, _start: &Start, _host: &Host, _has_url: bool) -> bool {
        false
    }

    /// Completes a plan with the steps that need more than files.
    fn prepare(&self, _start: &Start, _host: &Host, _launch: &mut Launch) -> Result<()> {
        Ok(())
    }

    /// Adds the status from the program's own files to the one that `run` wrote.
    fn status(&self, _dir: &Path, ours: Status) -> Status {
        ours
    }

    /// The conversation that a transcript belongs to.
    fn thread_of<'a>(&self, file: &'a str) -> &'a str {
        file
    }

    fn read(&self, _thread: &mut Thread, _line: &Value) -> Vec<TranscriptEntry> {
        Vec::new()
    }

    /// Where the program would keep this transcript if it worked in `cwd`.
    fn local_path(&self, file: &str, _cwd: &Path) -> String {
        file.to_owned()
    }

    /// The command that resumes a conversation in the user's own `home`.
    fn local_resume(&self, _id: &str, _provider: Option<String>, _home: &Path, _read: Read) -> String {
        String::new()
    }
}

#[derive(Default)]
pub(crate) struct Facts {
    pub(crate) name: &'static str,
    pub(crate) command: &'static [&'static str],
    /// What `--version` calls the program, and the oldest known version. Later ones of that major version are known too.
    pub(crate) version: Option<(&'static str, [u32; 3])>,
    /// The variable that names the program's home, and its default below the user's.
    pub(crate) home: Option<(&'static str, &'static str)>,
    /// The folder of transcripts.
    pub(crate) transcripts: Option<&'static str>,
    /// The paths that checkpoints include.
    pub(crate) carried: &'static [&'static str],
    /// The user's personal files to copy along, the most important first.
    pub(crate) personal: &'static [&'static str],
    /// The file with the login.
    pub(crate) login: Option<&'static str>,
    /// Folder and beginning of the names of files that describe an earlier run.
    pub(crate) stale: &'static [(&'static str, &'static str)],
}

impl Facts {
    /// The program's home when it runs without us.
    pub(crate) fn usual_home(&self, env: Env) -> Option<PathBuf> {
        let (variable, folder) = self.home?;
        let path = |name| env(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        path(variable).or_else(|| Some(path("HOME")?.join(folder)))
    }
}

pub(crate) type Read<'a> = &'a dyn Fn(&Path) -> Option<Vec<u8>>;

/// What a plan may know about the machine.
pub(crate) struct Host<'a> {
    pub(crate) env: Env<'a>,
    pub(crate) read: Read<'a>,
    /// The directories in which the person asked the program to work.
    pub(crate) trusted: Vec<String>,
    pub(crate) transcripts: Vec<String>,
    /// The conversation to resume. Its transcript exists.
    pub(crate) resume: Option<String>,
    /// The provider that this conversation is bound to.
    pub(crate) provider: Option<String>,
    /// Something was said in this session before.
    pub(crate) begun: bool,
}

impl Host<'_> {
    /// The prompt of the command line is sent once in the life of a session.
    pub(crate) fn first_message(&self, typed: Option<&String>, start: &Start) -> Option<String> {
        match (typed.filter(|_| !self.begun), &start.message) {
            (Some(typed), Some(message)) if typed != message => Some(format!("{typed}\n\n{message}")),
            (typed, message) => typed.or(message.as_ref()).cloned(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Launch {
    /// Without the program.
    pub(crate) arguments: Vec<String>,
    pub(crate) env: Vec<(&'static str, String)>,
    /// To be written, relative to the private home.
    pub(crate) files: Vec<(&'static str, String)>,
    /// The file to link as the program's login.
    pub(crate) login: Option<PathBuf>,
    /// For the person, on stderr.
    pub(crate) notes: Vec<String>,
    /// The program would wait for the end of a pipe that never ends.
    pub(crate) no_stdin: bool,
    /// Without a dialogue the program replaces this process.
    pub(crate) dialogue: Option<Box<dyn Dialogue>>,
    /// The first message of the dialogue.
    pub(crate) message: Option<String>,
}

impl Launch {
    pub(crate) fn add<'a>(&mut self, arguments: impl IntoIterator<Item = &'a str>) {
        self.arguments.extend(arguments.into_iter().map(str::to_owned));
    }
}

/// The mode of a program that has all three.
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
