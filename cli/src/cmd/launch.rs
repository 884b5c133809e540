//! The `launch` command, which starts runners and, on a terminal, attaches to the new runner. `resume`, `fork` and other commands
//! that start runners share the functions that build and send the request.
//!
//! A runner that runs a coding agent belongs to a session, which is the agent's conversation together with its files.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgAction, Args, ValueEnum};
use stratavore_proto::v1::{self, LaunchRunnersRequest, LaunchRunnersResponse, RunnerSpec};
use uuid::Uuid;

use super::{OK, attach, constraints, dry_run, explain, launch_file, new, schedules, session_args, tuning};
use crate::app::App;
use crate::args::isolation::{self, Isolation};
use crate::args::{Output, value};
use crate::client;
use crate::complete;
use crate::errors::{Failure, Result};
use crate::term::{kind, raw};
use crate::view;

/// The most runners that one command may launch, because they must all fit into one Raft log entry.
const COUNT_MAX: i64 = 1000;

/// What happens to a runner whose host has lost contact with the cluster. `Keep` lets it run on. `Stop` stops it after the
/// `--hold` time, so that the cluster can start it on another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnDisconnect {
    Keep,
    Stop,
}

/// Whether the stdin of a command without a terminal stays open or is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Stdin {
    Open,
    None,
}

/// Whether the command is started again when it exits by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Restart {
    Never,
    OnFailure,
    Always,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct LaunchArgs {
    /// The project (stratavore projects). With --from it defaults to the name in .stratavore.yaml, else the directory's name.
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
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::env_var, action = ArgAction::Append)]
    pub(crate) env: Vec<(String, String)>,
    /// Directory on the host; by default the project's path.
    #[arg(long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// Only on this host.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    pub(crate) host: Option<String>,
    /// Only on hosts with this label.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = value::pair, action = ArgAction::Append)]
    pub(crate) labels: Vec<(String, String)>,
    /// Slots (units of host capacity) that each runner takes.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) slots: u32,
    /// Reserve and limit CPU: 2, 0.5, 500m.
    #[arg(long, value_name = "CORES", value_parser = value::cpu_milli)]
    pub(crate) cpu: Option<u32>,
    /// Reserve and limit memory: 512M, 2G.
    #[arg(long, value_name = "BYTES", value_parser = value::bytes)]
    pub(crate) memory: Option<u64>,
    #[command(flatten)]
    pub(crate) constraints: constraints::ConstraintArgs,
    /// `user`: run under your own account on the host, apart from colleagues. The default is the project's setting.
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) isolation: Option<Isolation>,
    /// Use pipes instead of a terminal; stdout and stderr stay separate.
    #[arg(long)]
    pub(crate) no_tty: bool,
    /// `none`: the command reads end-of-file at once, as with </dev/null. Implies --no-tty.
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "chat")]
    pub(crate) stdin: Option<Stdin>,
    /// Do not attach.
    #[arg(short = 'd', long)]
    pub(crate) detach: bool,
    /// When the host loses contact: keep running (default for plain commands), or stop and continue elsewhere (for agents).
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) on_disconnect: Option<OnDisconnect>,
    /// How long a runner with --on-disconnect stop keeps running after its host has lost contact.
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    pub(crate) hold: Option<Duration>,
    /// What happens when its command ends; on-failure and always imply --on-disconnect stop.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Restart::Never)]
    pub(crate) restart: Restart,
    /// Refuse (exit 6) instead of queueing when quota or capacity is missing.
    #[arg(long)]
    pub(crate) no_queue: bool,
    /// Start nothing: say where each runner would go, or why it would wait and what would make it fit.
    #[arg(long, conflicts_with_all = ["at", "cron"])]
    pub(crate) dry_run: bool,
    /// From -9 to 9: higher ones start first when capacity is short. Above 0 needs the operator role.
    #[arg(long, default_value_t = 0, value_name = "N", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-9..=9))]
    pub(crate) priority: i32,
    /// Start all --count runners at once, instead of each one as soon as it fits.
    #[arg(long)]
    pub(crate) together: bool,
    /// Stop the runner after this time.
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    pub(crate) max_runtime: Option<Duration>,
    #[command(flatten)]
    pub(crate) when: schedules::WhenArgs,
    /// A YAML or JSON list with one entry for each runner. Its keys are the names of these options, and project, command and
    /// task.
    #[arg(short = 'f', long, value_name = "FILE", conflicts_with_all = ["together", "at", "cron"])]
    pub(crate) file: Option<PathBuf>,
    /// Idempotency key: repeating a launch with the same key starts nothing new.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
    /// The command; by default the project's, else the host's $SHELL.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

impl LaunchArgs {
    /// Fills in the project name if `--from DIR` was given without one. The name comes from `DIR/.stratavore.yaml`, or else from
    /// the directory's name.
    pub(super) fn fill_project_name(&mut self) -> Result<()> {
        if let Some(from) = self.session.from.as_deref().filter(|_| self.project.is_empty()) {
            let tree = crate::session::tree::uploadable_directory(from)?;
            let name = tuning::read(&tree)?.name.replace('/', "-");
            self.project = new::name_of(if name.is_empty() { &tree } else { name.as_ref() })?;
        }
        Ok(())
    }

    fn has_terminal(&self) -> bool {
        !self.no_tty && self.stdin != Some(Stdin::None)
    }
}

/// Launches the runners. Returns when the cluster has committed the launch or, if the command attaches, when the user detaches.
///
/// # Errors
/// Fails when the cluster refuses the launch, or when the attach fails.
pub(crate) async fn run(app: &App, mut args: LaunchArgs) -> Result<ExitCode> {
    if let Some(file) = &args.file {
        return Box::pin(launch_file::run(app, &args, file)).await;
    }
    args.fill_project_name()?;
    if args.dry_run {
        return Box::pin(dry_run::run(app, &[args])).await;
    }
    if args.when.is_scheduled() {
        return Box::pin(schedules::create(app, &args.when, args.request_id, request(app, &args).await?))
            .await;
    }
    let should_attach = attaches(app, &args);
    let answer = commit(app, &args).await?;
    finish(app, answer, should_attach).await
}

/// Whether the command attaches to the runner after launching it.
pub(crate) fn attaches(app: &App, args: &LaunchArgs) -> bool {
    !args.detach
        && !args.dry_run
        && !args.when.is_scheduled()
        && args.count == 1
        && is_interactive_output(app)
}

/// Whether stdin and stdout are both terminals and the output format is a table.
pub(crate) fn is_interactive_output(app: &App) -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal() && app.output() == Output::Table
}

/// Builds the launch request from the arguments and sends it.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn commit(app: &App, args: &LaunchArgs) -> Result<LaunchRunnersResponse> {
    send(app, &format!("launch in {}", args.project), args.request_id, &request(app, args).await?).await
}

/// Builds the launch request. Its request id stays empty until [`send`] fills it in.
pub(super) async fn request(app: &App, args: &LaunchArgs) -> Result<LaunchRunnersRequest> {
    let window = raw::window_size().filter(|_| attaches(app, args) && args.has_terminal());
    let mut spec = spec(args, window.unwrap_or_default())?;
    spec.god = god_reason(app)?;
    if let Some(from) = &args.session.from {
        // The launch carries the settings of `.stratavore.yaml`. With `--god`, a file that cannot be read is ignored.
        spec.file = match tuning::read(&crate::session::tree::uploadable_directory(from)?) {
            Err(_) if !spec.god.is_empty() => None,
            file => Some(tuning::to_proto(file?)),
        };
    }
    // Pass on this terminal's `TERM` and `COLORTERM`. They are left out with `--request-id`, because a request that is repeated from
    // another terminal must be identical.
    if window.is_some() && args.request_id.is_none() {
        spec.env.splice(..0, kind::variables(crate::session::variable));
    }
    let agent_kind = Box::pin(session_args::prepare_session(app, args, &mut spec)).await?;
    // Apply the options that tune the coding agent. If the project is missing, skip this so that the launch itself reports
    // that error.
    if args.tuning.needs_agent() && crate::read::project_for_launch(app, &args.project).await?.is_some() {
        args.tuning.apply(agent_kind, &mut spec)?;
    }
    // Unlike a plain command, a coding agent by default continues on another host when its own loses contact.
    if agent_kind != stratavore_adapter::Kind::Command && args.on_disconnect.is_none() {
        spec.set_on_disconnect(v1::OnDisconnect::Stop);
    }
    Ok(LaunchRunnersRequest {
        request_id: String::new(),
        project: args.project.clone(),
        count: args.count,
        name: args.name.clone().unwrap_or_default(),
        spec: Some(spec),
        no_queue: args.no_queue,
    })
}

/// Returns the reason given with `--god`, the flag that lets an operator exceed quotas and budgets. Without the flag it is empty.
pub(super) fn god_reason(app: &App) -> Result<String> {
    match app.globals.god.as_deref().map(str::trim) {
        Some("") => Err(Failure::usage("--god needs a reason")
            .cause("going beyond quotas and budgets is audited")
            .next("give one, such as --god=\"the release is blocked\"")),
        reason => Ok(reason.unwrap_or_default().to_owned()),
    }
}

/// Sends a launch request, and checks that the node has honoured its isolation and placement options. `operation` names the
/// action in error messages, and `id` is the request id that the user gave, if any.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn send(
    app: &App,
    operation: &str,
    id: Option<Uuid>,
    request: &LaunchRunnersRequest,
) -> Result<LaunchRunnersResponse> {
    let call = async |channel, request_id| {
        client::runners(channel).launch_runners(LaunchRunnersRequest { request_id, ..request.clone() }).await
    };
    let answer = Box::pin(app.client()?.mutate(operation, id, call)).await?;
    tuning::print_notes(&answer.notes);
    // A node of the first release ignores fields that it does not know.
    let ignored_option = |runner: &v1::Runner| {
        let (asked, got) = (request.spec.as_ref()?, runner.spec.as_ref()?);
        let isolation = asked.isolation() == v1::Isolation::User && got.isolation() != v1::Isolation::User;
        let constraints = asked.constraints.is_some() && got.constraints.is_none();
        [(isolation, "isolation"), (constraints, "its resources and conditions")]
            .into_iter()
            .find(|(is_missing, _)| *is_missing)
    };
    match answer.runners.iter().find_map(|runner| Some((&runner.name, ignored_option(runner)?.1))) {
        None => Ok(answer),
        Some((name, what)) => {
            Err(Failure::new(crate::errors::Exit::Generic, format!("{name} was launched without {what}"))
                .cause("the node runs a release that does not know these options")
                .next(format!("stratavore kill {name}, then update the nodes")))
        }
    }
}

/// Prints the launched runners, or attaches to the only one if `should_attach` is set.
///
/// # Errors
/// Fails when stdout is closed, or when the attach fails.
pub(crate) async fn finish(
    app: &App,
    answer: LaunchRunnersResponse,
    should_attach: bool,
) -> Result<ExitCode> {
    let queued = &answer.queued_reason;
    if let Some(runner) = answer.runners.first().filter(|_| queued == "no_host") {
        explain::print_install_hint(runner);
    }
    if should_attach && let [runner] = answer.runners.as_slice() {
        if !queued.is_empty() {
            view::print_message(&format!(
                "{} waits: {queued}; why: stratavore explain {}",
                runner.name, runner.name
            ));
        }
        let attach = Box::pin(attach::to_launched(app, runner, !queued.is_empty()));
        return attach.await.inspect(|_| tuning::repeat_warnings());
    }
    let verbose = false;
    view::runner::print(app.output(), &answer.runners, verbose)?;
    if !queued.is_empty() && app.output() == Output::Table {
        let waiting =
            answer.runners.iter().find(|runner| !runner.reason.is_empty()).or_else(|| answer.runners.first());
        let first = waiting.map_or("", |runner| runner.name.as_str());
        view::print_message(&format!("queued: {queued}; why: stratavore explain {first}"));
    }
    OK
}

/// Converts the arguments to the description of a runner. The fields that need I/O are left empty for [`request`] to fill in.
pub(super) fn spec(args: &LaunchArgs, window: v1::WindowSize) -> Result<RunnerSpec> {
    args.tuning.check()?;
    let restart = match args.restart {
        Restart::Never => v1::RestartPolicy::Never,
        Restart::OnFailure => v1::RestartPolicy::OnFailure,
        Restart::Always => v1::RestartPolicy::Always,
    };
    let on_disconnect = match (args.on_disconnect, args.restart) {
        (Some(OnDisconnect::Keep), Restart::OnFailure | Restart::Always) => {
            return Err(Failure::usage(
                "--on-disconnect keep cannot be used with --restart on-failure or always",
            )
            .cause("a runner that restarts by itself must be replaceable when its host is lost")
            .next("leave out --on-disconnect, or --restart"));
        }
        (Some(OnDisconnect::Stop), _) | (None, Restart::OnFailure | Restart::Always) => {
            v1::OnDisconnect::Stop
        }
        (Some(OnDisconnect::Keep) | None, Restart::Never) => v1::OnDisconnect::Keep,
    };
    Ok(RunnerSpec {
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
        token_limit: 0,
        file: None,
        isolation: isolation::to_proto(args.isolation),
        max_runtime_ms: args
            .max_runtime
            .map_or(0, |limit| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
        session: None,
        constraints: args.constraints.to_proto(),
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::cmd::{Action, Command};
    use crate::errors::Exit;
    use crate::line::parse;

    fn spec_of(line: &str) -> Result<RunnerSpec> {
        let words = std::iter::once("stratavore").chain(line.split_whitespace()).map(OsString::from);
        let Action::Command(Command::Launch(args)) = parse(words).unwrap().action else { panic!("{line}") };
        spec(&args, v1::WindowSize::default())
    }

    #[test]
    fn the_defaults_are_a_terminal_one_slot_and_keep_on_disconnect() {
        let spec = spec_of("launch demo").unwrap();
        assert!(spec.tty && spec.command.is_empty());
        assert_eq!((spec.slots, spec.cpu_milli, spec.memory_bytes, spec.hold_ms), (1, 0, 0, 0));
        assert_eq!(spec.on_disconnect(), v1::OnDisconnect::Keep);
        assert_eq!(spec.restart(), v1::RestartPolicy::Never);
    }

    #[test]
    fn restarting_implies_stop_and_contradicts_keep() {
        assert_eq!(spec_of("launch demo --restart always").unwrap().on_disconnect(), v1::OnDisconnect::Stop);
        let refused = spec_of("launch demo --restart on-failure --on-disconnect keep").unwrap_err();
        assert_eq!(refused.exit(), Exit::Usage);
        assert!(spec_of("launch demo --restart on-failure --on-disconnect stop").is_ok());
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
