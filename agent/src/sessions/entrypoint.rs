//! Two entry points of `stratavore-agent` that each run in a process of their own. One starts a *coding agent*, such as Claude
//! Code. The other wraps a command that a user runs with `stratavore exec`.
//!
//! A session's runner starts before the session's files are on the host. The host agent fetches the files, and writes a *plan*
//! file that says how to start the coding agent. The runner polls the plan, and starts the coding agent when the plan is marked
//! ready. Meanwhile the runner prints the progress messages that the host agent appends to a `.said` file next to the plan.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{Access, Mode, OFlags};
use serde::{Deserialize, Serialize};
use stratavore_adapter::{Kind, Start};
use stratavore_checkpoint::{ProgressReport, SetupWatch};
use stratavore_journal::progress::{Meter, Unit};
use stratavore_settings::dirs::CURRENT_EXE;
use stratavore_settings::project::{ProjectFile, Services};

use super::core::NOT_STARTED;
use super::session_dir::{self, RunPlan, SessionDir};
use super::start_log::{Phase, StartLog};
use super::work::{Build, Compose, Purpose, Steward, Work, setup_edits, strays};
use crate::isolation::SESSION;
use crate::isolation::exec_socket::STARTING_FILE;
use crate::isolation::setup::Recipe;
use crate::isolation::setup::command::{Output, describe, run_command, with_retries};
use crate::isolation::setup::reads::{self, Watcher};
use crate::machine::memory::{COMMAND_SCORE, set_oom_score};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The exit code that shells use for a command that does not exist.
const NOT_FOUND: u8 = 127;

/// The entry point of a session's runner. The argument after [`SESSION`] is the plan's path. A further argument, `direct`, is
/// present only if `restart_if_needed` has restarted the process.
pub fn run_session() -> ExitCode {
    let path = PathBuf::from(std::env::args_os().nth(2).unwrap_or_default());
    let plan = match std::env::args_os().nth(3) {
        None => wait_until_ready(&path).and_then(|plan| restart_if_needed(plan, &path)),
        Some(_) => session_dir::read_plan(&path).ok_or_else(|| format!("{} cannot be read", path.display())),
    };
    let run = |mut plan: RunPlan| {
        if let Some(code) = plan.finished_with {
            return Ok(u8::try_from(code).unwrap_or(1).into());
        }
        plan.warn_of_missing_packages();
        match plan.sandbox.take() {
            Some(sandbox) => Ok(super::sandboxes::run_session(&plan, sandbox, &path)),
            None => run_plan(plan),
        }
    };
    plan.and_then(run).unwrap_or_else(|reason| report_failure("the session cannot start", &reason))
}

/// A reason can end in advice to the user, after "; next: ". The advice is printed on a line of its own.
pub(super) fn report_failure(what: &str, reason: &str) -> ExitCode {
    print_to_stderr(&format!("error: {what}\ncause: {}\n", reason.replace("; next: ", "\nnext: ")));
    NOT_STARTED.into()
}

/// The coding agent's model requests normally go through a proxy on the host, which adds the API key and counts the usage. If the
/// coding agent's settings select a different API endpoint or HTTP proxy, this function restarts the process without the
/// environment variables that point at the host's proxy. It also restarts it to add the variables of `.stratavore.yaml`.
/// Otherwise it returns the plan.
fn restart_if_needed(plan: RunPlan, path: &Path) -> Result<RunPlan, String> {
    let mut restart = Command::new(CURRENT_EXE);
    let added = plan.variables_on_host(&|name| std::env::var(name).ok());
    // The tree of a guarded session does not have the settings yet that the program will get.
    if plan.sandbox.is_none()
        && !plan.start.is_guarded
        && let Some(env) = super::proxy::env_without_proxy(&plan)
    {
        print_to_stderr(
            "stratavore: the coding agent's own settings name an API endpoint or HTTP proxy, so it gets no API key \
         and its usage is estimated; to get a key, store that address instead, with \
         `stratavore providers set` or `stratavore secrets set HTTPS_PROXY`\n",
        );
        restart.env_clear().envs(env);
    } else if added.is_empty() {
        return Ok(plan);
    }
    Err(restart.arg(SESSION).arg(path).arg("direct").envs(added).exec().to_string())
}

/// Waits until the host agent marks the plan as ready or failed, and prints the host agent's progress messages meanwhile.
fn wait_until_ready(path: &Path) -> Result<RunPlan, String> {
    let mut printed_bytes = 0;
    loop {
        let plan =
            session_dir::read_plan(path).ok_or_else(|| format!("{} cannot be read", path.display()))?;
        // Some sessions read the user's messages as lines of text, and the first line might arrive before the coding agent
        // starts. For those sessions, turn the terminal's line editing off now, because it would cut the line at 4,095 bytes.
        stratavore_adapter::accept_long_lines(&plan.start);
        let messages = fs::read_to_string(path.with_extension("said")).unwrap_or_default();
        print_to_stderr(messages.get(printed_bytes..).unwrap_or_default());
        printed_bytes = printed_bytes.max(messages.len());
        match plan.failed {
            Some(reason) => return Err(reason),
            None if plan.ready => return Ok(plan),
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Sets the tree up, and then runs the coding agent.
fn run_plan(plan: RunPlan) -> Result<ExitCode, String> {
    let mut log = plan.start_log.clone().kept_in(&plan.start.dir);
    if plan.steps.description.is_some() {
        // Without them, a try only takes longer.
        crate::isolation::setup::downloads::copy().ok();
        crate::isolation::setup::installations::adopt();
    }
    plan.provide_tools(&mut log);
    let records_edits = plan.leaves_out_setup_edits();
    let RunPlan { mut start, project, setup, recipe, steps, work, public_values, preview, .. } = plan;
    std::env::set_current_dir(&start.tree).map_err(|error| format!("{}: {error}", start.tree.display()))?;
    keep_hidden_secrets(&mut start.secrets, &public_values);
    name_lost_variables();

    // A setup task has its own limit.
    if work.is_task && start.kind != Kind::Command && work.setup.is_none() {
        read_cost_limit(&start.tree, &work, &mut log);
    }
    let updates_build = updates_build(&work, &log);
    let setup = setup.or_else(|| recipe.settings.setup.clone().filter(|_| updates_build));
    let steps_here = setup_steps(&steps.commands, &setup, &recipe);
    let refresh = recipe.settings.refresh.iter().zip(["the `workspace.refresh` command in .stratavore.yaml"]);
    let secrets = super::work::secret_values(&start);
    let stays =
        start.mail.is_on || work.follows(&start) || work.purpose != Purpose::Session || preview.is_some();
    let output = if stays { Output::Captured { secrets: &secrets } } else { Output::Inherited };
    let set_up = |log: &mut StartLog, step| run_setup_step(step, &recipe, &start.dir, output, log);
    let tree = start.tree.clone();
    let start_services =
        |log: &mut StartLog, services| start_compose(services, &recipe, &tree, &secrets, log);
    let mut running =
        Vec::from_iter(steps.sidecars.iter().map(|sidecars| start_services(&mut log, sidecars)));
    if let Some(dir) =
        steps.subdirectory.filter(|dir| start.subdirectory.is_empty() && tree.join(dir).is_dir())
    {
        start.subdirectory = dir;
    }
    let watcher = (follows_build(&work, &recipe) && !steps_here.is_empty()).then(|| Watcher::start(&tree));
    let home = start.dir.clone();
    let edits = SetupWatch { top: &tree, home: &home };
    let has_setup = recipe.is_due || !steps_here.is_empty() || edits.is_open();
    record_edits(edits, records_edits && has_setup, &mut log, |log| {
        steps_here.into_iter().for_each(|step| set_up(log, step));
    })?;
    if recipe.is_due {
        record_build(&work, &recipe, &start, watcher, &mut log);
    }
    recipe.is_due.then(|| strays::warn_of_many(&tree)).flatten().into_iter().for_each(|text| log.warn(text));
    // A merge needs the filters that the setup configures, and can bring what the refresh has to install.
    let launched = start.clone();
    let unready = |error| format!("the session's branch cannot be prepared: {error}");
    let mut steward = Steward::new(&work, &launched).map_err(unready)?;
    if updates_build && log.setup_failure.is_some() {
        return steward.ask_for_rebuild().map(ExitCode::from).map_err(|error| error.to_string());
    }
    if preview.is_none() {
        steward.begin(&recipe.settings.carry).map_err(unready)?.into_iter().for_each(|text| log.warn(text));
    }
    let prepares = recipe.settings.refresh.is_some() || recipe.settings.services.is_some();
    record_edits(edits, records_edits && prepares, &mut log, |log| {
        match &recipe.settings.services {
            Some(services) if steps.has_docker => running.push(start_services(log, services)),
            Some(_) => log.warn(services_without_docker(&project)),
            None => {}
        }
        steward.services = running;
        let may_refresh = steward.start_servers(&recipe, log);
        refresh.filter(|_| may_refresh).for_each(|step| set_up(log, step));
    })?;
    fs::remove_file(SessionDir::setup_marker(&start.dir)).ok();
    steps.description.is_some().then(|| fs::remove_file(Path::new("/tmp").join(STARTING_FILE)));
    if let Some(preview) = preview {
        return Ok(super::preview::application::run(&preview, log));
    }
    if work.purpose == Purpose::Checks {
        return steward.run_trial(log).map(ExitCode::from).map_err(|error| error.to_string());
    }
    steward.setup_failure = log.failure_lines();
    work.add_notices(&mut start);
    log.complete(&mut start);
    run_program(steward, &work, start, steps.description)
}

/// Runs a part of the setup. If it `is_recorded`, its edits are left out of the session's work.
fn record_edits(
    edits: SetupWatch<'_>,
    is_recorded: bool,
    log: &mut StartLog,
    setup: impl FnOnce(&mut StartLog),
) -> Result<(), String> {
    if !is_recorded {
        // Copying an environment begins to watch every tree.
        edits.forget().map_err(|error| error.to_string())?;
        setup(log);
        return Ok(());
    }
    match setup_edits::watch(edits, || setup(log)) {
        Ok(files) if files.is_empty() => {}
        // The result names them for the person.
        Ok(files) => log.warnings.push(setup_edits::describe(&files)),
        Err(full @ setup_edits::Unrecorded::DiskFull) => return Err(full.to_string()),
        Err(problem) => log.warn(problem.to_string()),
    }
    Ok(())
}

/// Whether the setup runs again on top of the environment. A check must not pass on the build of other files (rule G8).
fn updates_build(work: &Work, log: &StartLog) -> bool {
    work.purpose == Purpose::Checks && log.is_build_outdated && log.setup_failure.is_none()
}

/// Whether the checks run in the session, on top of what the setup has built there.
fn follows_build(work: &Work, recipe: &Recipe) -> bool {
    recipe.is_due
        && recipe.settings.setup.is_some()
        && work.purpose == Purpose::Session
        && work.has_check_commands()
        && !work.assessing.gathers_evidence
}

/// `watcher` has seen the setup, unless the session has got an environment.
fn record_build(work: &Work, recipe: &Recipe, start: &Start, watcher: Option<Watcher>, log: &mut StartLog) {
    Build::forget(&start.dir);
    log.is_installed = log.setup_failure.is_none();
    if work.setup.is_some() && log.is_installed {
        super::work::note_installed(&recipe.settings);
    }
    if !follows_build(work, recipe) || log.setup_failure.is_some() {
        return;
    }
    let read = watcher.map(|watcher| watcher.into_paths(&start.tree)).or_else(reads::of_environment);
    if let Some(mut build) = read.and_then(|read| Build::new(recipe, start, read)) {
        build.sources.take_if(|_| log.is_build_outdated);
        if let Err(error) = build.save(&start.dir) {
            log.warn(format!(
                "the checks may use an outdated build, because the record of the setup's inputs cannot be written ({error})"
            ));
        }
    }
}

fn start_compose<'a>(
    services: &'a Services,
    recipe: &'a Recipe,
    tree: &'a Path,
    secrets: &'a [String],
    log: &mut StartLog,
) -> Compose<'a> {
    let compose = Compose { services, recipe, tree, secrets, container_ids: Default::default() };
    log.time(Phase::Services, |_| compose.start()).into_iter().for_each(|text| log.warn(text));
    compose
}

fn services_without_docker(project: &str) -> String {
    format!(
        "`workspace.services` is not started, because this session has no Docker engine of its own; that takes --isolation \
         sandbox or container, and `stratavore projects set {project} --allow @docker`"
    )
}

fn keep_hidden_secrets(names: &mut Vec<String>, public_values: &[String]) {
    names.retain(|name| {
        stratavore_proto::is_hidden_in_files(name)
            && !std::env::var(name).is_ok_and(|value| public_values.contains(&value))
    });
}

/// Each command with its source. `due` is the project's whole setup as one script, if it has to run.
fn setup_steps<'a>(
    of_sandbox: &'a [String],
    due: &'a Option<String>,
    recipe: &'a Recipe,
) -> Vec<(&'a String, &'static str)> {
    let of_project = if due.is_some() && !recipe.settings.steps.is_empty() {
        &recipe.settings.steps
    } else {
        due.as_slice()
    };
    let first = of_sandbox.iter().map(|command| (command, "a command of the setup"));
    first
        .chain(
            of_project.iter().map(|command| (command, "the `workspace.setup` command in .stratavore.yaml")),
        )
        .collect()
}

fn read_cost_limit(tree: &Path, work: &Work, log: &mut StartLog) {
    let of_stored = || ProjectFile::parse(&super::stored_setup::text(&work.terms)?).ok()?.cost_per_task;
    // The task was announced with it, before anybody knew whether the setup would succeed.
    let default = work.uses_setup.then_some(stratavore_proposal::DEFAULT_COST_LIMIT);
    match ProjectFile::read(tree) {
        Ok(file) => log.cost_limit = file.cost_per_task.or_else(of_stored).or(default),
        Err(why) => {
            let text = format!("no cost limit is read from .stratavore.yaml: {why}");
            log.shortfalls.push(text.clone());
            log.note(text);
        }
    }
}

fn run_setup_step(
    (command, source): (&String, &str),
    recipe: &Recipe,
    home: &Path,
    output: Output<'_>,
    log: &mut StartLog,
) {
    let source = match recipe.settings.step_name(command) {
        // A step relies on those before it.
        Some(_) if log.setup_failure.is_some() => return,
        Some(_) => describe(command, &recipe.settings),
        None => source.into(),
    };
    let attempt = || log.time(Phase::Setup, |_| run_command(command, recipe.timeout(), output));
    let Err(failure) = with_retries(recipe.retry, home, |failure| Some(failure), attempt) else { return };
    log.warn(format!("{source} {failure}; the session starts anyway, with what it has done so far"));
    if log.setup_failure.is_none() {
        log.setup_failure = Some(format!("{source} {failure}"));
        log.setup_output = Some(failure.output);
    }
}

/// `description` is that of the sandbox.
fn run_program(
    steward: Steward<'_>,
    work: &Work,
    mut start: Start,
    description: Option<String>,
) -> Result<ExitCode, String> {
    let of_work = work.describe_checks().into_iter().chain(work.describe_publishing(&start.tree));
    let of_preview = work.terms.preview.as_ref().map(super::preview::describe);
    let is_plain = work.setup.is_none() && start.kind != Kind::Command;
    let of_stored =
        is_plain.then(|| super::stored_setup::describe(&work.terms, &start.tree, &start.dir)).flatten();
    let descriptions =
        Vec::from_iter(description.into_iter().chain(of_work).chain(of_preview).chain(of_stored));
    if !descriptions.is_empty() {
        start.add_instructions(&descriptions.join("\n"));
    }
    start.renew_instructions();
    std::env::set_current_dir(start.working_dir())
        .map_err(|error| format!("{}: {error}", start.subdirectory))?;
    if start.command.is_empty() {
        start.command.push(user_shell().to_string_lossy().into());
    }
    // A session of `Kind::Command` runs a plain command instead of a coding agent, so it needs no hook.
    start.hook = (start.kind != Kind::Command).then(hook_program_path).flatten();
    let code = if work.purpose == Purpose::Review { steward.run_review(start) } else { steward.run(start) };
    code.map(ExitCode::from).map_err(|error| error.to_string())
}

fn name_lost_variables() {
    for (name, _) in std::env::vars_os().filter(|(_, value)| value == "[hidden]") {
        print_to_stderr(&format!(
            "stratavore: a restore has lost the value of {0}; next: stop the session, and resume it with -e {0}=VALUE\n",
            name.display()
        ));
    }
}

/// A path by which the coding agent can run this binary as a hook, to report the questions that it asks the user. If the runner
/// has its own Unix account, it might lack access to the binary's directory. The path then leads through an open file descriptor
/// of this process.
fn hook_program_path() -> Option<PathBuf> {
    let file = fs::read_link(CURRENT_EXE).ok()?;
    let file = PathBuf::from(file.to_string_lossy().trim_end_matches(" (deleted)"));
    if rustix::fs::access(&file, Access::EXEC_OK).is_ok() {
        return Some(file);
    }
    let descriptor = rustix::fs::open(CURRENT_EXE, OFlags::PATH, Mode::empty()).ok()?.into_raw_fd();
    Some(format!("/proc/{}/fd/{descriptor}", fs::read_link("/proc/self").ok()?.display()).into())
}

/// The entry point of `stratavore exec`. Executes the command that this process's arguments name, after `setsid`. If stdin is a
/// terminal, it becomes the controlling terminal. `is_isolated` says that the command runs under a different Unix account than
/// the host agent.
pub fn exec_user_command(is_isolated: bool) -> ExitCode {
    if is_isolated {
        crate::machine::user::keep_files_private();
    }
    // This process has inherited the host agent's protection from the OOM killer, which a user's command must not have.
    set_oom_score(rustix::process::getpid().as_raw_pid(), COMMAND_SCORE);
    exec_in_new_session()
}

/// The part of [`exec_user_command`] that every program in a sandbox needs too.
pub fn exec_in_new_session() -> ExitCode {
    rustix::process::setsid().ok();
    rustix::process::ioctl_tiocsctty(rustix::stdio::stdin()).ok();
    let mut arguments = std::env::args_os().skip(2);
    let program = arguments.next().unwrap_or_else(user_shell);
    let error = Command::new(&program).args(arguments).exec();
    print_to_stderr(&format!("{}: {error}\n", program.display()));
    NOT_FOUND.into()
}

fn user_shell() -> OsString {
    std::env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into())
}

fn print_to_stderr(text: &str) {
    std::io::stderr().write_all(text.as_bytes()).ok();
}

/// Appends the host agent's progress messages to the `.said` file, which the waiting runner prints. `StatusWriter::default()` has
/// no file and discards the messages.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StatusWriter {
    file: Option<PathBuf>,
    /// The `Meter` limits how often progress is written. The string is the last reason for waiting that was written.
    #[serde(skip)]
    throttle: Mutex<(Meter, String)>,
}

impl StatusWriter {
    pub(super) fn for_epoch(session_dir: &SessionDir, epoch: u64) -> Self {
        Self {
            file: Some(session_dir.published_plan_path(epoch).with_extension("said")),
            throttle: Mutex::default(),
        }
    }

    /// Returns a writer to the same file, with a fresh throttle. It is handed to an operation on the session's files, such as
    /// saving them, which might run in another process.
    pub(super) fn clone_for_file_operation(&self) -> Self {
        Self { file: self.file.clone(), throttle: Mutex::default() }
    }

    pub(super) fn write_line(&self, text: &str) {
        if let Some(Ok(mut file)) =
            self.file.as_ref().map(|path| OpenOptions::new().create(true).append(true).open(path))
        {
            file.write_all(format!("stratavore: {}\n", text.replace(char::is_control, " ")).as_bytes()).ok();
        }
    }

    /// Writes why the session cannot start yet, unless the reason is unchanged or it is too early for another message.
    pub(super) fn report_wait(&self, reason: &str) {
        let (meter, last_reason) = &mut *self.throttle.lock();
        if last_reason != reason && meter.is_due(Instant::now()) {
            reason.clone_into(last_reason);
            self.write_line(&format!("waiting: {reason}"));
        }
    }

    pub(super) fn report_progress(&self, activity: &str, unit: Unit, done: u64, total: u64) {
        if let Some(line) = self.throttle.lock().0.line_if_due(Instant::now(), activity, unit, done, total) {
            self.write_line(&line);
        }
    }

    /// Reports how many files have been saved to or restored from a checkpoint.
    pub(super) fn report_checkpoint_step(&self, step: ProgressReport) {
        self.report_progress(step.what, Unit::Files, step.done, step.total);
    }
}
