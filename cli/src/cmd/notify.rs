//! The `notify` command, which manages a person's notification channels. Most messages are about sessions. When a coding agent
//! asks a question, the message can have buttons or links for answering it.
//!
//! Credentials are read from a prompt or from stdin, never from arguments, because other users could see the arguments.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use jiff::tz::TimeZone;
use stratavore_proto::v1::{
    AddChannelRequest, ListChannelsRequest, RemoveChannelRequest, TestChannelRequest,
};

use super::secrets;
use crate::app::App;
use crate::args::value::parse_duration;
use crate::command_line::help::heading;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{client, complete, view};

const PRIORITIES: [&str; 5] = ["min", "low", "default", "high", "urgent"];
/// The timeout of `notify test`. It is long because the cluster, which sends the message, waits up to 15 s for each IP address of
/// the destination server.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Args)]
pub(crate) struct NotifyArgs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Add a channel. By default it reports when one of your sessions asks a question, ends, fails or moves to another host.
    #[command(
        after_help = "These credentials are read from a hidden prompt or from stdin: Telegram's bot token, Slack's webhook \
URL, the mail password (with --login), and ntfy's access token or a webhook's signing secret (with --ask-key).

Examples:
  stratavore notify add ntfy --url https://ntfy.example.org/farm --ask-key --quiet-hours 22:00-07:00
  stratavore notify add telegram --chat 123456789
  stratavore notify add slack --text names
  stratavore notify add email --to you@example.org --url smtps://mail.example.org --login you --personal
  stratavore notify add webhook --url https://example.org/hook --events failures,alerts,budget.warned --everybody"
    )]
    Add(Box<AddArgs>),
    /// Show your channels, with the time and reason of any failure.
    #[command(after_help = "Example:\n  stratavore notify list -o wide")]
    List {
        /// Show everybody's channels (admins only).
        #[arg(long)]
        all: bool,
    },
    /// Remove a channel and its undelivered messages. The buttons and links in the messages already sent stop working.
    #[command(after_help = "Example:\n  stratavore notify remove telegram")]
    Remove {
        /// The channel's name.
        #[arg(add = complete::channels())]
        name: String,
        /// Remove a channel of this person instead of your own (admins only).
        #[arg(long, value_name = "PERSON")]
        owner: Option<String>,
    },
    /// Send a message now, and report whether the service accepted it.
    #[command(
        after_help = "Example:\n  stratavore notify test ntfy --message 'The release is out' --priority high"
    )]
    Test {
        /// The channel's name.
        #[arg(add = complete::channels())]
        name: String,
        /// The text of the message.
        #[arg(long, value_name = "TEXT")]
        message: Option<String>,
        /// The priority of the message.
        #[arg(long, value_parser = PRIORITIES)]
        priority: Option<String>,
    },
}

#[derive(Debug, Clone, Args)]
struct AddArgs {
    /// The service that delivers the notifications.
    #[arg(value_parser = ["webhook", "ntfy", "telegram", "slack", "email"])]
    service: String,
    /// Name of the channel; by default the name of the service.
    #[arg(long)]
    name: Option<String>,
    /// URL of the webhook, ntfy topic, mail server (smtps://HOST, smtp://HOST:587) or self-hosted Telegram Bot API server.
    #[arg(long, required_if_eq_any = [("service", "webhook"), ("service", "ntfy"), ("service", "email")])]
    url: Option<String>,
    /// The recipient's e-mail address, or the numeric id of the Telegram chat.
    #[arg(long, visible_alias = "chat", allow_negative_numbers = true)]
    #[arg(required_if_eq_any = [("service", "telegram"), ("service", "email")])]
    to: Option<String>,
    /// The sender address of e-mail; by default the same as --to.
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Your user name at the mail server.
    #[arg(long, value_name = "NAME")]
    login: Option<String>,
    /// Prompt for ntfy's access token or a webhook's signing secret. By default the signing secret is generated.
    #[arg(long)]
    ask_key: bool,
    /// What to report: the groups 'questions', 'ends', 'failures', 'moves' and 'alerts', or event types such as
    /// 'session.turn_ended' and 'budget.*'.
    #[arg(long, value_name = "EVENT,…", value_delimiter = ',', help_heading = heading::DELIVERY)]
    events: Vec<String>,
    /// Report only the events of these projects.
    #[arg(long = "project", value_name = "PROJECT", add = complete::projects(), help_heading = heading::DELIVERY)]
    projects: Vec<String>,
    /// Also report sessions that others started, if your roles let you see them.
    #[arg(long, help_heading = heading::DELIVERY)]
    everybody: bool,
    /// How much a message reveals: 'none' (only the kind of event), 'names' (also names, such as the session's), or 'full' (also
    /// what the coding agent wrote; the default).
    #[arg(long, value_parser = ["none", "names", "full"], help_heading = heading::DELIVERY)]
    text: Option<String>,
    /// Leave out messages with a lower priority.
    #[arg(long, value_name = "PRIORITY", value_parser = PRIORITIES, help_heading = heading::DELIVERY)]
    min_priority: Option<String>,
    /// Delay messages during these hours of each day, like 22:00-07:00.
    #[arg(long, value_name = "FROM-UNTIL", help_heading = heading::DELIVERY)]
    quiet_hours: Option<String>,
    /// The lowest priority that is sent during quiet hours; by default urgent.
    #[arg(long, value_name = "PRIORITY", value_parser = PRIORITIES, requires = "quiet_hours", help_heading = heading::DELIVERY)]
    wake_priority: Option<String>,
    /// Time zone of the quiet hours, like Europe/Berlin; by default this machine's.
    #[arg(long, value_name = "ZONE", requires = "quiet_hours", help_heading = heading::DELIVERY)]
    time_zone: Option<String>,
    /// Send one reminder when a question has been unanswered for this long; by default 15m, 0 for never.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, help_heading = heading::DELIVERY)]
    remind_after: Option<Duration>,
    /// Declare that only you can read the channel, so that its messages get buttons or links that answer as you. A private chat in
    /// Telegram needs no declaration.
    #[arg(long, help_heading = heading::DELIVERY)]
    personal: bool,
    /// How long the buttons and links in a message work; by default 24h. With 0, messages have no buttons or links.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, help_heading = heading::DELIVERY)]
    buttons_for: Option<Duration>,
    /// Replace an existing channel with the same name, and keep its undelivered messages.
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
            let call = async |connection| {
                client::notify(connection).list_channels(ListChannelsRequest { all }).await
            };
            let channels = app.client()?.read("list the channels", call).await?.channels;
            let (show_owner, generated_secret) = (all, None);
            view::channel::print(app.output(), &channels, show_owner, generated_secret)?;
        }
        Action::Remove { name, owner } => {
            let call = async |connection, request_id| {
                let (name, owner) = (name.clone(), owner.clone().unwrap_or_default());
                client::notify(connection)
                    .remove_channel(RemoveChannelRequest { request_id, name, owner })
                    .await
            };
            // The argument `None` makes `mutate` generate the request id, by which the cluster recognises a retry.
            app.client()?.mutate("remove the channel", None, call).await?;
            view::print_message(&format!("channel {name} is removed"));
        }
        Action::Test { name, message, priority } => {
            let request = TestChannelRequest {
                name,
                message: message.unwrap_or_default(),
                priority: priority.unwrap_or_default(),
            };
            let call = async |connection| client::notify(connection).test_channel(request.clone()).await;
            // Sending a test message counts as a read, because it does not change the cluster's state.
            let failure = app.client()?.read_within(TEST_TIMEOUT, "send a test message", call).await?.failure;
            if !failure.is_empty() {
                return Err(Failure::new(Exit::Generic, format!("channel {} did not accept the message", request.name))
                    .cause(failure)
                    .advise("try again later, or run `stratavore notify add --replace` to correct the address or credentials"));
            }
            view::print_message(&format!("channel {} accepted the message", request.name));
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
    let generates_secret = args.service == "webhook" && !args.ask_key;
    let token = match args.service.as_str() {
        _ if generates_secret => generate_signing_secret()?,
        "webhook" => secrets::read_value("the signing secret").await?,
        "telegram" => secrets::read_value("the bot's token").await?,
        "ntfy" if args.ask_key => secrets::read_value("the access token").await?,
        "email" if args.login.is_some() => secrets::read_value("the password").await?,
        _ => String::new(),
    };
    let to_millis = |length: Duration| u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
    let request = AddChannelRequest {
        request_id: String::new(), // Filled in by `call` below.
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
        remind_after_ms: args.remind_after.map(to_millis),
        buttons_ms: args.buttons_for.map(to_millis),
        replace: args.replace,
        personal: args.personal,
    };
    let call = async |connection, request_id| {
        client::notify(connection).add_channel(AddChannelRequest { request_id, ..request.clone() }).await
    };
    let added = Box::pin(client.mutate("add the channel", None, call)).await?;
    let generated_secret = generates_secret.then_some(request.token.as_str());
    let show_owner = false;
    view::channel::print(app.output(), added.channel.as_slice(), show_owner, generated_secret)?;
    added.notes.iter().for_each(|note| view::print_message(&format!("note: {note}")));
    if let Some(channel) = added.channel {
        if channel.text == "full" {
            view::print_message(
                "note: this service will receive what coding agents ask and say; use `--text names` to keep that text private",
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
            .cause("this machine's time zone has no IANA name")
            .advise("specify a time zone, for example with --time-zone Europe/Berlin")
    })
}

/// Generates a signing secret in the format of the Standard Webhooks specification.
pub(super) fn generate_signing_secret() -> Result<String> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| {
        Failure::new(Exit::Generic, "cannot generate a signing secret")
            .cause(error.to_string())
            .advise("use --ask-key to enter your own secret")
    })?;
    Ok(format!("whsec_{}", data_encoding::BASE64.encode(&key)))
}
