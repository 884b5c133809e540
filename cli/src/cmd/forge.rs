//! The `forge` command, which connects a project to the server that has its issues and pull requests.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{ConnectForgeRequest, DisconnectForgeRequest, ListForgesRequest};

use super::launch::tuning::parse_tokens;
use crate::app::App;
use crate::args::value;
use crate::command_line::help::heading;
use crate::errors::{Failure, OK, Result};
use crate::term::prompt;
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct ForgeArgs {
    #[command(subcommand)]
    action: Option<Box<Action>>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Show the connected projects, and why one cannot read its forge.
    #[command(after_help = "Example:\n  stratavore forge list")]
    List,
    /// Check a login's rights and the repository's rules, create the label, and begin to poll. The token comes from a hidden prompt or stdin. Run it again to
    /// replace the token.
    #[command(
        after_help = "Examples:\n  stratavore forge connect web\n  stratavore forge connect web --app-id 12345 <app.pem"
    )]
    Connect {
        /// Log in as this GitHub App, whose private key takes the token's place.
        #[arg(long, value_name = "ID")]
        app_id: Option<String>,
        /// The kind of forge, if asking the repository's server does not tell.
        #[arg(long, value_parser = ["github", "gitlab", "gitea", "forgejo"], ignore_case = true)]
        kind: Option<String>,
        /// Where its API is, if that does not follow from the repository's URL.
        #[arg(long, value_name = "URL")]
        api_url: Option<String>,
        #[command(flatten)]
        rules: Rules,
    },
    /// Show a connected project's settings, and change those that are named.
    #[command(after_help = "Example:\n  stratavore forge set web --rounds 5 --link octocat=admin")]
    Set(Rules),
    /// Forget the login, and stop following the project's pull requests. They and their sessions stay.
    #[command(after_help = "Example:\n  stratavore forge disconnect web")]
    Disconnect {
        /// The project's name.
        #[arg(add = complete::projects())]
        project: String,
        /// Do not ask.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Clone, Args)]
struct Rules {
    /// A project that has a repository.
    #[arg(add = complete::projects())]
    project: String,
    /// The label that starts work on an issue. The default is stratavore.
    #[arg(long, value_name = "NAME")]
    label: Option<String>,
    /// The budget of each new issue, in tokens. The default is 20M.
    #[arg(long, value_name = "N", value_parser = parse_tokens)]
    token_limit: Option<u64>,
    /// The budget of each new issue in dollars, in place of one in tokens.
    #[arg(long, value_name = "USD", value_parser = parse_dollars, conflicts_with = "token_limit")]
    cost_limit: Option<u64>,
    /// How often in a row a failure of CI or a conflict wakes a session. The default is 3.
    #[arg(long, value_name = "N", help_heading = heading::CI)]
    rounds: Option<u32>,
    /// The time between two polls. The default is 30s.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration)]
    poll: Option<Duration>,
    /// How long a draft waits for CI to begin, and then as long again out of draft. The default is 2m.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration, help_heading = heading::CI)]
    ci_wait: Option<Duration>,
    /// How long after a push a job of CI without a result is overdue. The default is 2h.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration, help_heading = heading::CI)]
    ci_timeout: Option<Duration>,
    /// Start a check of the merged pull requests at most this often for each target branch. 0s, the default, is no limit.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration, help_heading = heading::CI)]
    merge_check_interval: Option<Duration>,
    /// Let a user of the forge act, and be billed, as a person of the cluster. LOGIN= removes the link.
    #[arg(long, value_name = "LOGIN=PERSON", value_parser = value::parse_key_value)]
    link: Vec<(String, String)>,
    /// Let only linked people start work. Otherwise other writers act as the user PROJECT-bot.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = heading::STEERING)]
    linked_only: Option<bool>,
    /// Let another bot's labels, comments and reviews count like a writer's.
    #[arg(long, value_name = "LOGIN", help_heading = heading::STEERING)]
    bot: Vec<String>,
    /// Undo --bot.
    #[arg(long, value_name = "LOGIN", help_heading = heading::STEERING)]
    no_bot: Vec<String>,
    /// Let a job of CI not count. In its name, * stands for any text.
    #[arg(long, value_name = "NAME", help_heading = heading::CI)]
    ignore_job: Vec<String>,
    /// Undo --ignore-job.
    #[arg(long, value_name = "NAME", help_heading = heading::CI)]
    no_ignore_job: Vec<String>,
    /// Ask this user or ORGANIZATION/TEAM for a review when a pull request is ready. The default is the requester.
    #[arg(long, value_name = "LOGIN")]
    reviewer: Vec<String>,
    /// Undo --reviewer.
    #[arg(long, value_name = "LOGIN", help_heading = heading::PULL_REQUEST)]
    no_reviewer: Vec<String>,
    /// Put this label on each pull request.
    #[arg(long, value_name = "NAME", help_heading = heading::PULL_REQUEST)]
    pr_label: Vec<String>,
    /// Undo --pr-label.
    #[arg(long, value_name = "NAME", help_heading = heading::PULL_REQUEST)]
    no_pr_label: Vec<String>,
    /// Let new issues wait while so many pull requests are being made or wait for a review. 0 removes the cap.
    #[arg(long, value_name = "N")]
    max_open: Option<u32>,
    /// The prefix for the names of new branches. The default is stratavore/.
    #[arg(long, value_name = "PREFIX", help_heading = heading::PULL_REQUEST)]
    branch_prefix: Option<String>,
    /// Sign commits with this private Ed25519 key of OpenSSH. The bot's account needs the public one.
    #[arg(long, value_name = "FILE")]
    signing_key: Option<PathBuf>,
    /// Undo --signing-key.
    #[arg(long, conflicts_with = "signing_key", help_heading = heading::PULL_REQUEST)]
    no_signing_key: bool,
    /// Add Signed-off-by to each commit.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = heading::PULL_REQUEST)]
    sign_off: Option<bool>,
    /// Run the repository's git hooks before a commit. This is the default.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = heading::PULL_REQUEST)]
    hooks: Option<bool>,
    /// When the author of a pull request asks for a fix, push it to their branch.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = heading::PULL_REQUEST)]
    push_to_author: Option<bool>,
    /// Set the commit status stratavore/approval, which passes once somebody other than the requester has approved.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = heading::PULL_REQUEST)]
    second_approval: Option<bool>,
}

fn parse_dollars(text: &str) -> std::result::Result<u64, &'static str> {
    super::budget::parse_amount(text, true).filter(|amount| *amount > 0).ok_or("write it like 5 or 2.50")
}

fn changes(added: Vec<String>, removed: Vec<String>) -> BTreeMap<String, bool> {
    added.into_iter().map(|name| (name, true)).chain(removed.into_iter().map(|name| (name, false))).collect()
}

fn read_key(path: PathBuf) -> Result<String> {
    let unreadable = |why: String| {
        Failure::usage(format!("cannot read the signing key {}", path.display()))
            .cause(why)
            .advise("make one: ssh-keygen -t ed25519 -N '' -f bot-key")
    };
    let content = std::fs::read(&path).map_err(|error| unreadable(error.to_string()))?;
    let text = stratavore_settings::file::decode(&content).ok().filter(|text| !text.trim().is_empty());
    text.ok_or_else(|| unreadable("it is empty, or no text".into()))
}

impl TryFrom<Rules> for ConnectForgeRequest {
    type Error = Failure;

    fn try_from(rules: Rules) -> Result<Self> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Ok(Self {
            project: rules.project,
            label: rules.label,
            poll_ms: rules.poll.map(millis),
            ci_wait_ms: rules.ci_wait.map(millis),
            ci_timeout_ms: rules.ci_timeout.map(millis),
            merge_check_interval_ms: rules.merge_check_interval.map(millis),
            rounds: rules.rounds,
            token_limit: rules.token_limit,
            micro_usd_limit: rules.cost_limit,
            linked_only: rules.linked_only,
            links: rules.link.into_iter().collect(),
            bots: changes(rules.bot, rules.no_bot),
            ignored_jobs: changes(rules.ignore_job, rules.no_ignore_job),
            reviewers: changes(rules.reviewer, rules.no_reviewer),
            labels: changes(rules.pr_label, rules.no_pr_label),
            open_max: rules.max_open,
            branch_prefix: rules.branch_prefix,
            signing_key: rules
                .signing_key
                .map(read_key)
                .transpose()?
                .or_else(|| rules.no_signing_key.then(String::new)),
            signs_off: rules.sign_off,
            runs_hooks: rules.hooks,
            pushes_to_author: rules.push_to_author,
            wants_second_approval: rules.second_approval,
            ..Self::default()
        })
    }
}

const TOKEN_ADVICE: &str = "The cluster pushes and comments with a token that no session sees. Make it for an account of its own, the bot,
that may write to the repository. It needs these scopes:
  GitHub          repo, and workflow if the agent may change workflows (a classic token)
  GitLab          api
  Gitea, Forgejo  write:repository, write:issue, read:user";

pub(crate) async fn run(app: &App, args: ForgeArgs) -> Result<ExitCode> {
    match args.action.map_or(Action::List, |action| *action) {
        Action::List => {}
        Action::Set(rules) => return connect(app, "change the forge's settings", rules.try_into()?).await,
        Action::Connect { app_id, kind, api_url, rules } => {
            app.client()?;
            if std::io::stdin().is_terminal() {
                if app_id.is_some() {
                    return Err(Failure::usage("an App's private key cannot be typed")
                        .cause("it has several lines")
                        .advise("add `<KEY.pem` to this command"));
                }
                view::print_message(TOKEN_ADVICE);
            }
            let secret = Some(super::secrets::read_value("The bot's token").await?);
            let [app_id, kind, api_url] = [app_id, kind, api_url].map(Option::unwrap_or_default);
            return connect(
                app,
                "connect the forge",
                ConnectForgeRequest { secret, app_id, kind, api_url, ..rules.try_into()? },
            )
            .await;
        }
        Action::Disconnect { project, yes } => {
            prompt::confirm_or_abort(
                app,
                yes,
                &format!("Stop following the pull requests of {project} for good?"),
            )?;
            let call = async |channel, request_id| {
                client::forges(channel)
                    .disconnect_forge(DisconnectForgeRequest { request_id, project: project.clone() })
                    .await
            };
            Box::pin(app.client()?.mutate("disconnect the forge", None, call)).await?;
        }
    }
    let call = async |channel| client::forges(channel).list_forges(ListForgesRequest {}).await;
    view::forge::print_forges(
        app.output(),
        &Box::pin(app.client()?.read("list the forges", call)).await?.forges,
    )?;
    OK
}

async fn connect(app: &App, operation: &str, request: ConnectForgeRequest) -> Result<ExitCode> {
    let call = async |channel, request_id| {
        client::forges(channel).connect_forge(ConnectForgeRequest { request_id, ..request.clone() }).await
    };
    app.client()?.be_patient();
    let done = Box::pin(app.client()?.mutate(operation, None, call)).await?;
    view::forge::print_connection(app.output(), &done)?;
    done.notes.iter().for_each(|note| view::print_message(note));
    OK
}
