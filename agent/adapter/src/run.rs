//! Starts a runner's program: inspects the host, asks the adapter for a plan, and executes it.

use std::io::{self, Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::adapter::{Host, Launch};
use crate::drive::{Keyboard, drive, terminal};
use crate::{Activity, Error, Kind, Mode, Result, Status, conversation, files, git, said, status};

/// For a program that only has to print something, on a host that may be very busy.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Start {
    pub kind: Kind,
    pub mode: Mode,
    /// As typed.
    pub command: Vec<String>,
    /// A UUID.
    pub session: String,
    /// The program's id of the conversation to resume. Defaults to the newest in `dir`, if there is any.
    pub own_id: Option<String>,
    pub name: String,
    /// As last seen. One that the command names wins.
    pub model: Option<String>,
    /// The program's private home, absolute.
    pub dir: PathBuf,
    pub tree: PathBuf,
    /// The first message of this run.
    pub message: Option<String>,
    /// A new conversation with the id `session` begins beside those in `dir`.
    pub anew: bool,
    /// Variables whose values are left out of what a task or chat prints.
    pub secrets: Vec<String>,
    /// The program that serves [`crate::questions::HOOK`]. With one, questions go to the inbox, too.
    #[serde(skip)]
    pub hook: Option<PathBuf>,
}

/// Call in a dedicated process inside the runner: terminals and plain commands replace that process.
pub fn run(start: &Start) -> Result<ExitCode> {
    turns(start.clone()).map(ExitCode::from).inspect_err(|error| {
        let activity = Activity::Failed { error: said::one_line(&error.to_string()) };
        status::save(&start.dir, &Status { activity, ..Status::default() }).ok();
    })
}

/// Whether the program's settings choose their own route to the model, which a proxy must not replace. `has_url`: the user has named an
/// endpoint in the environment, which takes precedence over the settings.
pub fn has_own_route(start: &Start, has_url: bool) -> bool {
    start.kind.adapter().has_own_route(start, &look(start), has_url)
}

fn turns(mut start: Start) -> Result<u8> {
    let no_command = || Error::Invalid("there is no command to run. Name one after `--`".into());
    let program = start.command.first().ok_or_else(no_command)?.clone();
    let cannot = |why| Error::Program { program: program.clone(), why };
    let mut host = look(&start);
    let is_task_or_chat = terminal::is_task_or_chat(&start);
    if start.mode == Mode::Task && host.begun && start.message.is_none() {
        return Ok(0);
    }
    if let Some(doubt) = doubt(&start, &program).map_err(cannot)? {
        // As a plain command it would do the work of its first prompt once more.
        if host.begun {
            return Err(Error::Invalid(format!(
                "the conversation cannot go on at this host, try another: {doubt}"
            )));
        }
        note(&format!("{program} runs as a plain command, whose conversation is not kept: {doubt}."));
        start.kind = Kind::Command;
    }
    let mut keyboard = Keyboard::default();
    loop {
        let adapter = start.kind.adapter();
        let mut launch = adapter.plan(&start, &host)?;
        if start.kind != Kind::Command {
            lay_out(&start, &host, &launch)?;
        }
        adapter.prepare(&start, &host, &mut launch)?;
        launch.notes.iter().for_each(|text| note(text));
        let mut command = Command::new(&program);
        command.args(launch.arguments).envs(launch.env).envs(git::environment(&start, host.env));
        command.envs(adapter.facts().home.map(|(variable, _)| (variable, &start.dir)));
        if launch.no_stdin {
            command.stdin(Stdio::null());
        }
        if is_task_or_chat {
            // A program that reads the terminal itself expects the kernel's line editing.
            terminal::set_canonical(launch.dialogue.is_none());
        }
        let Some(dialogue) = launch.dialogue else { return Err(cannot(command.exec())) };
        let single = dialogue.is_single();
        let code = drive(&start, command, dialogue, launch.message, &mut keyboard).map_err(cannot)?;
        start.message = keyboard.next(start.mode);
        if !single || code != 0 || start.message.is_none() {
            return Ok(code);
        }
        (start.own_id, start.anew) = (status::load(&start.dir).own_id, false);
        host = look(&start);
    }
}

fn note(text: &str) {
    writeln!(io::stderr(), "stratavore: {text}").ok();
}

fn look(start: &Start) -> Host<'static> {
    let transcripts = start.kind.transcripts(&start.dir);
    let heads = conversation::heads(start.kind, &start.dir, &transcripts);
    let main: Vec<_> = heads.iter().filter(|head| head.parent.is_none() && !start.anew).collect();
    let resume = main.iter().rfind(|head| start.own_id.as_ref().is_none_or(|own| *own == head.id));
    let trusted = [std::env::current_dir(), start.tree.canonicalize()];
    let mut trusted: Vec<_> = trusted.iter().flatten().map(|path| path.display().to_string()).collect();
    trusted.dedup();
    Host {
        env: &|name| std::env::var(name).ok().filter(|value| !value.is_empty()),
        read: &files::read,
        trusted,
        transcripts,
        begun: !main.is_empty(),
        resume: resume.map(|head| head.id.clone()),
        provider: resume.and_then(|head| head.provider.clone()),
    }
}

fn lay_out(start: &Start, host: &Host, launch: &Launch) -> Result<()> {
    files::make_folder(&start.dir.join(status::FOLDER))?;
    for (path, text) in &launch.files {
        files::write(&start.dir, path, text.as_bytes(), 0o600)?;
    }
    if let Some(name) = start.kind.adapter().facts().login {
        let link = start.dir.join(name);
        if link.is_symlink() {
            std::fs::remove_file(&link).map_err(files::failed("remove", &link))?;
        }
        // A regular file is a login that was made within this session.
        if let Some(login) = launch.login.as_ref().filter(|_| !link.exists()) {
            std::os::unix::fs::symlink(login, &link).map_err(files::failed("link", &link))?;
        }
        if host.begun && host.resume.is_none() {
            note("the newest conversation of this session has no transcript here, so a new one begins.");
        }
    }
    status::save(
        &start.dir,
        &Status { started_ms: Some(status::now_ms()), pid_space: status::pid_space(), ..Status::default() },
    )
}

/// Why the adapter cannot run this program, with the next step.
fn doubt(start: &Start, program: &str) -> io::Result<Option<String>> {
    let (adapter, facts) = (start.kind.adapter(), start.kind.adapter().facts());
    if !adapter.can_manage(&start.command) {
        return Ok(Some(
            "its arguments begin no new conversation. `stratavore sessions import` takes an old one along"
                .into(),
        ));
    }
    let Some((called, oldest @ [major, minor, patch])) = facts.version else { return Ok(None) };
    let mut command = Command::new(program);
    command.arg("--version").envs(facts.home.map(|(variable, _)| (variable, &start.dir)));
    let text = output(&mut command)?.unwrap_or_default();
    let parse = |word: &str| {
        let mut numbers = word.split(['.', '-', '+']).map(|number| number.parse::<u32>().ok());
        Some([numbers.next()??, numbers.next()??, numbers.next()??])
    };
    let (problem, next) = match text.split_whitespace().find_map(parse).filter(|_| text.contains(called)) {
        Some(version) if version < oldest => {
            ("too old", format!("Update it with `{}`", crate::how_to_install(facts.name).unwrap_or_default()))
        }
        Some([first, ..]) if first == major => return Ok(None),
        _ => ("unknown", "Install one of those, or update Stratavore".to_owned()),
    };
    let text = said::cut(&text, 60);
    Ok(Some(format!(
        "its version {text:?} is {problem}; known are {major}.{minor}.{patch} and later {major}.x. {next}"
    )))
}

/// What a command prints, if it succeeds in time.
pub(crate) fn output(command: &mut Command) -> io::Result<Option<String>> {
    // Unlike a pipe, a file needs no reader meanwhile, and no child of the command can hold it up.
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
