//! `stratavore inbox`: lists and answers the questions that coding agents ask, such as a request for permission to run a
//! command.

mod policy;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use stratavore_proto::v1::{
    AnswerQuestionRequest, GetQuestionRequest, ListQuestionsRequest, ListQuestionsResponse, Question,
    WatchQuestionsRequest,
};
use uuid::Uuid;

use crate::app::App;
use crate::args::Output;
use crate::client::{self, AttemptError};
use crate::errors::{Exit, Failure, OK, Result};
use crate::{complete, view};

/// The pause before `--watch` opens its stream again after the stream broke.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
/// How long `inbox answer` waits for the coding agent to confirm that it has received the answer.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);
const RECEIPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Args)]
pub(crate) struct InboxArgs {
    #[command(subcommand)]
    command: Option<InboxCommand>,
    /// Show only questions from this project.
    #[arg(long, add = complete::projects())]
    project: Option<String>,
    /// Show only questions from this session.
    #[arg(long, add = complete::sessions())]
    session: Option<String>,
    /// Also list questions that were recently answered or closed.
    #[arg(long, short, conflicts_with = "watch")]
    all: bool,
    /// Keep running: print each question when it is asked, and again when its state changes.
    #[arg(long, short)]
    watch: bool,
}

#[derive(Debug, Clone, Subcommand)]
enum InboxCommand {
    /// Show the full text of a question.
    #[command(after_help = "Example:\n  stratavore inbox show 3f2a")]
    Show {
        /// The question's id, or a unique prefix of it.
        #[arg(add = complete::questions())]
        question: String,
    },
    /// Answer a question. If several people answer, only the first answer counts.
    #[command(after_help = "Examples:\n  stratavore inbox answer 3f2a allow\n  \
        stratavore inbox answer 3f2a deny --text 'use the staging database'\n  stratavore inbox answer 9c01 2")]
    Answer(AnswerArgs),
    /// Manage rules that allow or deny requests automatically.
    #[command(after_help = "Example:\n  stratavore inbox policy list")]
    Policy(policy::PolicyArgs),
}

#[derive(Debug, Clone, Args)]
#[command(group(ArgGroup::new("answer").required(true).multiple(true)))]
struct AnswerArgs {
    /// The question's id, or a unique prefix of it.
    #[arg(add = complete::questions())]
    question: String,
    /// `allow`, `deny`, `always` (also allow such requests while the coding agent runs), or the label or number of an option that
    /// the question offers.
    #[arg(group = "answer")]
    choice: Option<String>,
    /// A free-text answer. If the question asks to approve a tool call or a plan, this denies it, with the text as the reason.
    #[arg(long, group = "answer", allow_hyphen_values = true)]
    text: Option<String>,
    /// Idempotency key: repeating the command with the same UUID takes effect only once.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
}

/// Runs `inbox` or one of its subcommands.
pub(crate) async fn run(app: &App, args: InboxArgs) -> Result<ExitCode> {
    let (project, session) = (args.project.unwrap_or_default(), args.session.unwrap_or_default());
    match args.command {
        Some(InboxCommand::Show { question }) => {
            let request = GetQuestionRequest { question };
            let call = async |channel| client::inbox(channel).get_question(request.clone()).await;
            view::inbox::print_in_full(app.output(), app.client()?.read("get the question", call).await?)?;
        }
        Some(InboxCommand::Answer(args)) => Box::pin(answer(app, args)).await?,
        Some(InboxCommand::Policy(args)) => Box::pin(policy::run(app, args)).await?,
        None if args.watch => Box::pin(watch(app, WatchQuestionsRequest { project, session })).await?,
        None => {
            let request = ListQuestionsRequest { project, session, all: args.all };
            let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
            let listed = app.client()?.read("list the questions", call).await?;
            view::inbox::print_list(app.output(), listed)?;
        }
    }
    OK
}

/// Reads the current state of a question. This function calls `ListQuestions`, because `GetQuestion` would also fetch the
/// question's full text from the host on which the coding agent runs.
async fn reload_question(app: &App, outdated: &Question) -> Result<Option<Question>> {
    let request = ListQuestionsRequest { session: outdated.session.clone(), all: true, ..Default::default() };
    let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
    let listed = app.client()?.read("look at the question", call).await?.questions;
    Ok(listed.into_iter().find(|question| question.id == outdated.id))
}

async fn answer(app: &App, args: AnswerArgs) -> Result<()> {
    let call = async |channel, request_id| {
        let request = AnswerQuestionRequest {
            request_id,
            question: args.question.clone(),
            choice: args.choice.clone().unwrap_or_default(),
            text: args.text.clone().unwrap_or_default(),
            // The interface through which the answer is given, for the audit log.
            through: "cli".into(),
        };
        client::inbox(channel).answer_question(request).await
    };
    let operation = format!("answer question {}", crate::filter::one_line(&args.question));
    let mut question =
        app.client()?.mutate(&operation, args.request_id, call).await?.question.unwrap_or_default();
    // An answered question is in the state `sent` until the coding agent confirms that it has received the answer.
    let wait_for_receipt = async {
        while question.state == "sent" {
            tokio::time::sleep(RECEIPT_POLL_INTERVAL).await;
            let Ok(Some(current)) = reload_question(app, &question).await else { return };
            question = current;
        }
    };
    Box::pin(tokio::time::timeout(RECEIPT_TIMEOUT, wait_for_receipt)).await.ok();
    // The answer came too late if the coding agent had stopped waiting (`closed`), or if somebody had already answered in the
    // coding agent's terminal.
    if question.passed_on {
        view::print_message(
            "the session has moved since it asked: the model gets your answer as text, which grants no permission",
        );
    } else if question.state == "closed" || question.answered_through == "terminal" {
        return Err(Failure::new(Exit::Conflict, "your answer did not count")
            .cause(format!("question {} is {}", question.id, view::inbox::describe_outcome(&question)))
            .advise(format!("stratavore attach {}", question.session_name)));
    }
    match app.output() {
        Output::Json => {
            let listed = ListQuestionsResponse { questions: vec![question], ..Default::default() };
            view::inbox::print_list(Output::Json, listed)
        }
        Output::Table => view::inbox::print_change(Output::Table, &question),
    }
}

/// Prints each question when it appears or changes. Every message of the stream lists all questions that have not ended yet.
async fn watch(app: &App, request: WatchQuestionsRequest) -> Result<()> {
    let (mut last_listed, mut has_received_list) = (BTreeMap::<String, Question>::new(), false);
    loop {
        let call = async |channel| client::inbox(channel).watch_questions(request.clone()).await;
        // If `has_received_list` is true, this call reopens a lost stream. The client then keeps trying for longer than when it
        // opens the first stream.
        let mut stream = app.client()?.open_stream("watch the inbox", has_received_list, call).await?;
        let status = loop {
            let current = match stream.message().await {
                Ok(Some(response)) => response.questions,
                Ok(None) => break tonic::Status::unavailable("the node ended the stream"),
                Err(status) => break status,
            };
            if !std::mem::replace(&mut has_received_list, true) && current.is_empty() {
                // No coding agent has an open question.
                view::print_message("no open questions; new questions appear here");
            }
            let mut previously_listed = std::mem::take(&mut last_listed);
            for question in current {
                if previously_listed
                    .remove(&question.id)
                    .is_none_or(|previous| previous.state != question.state)
                {
                    view::inbox::print_change(app.output(), &question)?;
                }
                last_listed.insert(question.id.clone(), question);
            }
            // The questions that are left in `previously_listed` are no longer listed. Print how each of them ended.
            for ended_question in previously_listed.values() {
                if let Ok(Some(question)) = Box::pin(reload_question(app, ended_question)).await {
                    view::inbox::print_change(app.output(), &question)?;
                }
            }
        };
        match app.client()?.classify_error(status) {
            AttemptError::Refused(status) if status.code() != tonic::Code::Unavailable => {
                return Err(Failure::from_status(&status, "watch the inbox"));
            }
            AttemptError::Fatal(failure) => return Err(failure),
            _ => tokio::time::sleep(REOPEN_PAUSE).await,
        }
    }
}
