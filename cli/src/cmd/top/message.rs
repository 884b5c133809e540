//! The messages that go into the core, and the effects that it requests.

use stratavore_adapter::Kind;
use stratavore_proto::v1::{
    AuditEntry, BillLine, Budget, GetQuestionResponse, GetStatusResponse, LaunchRunnersRequest, Project,
    Question, WatchRunnersResponse,
};

use super::data::Entry;
use super::list::Tab;
use crate::cmd::session_args::Workspace;

/// What was done, or why not, in words for the person.
pub(super) type Outcome = Result<String, String>;

/// News from the cluster.
#[derive(Debug)]
pub(super) enum Message {
    Status(Box<GetStatusResponse>),
    /// The known data may be stale from now on, for this reason.
    Lost(String),
    /// The next `Runners` replace the whole state.
    RunnersBegin,
    Runners(WatchRunnersResponse),
    Sessions(Vec<Entry>),
    Questions(Vec<Question>),
    Budgets(Vec<Budget>),
    /// The spending of the last days, grouped by day and project.
    Bill(Result<Vec<BillLine>, String>),
    /// The newest audit entries, oldest first, and the node's remark about them.
    Audit(Result<(Vec<AuditEntry>, String), String>),
    /// The projects that the launch form offers.
    Projects(Result<Vec<Project>, String>),
    Launched(Result<Launched, LaunchFailure>),
    /// The cluster does not show this list to this person.
    Refused(Tab, String),
    /// Text for the pager with this number: replaces its content, or is appended to it.
    Text {
        pager: u64,
        replaces: bool,
        text: String,
    },
    Question {
        id: String,
        whole: Result<Box<GetQuestionResponse>, String>,
    },
    Answered {
        id: String,
        outcome: Outcome,
    },
    Done(Outcome),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Explanation,
    Logs,
    Conversation,
}

/// Everything is named by its id, which cannot come to mean something else meanwhile.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Quit,
    Redraw,
    /// A command of this program gets the terminal for a while.
    Command(Vec<String>),
    /// Of a runner; a conversation is a session's.
    Show {
        pager: u64,
        content: Content,
        id: String,
    },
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
    pub(super) message: String,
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
