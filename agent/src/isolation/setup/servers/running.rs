//! Starts the servers of a sandbox with empty data, and notices when one of them has died.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, geteuid, kill_process, kill_process_group};
use stratavore_adapter::Stopwatch;
use stratavore_settings::project::{Engine, Server};
use stratavore_settings::remove::force_remove_dir;

use super::commands::{self, Commands, Step, Words};
use super::{DATA_DIR, home, shortfalls};
use crate::isolation::setup::variables::Places;

const START_TIMEOUT: Duration = Duration::from_mins(2);
/// How long a server gets to report that its port is taken, or to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(15);
const LOG_BYTES: u64 = 16 << 10;
const LOG_LINES: usize = 20;
/// The servers refuse to run as root, which is the user of many containers.
const NOBODY: u32 = 65534;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("is not installed")]
    NotInstalled,
    #[error("cannot listen on port {0}, because another program uses it")]
    PortTaken(u16),
    #[error("could not {0}")]
    Step(String),
    #[error("has stopped ({0})")]
    Exited(ExitStatus),
    #[error("no longer accepts connections")]
    Closed,
    #[error("did not answer within {} s", START_TIMEOUT.as_secs())]
    Silent,
    #[error("cannot be started ({0})")]
    Io(#[from] io::Error),
}

#[derive(Debug, thiserror::Error)]
#[error("{engine} {problem}")]
pub(crate) struct Failure {
    engine: Engine,
    problem: Problem,
    /// The end of the server's log.
    pub(crate) log: String,
}

/// The servers of one sandbox. They end with it.
#[derive(Debug)]
pub(crate) struct Servers(Vec<Instance>);

#[derive(Debug)]
struct Instance {
    engine: Engine,
    port: u16,
    commands: Commands,
    shortfalls: Vec<String>,
    programs: PathBuf,
    dir: PathBuf,
    process: Option<Child>,
}

impl Servers {
    pub(crate) fn new(wanted: &BTreeMap<Engine, Server>, places: &Places) -> Self {
        let instance = |(&engine, server): (&Engine, &Server)| {
            let dir = format!("{DATA_DIR}/{}", engine.key());
            let home = home(engine, places);
            Instance {
                engine,
                port: server.port(engine),
                commands: commands::of(engine, server, &dir, &home),
                shortfalls: shortfalls(engine, server, &home),
                programs: home.join("bin"),
                dir: dir.into(),
                process: None,
            }
        };
        Self(wanted.iter().map(instance).collect())
    }

    /// Also stops those that run, so all have empty data afterwards. Returns what the person and the model should know.
    pub(crate) fn start(&mut self) -> Result<Vec<String>, Failure> {
        self.stop();
        let mut notes = Vec::new();
        for instance in &mut self.0 {
            match instance.start() {
                Ok(own) => notes.extend(own),
                Err(problem) => {
                    let failure = instance.failure(problem);
                    instance.stop();
                    return Err(failure);
                }
            }
        }
        Ok(notes)
    }

    pub(crate) fn stop(&mut self) {
        self.0.iter_mut().for_each(Instance::stop);
    }

    /// The first server that has died since its start.
    pub(crate) fn find_dead(&mut self) -> Option<Failure> {
        self.0.iter_mut().find_map(|instance| {
            let problem = match instance.process.as_mut()?.try_wait() {
                Ok(Some(status)) => Problem::Exited(status),
                _ if instance.is_listening() => return None,
                _ => instance.await_exit().map_or(Problem::Closed, Problem::Exited),
            };
            Some(instance.failure(problem))
        })
    }
}

impl Instance {
    fn log_file(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    fn failure(&self, problem: Problem) -> Failure {
        Failure { engine: self.engine, problem, log: end_of_log(&self.log_file()).unwrap_or_default() }
    }

    /// The project's variables, such as `PGDATABASE`, are meant for its own clients.
    fn command(&self, words: &Words) -> io::Result<Command> {
        let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let log = File::options().create(true).append(true).open(self.log_file())?;
        let mut command = Command::new(self.programs.join(program));
        command.args(arguments).current_dir(&self.dir).env_clear().envs(self.commands.variables.clone());
        command.env("PATH", "/usr/bin:/bin").env("HOME", &self.dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        Ok(command)
    }

    fn is_listening(&self) -> bool {
        TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).is_ok()
    }

    fn is_ready(&self) -> io::Result<bool> {
        match &self.commands.probe {
            _ if !self.is_listening() => Ok(false),
            Some(probe) => {
                Ok(self.command(probe)?.stdout(Stdio::null()).stderr(Stdio::null()).status()?.success())
            }
            None => Ok(true),
        }
    }

    fn run(&self, step: &Step) -> Result<(), Problem> {
        let mut command = self.command(&step.words)?;
        if let Some(name) = step.appends_to {
            command.stdout(File::options().append(true).open(self.dir.join(name))?);
        }
        if command.status()?.success() { Ok(()) } else { Err(Problem::Step(step.what.clone())) }
    }

    /// Returns the notes of the attempt that has worked.
    fn create_data(&self) -> Result<Vec<String>, Problem> {
        let hand_over =
            |path: &Path| if geteuid().is_root() { chown(path, Some(NOBODY), Some(NOBODY)) } else { Ok(()) };
        fs::create_dir_all(&self.dir)?;
        fs::set_permissions(DATA_DIR, Permissions::from_mode(0o755))?;
        for (name, content) in &self.commands.files {
            fs::write(self.dir.join(name), content)?;
            hand_over(&self.dir.join(name))?;
        }
        hand_over(&self.dir)?;
        self.commands.before_creating.iter().try_for_each(|step| self.run(step))?;
        for attempt in &self.commands.create {
            force_remove_dir(&self.dir.join(commands::DATA))?;
            File::create(self.log_file())?;
            if self.command(&attempt.words)?.status()?.success() {
                File::create(self.log_file())?;
                return Ok(attempt.notes.clone());
            }
        }
        if self.commands.create.is_empty() {
            Ok(Vec::new())
        } else {
            Err(Problem::Step("create its data".into()))
        }
    }

    fn start(&mut self) -> Result<Vec<String>, Problem> {
        force_remove_dir(&self.dir)?;
        fs::remove_file(self.log_file()).ok();
        if !self.programs.exists() {
            return Err(Problem::NotInstalled);
        }
        let notes = self.create_data()?;
        // Another program's answer must not pass for this server's. It still starts, so that its log shows the conflict.
        let is_port_taken = TcpListener::bind((Ipv4Addr::LOCALHOST, self.port)).is_err();
        self.process = Some(self.command(&self.commands.serve)?.spawn()?);
        if is_port_taken {
            self.await_exit();
            return Err(Problem::PortTaken(self.port));
        }
        let mut began = Stopwatch::start();
        while !self.is_ready()? {
            if let Some(status) = self.exit_status() {
                return Err(Problem::Exited(status));
            } else if began.elapsed() > START_TIMEOUT {
                return Err(Problem::Silent);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.commands.prepare.iter().try_for_each(|step| self.run(step))?;
        Ok([notes, self.shortfalls.clone()].concat())
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.try_wait().ok()?
    }

    fn await_exit(&mut self) -> Option<ExitStatus> {
        let mut began = Stopwatch::start();
        while self.exit_status().is_none() && began.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
        self.exit_status()
    }

    fn stop(&mut self) {
        let Some(pid) = self.process.as_ref().map(Pid::from_child) else { return };
        // PostgreSQL's workers have process groups of their own, and only this signal makes it end them at once.
        if self.engine == Engine::Postgres && self.exit_status().is_none() {
            kill_process(pid, Signal::QUIT).ok();
            self.await_exit();
        }
        if self.exit_status().is_none() {
            kill_process_group(pid, Signal::KILL).ok();
        }
        self.process.take().and_then(|mut process| process.wait().ok());
    }
}

fn end_of_log(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(LOG_BYTES);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    // The first line of a part can begin within a secret.
    let lines = Vec::from_iter(text.lines().skip((from > 0).into()).filter(|line| !line.trim().is_empty()));
    Ok(lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"))
}
