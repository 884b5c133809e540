//! The `forge` command, which connects a project to the server that has its issues and pull requests.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{ConnectForgeRequest, DisconnectForgeRequest, ListForgesRequest};

use super::launch::tuning::parse_tokens;
use crate::app::App;
use crate::args::value;
use crate::errors::{OK, Result};
use crate::term::prompt;
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct ForgeArgs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Show the connected projects, and why one cannot read its forge.
    #[command(after_help = "Example:\n  stratavore forge list")]
    List,
    /// Check a login's rights, create the label, and begin to poll. The token comes from a hidden prompt or stdin. Run it again to
    /// replace the token.
    #[command(
        after_help = "Examples:\n  stratavore forge connect web\n  stratavore forge connect web --app-id 12345 <app.pem"
    )]
    Connect {
        /// Log in as this GitHub App, whose private key takes the token's place.
        #[arg(long, value_name = "ID")]
        app_id: Option<String>,
        /// The kind of forge, if asking the repository's server does not tell.
        #[arg(long, value_parser = ["github", "gitea", "forgejo"], ignore_case = true)]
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
    /// How often in a row a failure of CI or a conflict wakes a session. The default is 3.
    #[arg(long, value_name = "N")]
    rounds: Option<u32>,
    /// The time between two polls. The default is 30s.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration)]
    poll: Option<Duration>,
    /// How long a draft waits for CI to begin, before it is marked ready without. The default is 2m.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration)]
    ci_wait: Option<Duration>,
    /// Let a user of the forge act, and be billed, as a person of the cluster. LOGIN= removes the link.
    #[arg(long, value_name = "LOGIN=PERSON", value_parser = value::parse_key_value)]
    link: Vec<(String, String)>,
    /// Let only linked people start work. Otherwise other writers act as the user PROJECT-bot.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    linked_only: Option<bool>,
    /// Let another bot's labels, comments and reviews count like a writer's.
    #[arg(long, value_name = "LOGIN")]
    bot: Vec<String>,
    /// Undo --bot.
    #[arg(long, value_name = "LOGIN")]
    no_bot: Vec<String>,
}

impl From<Rules> for ConnectForgeRequest {
    fn from(rules: Rules) -> Self {
        let Rules { project, label, token_limit, rounds, poll, ci_wait, link, linked_only, bot, no_bot } =
            rules;
        let [poll_ms, ci_wait_ms] =
            [poll, ci_wait].map(|time| time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)));
        let bots = bot
            .into_iter()
            .map(|login| (login, true))
            .chain(no_bot.into_iter().map(|login| (login, false)))
            .collect();
        Self {
            project,
            label,
            poll_ms,
            ci_wait_ms,
            rounds,
            token_limit,
            linked_only,
            links: link.into_iter().collect(),
            bots,
            ..Self::default()
        }
    }
}

pub(crate) async fn run(app: &App, args: ForgeArgs) -> Result<ExitCode> {
    match args.action.unwrap_or(Action::List) {
        Action::List => {}
        Action::Set(rules) => return connect(app, "change the forge's settings", rules.into()).await,
        Action::Connect { app_id, kind, api_url, rules } => {
            app.client()?;
            let secret = Some(super::secrets::read_value("The bot's token").await?);
            let [app_id, kind, api_url] = [app_id, kind, api_url].map(Option::unwrap_or_default);
            return connect(
                app,
                "connect the forge",
                ConnectForgeRequest { secret, app_id, kind, api_url, ..rules.into() },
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
