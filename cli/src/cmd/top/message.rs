//! The inputs and outputs of the `top` dashboard's state. A `Message` is an input: data from the cluster or the result of a call. An
//! `Effect` is an output: it asks the event loop to do something.
//!
//! A pager is a view that scrolls through a long text. It has a number, so that a fetched text reaches the pager that asked for it.

use stratavore_adapter::Kind;
use stratavore_proto::v1::{
    AuditEntry, BillLine, Budget, GetQuestionResponse, GetStatusResponse, LaunchRunnersRequest, Project,
    Question, WatchRunnersResponse,
};

use super::data::Entry;
use super::list::Tab;
use crate::cmd::session_args::Workspace;

/// A sentence for the user that says what was done, or why it failed.
pub(super) type Outcome = Result<String, String>;

/// An update from the cluster, or the result of a call.
#[derive(Debug)]
pub(super) enum Message {
    Status(Box<GetStatusResponse>),
    /// The connection was lost for this reason, so the data on the screen may be out of date.
    Lost(String),
    /// A new stream of runners has been opened. Its first `Runners` messages list all runners, and replace the known ones.
    RunnersBegin,
    Runners(WatchRunnersResponse),
    /// The rows of the list of sessions.
    Sessions(Vec<Entry>),
    /// The questions that coding agents have put to people.
    Questions(Vec<Question>),
    Budgets(Vec<Budget>),
    /// The spending of the last days, grouped by day and project.
    Bill(Result<Vec<BillLine>, String>),
    /// The newest audit entries, oldest first, and the node's remark about them.
    Audit(Result<(Vec<AuditEntry>, String), String>),
    /// The projects that the launch form offers.
    Projects(Result<Vec<Project>, String>),
    Launched(Result<Launched, LaunchFailure>),
    /// The cluster refuses to show this tab's data to this user, for this reason.
    Refused(Tab, String),
    /// Text for the pager with this number. It either replaces the pager's content or is appended to it.
    Text {
        pager: u64,
        replaces: bool,
        text: String,
    },
    /// The full text of a question. The list of questions has only the beginning of a long one.
    Question {
        id: String,
        response: Result<Box<GetQuestionResponse>, String>,
    },
    /// The result of answering the question `id`.
    Answered {
        id: String,
        outcome: Outcome,
    },
    /// The result or the progress of an action, to be shown as a notice.
    Done(Outcome),
}

/// What a pager shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    /// Why a runner was placed on its host, or why it still waits.
    Explanation,
    Logs,
    Conversation,
}

/// An action for the event loop. Effects identify runners, sessions and questions by id, because a name can be reused before the call is
/// made.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Quit,
    Redraw,
    /// Runs the `stratavore` command with these arguments on the terminal, and then returns to the dashboard.
    Command(Vec<String>),
    /// Fetches the text for a pager. `id` is a session's id for a conversation, and otherwise a runner's.
    Show {
        pager: u64,
        content: Content,
        id: String,
    },
    /// Fetches the full text of the question with this id.
    ReadQuestion(String),
    ReadProjects,
    Launch(Box<Launch>),
    /// Sends an unconfirmed launch again, with its original request id.
    RepeatLaunch(Box<LaunchRunnersRequest>),
    Answer {
        id: String,
        choice: String,
        text: String,
    },
    Kill {
        runner: String,
        name: String,
    },
    /// Moves a session to another host. With `now`, the agent's current turn is interrupted instead of awaited.
    Move {
        session: String,
        host: String,
        now: bool,
    },
}

/// The values of the launch form.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Launch {
    pub(super) project: String,
    pub(super) program: Kind,
    pub(super) command: Vec<String>,
    /// The first message to the coding agent.
    pub(super) message: String,
    /// Where the session's files come from.
    pub(super) workspace: Option<Workspace>,
}

#[derive(Debug)]
pub(super) struct Launched {
    /// The id of the new session, or of the runner if it has no session. The list selects this row.
    pub(super) row_key: String,
    pub(super) notice: String,
}

#[derive(Debug)]
pub(super) struct LaunchFailure {
    pub(super) problem: String,
    /// The request as it was sent, if the cluster may have carried it out nevertheless.
    pub(super) unconfirmed: Option<Box<LaunchRunnersRequest>>,
}
