//! `stratavore sessions`: lists, shows, exports, imports and deletes sessions, and shows their changes to files. These commands
//! also work for a resting session.

mod accept;
mod attempts;
mod check_turn;
mod delete;
mod diff;
mod export;
mod import;
mod like;
mod messages;
pub(super) mod network;
mod overlaps;
mod update;

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use stratavore_proto::v1::ListSessionsRequest;

use crate::app::App;
use crate::args::Output;
use crate::args::value::parse_point_in_time;
use crate::errors::{Failure, OK, Result};
use crate::session::content::{self, TranscriptMessage};
use crate::view::json::{self, List};
use crate::view::session::SessionJson;
use crate::{complete, session, view};

const STAGES: [&str; 5] = ["needs_you", "working", "review", "pull_request", "done"];

#[derive(Debug, Clone, Args)]
pub(crate) struct SessionsArgs {
    #[command(flatten)]
    filter: Filter,
    /// The same as `sessions show`.
    #[arg(long, value_name = "SESSION", hide = true)]
    show: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Default, Args)]
struct Filter {
    /// Only the sessions of this project.
    #[arg(long, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    /// Only sessions in these states: pending, starting, running, working, waiting, idle, throttled (by a rate limit), parked
    /// (held up by a budget, a higher priority or low memory), lost, failed, storing (being saved), resting (not running), found
    /// (known only from stored files).
    #[arg(long, value_name = "STATE", value_delimiter = ',')]
    state: Vec<String>,
    /// Only sessions in these stages: needs_you, working, review, pull_request, done.
    #[arg(long, value_name = "STAGE", value_delimiter = ',', value_parser = STAGES, hide_possible_values = true)]
    stage: Vec<String>,
    /// Only sessions that were active since this time, such as 7d (ago) or 2026-01-31T12:00:00Z. Their total cost follows.
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
    since: Option<i64>,
    /// Only sessions that were last active before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time, help_heading = "Filter options")]
    before: Option<i64>,
    /// Only sessions with a message that contains all these words.
    #[arg(long, value_name = "WORDS", num_args = 1..)]
    search: Vec<String>,
    /// The 20 sessions that are most like this session or text, the best first.
    #[arg(long, value_name = "SESSION|TEXT", num_args = 1.., conflicts_with = "search", add = complete::sessions(), help_heading = "Filter options")]
    like: Vec<String>,
    /// Only the N most recently active; 0 for all. The default is 100 for a table on a terminal without --since, and otherwise all.
    #[arg(long, value_name = "N", conflicts_with = "like", help_heading = "Filter options")]
    limit: Option<u32>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// List sessions.
    #[command(after_help = "Example:\n  stratavore sessions list --state resting -o wide")]
    List(Filter),
    /// Show the details of one session.
    #[command(after_help = "Example:\n  stratavore sessions show web-1 --transcript")]
    Show {
        /// Name, id or unique id prefix.
        #[arg(value_name = "SESSION", add = complete::sessions())]
        session: String,
        /// Also show the conversation.
        #[arg(long)]
        transcript: bool,
    },
    /// List the messages queued for a chat or task, or withdraw one.
    #[command(after_help = "Examples:\n  \
        stratavore sessions messages web-1\n  \
        stratavore sessions messages web-1 --withdraw 3f2a")]
    Messages(messages::MessagesArgs),
    /// List the allowed and blocked network destinations of a session's sandbox.
    #[command(after_help = "Example:\n  stratavore sessions network web-1")]
    Network(network::NetworkArgs),
    /// List the sessions whose changes conflict with each other or with the base branch.
    #[command(after_help = "Example:\n  stratavore sessions overlaps web")]
    Overlaps(overlaps::OverlapsArgs),
    /// Compare the attempts at one task: their checks, the size of their changes and their cost.
    #[command(after_help = "Example:\n  stratavore sessions attempts parser")]
    Attempts {
        /// The name of the task, or of one of its attempts.
        #[arg(value_name = "TASK", add = complete::sessions())]
        task: String,
    },
    /// Choose the attempt to publish and to pass to dependent tasks, and stop the others.
    #[command(after_help = "Example:\n  stratavore sessions choose parser-2")]
    Choose {
        /// The session of the attempt to keep.
        #[arg(value_name = "ATTEMPT", add = complete::sessions())]
        attempt: String,
    },
    /// Accept a failed task as a success, or dismiss a session's warnings.
    #[command(after_help = "Examples:\n  \
        stratavore sessions accept parser --reason 'that test is flaky'\n  \
        stratavore sessions accept parser --warnings")]
    Accept(accept::AcceptArgs),
    /// Run a session's checks on its newest files. The model is not called.
    #[command(
        after_help = "Examples:\n  stratavore sessions check web-1\n  stratavore sessions check web-1 --turn 2"
    )]
    Check(check_turn::CheckCommand),
    /// Merge new commits of a task's target branch into its work, and run the checks.
    #[command(after_help = "Example:\n  stratavore sessions update web-1")]
    Update(update::UpdateArgs),
    /// Show a session's changes as a diff.
    #[command(after_help = "Examples:\n  \
        stratavore sessions diff web-1 --stat\n  \
        stratavore sessions diff web-1 2   # only turn 2")]
    Diff(diff::DiffArgs),
    /// Print a session's original transcript, or write the whole session to a directory.
    #[command(after_help = "Example:\n  stratavore sessions export web-1 exported")]
    Export(export::ExportArgs),
    /// Create a session from a coding-agent conversation on this machine.
    #[command(after_help = "Example:\n  stratavore sessions import --project web")]
    Import(import::ImportArgs),
    /// Delete sessions from the nodes, the hosts, the search index and the S3 archive. They must not be running.
    #[command(after_help = "Examples:\n  \
        stratavore sessions delete web-1 web-2\n  \
        stratavore sessions delete --stage done --before 7d")]
    Delete(delete::DeleteArgs),
}

pub(crate) async fn run(app: &App, args: SessionsArgs) -> Result<ExitCode> {
    let action_from_show_flag = args.show.map(|session| Action::Show { session, transcript: false });
    let project = args.filter.project.clone();
    let Filter { state, stage, since, before, search, like, limit, project: _ } = &args.filter;
    let has_filter = [state, stage, search, like].iter().any(|words| !words.is_empty())
        || since.or(*before).is_some()
        || limit.is_some();
    if has_filter && matches!(args.action, Some(Action::Delete(_))) {
        return Err(Failure::usage("the options of the list do not select what is deleted")
            .advise("put --stage and --before after the word `delete`"));
    }
    match args.action.or(action_from_show_flag).unwrap_or_else(|| Action::List(Filter::default())) {
        Action::List(filter) => list(app, filter.or(args.filter)).await?,
        Action::Show { session, transcript } => show(app, &session, transcript).await?,
        Action::Messages(args) => messages::run(app, args).await?,
        Action::Network(args) => network::run(app, args).await?,
        Action::Overlaps(args) => overlaps::run(app, args, project).await?,
        Action::Attempts { task } => attempts::compare(app, &task).await?,
        Action::Choose { attempt } => attempts::choose(app, &attempt).await?,
        Action::Accept(args) => Box::pin(accept::run(app, args)).await?,
        Action::Check(args) => return Box::pin(check_turn::check(app, args)).await,
        Action::Update(args) => return Box::pin(update::update(app, args)).await,
        Action::Diff(args) => diff::run(app, args).await?,
        Action::Export(args) => export::run(app, args).await?,
        Action::Import(args) => import::run(app, args).await?,
        Action::Delete(args) => return Box::pin(delete::run(app, args, project)).await,
    }
    OK
}

impl Filter {
    /// Options count before the word `list` as they do after it.
    fn or(self, before: Self) -> Self {
        Self {
            project: self.project.or(before.project),
            state: [before.state, self.state].concat(),
            stage: [before.stage, self.stage].concat(),
            since: self.since.or(before.since),
            before: self.before.or(before.before),
            search: [before.search, self.search].concat(),
            like: [before.like, self.like].concat(),
            limit: self.limit.or(before.limit),
        }
    }
}

const TERMINAL_LIMIT: u32 = 100;

async fn list(app: &App, filter: Filter) -> Result<()> {
    let states = filter.state.iter().map(|state| state.trim().to_lowercase()).collect();
    let request = ListSessionsRequest {
        project: filter.project.unwrap_or_default(),
        states,
        stages: filter.stage,
        active_since_unix_ms: filter.since,
        active_before_unix_ms: filter.before,
        search: filter.search.join(" "),
        ..Default::default()
    };
    if !filter.like.is_empty() {
        return like::run(app, &filter.like.join(" "), request).await;
    }
    let is_for_person = app.output() == Output::Table && std::io::stdout().is_terminal();
    let is_cut = is_for_person && filter.since.is_none();
    let limit = filter.limit.or_else(|| is_cut.then_some(TERMINAL_LIMIT)).filter(|limit| *limit > 0);
    // One more tells whether there are others.
    let newest = limit.map_or(0, |limit| limit.saturating_add(1));
    let (sessions, omitted_count) = session::list(app, ListSessionsRequest { newest, ..request }).await?;
    let shown = limit.map_or(sessions.len(), |limit| sessions.len().min(limit as usize));
    view::session::print(app.output(), &sessions[..shown])?;
    if filter.since.is_some() && app.output() == Output::Table && shown > 0 {
        view::print_message(&view::session_cost::total(&sessions[..shown]));
    }
    if shown < sessions.len() {
        view::print_message(
            "older sessions are left out; --limit 0 lists all, and --state or --search finds some",
        );
    }
    // Sessions in the state `found` are omitted unless the user asks for them. They exist only as stored files, for example after
    // an import.
    if omitted_count > 0 {
        view::print_message(&format!(
            "{omitted_count} more sessions exist only as stored files; run `stratavore sessions --state found` to list them"
        ));
    }
    Ok(())
}

#[derive(Debug, Serialize)]
struct ShownSessionJson {
    #[serde(flatten)]
    session: SessionJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    transcript: Option<Vec<TranscriptMessage>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    late: Option<Vec<LateMessageJson>>,
}

/// A message that a disconnected host wrote. It belongs to no turn.
#[derive(Debug, Serialize)]
struct LateMessageJson {
    role: String,
    text: String,
}

async fn show(app: &App, name: &str, with_transcript: bool) -> Result<()> {
    let session = session::get_to_read(app, name).await?;
    let (mut transcript, mut late) = (None, None);
    let mut text = view::session::details_text(&session);
    if with_transcript {
        let with_files = false;
        let messages = content::read_current(app, &session, with_files).await?.messages;
        let late_messages: Vec<_> =
            content::read_late(app, &session).await?.into_iter().flat_map(|late| late.messages).collect();
        let with_turn_headings = true;
        text += &view::session::format_transcript(&messages, with_turn_headings);
        if !late_messages.is_empty() {
            text += "\nlate: these messages were written by a disconnected host, and are not part of the conversation\n";
            let with_turn_headings = false;
            text += &view::session::format_transcript(&late_messages, with_turn_headings);
        }
        let late_json =
            |TranscriptMessage { role, text, .. }: TranscriptMessage| LateMessageJson { role, text };
        transcript = Some(messages);
        late = Some(late_messages.into_iter().map(late_json).collect::<Vec<_>>());
    }
    match app.output() {
        Output::Table => view::print(&text),
        Output::Json => {
            let shown = ShownSessionJson { session: SessionJson::from(&session), transcript, late };
            json::print(&List::new("SessionList", vec![shown]))
        }
    }
}
