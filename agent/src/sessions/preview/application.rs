//! Runs a preview's preparation and servers inside its sandbox, and reports when they answer or why they do not.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use stratavore_journal::preview::server_works;
use stratavore_proto::PREVIEW_SERVERS_PATH;
use stratavore_settings::project::{PreviewServer, PreviewSettings};

use super::Plan;
use super::failure::{Cause, Failure, Part};
use super::probe;
use super::process::Process;
use crate::isolation::say;
use crate::isolation::start_log::{Answer, Phase, StartLog};
use crate::sessions::core::evidence::PreviewFailure;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// After this long, the log names the other ports on which the commands listen.
const HINT_DELAY: Duration = Duration::from_secs(3);

/// Returns only after a failure. The cluster kills a preview that is no longer needed.
pub(in crate::sessions) fn run(plan: &Plan, mut log: StartLog) -> ExitCode {
    for name in plan.settings.secrets.iter().filter(|name| std::env::var_os(name).is_none()) {
        log.note(format!("{name} is not set: a preview gets only project secrets that the base lists, and never a model key or git token"));
    }
    let mut application = Application::new(&plan.settings);
    let Err(failure) = serve(&mut application, &mut log);
    application.stop_after(&failure);
    say(&failure.to_string());
    log.preview_failure = Some(match log.setup_failure.as_ref().filter(|_| log.preview_address.is_none()) {
        Some(setup) => (
            format!("{setup}, and then {failure}"),
            "read the log and fix the setup; if it needs a secret, also list that under `preview.secrets`"
                .into(),
        ),
        None => (failure.to_string(), failure.next_step()),
    });
    log.save();
    ExitCode::FAILURE
}

fn serve(application: &mut Application<'_>, log: &mut StartLog) -> Result<std::convert::Infallible, Failure> {
    if !application.settings.prepare.is_empty() {
        log.time(Phase::Preparation, |_| application.prepare())?;
    }
    log.preview_answers = log.time(Phase::Application, |_| application.start())?;
    if let Err(failure) = check_answers(&log.preview_answers) {
        // The reviewer should see the application's own error page.
        log.note(format!("the preview does not work: {failure}"));
    }
    log.preview_address = log.preview_answers.first().map(|answer| (answer.host.clone(), answer.port));
    log.current = None;
    log.is_complete = true;
    log.save();
    loop {
        application.check_servers()?;
        std::thread::sleep(WATCH_INTERVAL);
    }
}

/// Fails if the answers of all servers, in their order, show that the preview does not work.
pub(in crate::sessions) fn check_answers(answers: &[Answer]) -> Result<(), Failure> {
    match answers.iter().enumerate().find(|(place, answer)| !server_works(*place, answer.status)) {
        Some((_, answer)) => {
            Err(Failure { part: Part::Server(answer.name.clone()), cause: Cause::Status(answer.status) })
        }
        None => Ok(()),
    }
}

/// Starts the preview, asks each server for its first page, and stops it. Returns a sentence about each answer.
pub(in crate::sessions) fn try_out(settings: &PreviewSettings) -> Result<Vec<String>, PreviewFailure> {
    let mut application = Application::new(settings);
    application.default_label = Some("preview");
    let result = application.prepare().and_then(|()| application.start());
    let describe = |answer: &Answer| {
        let name = answer
            .name
            .as_ref()
            .map_or_else(|| "the application".into(), |name| format!("the server {name}"));
        match answer.status {
            404 => format!("{name} is running, and has no page at `/`"),
            status => format!("{name} answers with the status {status}"),
        }
    };
    let failure = match result.and_then(|answers| check_answers(&answers).map(|()| answers)) {
        Ok(answers) => return Ok(answers.iter().map(describe).collect()),
        Err(failure) => failure,
    };
    let mut output = String::new();
    for process in application.preparations.iter_mut().chain(&mut application.processes) {
        process.kill();
        output += &process.last_lines();
    }
    Err(PreviewFailure { what: failure.to_string(), output })
}

/// The variables with which the named servers find each other.
pub(super) fn addresses(servers: &[PreviewServer]) -> Vec<(String, String)> {
    let of_server = |(at, server): (usize, &PreviewServer)| {
        let name = server.name.as_ref()?;
        let variable = |suffix: &str| format!("PREVIEW_{}_{suffix}", name.to_ascii_uppercase());
        let in_browser = if at == 0 { String::new() } else { format!("{PREVIEW_SERVERS_PATH}{name}") };
        Some([
            (variable("PORT"), server.port.to_string()),
            (variable("URL"), format!("http://localhost:{}", server.port)),
            (variable("BROWSER_URL"), in_browser),
        ])
    };
    servers.iter().enumerate().filter_map(of_server).flatten().collect()
}

/// The processes of a preview. Dropping it ends them.
pub(in crate::sessions) struct Application<'a> {
    settings: &'a PreviewSettings,
    servers: Vec<PreviewServer>,
    /// Those of `servers`, in the same order.
    processes: Vec<Process>,
    /// What a preparation has started in the background keeps running.
    preparations: Vec<Process>,
    ports_before: BTreeSet<u16>,
    /// For the output of a process without a name. Only labelled output is kept.
    default_label: Option<&'static str>,
}

impl Drop for Application<'_> {
    fn drop(&mut self) {
        self.processes.iter_mut().chain(&mut self.preparations).for_each(Process::kill);
    }
}

impl<'a> Application<'a> {
    pub(in crate::sessions) fn new(settings: &'a PreviewSettings) -> Self {
        let servers = settings.all_servers();
        Self {
            settings,
            servers,
            processes: Vec::new(),
            preparations: Vec::new(),
            ports_before: BTreeSet::new(),
            default_label: None,
        }
    }

    fn with_variables(&self, mut command: Command) -> Command {
        command.envs(addresses(&self.servers)).envs([("BROWSER", "none"), ("PYTHONUNBUFFERED", "1")]);
        command
    }

    pub(in crate::sessions) fn prepare(&mut self) -> Result<(), Failure> {
        for script in &self.settings.prepare {
            say(&format!("preparing the application: {}", script.replace('\n', "; ")));
            self.run_step(script)
                .map_err(|cause| Failure { part: Part::Preparation(script.clone()), cause })?;
        }
        Ok(())
    }

    fn run_step(&mut self, script: &str) -> Result<(), Cause> {
        let mut process = Process::spawn(self.with_variables(Process::step(script)), self.default_label)?;
        let began = Instant::now();
        let mut status = None;
        while status.is_none() && began.elapsed() < self.settings.timeout() {
            std::thread::sleep(POLL_INTERVAL);
            status = process.try_wait()?;
        }
        self.preparations.push(process);
        match status {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(Cause::Exited(status)),
            None => Err(Cause::Slow(self.settings.timeout().into())),
        }
    }

    /// Starts all servers, and waits until each has answered.
    pub(in crate::sessions) fn start(&mut self) -> Result<Vec<Answer>, Failure> {
        self.ports_before = probe::listening_ports();
        for server in &self.servers {
            let process = self.spawn(server).map_err(|cause| failure_of(server, cause))?;
            self.processes.push(process);
        }
        let began = Instant::now();
        // A front end comes first in the file, and its first page can need the others.
        let last_to_first = self.servers.clone().into_iter().rev();
        let mut answers =
            last_to_first.map(|server| self.wait_for(&server, began)).collect::<Result<Vec<_>, _>>()?;
        answers.reverse();
        self.check_servers()?;
        Ok(answers)
    }

    fn spawn(&self, server: &PreviewServer) -> Result<Process, Cause> {
        let name = server.name.as_deref();
        say(&format!(
            "starting {}: {}",
            name.unwrap_or("the application"),
            server.command.replace('\n', "; ")
        ));
        let dir = server.dir.as_deref().unwrap_or(".");
        if !Path::new(dir).is_dir() {
            return Err(Cause::NoDirectory(dir.into()));
        }
        let mut command = self.with_variables(Process::server(&server.command));
        command.current_dir(dir).env("PORT", server.port.to_string());
        Ok(Process::spawn(command, name.or(self.default_label))?)
    }

    fn wait_for(&mut self, server: &PreviewServer, began: Instant) -> Result<Answer, Failure> {
        let mut has_hinted = false;
        while let Some(left) = self.settings.timeout().checked_sub(began.elapsed()) {
            self.check_servers()?;
            if let Some(answer) = probe::ask(server, left) {
                return Ok(answer);
            }
            // A command can start an API server first and the front end later, so another port is not yet a failure.
            if !has_hinted
                && began.elapsed() > HINT_DELAY
                && let hint @ Cause::WrongPort { .. } = self.diagnose(server)
            {
                say(&format!("still waiting: {}", failure_of(server, hint)));
                has_hinted = true;
            }
            std::thread::sleep(POLL_INTERVAL + (began.elapsed() / 100).min(HINT_DELAY));
        }
        self.check_servers()?;
        Err(failure_of(server, self.diagnose(server)))
    }

    fn diagnose(&self, server: &PreviewServer) -> Cause {
        let ports = probe::listening_ports();
        let is_expected = |port: &&u16| self.servers.iter().any(|other| other.port == **port);
        let found = Vec::from_iter(
            ports.difference(&self.ports_before).filter(|port| !is_expected(port)).map(u16::to_string),
        );
        if ports.contains(&server.port) {
            Cause::NoAnswer(server.port, self.settings.timeout().into())
        } else if found.is_empty() {
            Cause::NotListening(server.port, self.settings.timeout().into())
        } else {
            Cause::WrongPort { wanted: server.port, found: found.join(", ") }
        }
    }

    /// Fails if a server has exited.
    pub(in crate::sessions) fn check_servers(&mut self) -> Result<(), Failure> {
        for (server, process) in self.servers.iter().zip(&mut self.processes) {
            if let Some(status) = process.try_wait().map_err(|error| failure_of(server, error.into()))? {
                return Err(failure_of(server, Cause::Exited(status)));
            }
        }
        Ok(())
    }

    /// Ends the servers. The log then ends with the output of the one that has failed, however much the others have printed.
    fn stop_after(&mut self, failure: &Failure) {
        self.processes.iter_mut().for_each(Process::kill);
        let Part::Server(Some(name)) = &failure.part else { return };
        let mut all = self.servers.iter().zip(&self.processes);
        let failed = all.find(|(server, _)| server.name.as_ref() == Some(name));
        let lines = failed.map(|(_, process)| process.last_lines()).unwrap_or_default();
        if self.servers.len() > 1 && !lines.is_empty() {
            say(&format!("the last output of {name}:"));
            std::io::stderr().write_all(lines.as_bytes()).ok();
        }
    }
}

fn failure_of(server: &PreviewServer, cause: Cause) -> Failure {
    Failure { part: Part::Server(server.name.clone()), cause }
}
