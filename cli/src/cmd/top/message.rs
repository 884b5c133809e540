//! The inputs and outputs of the state machine behind the `stratavore top` dashboard. A `Message` is an input: data from the
//! cluster or the result of a call. An `Effect` is an output: it asks the event loop to do something.
//!
//! A *pager* is a view that scrolls through a long text. Each pager has a number, so that a fetched text reaches the pager that
//! asked for it.

use stratavore_adapter::Kind;
use stratavore_proto::v1::{
    AuditEntry, BillLine, Budget, GetQuestionResponse, GetStatusResponse, LaunchRunnersRequest, Project,
    Question, StartTaskRequest, WatchRunnersResponse,
};

use super::data::Entry;
use super::list::Tab;
use crate::cmd::launch::session_args::Workspace;

/// The result of an action as a sentence for the user: what was done, or why the action failed.
pub(super) type Outcome = Result<String, String>;

/// An update from the cluster, or the result of a call.
#[derive(Debug)]
pub(super) enum Message {
    /// An overview of the cluster, with its nodes and hosts.
    Status(Box<GetStatusResponse>),
    /// The connection was lost, so the data on the screen might be out of date. The string is the reason.
    ConnectionLost(String),
    /// A new stream of updates about runners has been opened. Its first `Runners` messages together list all runners, and that
    /// list replaces the one that the dashboard has.
    RunnerStreamOpened,
    Runners(WatchRunnersResponse),
    /// The rows of the list of sessions.
    Sessions {
        entries: Vec<Entry>,
        /// Older finished sessions are left out.
        is_cut: bool,
    },
    /// The questions that coding agents have put to people.
    Questions(Vec<Question>),
    Budgets(Vec<Budget>),
    /// The cost of model usage in recent days, grouped by day and project.
    Bill(Result<Vec<BillLine>, String>),
    /// The newest entries of the audit log, oldest first, and the node's note about them, which is meant for the user.
    Audit(Result<(Vec<AuditEntry>, String), String>),
    /// The projects that the launch form offers.
    Projects(Result<Vec<Project>, String>),
    Launched(Result<Launched, LaunchFailure>),
    /// The cluster refuses to show this tab's data to this user. The string is the reason.
    Refused(Tab, String),
    /// Text for the pager with the number `pager`. If `replaces` is set, the text replaces the pager's content. Otherwise it is
    /// appended.
    Text {
        pager: u64,
        replaces: bool,
        text: String,
    },
    /// The full text of the question `id`. In `Questions`, long texts are cut short.
    Question {
        id: String,
        response: Result<Box<GetQuestionResponse>, String>,
    },
    /// The result of answering the question `id`.
    Answered {
        id: String,
        outcome: Outcome,
    },
    /// The result or the progress of an action, to be shown to the user.
    Notice(Outcome),
}

/// What a pager shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PagerContent {
    /// Why a runner was placed on its host, or why it still waits.
    Explanation,
    Logs,
    Conversation,
}

/// An action for the event loop. Effects identify runners, sessions and questions by id, not by name. A name could be
/// reused, for example by a new runner, before the event loop sends the request.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Quit,
    Redraw,
    /// Runs the `stratavore` command with these arguments on the terminal, and then returns to the dashboard.
    RunCommand(Vec<String>),
    /// Fetches the text for a pager. `id` is a session's id if `content` is `Conversation`, and a runner's id otherwise.
    FetchPagerText {
        pager: u64,
        content: PagerContent,
        id: String,
    },
    /// Fetches the full text of the question with this id.
    FetchQuestion(String),
    FetchProjects,
    Launch(Box<LaunchValues>),
    /// Sends a launch request again when it is unknown whether the cluster carried it out. The request keeps its id, so the
    /// cluster carries it out at most once.
    RepeatLaunch(LaunchRequest),
    /// Answers the question `id`, either with one of its choices or with free text. The unused field is empty.
    Answer {
        id: String,
        choice: String,
        text: String,
    },
    /// Stops the runner with the id `runner`. `name` is used only in messages to the user.
    Kill {
        runner: String,
        name: String,
    },
    SetPaused {
        runner: String,
        paused: bool,
    },
    /// Moves a session to another host. Normally the move waits until the coding agent has finished working on the current
    /// message. If `now` is set, that work is interrupted.
    Move {
        session: String,
        host: String,
        now: bool,
    },
}

/// The values of the launch form.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LaunchValues {
    pub(super) project: String,
    /// Which coding agent to run, or `Kind::Command` for a plain command.
    pub(super) program: Kind,
    /// Empty for a task with the usual command.
    pub(super) command: Vec<String>,
    /// The prompt of a task. Without one, the program gets a terminal.
    pub(super) message: String,
    /// Where the session's files come from.
    pub(super) workspace: Option<Workspace>,
}

/// The call that the launch form makes.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum LaunchRequest {
    Task(Box<StartTaskRequest>),
    Terminal(Box<LaunchRunnersRequest>),
}

/// The result of a successful launch.
#[derive(Debug)]
pub(super) struct Launched {
    /// The id of the new session, or of the runner if it has no session. The dashboard selects the row with this id.
    pub(super) row_key: String,
    pub(super) notice: String,
}

#[derive(Debug)]
pub(super) struct LaunchFailure {
    pub(super) problem: String,
    /// The request as it was sent, if the cluster might have carried it out despite the error.
    pub(super) unconfirmed: Option<LaunchRequest>,
}
