//! Starts the agent program of a session, from inside the session's runner. It inspects the host, asks the program's adapter for
//! the arguments and files, and runs the program.

use std::io::{self, Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::adapter::{Host, Launch};
use crate::drive::{UserInput, drive, terminal};
use crate::{Activity, Error, Kind, Mode, Result, Status, conversation, files, git, readable, status};

/// The time limit of [`output`]. It is long because the host may be very busy.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Everything that is needed to start the program of a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Start {
    pub kind: Kind,
    pub mode: Mode,
    /// The command line as the user gave it.
    pub command: Vec<String>,
    /// The session's id, a UUID.
    pub session: String,
    /// The program's id of the conversation to resume. Defaults to the newest in `dir`, if there is any.
    pub own_id: Option<String>,
    /// The session's name.
    pub name: String,
    /// The model that the conversation used last. A model in the command line takes precedence.
    pub model: Option<String>,
    /// The absolute path of the program's private home: the session's own directory for the program's settings and transcripts.
    pub dir: PathBuf,
    /// The session's work tree.
    pub tree: PathBuf,
    /// The first message of this run.
    pub message: Option<String>,
    /// Begin a new conversation with the id `session`, instead of resuming one of those in `dir`.
    #[serde(rename = "anew")]
    pub new_conversation: bool,
    /// The names of the environment variables whose values are hidden in the output of a task or chat.
    pub secrets: Vec<String>,
    /// The executable that the agent program runs as a hook to ask a question (see [`crate::questions::HOOK`]). Only if it is set
    /// do questions go to the cluster's inbox.
    #[serde(skip)]
    pub hook: Option<PathBuf>,
}

/// Runs the program until it ends. Call this in a process of its own: unless the program is a task or chat, it replaces that
/// process.
pub fn run(start: &Start) -> Result<ExitCode> {
    run_program(start.clone()).map(ExitCode::from).inspect_err(|error| {
        let activity = Activity::Failed { error: readable::one_line(&error.to_string()) };
        status::save(&start.dir, &Status { activity, ..Status::default() }).ok();
    })
}

/// Whether the program's settings choose their own endpoint or network route to the model, which Stratavore's model proxy must not
/// replace. `has_url` is true if the user has named an endpoint in the environment, which takes precedence over the settings.
pub fn has_own_route(start: &Start, has_url: bool) -> bool {
    start.kind.adapter().has_own_route(start, &inspect_host(start), has_url)
}

/// Returns the exit code. A program that takes only one message is started again for each further message.
fn run_program(mut start: Start) -> Result<u8> {
    let no_command = || Error::Invalid("there is no command to run. Name one after `--`".into());
    let program = start.command.first().ok_or_else(no_command)?.clone();
    let program_error = |why| Error::Program { program: program.clone(), why };
    let mut host = inspect_host(&start);
    let is_task_or_chat = terminal::is_task_or_chat(&start);
    if start.mode == Mode::Task && host.has_conversation && start.message.is_none() {
        return Ok(0);
    }
    if let Some(reason) = unsupported_reason(&start, &program).map_err(program_error)? {
        // As a plain command it would do the work of its first prompt once more.
        if host.has_conversation {
            return Err(Error::Invalid(format!(
                "the conversation cannot go on here; try another host: {reason}"
            )));
        }
        print_note(&format!("{program} runs as a plain command, whose conversation is not kept: {reason}."));
        start.kind = Kind::Command;
    }
    let mut user_input = UserInput::default();
    loop {
        let adapter = start.kind.adapter();
        let mut launch = adapter.plan(&start, &host)?;
        if start.kind != Kind::Command {
            write_files(&start, &host, &launch)?;
        }
        adapter.prepare(&start, &host, &mut launch)?;
        launch.notes.iter().for_each(|text| print_note(text));
        let mut command = Command::new(&program);
        command.args(launch.arguments).envs(launch.env).envs(git::environment(&start, host.env));
        command.envs(adapter.properties().home.map(|(variable, _)| (variable, &start.dir)));
        if launch.no_stdin {
            command.stdin(Stdio::null());
        }
        if is_task_or_chat {
            // A program that reads the terminal itself expects the kernel's line editing.
            terminal::set_canonical(launch.dialogue.is_none());
        }
        let Some(dialogue) = launch.dialogue else { return Err(program_error(command.exec())) };
        let takes_one_message = dialogue.takes_one_message();
        let code =
            drive(&start, command, dialogue, launch.message, &mut user_input).map_err(program_error)?;
        start.message = user_input.next(start.mode);
        if !takes_one_message || code != 0 || start.message.is_none() {
            return Ok(code);
        }
        (start.own_id, start.new_conversation) = (status::load(&start.dir).own_id, false);
        host = inspect_host(&start);
    }
}

fn print_note(text: &str) {
    writeln!(io::stderr(), "stratavore: {text}").ok();
}

fn inspect_host(start: &Start) -> Host<'static> {
    let transcripts = start.kind.transcripts(&start.dir);
    let headers = conversation::read_headers(start.kind, &start.dir, &transcripts);
    let main_conversations: Vec<_> =
        headers.iter().filter(|header| header.parent.is_none() && !start.new_conversation).collect();
    let resume =
        main_conversations.iter().rfind(|header| start.own_id.as_ref().is_none_or(|id| *id == header.id));
    let trusted = [std::env::current_dir(), start.tree.canonicalize()];
    let mut trusted: Vec<_> = trusted.iter().flatten().map(|path| path.display().to_string()).collect();
    trusted.dedup();
    Host {
        env: &|name| std::env::var(name).ok().filter(|value| !value.is_empty()),
        read: &files::read,
        trusted,
        transcripts,
        has_conversation: !main_conversations.is_empty(),
        resume: resume.map(|header| header.id.clone()),
        provider: resume.and_then(|header| header.provider.clone()),
    }
}

/// Writes the program's configuration files, links its login, and resets the status file.
fn write_files(start: &Start, host: &Host, launch: &Launch) -> Result<()> {
    files::make_folder(&start.dir.join(status::FOLDER))?;
    for (path, text) in &launch.files {
        files::write(&start.dir, path, text.as_bytes(), 0o600)?;
    }
    if let Some(name) = start.kind.adapter().properties().login {
        let link = start.dir.join(name);
        if link.is_symlink() {
            std::fs::remove_file(&link).map_err(files::io_error("remove", &link))?;
        }
        // If a regular file is there, the user has logged in within this session, and that login stays.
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
        &Status { started_ms: Some(status::now_ms()), pid_space: status::pid_space(), ..Status::default() },
    )
}

/// Returns why the adapter cannot run this program, with advice, or `None` if it can.
fn unsupported_reason(start: &Start, program: &str) -> io::Result<Option<String>> {
    let (adapter, properties) = (start.kind.adapter(), start.kind.adapter().properties());
    if !adapter.can_manage(&start.command) {
        return Ok(Some(
            "its arguments do not start a new conversation. `stratavore sessions import` imports an old one"
                .into(),
        ));
    }
    let Some((version_name, oldest @ [major, minor, patch])) = properties.version else { return Ok(None) };
    let mut command = Command::new(program);
    command.arg("--version").envs(properties.home.map(|(variable, _)| (variable, &start.dir)));
    let text = output(&mut command)?.unwrap_or_default();
    let parse = |word: &str| {
        let mut numbers = word.split(['.', '-', '+']).map(|number| number.parse::<u32>().ok());
        Some([numbers.next()??, numbers.next()??, numbers.next()??])
    };
    let (problem, next) =
        match text.split_whitespace().find_map(parse).filter(|_| text.contains(version_name)) {
            Some(version) if version < oldest => (
                "too old",
                format!("Update it with `{}`", crate::how_to_install(properties.name).unwrap_or_default()),
            ),
            Some([first, ..]) if first == major => return Ok(None),
            _ => ("unknown", "Install one of those, or update Stratavore".to_owned()),
        };
    let text = readable::sanitize(&text, 60);
    Ok(Some(format!(
        "its version {text:?} is {problem}; supported: {major}.{minor}.{patch} and later {major}.x. {next}"
    )))
}

/// Runs a command and returns the first MiB of its stdout, or `None` if it fails or exceeds [`TIMEOUT`].
pub(crate) fn output(command: &mut Command) -> io::Result<Option<String>> {
    // The output goes to a file. A pipe would need a concurrent reader, and a child of the command could keep it open.
    #[cfg(target_os = "linux")]
    let mut file = std::fs::File::from(rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC)?);
    #[cfg(not(target_os = "linux"))]
    let mut file = tempfile::tempfile()?;
    let mut child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(Stdio::null()).spawn()?;
    let began = Instant::now();
    while child.try_wait()?.is_none() && began.elapsed() < TIMEOUT && file.metadata()?.len() < 1 << 20 {
        std::thread::sleep(Duration::from_millis(5));
    }
    child.kill().ok();
    let (exit, mut bytes) = (child.wait()?, Vec::new());
    file.rewind()?;
    file.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(exit.success().then(|| String::from_utf8_lossy(&bytes).into_owned()))
}
