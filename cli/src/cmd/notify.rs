//! The `notify` command, which manages a person's notification channels. A channel is one destination for messages, such as a
//! webhook or a Telegram chat. Keys and passwords are read from a prompt or from stdin, never from arguments, which other users
//! could see.
//!
//! The parameter `channel` of each `call` closure is the gRPC connection, and not a notification channel.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use jiff::tz::TimeZone;
use stratavore_proto::v1::{
    AddChannelRequest, ListChannelsRequest, RemoveChannelRequest, TestChannelRequest,
};

use super::{OK, secrets};
use crate::app::App;
use crate::args::value::duration;
use crate::errors::{Exit, Failure, Result};
use crate::{client, complete, view};

const PRIORITIES: [&str; 5] = ["min", "low", "default", "high", "urgent"];
/// The node waits up to 15 s for each IP address of the destination server, so a test can take a while.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Args)]
pub(crate) struct NotifyArgs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Add a channel. Without --events it reports the questions, ends, failures and moves of sessions that you started.
    #[command(
        after_help = "Keys come from a hidden prompt or from stdin: Telegram's bot token, Slack's webhook URL, the mail \
password for --login, and what --ask-key asks for.

Examples:
  stratavore notify add ntfy --url https://ntfy.example.org/farm --ask-key --quiet-hours 22:00-07:00
  stratavore notify add telegram --chat 123456789
  stratavore notify add slack --text names
  stratavore notify add email --to you@example.org --url smtps://mail.example.org --login you
  stratavore notify add webhook --url https://example.org/hook --events failures,alerts,budget.warned --everybody"
    )]
    Add(Box<AddArgs>),
    /// Show your channels, with the time and reason of any failure.
    #[command(after_help = "Example:\n  stratavore notify list -o wide")]
    List {
        /// Show everybody's channels; for admins.
        #[arg(long)]
        all: bool,
    },
    /// Remove a channel and its undelivered messages. Its buttons and links stop working.
    #[command(after_help = "Example:\n  stratavore notify remove telegram")]
    Remove {
        #[arg(add = complete::channels())]
        name: String,
        /// Remove this person's channel; for admins.
        #[arg(long, value_name = "PERSON")]
        owner: Option<String>,
    },
    /// Send a message now, and report whether the service accepted it.
    #[command(
        after_help = "Example:\n  stratavore notify test ntfy --message 'The release is out' --priority high"
    )]
    Test {
        #[arg(add = complete::channels())]
        name: String,
        /// The text of the message.
        #[arg(long, value_name = "TEXT")]
        message: Option<String>,
        #[arg(long, value_parser = PRIORITIES)]
        priority: Option<String>,
    },
}

#[derive(Debug, Clone, Args)]
struct AddArgs {
    #[arg(value_parser = ["webhook", "ntfy", "telegram", "slack", "email"])]
    service: String,
    /// Name of the channel; by default the name of the service.
    #[arg(long)]
    name: Option<String>,
    /// The webhook, the ntfy topic, the mail server (smtps://HOST, smtp://HOST:587), or a Bot API other than Telegram's.
    #[arg(long, required_if_eq_any = [("service", "webhook"), ("service", "ntfy"), ("service", "email")])]
    url: Option<String>,
    /// The e-mail address, or the number of the Telegram chat.
    #[arg(long, visible_alias = "chat", allow_negative_numbers = true)]
    #[arg(required_if_eq_any = [("service", "telegram"), ("service", "email")])]
    to: Option<String>,
    /// The sender address of e-mail; by default the same as --to.
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Your user name at the mail server.
    #[arg(long, value_name = "NAME")]
    login: Option<String>,
    /// Ask for ntfy's access token, or for a webhook's signing secret instead of making one.
    #[arg(long)]
    ask_key: bool,
    /// questions, ends, failures, moves, alerts, or event types such as session.turn_ended and 'budget.*'.
    #[arg(long, value_name = "EVENT,…", value_delimiter = ',')]
    events: Vec<String>,
    /// Only events of these projects.
    #[arg(long = "project", value_name = "PROJECT", add = complete::projects())]
    projects: Vec<String>,
    /// Also report sessions that others started, if your roles let you see them.
    #[arg(long)]
    everybody: bool,
    /// How much a message reveals: only the kind of event (none), also names, or also the agent's text (full, the default).
    #[arg(long, value_parser = ["none", "names", "full"])]
    text: Option<String>,
    /// Leave out messages with a lower priority.
    #[arg(long, value_name = "PRIORITY", value_parser = PRIORITIES)]
    min_priority: Option<String>,
    /// Hold messages back each day, like 22:00-07:00.
    #[arg(long, value_name = "FROM-UNTIL")]
    quiet_hours: Option<String>,
    /// The lowest priority that is sent during quiet hours; by default urgent.
    #[arg(long, value_name = "PRIORITY", value_parser = PRIORITIES, requires = "quiet_hours")]
    wake_priority: Option<String>,
    /// Time zone of the quiet hours, like Europe/Berlin; by default this machine's.
    #[arg(long, value_name = "ZONE", requires = "quiet_hours")]
    time_zone: Option<String>,
    /// Send one reminder of a question that stays open this long; by default 15m, 0 for never.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    remind_after: Option<Duration>,
    /// How long buttons and links work; by default 24h, 0 for messages without them.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    buttons_for: Option<Duration>,
    /// Replace the channel of that name, and keep its undelivered messages.
    #[arg(long)]
    replace: bool,
}

/// Runs a subcommand of `notify`.
///
/// # Errors
/// Fails when the cluster refuses the request, or when the service does not accept a test message.
pub(crate) async fn run(app: &App, args: NotifyArgs) -> Result<ExitCode> {
    match args.action.unwrap_or(Action::List { all: false }) {
        Action::Add(args) => Box::pin(add(app, *args)).await?,
        Action::List { all } => {
            let call =
                async |channel| client::notify(channel).list_channels(ListChannelsRequest { all }).await;
            let channels = app.client()?.read("list the channels", call).await?.channels;
            view::channel::print(app.output(), &channels, all, None)?;
        }
        Action::Remove { name, owner } => {
            let call = async |channel, request_id| {
                let (name, owner) = (name.clone(), owner.clone().unwrap_or_default());
                client::notify(channel).remove_channel(RemoveChannelRequest { request_id, name, owner }).await
            };
            app.client()?.mutate("remove the channel", None, call).await?;
            view::print_message(&format!("channel {name} is removed"));
        }
        Action::Test { name, message, priority } => {
            let request = TestChannelRequest {
                name,
                message: message.unwrap_or_default(),
                priority: priority.unwrap_or_default(),
            };
            let call = async |channel| client::notify(channel).test_channel(request.clone()).await;
            let failure = app.client()?.read_within(TEST_TIMEOUT, "send a test message", call).await?.failure;
            if !failure.is_empty() {
                return Err(Failure::new(Exit::Generic, format!("channel {} did not take the message", request.name))
                    .cause(failure)
                    .next("try again later, or give the right address and key with `stratavore notify add --replace`"));
            }
            view::print_message(&format!("channel {} took the message", request.name));
        }
    }
    OK
}

async fn add(app: &App, args: AddArgs) -> Result<()> {
    let client = app.client()?;
    let time_zone = match (args.time_zone, &args.quiet_hours) {
        (Some(zone), _) => zone,
        (None, Some(_)) => local_time_zone()?,
        (None, None) => String::new(),
    };
    let url = match args.url {
        None if args.service == "slack" => secrets::read_value("the URL of Slack's incoming webhook").await?,
        url => url.unwrap_or_default(),
    };
    let makes_secret = args.service == "webhook" && !args.ask_key;
    let token = match args.service.as_str() {
        _ if makes_secret => signing_secret()?,
        "webhook" => secrets::read_value("the signing secret").await?,
        "telegram" => secrets::read_value("the bot's token").await?,
        "ntfy" if args.ask_key => secrets::read_value("the access token").await?,
        "email" if args.login.is_some() => secrets::read_value("the password").await?,
        _ => String::new(),
    };
    let millis = |length: Duration| u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
    let request = AddChannelRequest {
        request_id: String::new(),
        name: args.name.unwrap_or_default(),
        service: args.service,
        url,
        token,
        to: args.to.unwrap_or_default(),
        from: args.from.unwrap_or_default(),
        login: args.login.unwrap_or_default(),
        events: args.events,
        projects: args.projects,
        everybody: args.everybody,
        text: args.text.unwrap_or_default(),
        min_priority: args.min_priority.unwrap_or_default(),
        quiet_hours: args.quiet_hours.unwrap_or_default(),
        wake_priority: args.wake_priority.unwrap_or_default(),
        time_zone,
        remind_after_ms: args.remind_after.map(millis),
        buttons_ms: args.buttons_for.map(millis),
        replace: args.replace,
    };
    let call = async |channel, request_id| {
        client::notify(channel).add_channel(AddChannelRequest { request_id, ..request.clone() }).await
    };
    let added = Box::pin(client.mutate("add the channel", None, call)).await?;
    let generated_secret = makes_secret.then_some(request.token.as_str());
    let show_owner = false;
    view::channel::print(app.output(), added.channel.as_slice(), show_owner, generated_secret)?;
    added.notes.iter().for_each(|note| view::print_message(&format!("note: {note}")));
    if let Some(channel) = added.channel {
        if channel.text == "full" {
            view::print_message(
                "note: what agents ask and say goes to this service; `--text names` keeps it on the farm",
            );
        }
        view::print_message(&format!("next: stratavore notify test {}", channel.name));
    }
    Ok(())
}

fn local_time_zone() -> Result<String> {
    let name = TimeZone::try_system().unwrap_or(TimeZone::UTC).iana_name().map(str::to_owned);
    name.ok_or_else(|| {
        Failure::usage("the time zone is not known")
            .cause("this machine's zone has no name")
            .next("give one like --time-zone Europe/Berlin")
    })
}

/// Generates a signing secret in the format that Standard Webhooks libraries expect.
fn signing_secret() -> Result<String> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| {
        Failure::new(Exit::Generic, "cannot generate a signing secret")
            .cause(error.to_string())
            .next("give one with --ask-key")
    })?;
    Ok(format!("whsec_{}", data_encoding::BASE64.encode(&key)))
}
