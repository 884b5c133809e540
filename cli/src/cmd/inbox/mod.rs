//! `stratavore inbox`: lists and answers the questions that agents ask, such as a request for permission to run a command.

mod policy;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use stratavore_proto::v1::{
    AnswerQuestionRequest, GetQuestionRequest, ListQuestionsRequest, Question, WatchQuestionsRequest,
};
use uuid::Uuid;

use super::OK;
use crate::app::App;
use crate::args::Output;
use crate::client::{self, AttemptError};
use crate::errors::{Exit, Failure, Result};
use crate::{complete, view};

/// The pause before `--watch` opens its stream again after the stream broke.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
/// How long `inbox answer` waits for the agent program to confirm that it has received the answer.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Args)]
pub(crate) struct InboxArgs {
    #[command(subcommand)]
    command: Option<InboxCommand>,
    /// Only the questions of this project.
    #[arg(long, add = complete::projects())]
    project: Option<String>,
    /// Only the questions of this session.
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
    /// Answer a question. The first answer counts.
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
    /// allow, deny, always, or an option's label or number.
    #[arg(group = "answer")]
    choice: Option<String>,
    /// A free-text answer. For a tool or a plan, this denies the request and gives the reason.
    #[arg(long, group = "answer", allow_hyphen_values = true)]
    text: Option<String>,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
}

/// Runs `inbox` or one of its subcommands.
///
/// # Errors
/// The cluster's refusal.
pub(crate) async fn run(app: &App, args: InboxArgs) -> Result<ExitCode> {
    let (project, session) = (args.project.unwrap_or_default(), args.session.unwrap_or_default());
    match args.command {
        Some(InboxCommand::Show { question }) => {
            let request = GetQuestionRequest { question };
            let call = async |channel| client::inbox(channel).get_question(request.clone()).await;
            view::inbox::show(app.output(), app.client()?.read("get the question", call).await?)?;
        }
        Some(InboxCommand::Answer(args)) => Box::pin(answer(app, args)).await?,
        Some(InboxCommand::Policy(args)) => Box::pin(policy::run(app, args)).await?,
        None if args.watch => Box::pin(watch(app, WatchQuestionsRequest { project, session })).await?,
        None => {
            let request = ListQuestionsRequest { project, session, all: args.all };
            let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
            let listed = app.client()?.read("list the questions", call).await?;
            view::inbox::list(app.output(), &listed.questions, listed.more)?;
        }
    }
    OK
}

/// Reads the current state of a question. It uses the list call, because `GetQuestion` would also fetch the full text from the host.
async fn reload_question(app: &App, known: &Question) -> Result<Option<Question>> {
    let request = ListQuestionsRequest { session: known.session.clone(), all: true, ..Default::default() };
    let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
    let listed = app.client()?.read("look at the question", call).await?.questions;
    Ok(listed.into_iter().find(|question| question.id == known.id))
}

async fn answer(app: &App, args: AnswerArgs) -> Result<()> {
    let call = async |channel, request_id| {
        let request = AnswerQuestionRequest {
            request_id,
            question: args.question.clone(),
            choice: args.choice.clone().unwrap_or_default(),
            text: args.text.clone().unwrap_or_default(),
            through: "cli".into(),
        };
        client::inbox(channel).answer_question(request).await
    };
    let operation = format!("answer question {}", crate::filter::one_line(&args.question));
    let mut question =
        app.client()?.mutate(&operation, args.request_id, call).await?.question.unwrap_or_default();
    // A question is in the state `sent` from the answer until the agent program confirms that it has received the answer.
    let receipt = async {
        while question.state == "sent" {
            tokio::time::sleep(RECEIPT_TIMEOUT / 40).await;
            let Ok(Some(current)) = reload_question(app, &question).await else { return };
            question = current;
        }
    };
    Box::pin(tokio::time::timeout(RECEIPT_TIMEOUT, receipt)).await.ok();
    // The agent stopped waiting, or somebody answered in its own terminal, before this answer reached it.
    if question.state == "closed" || question.answered_through == "terminal" {
        return Err(Failure::new(Exit::Conflict, "your answer did not count")
            .cause(format!("question {} is {}", question.id, view::inbox::outcome(&question)))
            .next(format!("stratavore attach {}", question.session_name)));
    }
    match app.output() {
        Output::Json => view::inbox::list(Output::Json, &[question], 0),
        Output::Table => view::inbox::print_change(Output::Table, &question),
    }
}

/// Prints each question when it appears or changes. Every message of the stream lists all questions that are still pending.
async fn watch(app: &App, request: WatchQuestionsRequest) -> Result<()> {
    let (mut last_listed, mut has_listed) = (BTreeMap::<String, Question>::new(), false);
    loop {
        let call = async |channel| client::inbox(channel).watch_questions(request.clone()).await;
        let mut stream = app.client()?.open("watch the inbox", has_listed, call).await?;
        let status = loop {
            let current = match stream.message().await {
                Ok(Some(answer)) => answer.questions,
                Ok(None) => break tonic::Status::unavailable("the node ended the stream"),
                Err(status) => break status,
            };
            if !std::mem::replace(&mut has_listed, true) && current.is_empty() {
                view::print_message("nobody waits for an answer; new questions appear here");
            }
            let mut before = std::mem::take(&mut last_listed);
            for question in current {
                if before.remove(&question.id).is_none_or(|known| known.state != question.state) {
                    view::inbox::print_change(app.output(), &question)?;
                }
                last_listed.insert(question.id.clone(), question);
            }
            // The questions that are left in `before` are no longer listed. Print how each of them ended.
            for gone in before.values() {
                if let Ok(Some(question)) = Box::pin(reload_question(app, gone)).await {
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
