//! Prints the inbox as text or as JSON. The inbox holds the questions that coding agents ask people: a permission to use a tool,
//! a choice, or a plan to approve. A policy is a rule that answers such questions automatically.

use serde::Serialize;
use serde_json::{Value, json};
use stratavore_proto::v1::{GetQuestionResponse, Policy, Question};

use super::json::{self, non_empty};
use super::style::{CAUTION, QUIET, paint};
use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::filter::one_line;

/// The most lines of a question that a list shows. `inbox show` prints all of them.
const LISTED_LINES_MAX: usize = 20;

/// A question as `-o json` prints it.
#[derive(Debug, Serialize)]
struct QuestionJson {
    id: String,
    session: String,
    session_name: String,
    runner: String,
    project: String,
    kind: String,
    tool: Option<String>,
    text: String,
    /// Whether `text` is only the beginning of the question.
    truncated: bool,
    choices: Vec<String>,
    state: String,
    /// The one of `choices` that was given as the answer.
    choice: Option<String>,
    answer_text: Option<String>,
    answered_by: Option<String>,
    /// Where the answer was given, such as `cli`, `web` or `terminal`.
    answered_through: Option<String>,
    closed_because: Option<String>,
    asked_at: Option<String>,
    answered_at: Option<String>,
    started_by: String,
    /// The tool's full input. Only `inbox show` includes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    input: Option<Value>,
}

impl From<Question> for QuestionJson {
    fn from(question: Question) -> Self {
        Self {
            id: question.id,
            session: question.session,
            session_name: question.session_name,
            runner: question.runner,
            project: question.project,
            kind: question.kind,
            tool: non_empty(&question.tool),
            text: question.text,
            truncated: question.truncated,
            choices: question.choices,
            state: question.state,
            choice: non_empty(&question.choice),
            answer_text: non_empty(&question.answer_text),
            answered_by: non_empty(&question.answered_by),
            answered_through: non_empty(&question.answered_through),
            closed_because: non_empty(&question.closed_because),
            asked_at: time::rfc3339(question.asked_at_unix_ms),
            answered_at: time::rfc3339(question.answered_at_unix_ms),
            started_by: question.started_by,
            input: None,
        }
    }
}

/// Describes the kind of question, as a phrase that follows the session's name.
pub(crate) fn what_it_wants(question: &Question) -> String {
    match question.kind.as_str() {
        "tool" => one_line(&format!("wants to use {}", question.tool)),
        "plan" => "has a plan".into(),
        "terminal" => "waits at its terminal".into(),
        _ => "asks".into(),
    }
}

/// Describes the outcome of a question that is no longer open.
pub(crate) fn outcome(question: &Question) -> String {
    let who = match question.answered_through.as_str() {
        "terminal" => "at the terminal".into(),
        through => format!("by {} ({through})", question.answered_by),
    };
    let parts = [&question.choice, &question.answer_text].into_iter().filter(|part| !part.is_empty());
    let answer = parts.fold(format!("answered {who}"), |text, part| format!("{text}: {part}"));
    one_line(&match question.state.as_str() {
        "closed" => format!("closed: {}", question.closed_because),
        "sent" => format!("{answer}; sent, and the program has not confirmed it yet"),
        _ => answer,
    })
}

/// Formats a question. Every line of the agent's text is prefixed with a bar, so that it cannot be mistaken for this program's
/// output.
fn question_text(question: &Question, lines_max: usize) -> String {
    let Question { id, session_name, project, .. } = question;
    let style = if question.state == "open" { CAUTION } else { QUIET };
    let age = time::age(question.asked_at_unix_ms);
    let mut text =
        format!("{}  {session_name} ({project}) {}, {age} ago\n", paint(style, id), what_it_wants(question));
    for line in question.text.lines().take(lines_max) {
        text += &format!("  | {}\n", one_line(line));
    }
    if question.truncated || question.text.lines().count() > lines_max {
        text += &format!("  there is more: stratavore inbox show {id}\n");
    }
    let footer = match question.kind.as_str() {
        _ if question.state != "open" => outcome(question),
        "terminal" => format!("stratavore attach {session_name}"),
        "options" => {
            let options = (1..)
                .zip(&question.choices)
                .map(|(number, label)| format!("{number}. {}\n  ", one_line(label)));
            format!("{}stratavore inbox answer {id} NUMBER, or --text TEXT", options.collect::<String>())
        }
        _ => one_line(&format!(
            "stratavore inbox answer {id} {}, or --text WHY_NOT",
            question.choices.join("|")
        )),
    };
    format!("{text}  {footer}\n")
}

/// Prints a list of questions. `more` is the number of further questions that the node left out.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn list(output: Output, questions: &[Question], more: u32) -> Result<()> {
    match output {
        Output::Json => {
            json::print(&json::List::new(
                "QuestionList",
                questions.iter().cloned().map(QuestionJson::from).collect(),
            ))?;
        }
        Output::Table if questions.is_empty() => super::print_message("nobody waits for an answer"),
        Output::Table => {
            let texts = questions.iter().map(|question| question_text(question, LISTED_LINES_MAX));
            super::print(&texts.collect::<Vec<_>>().join("\n"))?;
        }
    }
    if more > 0 {
        super::print_message(&format!("{more} more are left out; choose with --project or --session"));
    }
    Ok(())
}

/// Prints a question that was just asked, answered or closed.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn print_change(output: Output, question: &Question) -> Result<()> {
    match output {
        Output::Json => json::print_line(&QuestionJson::from(question.clone())),
        Output::Table if question.state == "open" => super::print(&question_text(question, LISTED_LINES_MAX)),
        Output::Table => {
            super::print(&format!("{}  {} {}\n", question.id, question.session_name, outcome(question)))
        }
    }
}

/// Prints one question with its full text.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn show(output: Output, response: GetQuestionResponse) -> Result<()> {
    let mut question = response.question.unwrap_or_default();
    // The full text comes from the session's host. `problem` says why the host could not be asked.
    let is_cut = question.truncated && !response.problem.is_empty();
    if response.problem.is_empty() {
        (question.text, question.truncated) = (response.full_text, false);
    }
    match output {
        Output::Json => {
            let input = Some(serde_json::from_str(&response.input_json).unwrap_or_default());
            json::print(&json::List::new("QuestionList", vec![QuestionJson { input, ..question.into() }]))?;
        }
        Output::Table => {
            super::print(&question_text(&Question { truncated: false, ..question }, usize::MAX))?
        }
    }
    if is_cut {
        super::print_message(&one_line(&format!("only the beginning is shown: {}", response.problem)));
    }
    Ok(())
}

/// Prints the policies.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn policies(output: Output, policies: &[Policy]) -> Result<()> {
    let items = policies.iter().map(|policy| {
        json!({
            "id": policy.id, "project": non_empty(&policy.project), "tool": policy.tool, "pattern": non_empty(&policy.pattern),
            "choice": policy.choice, "created_by": policy.created_by, "active": policy.active,
            "created_at": time::rfc3339(policy.created_at_unix_ms),
        })
    });
    super::list(output, "PolicyList", items.collect(), || {
        let mut table = Table::new(&["POLICY", "PROJECT", "ANSWER", "TOOL", "BY", "PATTERN"]).wrapping();
        for policy in policies {
            // A policy applies only while its creator has the role that is needed to answer.
            let by = if policy.active {
                policy.created_by.clone()
            } else {
                format!("{} (lacks the role)", policy.created_by)
            };
            let [project, pattern] = [&policy.project, &policy.pattern]
                .map(|text| non_empty(text).unwrap_or_else(|| "(any)".into()));
            table.row(
                [&policy.id, &project, &policy.choice, &policy.tool, &by, &pattern].map(Into::into).into(),
            );
        }
        table
    })
}
