//! The list of all commands, and the dispatch to them. Each command has a module with its clap arguments and its `run` function.
//! The doc comments on the variants of [`Command`] are the help texts.

mod acp;
mod attach;
mod audit;
mod budget;
pub(crate) mod cluster;
mod completion;
mod constraints;
mod context;
mod cp;
mod describe;
pub(crate) mod doctor;
#[cfg(target_os = "linux")]
mod down;
mod environments;
mod events;
mod exec;
mod explain;
mod export;
mod forge;
mod forward;
mod health;
mod help;
mod history;
mod hosts;
mod inbox;
mod init;
mod kill;
mod launch;
mod limits;
mod login;
mod logs;
mod mcp;
mod new;
mod notify;
mod outcomes;
mod pause;
mod pools;
mod pr;
mod preview;
mod prices;
mod profiles;
mod projects;
mod providers;
mod pull;
mod push;
mod quotas;
mod relocate;
mod renew;
mod resources;
mod restart;
mod resume;
mod rewind;
mod run;
mod runners;
mod salvage;
mod schedules;
mod screen;
mod secrets;
mod send;
mod sessions;
mod shared;
pub(crate) mod smart;
mod snapshot;
mod status;
mod token;
mod tokens;
mod top;
mod ui;
#[cfg(target_os = "linux")]
mod up;
mod users;
mod version;
mod wait;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Subcommand;

use self::describe::RunnerArg;
use crate::app::App;
use crate::args::{DownArgs, SuperviseArgs, UpArgs};
use crate::errors::{Exit, Failure, Result};

/// Every command.
// `defer` makes clap build only the invoked command's arguments. Building those of all commands would take longer than everything
// else that happens before the connection is opened.
#[derive(Debug, Clone, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Set a repository up for tasks, and write its .stratavore.yaml.
    #[command(
        after_help = "Examples:\n  stratavore init\n  stratavore init --dry-run   # only print the first draft\n  stratavore init https://git.example.com/owner/web.git"
    )]
    Init(init::InitArgs),
    /// Give a coding agent a task in this repository, and follow it to the result.
    #[command(after_help = "Examples:\n  \
        stratavore run 'fix the flaky test'\n  \
        stratavore run --continue web-1 'now update the changelog'\n  \
        make 2>&1 | stratavore run 'fix this error' -")]
    Run(Box<run::RunArgs>),
    /// Start or restart a cluster on this machine.
    #[command(
        after_help = "Examples:\n  stratavore up\n  stratavore up --nodes 3 --agents 2 --with-postgres"
    )]
    Up(UpArgs),
    /// Stop the cluster on this machine, and all its runners.
    #[command(after_help = "Examples:\n  stratavore down\n  stratavore down --purge   # and delete its data")]
    Down(DownArgs),
    /// Register a project: a directory on the hosts and a command to run in it.
    #[command(after_help = "Example:\n  stratavore new web --path /srv/web --max-runners 10 -- claude")]
    New(new::NewArgs),
    /// Show, change or remove projects.
    #[command(visible_alias = "project")]
    #[command(after_help = "Examples:\n  stratavore projects\n  stratavore projects --status active -o wide")]
    Projects(projects::ProjectsArgs),
    /// Show or change quotas.
    #[command(after_help = "Examples:\n  stratavore quotas\n  stratavore quotas set web max-runners 10")]
    Quotas(quotas::QuotasArgs),
    /// Show how many slots and how much CPU and memory each project has reserved.
    #[command(after_help = "Example:\n  stratavore resources -o json")]
    Resources,
    /// Start a coding agent or any other command on a host, as a runner.
    #[command(after_help = "Examples:\n  \
        stratavore launch --from . -- claude   # on the farm, with the files of this directory\n  \
        stratavore launch web --restart on-failure -- ./watch.sh\n  \
        stratavore run 'fix the flaky tests'   # the short way to a task in a sandbox")]
    Launch(Box<launch::LaunchArgs>),
    /// Show or remove scheduled launches (launch --at, --cron).
    #[command(after_help = "Example:\n  stratavore schedules --project web")]
    Schedules(schedules::SchedulesArgs),
    /// Show or clear the installed dependencies that hosts keep for sandboxes.
    #[command(after_help = "Example:\n  stratavore environments --project web")]
    Environments(environments::EnvironmentsArgs),
    /// Connect a project to GitHub, GitLab, Gitea or Forgejo, so that its issues become pull requests.
    #[command(after_help = "Example:\n  stratavore forge connect web")]
    Forge(forge::ForgeArgs),
    /// Show the pull requests, or publish a session's work as one.
    #[command(after_help = "Examples:\n  stratavore pr\n  stratavore pr web-1")]
    Pr(pr::PrArgs),
    /// Show the outcomes and costs of pull requests.
    #[command(
        after_help = "Examples:\n  stratavore outcomes\n  stratavore outcomes --project web --by model,week"
    )]
    Outcomes(outcomes::OutcomesArgs),
    /// Show runners.
    #[command(visible_alias = "ps", args_conflicts_with_subcommands = true)]
    #[command(after_help = "Examples:\n  \
        stratavore runners web --all\n  \
        stratavore runners --state failed -o name")]
    Runners(runners::RunnersArgs),
    /// Show everything about one runner.
    #[command(after_help = "Example:\n  stratavore describe web-1")]
    Describe(RunnerArg),
    /// Explain why a runner is on its host, or why it is still waiting.
    #[command(after_help = "Example:\n  stratavore explain web-1")]
    Explain(RunnerArg),
    /// Connect your terminal to a runner's terminal.
    #[command(after_help = "Examples:\n  \
        stratavore attach web-1   # Ctrl-] then d leaves it running\n  \
        stratavore attach web-1 --observe")]
    Attach(attach::AttachArgs),
    /// Print a runner's screen as text.
    #[command(after_help = "Example:\n  stratavore screen web-1")]
    Screen(RunnerArg),
    /// Type into a runner's terminal without attaching.
    #[command(after_help = "Examples:\n  \
        stratavore send web-1 'run the tests' --key enter\n  \
        stratavore send web-1 --key ctrl-c")]
    Send(send::SendArgs),
    /// Print a runner's output, with unsafe terminal sequences removed.
    #[command(after_help = "Examples:\n  \
        stratavore logs web-1 -f --tail 100\n  \
        stratavore logs web-1 --previous")]
    Logs(logs::LogsArgs),
    /// Stop runners and all of their child processes.
    #[command(after_help = "Examples:\n  stratavore kill web-1 web-2\n  stratavore kill --project web --yes")]
    Kill(kill::KillArgs),
    /// Restart an ended or live runner, under the same id.
    #[command(after_help = "Example:\n  stratavore restart web-1")]
    Restart(restart::RestartArgs),
    /// Suspend all processes of a runner; it keeps its host and its memory.
    #[command(after_help = "Example:\n  stratavore pause web-1")]
    Pause(pause::PauseArgs),
    /// Let a paused runner continue.
    #[command(after_help = "Example:\n  stratavore unpause web-1")]
    Unpause(pause::PauseArgs),
    /// Wait until a runner ends or reaches a state.
    #[command(after_help = "Examples:\n  \
        stratavore wait web-1 web-2 --propagate-exit\n  \
        stratavore wait web-1 --for running --timeout 1m")]
    Wait(wait::WaitArgs),
    /// List and inspect coding-agent sessions, with their changes and results.
    #[command(after_help = "Examples:\n  \
        stratavore sessions --project web --state waiting\n  \
        stratavore sessions --search flaky test")]
    Sessions(sessions::SessionsArgs),
    /// Show and answer coding agents' questions, permission requests and plans.
    #[command(
        args_conflicts_with_subcommands = true,
        after_help = "Examples:\n  stratavore inbox --watch\n  stratavore inbox answer 3f2a allow"
    )]
    Inbox(inbox::InboxArgs),
    /// Resume a stopped session on any host.
    #[command(after_help = "Examples:\n  \
        stratavore resume web-1\n  \
        stratavore resume web-1 --detach -m 'now add tests'")]
    Resume(resume::ResumeArgs),
    /// Start a new session with a copy of a session's conversation and files.
    #[command(after_help = "Example:\n  stratavore fork web-1 --at 3 -m 'try another way'")]
    Fork(resume::ForkArgs),
    /// Move a session to another host.
    #[command(after_help = "Example:\n  stratavore move web-1 --to big-1")]
    Move(relocate::MoveArgs),
    /// Restore a session's files as they were at an earlier turn.
    #[command(after_help = "Example:\n  stratavore rewind web-1 --to 2")]
    Rewind(rewind::RewindArgs),
    /// Fetch a session's changes into this repository as a branch.
    #[command(after_help = "Example:\n  stratavore pull web-1 --branch fix-tests")]
    Pull(pull::PullArgs),
    /// Hand your commits on a pulled branch back to the task, which merges and checks them.
    #[command(after_help = "Example:\n  stratavore push web-1")]
    Push(push::PushArgs),
    /// Recover files from resting sessions, from disconnected hosts, or from before a rewind.
    #[command(after_help = "Example:\n  stratavore salvage")]
    Salvage(salvage::SalvageArgs),
    /// Run a shell or a command in a session's working tree.
    #[command(after_help = "Examples:\n  stratavore exec web-1\n  stratavore exec web-1 -- git status")]
    Exec(exec::ExecArgs),
    /// Run a session's application, and open it in a browser.
    #[command(
        after_help = "Examples:\n  stratavore preview web-1\n  stratavore preview web-1 --base\n  stratavore preview\n  stratavore preview web-1 --logs\n  stratavore preview web-1 --stop"
    )]
    Preview(preview::PreviewArgs),
    /// Forward a local port to a server in a session.
    #[command(after_help = "Example:\n  stratavore forward web-1 8080:3000")]
    Forward(forward::ForwardArgs),
    /// Copy a file to or from a session's working tree.
    #[command(after_help = "Examples:\n  \
        stratavore cp notes.md web-1:docs/\n  \
        stratavore cp web-1:report.html .")]
    Cp(cp::CpArgs),
    /// Serve MCP on stdin and stdout, so that a coding agent can work with other sessions.
    #[command(after_help = "Examples:\n  stratavore mcp --project web   # configure this as an MCP server; \
        inside a runner, `stratavore login` is not needed")]
    Mcp(mcp::McpArgs),
    /// Serve the Agent Client Protocol on stdin and stdout, so that an editor can use sessions.
    #[command(
        after_help = "Examples:\n  stratavore acp web   # configure this as the coding agent in your editor\n  \
        stratavore acp web -- claude --permission-mode acceptEdits"
    )]
    Acp(Box<acp::AcpArgs>),
    /// Store credentials that runners get as environment variables, on every host.
    #[command(after_help = "Examples:\n  stratavore secrets\n  stratavore secrets set ANTHROPIC_API_KEY")]
    Secrets(secrets::SecretsArgs),
    /// Set up a model provider, gateway or server, and the key to use only with it.
    #[command(after_help = "Examples:\n  stratavore providers\n  stratavore providers set anthropic")]
    Providers(Box<providers::ProvidersArgs>),
    /// Manage named sets of launch options and instructions.
    #[command(after_help = "Examples:\n  \
        stratavore profiles\n  \
        stratavore profiles set reviewer --model opus --instructions 'Review, and change nothing.'")]
    Profiles(Box<profiles::ProfilesArgs>),
    /// Get notified when sessions ask, end or fail: webhook, ntfy, Telegram, Slack or e-mail.
    #[command(
        after_help = "Examples:\n  stratavore notify add telegram --chat 123456789\n  stratavore notify test telegram"
    )]
    Notify(notify::NotifyArgs),
    /// Show and set how much sessions may spend.
    #[command(after_help = "Examples:\n  stratavore budget\n  stratavore budget set daily 50 --usd")]
    Budget(budget::BudgetArgs),
    /// Show the token usage and cost of sessions.
    #[command(after_help = "Examples:\n  \
        stratavore tokens --by project,model --since 7d\n  \
        stratavore tokens --by person -o csv >bill.csv")]
    Tokens(tokens::TokensArgs),
    /// Show or replace the price list, which converts model tokens into dollars.
    #[command(after_help = "Example:\n  stratavore prices >prices.yaml")]
    Prices(prices::PricesArgs),
    /// Show the rate limits of the model providers' accounts, and who uses them.
    #[command(after_help = "Example:\n  stratavore limits")]
    Limits,
    /// Show the cluster at a glance.
    #[command(after_help = "Examples:\n  stratavore status\n  stratavore status --metrics")]
    Status(status::StatusCommandArgs),
    /// Open a terminal dashboard to monitor and manage sessions.
    #[command(after_help = "Examples:\n  stratavore top        # ? shows the keys\n  stratavore top web")]
    Top(top::TopArgs),
    /// Open the web UI: sessions, questions, terminals and diffs.
    #[command(
        after_help = "Examples:\n  stratavore ui\n  stratavore ui --no-open --port 8080   # for ssh -L 8080:127.0.0.1:8080\n  \
        stratavore ui --phone --name tablet"
    )]
    Ui(ui::UiArgs),
    /// Show runners as they change.
    #[command(after_help = "Examples:\n  stratavore watch web\n  stratavore watch --live -o json")]
    Watch(watch::WatchArgs),
    /// Show and manage hosts.
    #[command(visible_alias = "host", args_conflicts_with_subcommands = true)]
    #[command(after_help = "Example:\n  stratavore hosts -o wide")]
    Hosts(hosts::HostsArgs),
    /// Show and manage pools, which create hosts when work is queued and remove them when they are idle.
    #[command(
        after_help = "Examples:\n  stratavore pools\n  stratavore pools set cloud --max 5 -- /usr/local/bin/scale"
    )]
    Pools(pools::PoolsArgs),
    /// Show and manage the control plane.
    #[command(after_help = "Example:\n  stratavore cluster status")]
    Cluster(cluster::ClusterArgs),
    /// Show past events, then follow new ones.
    #[command(after_help = "Examples:\n  \
        stratavore events subscribe --project web --type alerts\n  \
        stratavore events --since 0 --no-follow -o json")]
    Events(events::EventsArgs),
    /// Search past events, page by page; goes back months where Postgres is configured.
    #[command(args_conflicts_with_subcommands = true)]
    #[command(after_help = "Example:\n  stratavore history --project web --type 'runner.*' --since 24h")]
    History(history::HistoryArgs),
    /// Show who did what, and verify that the audit log is unaltered.
    #[command(after_help = "Example:\n  stratavore audit list --since 1h")]
    Audit(audit::AuditArgs),
    /// Show the health of the API, Postgres and RabbitMQ.
    #[command(after_help = "Example:\n  stratavore health --verbose")]
    Health(health::HealthArgs),
    /// Test one connection: database, messaging or api.
    #[command(after_help = "Example:\n  stratavore test database")]
    Test(health::TestArgs),
    /// Manage the secret tokens with which nodes, hosts and people join.
    #[command(after_help = "Example:\n  stratavore token create --role host")]
    Token(token::TokenArgs),
    /// Manage people and their roles.
    #[command(after_help = "Example:\n  stratavore users")]
    Users(users::UsersArgs),
    /// Join a cluster as a person, by single sign-on or with a token.
    #[command(
        after_help = "Examples:\n  stratavore login https://farm.example.com\n  stratavore login --server farm.example:50054 --token-file token.txt"
    )]
    Login(login::LoginArgs),
    /// Check this machine and the cluster for common problems.
    #[command(after_help = "Examples:\n  stratavore doctor\n  stratavore doctor --bundle")]
    Doctor(doctor::DoctorArgs),
    /// Manage this machine's saved logins to clusters.
    #[command(visible_alias = "contexts")]
    #[command(after_help = "Example:\n  stratavore context")]
    Context(context::ContextArgs),
    /// Print the completion script, for your shell to source.
    #[command(after_help = "Examples:\n  \
        stratavore completion bash >>~/.bashrc\n  \
        stratavore completion fish | source")]
    Completion(completion::CompletionArgs),
    /// Show the versions of this program and of the node it talks to.
    #[command(after_help = "Example:\n  stratavore version")]
    Version,
    /// Show help about a command or a topic.
    #[command(after_help = "Examples:\n  \
        stratavore help sessions diff\n  \
        stratavore help exit-codes\n  \
        stratavore help --manual ~/.local/share/man/man1")]
    Help(help::HelpArgs),
    // The supervisor process of a local cluster, which `up` starts.
    #[command(hide = true)]
    Supervise(SuperviseArgs),
    // `stratavore PROJECT …`: a first word that is not a command is treated as the name of a project. This form is called
    // "smart" because it chooses by itself whether to attach, resume or launch.
    #[command(external_subcommand)]
    Smart(Vec<OsString>),
}

/// What the parsed command line asks for.
#[derive(Debug, Clone)]
#[allow(clippy::large_enum_variant, reason = "a process creates only one `Action`")]
pub(crate) enum Action {
    Command(Command),
    /// `stratavore PROJECT …` without a command name, which attaches, resumes or launches as needed.
    Smart(Box<smart::SmartArgs>),
    /// A line that earlier releases took for `stratavore PROJECT …`. It still means that if the project exists.
    SmartOr(Box<smart::SmartArgs>, Result<Command>),
}

/// Runs the action, and afterwards renews the user's certificate if that is due.
///
/// Large futures are boxed here and in [`dispatch`]. Otherwise every command would use as much stack space as the largest future
/// needs.
pub(crate) async fn run(app: &App, action: Action) -> Result<ExitCode> {
    crate::view::format::set_for_process(app.globals.output.unwrap_or(crate::args::Format::Table));
    let result = match action {
        Action::Smart(smart) => Box::pin(smart::run(app, *smart)).await,
        Action::SmartOr(smart, _) if Box::pin(smart::hides_command(app, &smart)).await => {
            Box::pin(smart::run(app, *smart)).await
        }
        Action::SmartOr(_, Err(failure)) => Err(failure),
        Action::Command(command) | Action::SmartOr(_, Ok(command)) => dispatch(app, command).await,
    };
    // The certificate is stored in the context.
    renew::update_context_if_due(app).await;
    if let Some((_, client)) = app.target_and_client_if_used() {
        crate::context::learn_endpoints(app, client.node_addresses().iter());
    }
    result
}

async fn dispatch(app: &App, command: Command) -> Result<ExitCode> {
    match command {
        Command::Init(args) => Box::pin(init::run(app, args)).await,
        Command::Run(args) => Box::pin(run::run(app, *args)).await,
        Command::Launch(args) => Box::pin(launch::run(app, *args)).await,
        Command::Inbox(args) => Box::pin(inbox::run(app, args)).await,
        Command::Schedules(args) => Box::pin(schedules::run(app, args)).await,
        Command::Environments(args) => Box::pin(environments::run(app, args)).await,
        Command::Forge(args) => Box::pin(forge::run(app, args)).await,
        Command::Outcomes(args) => Box::pin(outcomes::run(app, args)).await,
        Command::Pr(args) => Box::pin(pr::run(app, args)).await,
        Command::Runners(args) => runners::run(app, args).await,
        Command::Attach(args) => Box::pin(attach::run(app, args)).await,
        Command::Sessions(args) => Box::pin(sessions::run(app, args)).await,
        Command::Resume(args) => Box::pin(resume::run(app, args)).await,
        Command::Fork(args) => Box::pin(resume::fork(app, args)).await,
        Command::Move(args) => Box::pin(relocate::run(app, args)).await,
        Command::Rewind(args) => Box::pin(rewind::run(app, args)).await,
        Command::Pull(args) => Box::pin(pull::run(app, args)).await,
        Command::Push(args) => Box::pin(push::run(app, args)).await,
        Command::Salvage(args) => Box::pin(salvage::run(app, args)).await,
        Command::Exec(args) => Box::pin(exec::run(app, args)).await,
        Command::Preview(args) => Box::pin(preview::run(app, args)).await,
        Command::Forward(args) => Box::pin(forward::run(app, args)).await,
        Command::Cp(args) => Box::pin(cp::run(app, args)).await,
        Command::Mcp(args) => Box::pin(mcp::run(app, args)).await,
        Command::Acp(args) => Box::pin(acp::run(app, *args)).await,
        Command::Providers(args) => Box::pin(providers::run(app, *args)).await,
        Command::Secrets(args) => Box::pin(secrets::run(app, args)).await,
        Command::Profiles(args) => Box::pin(profiles::run(app, *args)).await,
        Command::Notify(args) => Box::pin(notify::run(app, args)).await,
        Command::Budget(args) => Box::pin(budget::run(app, args)).await,
        Command::Tokens(args) => Box::pin(tokens::run(app, args)).await,
        Command::Prices(args) => Box::pin(prices::run(app, args)).await,
        Command::Limits => Box::pin(limits::run(app)).await,
        Command::Status(args) => Box::pin(status::run(app, args)).await,
        Command::Logs(args) => Box::pin(logs::run(app, args)).await,
        Command::Kill(args) => Box::pin(kill::run(app, args)).await,
        Command::Wait(args) => Box::pin(wait::run(app, args)).await,
        Command::Send(args) => send::run(app, args).await,
        Command::Screen(args) => screen::run(app, args).await,
        Command::Restart(args) => Box::pin(restart::run(app, args)).await,
        Command::Pause(args) => Box::pin(pause::run(app, args, true)).await,
        Command::Unpause(args) => Box::pin(pause::run(app, args, false)).await,
        Command::Describe(args) => describe::run(app, args).await,
        Command::Explain(args) => explain::run(app, args).await,
        Command::Events(args) => Box::pin(events::run(app, args)).await,
        Command::History(args) => history::run(app, args).await,
        Command::Audit(args) => Box::pin(audit::run(app, args)).await,
        Command::Health(args) => health::run(app, args).await,
        Command::Test(args) => health::run_test(app, args).await,
        Command::Top(args) => Box::pin(top::run(app, args)).await,
        Command::Watch(args) => Box::pin(watch::run(app, args)).await,
        Command::New(args) => new::run(app, args).await,
        Command::Projects(args) => Box::pin(projects::run(app, args)).await,
        Command::Quotas(args) => Box::pin(quotas::run(app, args)).await,
        Command::Resources => Box::pin(resources::run(app)).await,
        Command::Hosts(args) => hosts::run(app, args).await,
        Command::Pools(args) => Box::pin(pools::run(app, args)).await,
        Command::Cluster(args) => cluster::run(app, args).await,
        Command::Token(args) => token::run(app, args).await,
        Command::Users(args) => Box::pin(users::run(app, args)).await,
        Command::Ui(args) => Box::pin(ui::run(app, args)).await,
        Command::Login(args) => Box::pin(login::run(app, args)).await,
        Command::Doctor(args) => Box::pin(doctor::run(app, args)).await,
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
        Command::Up(_) | Command::Down(_) | Command::Supervise(_) => Err(needs_linux()),
        // This cannot happen, because the parser turns this variant into `Action::Smart`.
        Command::Smart(_) => Err(Failure::new(Exit::Usage, "no command")),
    }
}

#[cfg(not(target_os = "linux"))]
fn needs_linux() -> Failure {
    Failure::usage("a local cluster needs Linux")
        .cause("nodes and hosts run on Linux only")
        .advise("run `stratavore login` with a token for a remote cluster")
}
