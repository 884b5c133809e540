//! The messages that go into the core, and the effects that it requests.

use stratavore_proto::v1::{Budget, GetQuestionResponse, GetStatusResponse, Question, WatchRunnersResponse};

use super::data::Entry;
use super::list::Tab;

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
#[derive(Debug, PartialEq, Eq)]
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
