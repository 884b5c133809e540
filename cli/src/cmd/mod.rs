//! The list of commands. Each has a file with its grammar and what it does.

mod again;
mod attach;
mod audit;
mod budget;
mod cluster;
mod completion;
mod constraints;
mod context;
mod cp;
mod describe;
mod doctor;
#[cfg(target_os = "linux")]
mod down;
mod dry_run;
mod events;
mod exec;
mod explain;
mod export;
mod forward;
mod health;
mod help;
mod history;
mod hosts;
mod kill;
mod launch;
mod launch_file;
mod limits;
mod login;
mod logs;
mod new;
mod outfit;
mod prices;
mod projects;
mod pull;
mod quotas;
mod relocate;
mod renew;
mod resources;
mod restart;
mod resume;
mod rewind;
mod runners;
mod salvage;
mod schedules;
mod screen;
mod secrets;
mod send;
mod sessions;
pub(crate) mod smart;
mod snapshot;
mod status;
mod token;
mod tokens;
mod top;
mod tuning;
#[cfg(target_os = "linux")]
mod up;
mod users;
mod version;
mod wait;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Subcommand;
use stratavore_proto::v1::{Epoch, ReadInfo};

use self::describe::RunnerArg;
use crate::app::App;
use crate::args::{DownArgs, SuperviseArgs, UpArgs};
use crate::errors::{Exit, Failure, Result};
use crate::term;

/// Every command.
// Only the grammar of the one on the line is built: forty take longer than all else that a command does before it dials.
#[derive(Debug, Clone, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Start a cluster on this machine (again).
    Up(UpArgs),
    /// Stop the cluster of this machine and everything it runs.
    Down(DownArgs),
    /// Register a project: a directory on the hosts and a command to run in it.
    New(new::NewArgs),
    /// Show, change or remove projects.
    #[command(visible_alias = "project")]
    Projects(projects::ProjectsArgs),
    /// Show or change quotas.
    Quotas(quotas::QuotasArgs),
    /// What the projects have reserved of the hosts' slots, CPU and memory.
    #[command(after_help = "Example:\n  stratavore resources -o json")]
    Resources,
    /// Start runners of a project.
    Launch(Box<launch::LaunchArgs>),
    /// Launches that happen later (launch --at, --cron).
    Schedules(schedules::SchedulesArgs),
    /// Show runners.
    #[command(visible_alias = "ps", args_conflicts_with_subcommands = true)]
    Runners(runners::RunnersArgs),
    /// Everything about one runner.
    Describe(RunnerArg),
    /// Why a runner is where it is, or why it still waits.
    Explain(RunnerArg),
    /// Your terminal becomes the runner's.
    Attach(attach::AttachArgs),
    /// A runner's screen as text.
    Screen(RunnerArg),
    /// Type into a runner's terminal without attaching.
    Send(send::SendArgs),
    /// What a runner wrote, safe for a terminal.
    Logs(logs::LogsArgs),
    /// Stop runners with every process they started.
    Kill(kill::KillArgs),
    /// Start an ended or live runner anew, under the same id.
    Restart(restart::RestartArgs),
    /// Wait until a runner ends or reaches a state.
    Wait(wait::WaitArgs),
    /// Show agent sessions: what each does, or did.
    Sessions(sessions::SessionsArgs),
    /// Go on with a resting session, on any host.
    Resume(resume::ResumeArgs),
    /// Start a new session with another one's conversation and files.
    Fork(resume::ForkArgs),
    /// Let a session go on at another host.
    Move(relocate::MoveArgs),
    /// Put a session's files back to an earlier turn.
    Rewind(rewind::RewindArgs),
    /// Bring a session's work into this repository as a branch.
    Pull(pull::PullArgs),
    /// Find work that no running session has.
    Salvage(salvage::SalvageArgs),
    /// A shell or a command in a session's tree.
    Exec(exec::ExecArgs),
    /// Reach a server of a session from this machine.
    Forward(forward::ForwardArgs),
    /// Copy a file into a session's tree, or out of it.
    Cp(cp::CpArgs),
    /// Logins that runners get as variables, on every host.
    Secrets(secrets::SecretsArgs),
    /// Show and set how much sessions may spend.
    Budget(budget::BudgetArgs),
    /// The bill: tokens and dollars that sessions have spent.
    Tokens(tokens::TokensArgs),
    /// Show or replace the price list.
    Prices(prices::PricesArgs),
    /// Rate limits of the providers' accounts, and who uses them.
    Limits,
    /// The cluster at a glance.
    Status(status::StatusArgs),
    /// The farm on one screen: see who waits, answer, attach, move and kill.
    #[command(after_help = "Examples:\n  stratavore top        # ? shows the keys\n  stratavore top web")]
    Top(top::TopArgs),
    /// Runners, live.
    Watch(watch::WatchArgs),
    /// Show and manage hosts.
    #[command(visible_alias = "host", args_conflicts_with_subcommands = true)]
    Hosts(hosts::HostsArgs),
    /// Show and manage the control plane.
    Cluster(cluster::ClusterArgs),
    /// What happened, and what happens.
    Events(events::EventsArgs),
    /// What happened, by filters, page by page: months of it where Postgres is configured.
    #[command(args_conflicts_with_subcommands = true)]
    History(history::HistoryArgs),
    /// Who did what, and proof that nobody changed what is written about it.
    Audit(audit::AuditArgs),
    /// How the API, Postgres and RabbitMQ do.
    Health(health::HealthArgs),
    /// Test one connection: database, messaging or api.
    Test(health::TestArgs),
    /// Tokens with which nodes, hosts and people join.
    Token(token::TokenArgs),
    /// People and their roles.
    Users(users::UsersArgs),
    /// Join a cluster as a person, with a token.
    Login(login::LoginArgs),
    /// Check what could be wrong, from here.
    Doctor,
    /// Clusters this machine knows.
    #[command(visible_alias = "contexts")]
    Context(context::ContextArgs),
    /// Shell completion: source the output.
    Completion(completion::CompletionArgs),
    /// Versions of this program and of the node it talks to.
    Version,
    /// Help about a command or a topic.
    Help(help::HelpArgs),
    #[command(hide = true)]
    Supervise(SuperviseArgs),
    #[command(external_subcommand)]
    Smart(Vec<OsString>),
}

/// What to do.
#[derive(Debug, Clone)]
#[allow(clippy::large_enum_variant, reason = "there is one in a process")]
pub(crate) enum Action {
    Command(Command),
    /// Bare `stratavore PROJECT …`.
    Smart(Box<smart::SmartArgs>),
}

/// Runs what was asked for. The large ones are boxed, or every command would carry the largest one's state on its stack,
/// and touch the pages for it.
///
/// # Errors
/// The command's failure.
pub(crate) async fn run(app: &App, action: Action) -> Result<ExitCode> {
    crate::view::format::choose(app.globals.output.unwrap_or(crate::args::Format::Table));
    let result = match action {
        Action::Smart(smart) => Box::pin(smart::run(app, *smart)).await,
        Action::Command(command) => one(app, command).await,
    };
    renew::if_due(app).await;
    result
}

async fn one(app: &App, command: Command) -> Result<ExitCode> {
    match command {
        Command::Launch(args) => Box::pin(launch::run(app, *args)).await,
        Command::Schedules(args) => Box::pin(schedules::run(app, args)).await,
        Command::Runners(args) => runners::run(app, args).await,
        Command::Attach(args) => Box::pin(attach::run(app, args)).await,
        Command::Sessions(args) => Box::pin(sessions::run(app, args)).await,
        Command::Resume(args) => Box::pin(resume::run(app, args)).await,
        Command::Fork(args) => Box::pin(resume::fork(app, args)).await,
        Command::Move(args) => Box::pin(relocate::run(app, args)).await,
        Command::Rewind(args) => Box::pin(rewind::run(app, args)).await,
        Command::Pull(args) => Box::pin(pull::run(app, args)).await,
        Command::Salvage(args) => Box::pin(salvage::run(app, args)).await,
        Command::Exec(args) => Box::pin(exec::run(app, args)).await,
        Command::Forward(args) => Box::pin(forward::run(app, args)).await,
        Command::Cp(args) => Box::pin(cp::run(app, args)).await,
        Command::Secrets(args) => Box::pin(secrets::run(app, args)).await,
        Command::Budget(args) => Box::pin(budget::run(app, args)).await,
        Command::Tokens(args) => Box::pin(tokens::run(app, args)).await,
        Command::Prices(args) => Box::pin(prices::run(app, args)).await,
        Command::Limits => Box::pin(limits::run(app)).await,
        Command::Status(args) => status::run(app, args).await,
        Command::Logs(args) => Box::pin(logs::run(app, args)).await,
        Command::Kill(args) => Box::pin(kill::run(app, args)).await,
        Command::Wait(args) => Box::pin(wait::run(app, args)).await,
        Command::Send(args) => send::run(app, args).await,
        Command::Screen(args) => screen::run(app, args).await,
        Command::Restart(args) => Box::pin(restart::run(app, args)).await,
        Command::Describe(args) => describe::run(app, args).await,
        Command::Explain(args) => explain::run(app, args).await,
        Command::Events(args) => Box::pin(events::run(app, args)).await,
        Command::History(args) => history::run(app, args).await,
        Command::Audit(args) => Box::pin(audit::run(app, args)).await,
        Command::Health(args) => health::run(app, args).await,
        Command::Test(args) => health::test(app, args).await,
        Command::Top(args) => Box::pin(top::run(app, args)).await,
        Command::Watch(args) => Box::pin(watch::run(app, args)).await,
        Command::New(args) => new::run(app, args).await,
        Command::Projects(args) => Box::pin(projects::run(app, args)).await,
        Command::Quotas(args) => Box::pin(quotas::run(app, args)).await,
        Command::Resources => Box::pin(resources::run(app)).await,
        Command::Hosts(args) => hosts::run(app, args).await,
        Command::Cluster(args) => cluster::run(app, args).await,
        Command::Token(args) => token::run(app, args).await,
        Command::Users(args) => Box::pin(users::run(app, args)).await,
        Command::Login(args) => Box::pin(login::run(app, args)).await,
        Command::Doctor => doctor::run(app).await,
        Command::Context(args) => context::run(app, args),
        Command::Completion(args) => completion::run(&args),
        Command::Version => version::run(app).await,
        Command::Help(args) => help::run(&args),
        #[cfg(target_os = "linux")]
        Command::Up(args) => Box::pin(up::run(app, args)).await,
        #[cfg(target_os = "linux")]
        Command::Down(args) => Box::pin(down::run(app, args)).await,
        #[cfg(target_os = "linux")]
        Command::Supervise(args) => crate::local::supervisor::run(&args.state).await,
        #[cfg(not(target_os = "linux"))]
        Command::Up(_) | Command::Down(_) | Command::Supervise(_) => {
            Err(Failure::usage("a local cluster needs Linux")
                .cause("nodes and hosts run on Linux only")
                .next("stratavore login, with a token of a cluster elsewhere"))
        }
        // The parser has turned it into Action::Smart.
        Command::Smart(_) => Err(Failure::new(Exit::Usage, "no command")),
    }
}

/// Asks before what cannot be taken back, when there is somebody to ask.
///
/// # Errors
/// Exit 130 when the answer is no.
pub(crate) fn sure(app: &App, yes: bool, question: &str) -> Result<()> {
    if yes || app.globals.no_input || !term::is_interactive() || term::prompt::agreed(question)? {
        return Ok(());
    }
    Err(Failure::interrupted())
}

/// The state that a read showed; none of a node that is too old to say it.
pub(crate) fn seen(info: Option<ReadInfo>) -> Option<Epoch> {
    let info = info.filter(|info| info.incarnation > 0)?;
    Some(Epoch { incarnation: info.incarnation, index: info.applied_index })
}

/// Success.
pub(crate) const OK: Result<ExitCode> = Ok(ExitCode::SUCCESS);
