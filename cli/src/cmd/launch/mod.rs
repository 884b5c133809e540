//! The `launch` command, which starts runners. In an interactive terminal it then attaches to the new runner. The functions that
//! build and send the request are also used by other commands that start runners, such as `acp`.

mod dry_run;
mod file;
mod file_warnings;
pub(super) mod session_args;
pub(super) mod tuning;
pub(super) mod uncommitted;
pub(super) mod uploads;
pub(super) mod workflow;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgAction, Args, ValueEnum};
use stratavore_proto::v1::{self, LaunchRunnersRequest, LaunchRunnersResponse, RunnerSpec};
use uuid::Uuid;

use self::uploads::Uploads;
use super::shared::task;
use super::{attach, constraints, explain, new, schedules};
use crate::app::App;
use crate::args::isolation::IsolationArgs;
use crate::args::{Output, value};
use crate::client;
use crate::cmd::shared::consent;
use crate::command_line::help::heading;
use crate::complete;
use crate::errors::{Failure, OK, Result};
use crate::term::{raw, term_variables};
use crate::view;

/// The maximum number of runners in one launch. All of them must fit into one Raft log entry.
const COUNT_MAX: i64 = 1000;

/// What happens to a runner whose host has lost contact with the cluster. `Keep` lets it run on. `Stop` stops it after the
/// `--hold` time, so that the cluster can start it on another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnDisconnect {
    Keep,
    Stop,
}

/// The stdin of a runner that has no terminal: it stays open, or it is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Stdin {
    Open,
    None,
}

/// Whether the command is started again when it exits by itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Restart {
    #[default]
    Never,
    OnFailure,
    Always,
}

// What a person has chosen, from any command that launches. `Default` leaves everything to the cluster.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LaunchArgs {
    /// The project; `stratavore projects` lists them. With --from DIR, the default is the name in DIR/.stratavore.yaml, or else
    /// the name of DIR.
    #[arg(value_name = "PROJECT", required_unless_present_any = ["from", "file"], add = complete::projects())]
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) project: String,
    #[command(flatten)]
    pub(crate) session: session_args::SessionArgs,
    #[command(flatten)]
    pub(crate) tuning: tuning::TuningArgs,
    /// How many runners to start.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=COUNT_MAX))]
    pub(crate) count: u32,
    /// Name of the runner; by default PROJECT-<n>.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Set an environment variable; without a value it is copied from this shell.
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::parse_env_var, action = ArgAction::Append)]
    pub(crate) env: Vec<(String, String)>,
    /// Working directory on the host; by default the project's path.
    #[arg(long, value_name = "DIR", help_heading = heading::PROCESS)]
    pub(crate) workdir: Option<String>,
    /// Only on this host.
    #[arg(long, value_name = "HOST", add = complete::hosts(), help_heading = heading::PLACEMENT)]
    pub(crate) host: Option<String>,
    /// Only on hosts with this label.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = value::parse_key_value, action = ArgAction::Append)]
    #[arg(help_heading = heading::PLACEMENT)]
    pub(crate) labels: Vec<(String, String)>,
    /// Slots (units of host capacity) that each runner takes.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = heading::PLACEMENT)]
    pub(crate) slots: u32,
    /// Reserve and limit CPU: 2, 0.5, 500m.
    #[arg(long, value_name = "CORES", value_parser = value::parse_cpu_milli, help_heading = heading::PLACEMENT)]
    pub(crate) cpu: Option<u32>,
    /// Reserve and limit memory: 512M, 2G.
    #[arg(long, value_name = "BYTES", value_parser = value::parse_size, help_heading = heading::PLACEMENT)]
    pub(crate) memory: Option<u64>,
    #[command(flatten)]
    pub(crate) constraints: constraints::ConstraintArgs,
    #[command(flatten)]
    pub(crate) isolation: IsolationArgs,
    /// Use pipes instead of a terminal; stdout and stderr stay separate.
    #[arg(long, help_heading = heading::PROCESS)]
    pub(crate) no_tty: bool,
    /// `none`: the command reads end-of-file at once, as with </dev/null. Implies --no-tty.
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "chat", help_heading = heading::PROCESS)]
    pub(crate) stdin: Option<Stdin>,
    /// Do not attach.
    #[arg(short = 'd', long)]
    pub(crate) detach: bool,
    /// What to do when the host loses contact with the cluster: keep running (the default for plain commands), or stop and
    /// continue on another host (the default for coding agents).
    #[arg(long, value_enum, ignore_case = true, help_heading = heading::PROCESS)]
    pub(crate) on_disconnect: Option<OnDisconnect>,
    /// How long a runner with --on-disconnect stop keeps running after its host has lost contact.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration, help_heading = heading::PROCESS)]
    pub(crate) hold: Option<Duration>,
    /// Whether to start the command again when it exits; on-failure and always imply --on-disconnect stop.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Restart::Never, help_heading = heading::PROCESS)]
    pub(crate) restart: Restart,
    /// Fail with exit code 6 instead of queueing when there is not enough quota or capacity.
    #[arg(long, help_heading = heading::QUEUE)]
    pub(crate) no_queue: bool,
    /// Start nothing: say where each runner would go, or why it would wait and what would make it fit.
    #[arg(long, conflicts_with_all = ["at", "cron"], help_heading = heading::QUEUE)]
    pub(crate) dry_run: bool,
    /// From -9 to 9: higher priorities start first when capacity is short. A priority above 0 needs the operator role.
    #[arg(long, default_value_t = 0, value_name = "N", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-9..=9))]
    #[arg(help_heading = heading::QUEUE)]
    pub(crate) priority: i32,
    /// Start all --count runners at once, instead of each one as soon as it fits.
    #[arg(long, help_heading = heading::QUEUE)]
    pub(crate) together: bool,
    /// Stop the runner after this time.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration, help_heading = heading::PROCESS)]
    pub(crate) max_runtime: Option<Duration>,
    #[command(flatten)]
    pub(crate) when: schedules::LaunchTimeArgs,
    #[command(flatten)]
    pub(crate) workflow: workflow::WorkflowArgs,
    /// A YAML or JSON list with one entry for each runner. An entry's keys are the option names of this command, plus `project`
    /// and `command`.
    #[arg(short = 'f', long, value_name = "FILE", conflicts_with = "together")]
    #[arg(help_heading = heading::QUEUE)]
    pub(crate) file: Option<PathBuf>,
    /// Idempotency key: repeating a launch with the same key starts nothing new.
    #[arg(long, value_name = "UUID", help_heading = heading::QUEUE)]
    pub(crate) request_id: Option<Uuid>,
    /// The command; by default the project's command, or else the host's $SHELL.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

impl LaunchArgs {
    /// Fills in the project name if `--from DIR` was given without one. The name comes from `DIR/.stratavore.yaml`, or else from
    /// the directory's name.
    pub(super) fn fill_project_name(&mut self) -> Result<()> {
        if let Some(from) = self.session.from.as_deref().filter(|_| self.project.is_empty()) {
            let dir = crate::session::tree::check_uploadable_directory(from)?;
            self.project = project_name_of(&dir)?;
        }
        Ok(())
    }

    fn has_terminal(&self) -> bool {
        !self.no_tty && self.stdin != Some(Stdin::None)
    }
}

pub(super) fn project_name_of(dir: &Path) -> Result<String> {
    let name = tuning::read_project_file(dir)?.name.replace('/', "-");
    new::project_name_for_dir(if name.is_empty() { dir } else { name.as_ref() })
}

/// Launches the runners. Returns when the cluster has committed the launch or, if this function attaches to the runner, when the
/// user detaches.
///
/// # Errors
/// Fails when the cluster refuses the launch, or when the attach fails.
pub(crate) async fn run(app: &App, mut args: LaunchArgs) -> Result<ExitCode> {
    if let Some(file) = &args.file {
        return Box::pin(file::run(app, &args, file)).await;
    }
    args.fill_project_name()?;
    if args.session.from.is_some() && !args.workflow.after.is_empty() {
        view::print_message(
            "the task starts from the files of its predecessors, so --from only names the project",
        );
    }
    if args.dry_run {
        return Box::pin(dry_run::run(app, &[args])).await;
    }
    // With `--at` or `--cron`, the request is stored as a schedule, and the cluster launches the runners later.
    if args.when.is_scheduled() {
        return Box::pin(schedules::create(
            app,
            &args.when,
            args.request_id,
            vec![build_request(app, &args).await?],
        ))
        .await;
    }
    let should_attach = will_attach(app, &args);
    let response = build_and_send(app, &args).await?;
    note_sandbox(&response.runners);
    print_or_attach(app, response, should_attach).await
}

fn note_sandbox(runners: &[v1::Runner]) {
    let launched = runners.iter().filter_map(|runner| Some((runner.name.as_str(), runner.spec.as_ref()?)));
    if let Some(note) = task::sandbox_note(launched) {
        view::print_message(&note);
    }
    let specs = runners.iter().filter_map(|runner| runner.spec.as_ref());
    for note in BTreeSet::from_iter(specs.filter_map(task::confinement_note)) {
        view::print_message(note);
    }
}

/// Whether to attach to the runner after launching it.
pub(crate) fn will_attach(app: &App, args: &LaunchArgs) -> bool {
    !args.detach
        && !args.dry_run
        && !args.when.is_scheduled()
        && args.count == 1
        && !args.workflow.is_used()
        && is_interactive_output(app)
}

/// Whether stdin and stdout are both terminals and the output format is a table.
pub(crate) fn is_interactive_output(app: &App) -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal() && app.output() == Output::Table
}

/// Builds the launch request from the arguments and sends it.
pub(crate) async fn build_and_send(app: &App, args: &LaunchArgs) -> Result<LaunchRunnersResponse> {
    let mut request = build_request(app, args).await?;
    loop {
        let answer = send(app, &format!("launch in {}", args.project), args.request_id, &request).await;
        if !consent::is_given(app, &answer, consent::FOREIGN_COMMITS)? {
            return answer;
        }
        request.choices.get_or_insert_default().include_commits = true;
    }
}

/// Builds the launch request. Its request id stays empty until [`send`] fills it in.
pub(super) async fn build_request(app: &App, args: &LaunchArgs) -> Result<LaunchRunnersRequest> {
    build_request_with(app, args, &mut Uploads::default()).await
}

async fn build_request_with(
    app: &App,
    args: &LaunchArgs,
    uploads: &mut Uploads,
) -> Result<LaunchRunnersRequest> {
    let window = raw::window_size().filter(|_| will_attach(app, args) && args.has_terminal());
    let mut spec = build_spec(args, window.unwrap_or_default())?;
    // `--god=REASON` lets an operator exceed quotas and budgets. `spec.god` holds the reason, and is empty without that option.
    spec.god = god_reason(app)?;
    if let Some(from) = &args.session.from {
        spec.file = uploads::project_file(from, args.session.whole_repository, &spec.god)?;
    }
    // Pass on this terminal's `TERM` and `COLORTERM`. They are left out with `--request-id`, because a request that is repeated
    // from another terminal must be identical.
    if window.is_some() && args.request_id.is_none() {
        spec.env.splice(..0, term_variables::terminal_variables(crate::session::env_variable));
    }
    let session_args::Prepared { spec, choices, include_uncommitted } =
        Box::pin(session_args::prepare_session(app, args, spec, uploads)).await?;
    Ok(LaunchRunnersRequest {
        request_id: String::new(),
        project: args.project.clone(),
        count: args.count,
        name: args.name.clone().unwrap_or_default(),
        spec: Some(spec),
        resume: None,
        choices,
        no_queue: args.no_queue,
        action: None,
        include_uncommitted,
    })
}

/// Returns the reason given with `--god`, or an empty string if that option was not given.
pub(super) fn god_reason(app: &App) -> Result<String> {
    match app.globals.god.as_deref().map(str::trim) {
        Some("") => Err(Failure::usage("--god needs a reason")
            .cause("going beyond quotas and budgets is audited")
            .advise("give one, such as --god=\"the release is blocked\"")),
        reason => Ok(reason.unwrap_or_default().to_owned()),
    }
}

/// Sends a launch request. `operation` names the action in error messages, and
/// `user_request_id` is the value of `--request-id`, if any.
pub(crate) async fn send(
    app: &App,
    operation: &str,
    user_request_id: Option<Uuid>,
    request: &LaunchRunnersRequest,
) -> Result<LaunchRunnersResponse> {
    let call = async |channel, request_id| {
        client::runners(channel).launch_runners(LaunchRunnersRequest { request_id, ..request.clone() }).await
    };
    let response = Box::pin(app.client()?.mutate(operation, user_request_id, call)).await?;
    tuning::print_notes(&response.notes);
    Ok(response)
}

/// Prints the launched runners, or attaches to the only one if `should_attach` is set.
pub(crate) async fn print_or_attach(
    app: &App,
    response: LaunchRunnersResponse,
    should_attach: bool,
) -> Result<ExitCode> {
    let queued_reason = &response.queued_reason;
    if let Some(runner) = response.runners.first().filter(|_| queued_reason == "no_host") {
        // The hosts might lack the coding agent that the runner needs, so say how to install it.
        explain::print_install_hint(runner);
    }
    if should_attach && let [runner] = response.runners.as_slice() {
        if !queued_reason.is_empty() {
            view::print_message(&format!(
                "{} waits: {queued_reason}; run `stratavore explain {}` for details",
                runner.name, runner.name
            ));
        }
        let attach = Box::pin(attach::attach_to_launched(app, runner, !queued_reason.is_empty()));
        // The runner's output has scrolled away the launch's warnings, so print them again after the user detaches.
        return attach.await.inspect(|_| tuning::repeat_warnings());
    }
    let verbose = false;
    view::runner::print(app.output(), &response.runners, verbose)?;
    if !queued_reason.is_empty() && app.output() == Output::Table {
        let waiting = response
            .runners
            .iter()
            .find(|runner| !runner.reason.is_empty())
            .or_else(|| response.runners.first());
        let waiting_name = waiting.map_or("", |runner| runner.name.as_str());
        view::print_message(&format!(
            "queued: {queued_reason}; run `stratavore explain {waiting_name}` for details"
        ));
    }
    OK
}

/// Converts the arguments to the description of a runner. The fields that need I/O are left empty for [`build_request`] to fill
/// in.
pub(super) fn build_spec(args: &LaunchArgs, window: v1::WindowSize) -> Result<RunnerSpec> {
    args.tuning.check()?;
    let restart = match args.restart {
        Restart::Never => v1::RestartPolicy::Never,
        Restart::OnFailure => v1::RestartPolicy::OnFailure,
        Restart::Always => v1::RestartPolicy::Always,
    };
    let on_disconnect = match args.on_disconnect {
        Some(OnDisconnect::Keep) => v1::OnDisconnect::Keep,
        Some(OnDisconnect::Stop) => v1::OnDisconnect::Stop,
        None => v1::OnDisconnect::Unspecified,
    };
    let mut spec = RunnerSpec {
        command: args.command.clone(),
        env: args
            .env
            .iter()
            .map(|(name, value)| v1::EnvVar { name: name.clone(), value: value.clone() })
            .collect(),
        workdir: args.workdir.clone().unwrap_or_default(),
        tty: args.has_terminal(),
        no_stdin: args.stdin == Some(Stdin::None),
        rows: window.rows,
        cols: window.cols,
        slots: args.slots,
        cpu_milli: args.cpu.unwrap_or_default(),
        memory_bytes: args.memory.unwrap_or_default(),
        labels: args.labels.iter().cloned().collect(),
        host: args.host.clone().unwrap_or_default(),
        on_disconnect: on_disconnect.into(),
        hold_ms: args.hold.map_or(0, |hold| u64::try_from(hold.as_millis()).unwrap_or(u64::MAX)),
        restart: restart.into(),
        priority: args.priority,
        together: args.together,
        god: String::new(),
        token_limit: args.tuning.token_limit.unwrap_or_default(),
        // This is the project file (`.stratavore.yaml`), not the `--file` option.
        file: None,
        isolation: 0,
        image: String::new(),
        unattended: false,
        max_runtime_ms: args
            .max_runtime
            .map_or(0, |limit| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
        session: None,
        constraints: args.constraints.to_proto(),
    };
    args.isolation.apply_to(&mut spec);
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::cmd::{Action, Command};
    use crate::command_line::parse;
    fn spec_of(line: &str) -> Result<RunnerSpec> {
        let words = std::iter::once("stratavore").chain(line.split_whitespace()).map(OsString::from);
        let Action::Command(Command::Launch(args)) = parse(words).unwrap().action else { panic!("{line}") };
        build_spec(&args, v1::WindowSize::default())
    }

    #[test]
    fn the_defaults_are_a_terminal_and_one_slot() {
        let spec = spec_of("launch demo").unwrap();
        assert!(spec.tty && spec.command.is_empty());
        assert_eq!((spec.slots, spec.cpu_milli, spec.memory_bytes, spec.hold_ms), (1, 0, 0, 0));
        assert_eq!(spec.on_disconnect(), v1::OnDisconnect::Unspecified);
        assert_eq!(spec.restart(), v1::RestartPolicy::Never);
    }

    #[test]
    fn every_option_reaches_the_spec() {
        let spec = spec_of(
            "launch demo -e A=b=c --workdir /w --host h --label z=1 --slots 2 --cpu 0.5 --memory 1M --no-tty --hold 5s -- a b",
        )
        .unwrap();
        assert_eq!(spec.env[0], v1::EnvVar { name: "A".to_owned(), value: "b=c".to_owned() });
        assert_eq!((spec.workdir.as_str(), spec.host.as_str(), spec.labels["z"].as_str()), ("/w", "h", "1"));
        assert_eq!((spec.slots, spec.cpu_milli, spec.memory_bytes, spec.hold_ms), (2, 500, 1 << 20, 5000));
        assert_eq!(spec.command, ["a", "b"]);
        assert!(!spec.tty);
    }
}
