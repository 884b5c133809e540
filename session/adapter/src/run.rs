//! Starts the coding agent of a session (Claude Code, Codex, ...), which this file calls "the program". This code runs in the
//! process that the cluster has started for the session. It inspects the host, gets the arguments and files from the adapter, and
//! runs the program.
//!
//! A session has one of three modes. In terminal mode, the program shows its own screen. In a task or a chat, this process
//! exchanges messages with the program and prints them as text.

use std::io::{self, Read, Seek, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::adapter::{Host, Launch};
use crate::drive::{UserInput, drive, terminal};
use crate::mail::{MailStart, NOTICE_MARK, quoted};
use crate::provider_error::ProviderError;
use crate::retry::{self, Outage, Retries, RetryPolicy};
use crate::{Activity, Error, Kind, Mode, Result, Status, conversation, files, git, status, transcript_text};

/// The time limit of [`capture_stdout`]. It is long because the host might be very busy.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(120);

/// Whatever the program starts inherits this variable, and can be found by it after the program has ended.
pub const PROGRAM_MARK_VARIABLE: &str = "STRATAVORE_PROGRAM";

/// Everything that is needed to start the program of a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Start {
    /// Which coding agent the program is. `Kind::Command` stands for a *plain command*, whose conversation is not managed.
    pub kind: Kind,
    pub mode: Mode,
    /// The command line as the user gave it.
    pub command: Vec<String>,
    /// What a task is to do. Read it with [`Start::prompt`].
    #[serde(default)]
    pub prompt: Option<String>,
    /// The session's id, a UUID.
    pub session: String,
    /// The id of the conversation to resume, as the program assigned it. By default, the newest conversation in `dir` is resumed,
    /// if there is one.
    pub own_id: Option<String>,
    /// The session's name.
    pub name: String,
    /// The model that the conversation used last. A model in the command line takes precedence.
    pub model: Option<String>,
    /// The absolute path of the program's private home: the session's own directory for the program's settings and transcripts.
    pub dir: PathBuf,
    /// The session's work tree.
    pub tree: PathBuf,
    /// The directory below `tree` in which the program starts. Empty for the top.
    #[serde(default)]
    pub subdirectory: String,
    /// Who has launched or resumed the session.
    #[serde(default)]
    pub person: String,
    /// The first message to send to the program after this start.
    pub message: Option<String>,
    #[serde(default)]
    pub mail: MailStart,
    /// Whether to begin a new conversation, with `session` as its id, instead of resuming a conversation in `dir`.
    #[serde(rename = "anew")]
    pub new_conversation: bool,
    /// The names of the environment variables whose values are hidden in the output of a task or chat.
    pub secrets: Vec<String>,
    /// Whether the program asks for no permissions. That is only for a sandbox.
    #[serde(default)]
    pub unattended: bool,
    /// Whether the model proxy refuses the provider's tools for the web.
    #[serde(default)]
    pub lacks_web_tools: bool,
    /// Whether connections to other hosts need a person's consent, so that the program should make none on its own account.
    #[serde(default)]
    pub has_egress_list: bool,
    /// See [`Start::wake`].
    #[serde(default)]
    pub is_woken: bool,
    /// Whether the repository can have commits of strangers, which the program must not show to the model by itself.
    #[serde(default)]
    pub is_guarded: bool,
    /// What the model is to follow in every turn.
    #[serde(default)]
    pub instructions: String,
    /// See [`Start::brief`].
    #[serde(default)]
    pub briefing: String,
    /// How a task retries after a transient failure.
    #[serde(default)]
    pub retry: RetryPolicy,
    /// The executable that the program runs as a hook to ask the user a question (see [`crate::questions::HOOK_SUBCOMMAND`]). If
    /// this is `None`, questions do not appear in `stratavore inbox`.
    #[serde(skip)]
    pub hook: Option<PathBuf>,
    /// The value of [`PROGRAM_MARK_VARIABLE`].
    #[serde(skip)]
    pub program_mark: Option<String>,
}

impl Start {
    /// What the conversation begins with. A chat, a terminal and a task of an earlier release have it only in their command.
    pub fn prompt(&self) -> Option<String> {
        self.prompt.clone().or_else(|| self.kind.prompt(&self.command))
    }

    /// Makes this a run that the cluster has started. Nobody watches, so it is a task with a driver, whatever the command asks for.
    pub fn wake(&mut self) {
        (self.is_woken, self.mode, self.message) = (true, Mode::Task, None);
        while !self.kind.has_driver(&self.command, self.mode) && self.kind != Kind::Command {
            let options = ["--output-format", "--input-format", "--json", "--experimental-json"];
            let is_format = |word: &String| options.contains(&word.split('=').next().unwrap_or_default());
            let Some(at) = self.command.iter().position(is_format) else { break };
            if self.command.remove(at).ends_with("-format") && at < self.command.len() {
                self.command.remove(at);
            }
        }
    }

    /// Puts `text`, which may be empty, before the first message. The Agent Client Protocol has no place for instructions, so they go
    /// there too. Call it once `mail` is set.
    pub fn brief(&mut self, text: String) {
        let instructions = (self.kind == Kind::Acp && !self.instructions.is_empty()).then(|| {
            format!("{NOTICE_MARK}Follow these instructions in every turn:\n{}", quoted(&self.instructions))
        });
        let place = if self.mail.is_on { &mut self.mail.notice } else { &mut self.briefing };
        let parts = instructions.into_iter().chain([text, std::mem::take(place)]);
        *place = Vec::from_iter(parts.filter(|part| !part.is_empty())).join("\n\n");
    }

    /// Adds what Stratavore itself tells the model for the whole run. Call it after [`Self::brief`].
    pub fn add_instructions(&mut self, text: &str) {
        let place = match self.kind {
            Kind::Command => return,
            Kind::Acp if self.mail.is_on => &mut self.mail.notice,
            // A briefing would begin a turn that nobody has asked for, or hide a slash command.
            Kind::Acp
                if self
                    .prompt()
                    .or_else(|| self.message.clone())
                    .is_none_or(|first| crate::mail::is_slash_command(&first)) =>
            {
                return;
            }
            Kind::Acp => &mut self.briefing,
            _ => &mut self.instructions,
        };
        *place = format!("{NOTICE_MARK}{text}\n\n{place}").trim_end().into();
    }

    /// Sends the instructions with the next message if a resumed conversation would keep older ones. Call it once they are complete.
    pub fn renew_instructions(&mut self) {
        if self.kind != Kind::Claude {
            return;
        }
        let Some(notice) = crate::claude::instructions::renewal(self, &inspect_host(self)) else { return };
        let place = if self.mail.is_on { Some(&mut self.mail.notice) } else { self.message.as_mut() };
        match place.filter(|text| !crate::mail::is_slash_command(text)) {
            Some(text) => *text = format!("{notice}\n\n{text}").trim_end().into(),
            None => print_note(
                "this session's instructions have changed, but Claude Code keeps the old ones. Type /compact to apply the new ones.",
            ),
        }
    }

    /// The directory in which the program starts. That is the top of the tree if the subdirectory is gone.
    pub fn working_dir(&self) -> PathBuf {
        let subdirectory =
            files::is_safe_relative_path(&self.subdirectory).then(|| self.tree.join(&self.subdirectory));
        subdirectory.filter(|dir| dir.is_dir()).unwrap_or_else(|| self.tree.clone())
    }
}

/// Runs the program until it ends. Call this in a dedicated process: except in a task or chat, the program replaces the calling
/// process (`exec`).
///
/// An error is also saved in the *status file*, a file in `start.dir` from which Stratavore learns the program's state.
pub fn run(start: &Start) -> Result<u8> {
    run_program(start.clone(), &mut UserInput::new(start))
}

pub(crate) fn run_program(start: Start, user_input: &mut UserInput) -> Result<u8> {
    let dir = start.dir.clone();
    run_to_end(start, user_input).inspect_err(|error| {
        let activity = Activity::Failed { error: transcript_text::one_line(&error.to_string()) };
        status::save(&dir, &Status { activity, ..Status::default() }).ok();
    })
}

/// Whether the program's settings select the model's endpoint or the HTTP proxy for it. If they do, Stratavore must not
/// redirect the model requests through its own proxy. `has_endpoint_variable` is true if an environment variable names an
/// endpoint. That endpoint takes precedence over the one in the settings.
pub fn has_own_endpoint_or_proxy(start: &Start, has_endpoint_variable: bool) -> bool {
    start.kind.adapter().has_own_endpoint_or_proxy(start, &inspect_host(start), has_endpoint_variable)
}

/// Runs the program and returns its exit code. A program that takes only one message is started again for each further message.
fn run_to_end(mut start: Start, user_input: &mut UserInput) -> Result<u8> {
    let no_command_error = || Error::Invalid("there is no command to run. Name one after `--`".into());
    let program = start.command.first().ok_or_else(no_command_error)?.clone();
    let program_error = |why| Error::Program { program: program.clone(), why };
    let mut host = inspect_host(&start);
    let is_task_or_chat = terminal::is_task_or_chat(&start);
    // The task's prompt was sent in an earlier run, so without a new message there is nothing to do.
    if start.mode == Mode::Task && host.has_conversation && start.message.is_none() {
        start.message = user_input.mail.await_last_message(start.mode);
        if start.message.is_none() {
            return Ok(0);
        }
    }
    if let Some(reason) = unsupported_reason(&start, &program).map_err(program_error)? {
        // An unsupported program is run as a plain command, with its command line unchanged. That cannot resume a conversation:
        // it would repeat the work of the first prompt.
        if host.has_conversation {
            return Err(Error::Invalid(format!(
                "the conversation cannot be resumed on this host (try another), because of a problem with {program}: {reason}"
            )));
        }
        print_note(&format!(
            "{program} runs as a plain command, so its conversation is not saved. The reason: {reason}."
        ));
        start.kind = Kind::Command;
        user_input.mail.refuse();
    }
    start.model = crate::providers::default_model(start.kind, host.env).or(start.model);
    start.kind.adapter().restore(&mut start, &host)?;
    loop {
        let adapter = start.kind.adapter();
        let mut launch = adapter.plan(&start, &host)?;
        if start.kind != Kind::Command {
            write_files(&start, &host, &launch)?;
        }
        adapter.prepare(&start, &host, &mut launch)?;
        launch.warnings.iter().for_each(|text| print_note(text));
        let mut command = Command::new(&program);
        command.args(launch.arguments).envs(launch.env).envs(git::config_env_var(&start, host.env));
        command.envs(adapter.properties().home.map(|(variable, _)| (variable, &start.dir)));
        command.envs(start.program_mark.as_ref().map(|mark| (PROGRAM_MARK_VARIABLE, mark)));
        if launch.no_stdin {
            command.stdin(Stdio::null());
        }
        if is_task_or_chat {
            // Canonical mode is the kernel's line editing. It is on only if the program reads the terminal itself.
            terminal::set_canonical(launch.dialogue.is_none());
        }
        if launch.dialogue.is_none() && user_input.mail.stays_open {
            let before = crate::Reader::of_home(start.kind, &start.dir).summary();
            let exit = command.status().map_err(program_error)?;
            let code = exit.code().unwrap_or_else(|| 128 + exit.signal().unwrap_or(0));
            if code == 0 || !await_retry_without_driver(&start, &before, &mut user_input.retries) {
                user_input.retries.reset();
                return Ok(u8::try_from(code).unwrap_or(1));
            }
            start.message = Some(user_input.retries.continue_text().into());
            start.own_id = None;
            start.new_conversation = false;
            host = inspect_host(&start);
            continue;
        }
        // `dialogue` is the protocol for exchanging messages with the program. Without one, the program replaces this process.
        let Some(dialogue) = launch.dialogue else { return Err(program_error(command.exec())) };
        let takes_one_message = dialogue.takes_one_message();
        // `drive` runs the program to its end. Messages that the user has typed but that were not sent stay in `user_input`.
        let code = drive(&start, command, dialogue, launch.message, user_input).map_err(program_error)?;
        start.message = if user_input.retries.await_attempt() {
            Some(user_input.retries.continue_text().into())
        } else if takes_one_message && code == 0 {
            user_input.mail.queue.end_turn(start.mode);
            user_input.mail.await_last_message(start.mode)
        } else {
            None
        };
        if start.message.is_none() {
            return Ok(code);
        }
        // The next start must resume the conversation that the program has just used.
        (start.own_id, start.new_conversation) = (status::load(&start.dir).own_id, false);
        host = inspect_host(&start);
    }
}

/// Returns whether to start a failed program again, after the wait. `before` is the conversation before the program ran.
fn await_retry_without_driver(start: &Start, before: &crate::Summary, retries: &mut Retries) -> bool {
    let reader = crate::Reader::of_home(start.kind, &start.dir);
    let after = reader.summary();
    let Some(error) = reader.task_facts().error.filter(|_| after.turns > before.turns) else { return false };
    if after.output_tokens > before.output_tokens {
        retries.reset();
    }
    let (symptom, error) = reader.symptom().corrected(error, ProviderError::take(inspect_host(start).env));
    if let retry::Next::RetryIn(delay) = retries.after_failure(symptom, &error) {
        print_note(&format!("the model provider failed; retrying in {} s", delay.as_secs()));
    } else {
        status::save(&start.dir, &Status { cause: symptom.cause(), ..status::load(&start.dir) }).ok();
    }
    let is_retried = retries.await_attempt();
    // Nothing would report the recovery before the program ends.
    Outage::publish(None, &start.dir);
    is_retried
}

fn print_note(text: &str) {
    writeln!(io::stderr(), "stratavore: {text}").ok();
}

pub(crate) fn inspect_host(start: &Start) -> Host<'static> {
    let transcripts = start.kind.transcripts(&start.dir);
    let headers = conversation::read_headers(start.kind, &start.dir, &transcripts);
    // A conversation with a parent belongs to a subagent.
    let main_conversations: Vec<_> =
        headers.iter().filter(|header| header.parent.is_none() && !start.new_conversation).collect();
    let to_resume =
        main_conversations.iter().rfind(|header| start.own_id.as_ref().is_none_or(|id| *id == header.id));
    // The program must not ask the user whether to trust these directories.
    let trusted = [std::env::current_dir(), start.tree.canonicalize()];
    let mut trusted: Vec<_> = trusted.iter().flatten().map(|path| path.display().to_string()).collect();
    trusted.dedup();
    Host {
        env: &|name| std::env::var(name).ok().filter(|value| !value.is_empty()),
        read: &files::read_limited,
        exists: &std::path::Path::exists,
        trusted_dirs: trusted,
        transcripts,
        has_conversation: !main_conversations.is_empty(),
        resume: to_resume.map(|header| header.id.clone()),
        provider: to_resume.and_then(|header| header.provider.clone()),
    }
}

/// Writes the program's configuration files, links the login file (the credentials for the model provider) into the private home,
/// and resets the status file.
fn write_files(start: &Start, host: &Host, launch: &Launch) -> Result<()> {
    files::make_folder(&start.dir.join(status::RUN_FOLDER))?;
    for (path, text) in &launch.files {
        files::write_atomically(&start.dir, path, text.as_bytes(), 0o600)?;
    }
    if let Some(login_file_name) = start.kind.adapter().properties().login {
        let link = start.dir.join(login_file_name);
        if link.is_symlink() {
            std::fs::remove_file(&link).map_err(files::io_error("remove", &link))?;
        }
        // If a regular file exists at `link`, the user has logged in within this session. That file is kept.
        if let Some(login) = launch.login.as_ref().filter(|_| !link.exists()) {
            std::os::unix::fs::symlink(login, &link).map_err(files::io_error("link", &link))?;
        }
        if host.has_conversation && host.resume.is_none() {
            print_note(
                "the newest conversation of this session has no transcript here, so a new one begins.",
            );
        }
    }
    status::save(
        &start.dir,
        &Status {
            started_ms: Some(status::now_ms()),
            pid_space: status::pid_namespace_inode(),
            has_screen: start.mode == Mode::Terminal,
            ..Status::default()
        },
    )
}

/// Returns why the adapter cannot run this program, with advice, or `None` if it can.
fn unsupported_reason(start: &Start, program: &str) -> io::Result<Option<String>> {
    let (adapter, properties) = (start.kind.adapter(), start.kind.adapter().properties());
    if !adapter.can_manage(&start.command) {
        return Ok(Some(
            "its arguments do not start a new conversation. To continue an existing one, run `stratavore sessions import`"
                .into(),
        ));
    }
    let Some((product_name, oldest @ [major, minor, patch])) = properties.version else { return Ok(None) };
    let mut command = Command::new(program);
    command.arg("--version").envs(properties.home.map(|(variable, _)| (variable, &start.dir)));
    let text = capture_stdout(&mut command)?.unwrap_or_default();
    let parse_version = |word: &str| {
        let mut numbers = word.split(['.', '-', '+']).map(|number| number.parse::<u32>().ok());
        Some([numbers.next()??, numbers.next()??, numbers.next()??])
    };
    let (problem, advice) =
        match text.split_whitespace().find_map(parse_version).filter(|_| text.contains(product_name)) {
            Some(version) if version < oldest => (
                "too old",
                format!("Update it with `{}`", crate::how_to_install(properties.name).unwrap_or_default()),
            ),
            Some([found_major, ..]) if found_major == major => return Ok(None),
            _ => ("unknown", "Install a supported version, or update Stratavore".to_owned()),
        };
    let text = transcript_text::sanitize(&text, 60);
    Ok(Some(format!(
        "its version {text:?} is {problem}; supported: {major}.{minor}.{patch} and later {major}.x. {advice}"
    )))
}

/// Runs a command and returns the first MiB of its stdout, or `None` if it fails or exceeds [`CAPTURE_TIMEOUT`].
pub(crate) fn capture_stdout(command: &mut Command) -> io::Result<Option<String>> {
    // The output goes to a file. A pipe would need a concurrent reader, and a child of the command could keep it open.
    #[cfg(target_os = "linux")]
    let mut file = std::fs::File::from(rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC)?);
    #[cfg(not(target_os = "linux"))]
    let mut file = tempfile::tempfile()?;
    let mut child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(Stdio::null()).spawn()?;
    let started_at = Instant::now();
    while child.try_wait()?.is_none()
        && started_at.elapsed() < CAPTURE_TIMEOUT
        && file.metadata()?.len() < 1 << 20
    {
        std::thread::sleep(Duration::from_millis(5));
    }
    child.kill().ok();
    let (exit_status, mut bytes) = (child.wait()?, Vec::new());
    file.rewind()?;
    file.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(exit_status.success().then(|| String::from_utf8_lossy(&bytes).into_owned()))
}
