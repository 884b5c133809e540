//! Prints the inbox as text or as JSON. A question of the kind `terminal` can only be read and answered in the coding agent's
//! terminal.

use serde::Serialize;
use serde_json::Value;
use stratavore_proto::v1::{GetQuestionResponse, ListQuestionsResponse, Policy, Question, WaitingTask};

use super::json::{self, non_empty};
use super::style::{CAUTION, QUIET, paint};
use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::filter::one_line;
use crate::suggested_commands::adapt_suggestions;

/// The most lines of a question that a list shows. `inbox show` prints all of them.
const LISTED_LINES_MAX: usize = 20;
/// Old failures must not push the questions off the screen.
const OTHER_TASKS_MAX: usize = 10;

/// A question as `-o json` prints it.
#[derive(Debug, Serialize)]
struct QuestionJson {
    id: String,
    /// The id of the session in which the question was asked.
    session: String,
    session_name: String,
    /// The id of the runner that runs the session's coding agent.
    runner: String,
    project: String,
    kind: String,
    tool: Option<String>,
    text: String,
    /// Whether `text` is only the beginning of the question.
    truncated: bool,
    choices: Vec<String>,
    state: String,
    /// The entry of `choices` that was given as the answer.
    choice: Option<String>,
    answer_text: Option<String>,
    answered_by: Option<String>,
    /// Where the answer was given, such as `cli`, `web` or `terminal`.
    answered_through: Option<String>,
    closed_because: Option<String>,
    asked_at: Option<String>,
    answered_at: Option<String>,
    /// Who started the session.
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
            asked_at: time::format_rfc3339(question.asked_at_unix_ms),
            answered_at: time::format_rfc3339(question.answered_at_unix_ms),
            started_by: question.started_by,
            input: None,
        }
    }
}

/// Describes the kind of question with a phrase such as "has a plan", to be printed after the session's name.
pub(crate) fn describe_request(question: &Question) -> String {
    match question.kind.as_str() {
        "tool" | "network" => one_line(&format!("wants to use {}", question.tool)),
        "plan" => "has a plan".into(),
        "terminal" => "is waiting for an answer in its terminal".into(),
        _ => "asks".into(),
    }
}

/// Describes the outcome of a question that is no longer open.
pub(crate) fn describe_outcome(question: &Question) -> String {
    let answer_source = match question.answered_through.as_str() {
        "terminal" => "at the terminal".into(),
        through => format!("by {} ({through})", question.answered_by),
    };
    let parts = [&question.choice, &question.answer_text].into_iter().filter(|part| !part.is_empty());
    let answer = parts.fold(format!("answered {answer_source}"), |text, part| format!("{text}: {part}"));
    one_line(&match question.state.as_str() {
        "closed" if question.passed_on => format!("closed: {}; {answer}", question.closed_because),
        "closed" => format!("closed: {}", question.closed_because),
        "sent" => format!("{answer}; sent, but the coding agent has not confirmed it yet"),
        _ => answer,
    })
}

/// Formats a question. Every line of the coding agent's text is prefixed with `|`, so that it cannot be mistaken for the CLI's
/// own output.
pub(crate) fn format_question(question: &Question, lines_max: usize) -> String {
    let Question { id, session_name, project, .. } = question;
    let style = if question.state == "open" { CAUTION } else { QUIET };
    let age = time::format_age(question.asked_at_unix_ms);
    let mut text = format!(
        "{}  {session_name} ({project}) {}, {age} ago\n",
        paint(style, id),
        describe_request(question)
    );
    for line in question.text.lines().take(lines_max) {
        text += &format!("  | {}\n", one_line(line));
    }
    if question.truncated || question.text.lines().count() > lines_max {
        text += &format!("  there is more text; run `stratavore inbox show {id}` to read it\n");
    }
    let footer = match question.kind.as_str() {
        _ if question.state != "open" => describe_outcome(question),
        "terminal" => format!("stratavore attach {session_name}"),
        "options" => {
            let options = (1..)
                .zip(&question.choices)
                .map(|(number, label)| format!("{number}. {}\n  ", one_line(label)));
            format!("{}stratavore inbox answer {id} NUMBER, or --text TEXT", options.collect::<String>())
        }
        _ => one_line(&format!(
            "stratavore inbox answer {id} {}, or --text REASON_TO_DENY",
            question.choices.join("|")
        )),
    };
    format!("{text}  {footer}\n")
}

/// Prints the questions, and the tasks that need a person.
pub(crate) fn print_list(output: Output, listed: ListQuestionsResponse) -> Result<()> {
    let ListQuestionsResponse { questions, more: omitted_count, tasks, other_tasks } = listed;
    match output {
        Output::Json => {
            let inbox = InboxJson {
                items: questions.into_iter().map(QuestionJson::from).collect(),
                tasks: tasks.iter().map(task_json).collect(),
                other_tasks: other_tasks.iter().map(task_json).collect(),
            };
            json::print(&json::Object::new("QuestionList", inbox))?;
        }
        Output::Table => {
            let mut texts = Vec::from_iter(tasks.iter().map(format_task));
            texts.extend(questions.iter().map(|question| format_question(question, LISTED_LINES_MAX)));
            if texts.is_empty() {
                super::print_message("no open questions");
            }
            texts.extend(other_tasks.iter().take(OTHER_TASKS_MAX).map(format_task));
            super::print(&texts.join(
                "
",
            ))?;
            if other_tasks.len() > OTHER_TASKS_MAX {
                super::print_message("older tasks need you too; `stratavore sessions` lists them");
            }
        }
    }
    if omitted_count > 0 {
        super::print_message(&format!(
            "{omitted_count} more questions are not shown; narrow the list with --project or --session"
        ));
    }
    Ok(())
}

#[derive(Debug, Serialize)]
struct InboxJson {
    items: Vec<QuestionJson>,
    tasks: Vec<Value>,
    other_tasks: Vec<Value>,
}

fn task_json(WaitingTask { session, session_name, project, reason, has_plan, next }: &WaitingTask) -> Value {
    serde_json::json!({
        "session": session, "session_name": session_name, "project": project, "reason": reason, "has_plan": has_plan,
        "next": next.as_ref().map(super::change::NextJson::from)
    })
}

fn format_task(WaitingTask { session_name: name, project, reason, next, .. }: &WaitingTask) -> String {
    let mut text =
        format!("{}: {}\n", paint(CAUTION, &one_line(&format!("{name} in {project}"))), one_line(reason));
    text.extend(
        next.as_ref().map(|next| format!("  next: {}\n", one_line(&adapt_suggestions(&next.command)))),
    );
    text
}

/// Prints a question that was just asked, answered or closed.
pub(crate) fn print_change(output: Output, question: &Question) -> Result<()> {
    match output {
        Output::Json => json::print_line(&QuestionJson::from(question.clone())),
        Output::Table if question.state == "open" => {
            super::print(&format_question(question, LISTED_LINES_MAX))
        }
        Output::Table => super::print(&format!(
            "{}  {} {}\n",
            question.id,
            question.session_name,
            describe_outcome(question)
        )),
    }
}

/// Prints one question with its full text.
pub(crate) fn print_in_full(output: Output, response: GetQuestionResponse) -> Result<()> {
    let mut question = response.question.unwrap_or_default();
    // The full text comes from the session's host. If the host could not be reached, `response.problem` says why.
    let is_text_incomplete = question.truncated && !response.problem.is_empty();
    if response.problem.is_empty() {
        (question.text, question.truncated) = (response.full_text, false);
    }
    match output {
        Output::Json => {
            let input = Some(serde_json::from_str(&response.input_json).unwrap_or_default());
            json::print(&json::List::new("QuestionList", vec![QuestionJson { input, ..question.into() }]))?;
        }
        Output::Table => {
            // Clear `truncated`, or the output would suggest `inbox show`, which is the command that is running.
            super::print(&format_question(&Question { truncated: false, ..question }, usize::MAX))?
        }
    }
    if is_text_incomplete {
        super::print_message(&one_line(&format!("only the beginning is shown: {}", response.problem)));
    }
    Ok(())
}

#[derive(Debug, Serialize)]
struct PolicyJson {
    id: String,
    project: Option<String>,
    tool: String,
    pattern: Option<String>,
    choice: String,
    created_by: String,
    active: bool,
    created_at: Option<String>,
}

/// Prints the policies.
pub(crate) fn print_policies(output: Output, policies: &[Policy]) -> Result<()> {
    let items = policies.iter().map(|policy| PolicyJson {
        id: policy.id.clone(),
        project: non_empty(&policy.project),
        tool: policy.tool.clone(),
        pattern: non_empty(&policy.pattern),
        choice: policy.choice.clone(),
        created_by: policy.created_by.clone(),
        active: policy.active,
        created_at: time::format_rfc3339(policy.created_at_unix_ms),
    });
    super::print_list(output, "PolicyList", items.collect(), || {
        let mut table =
            Table::new(&["POLICY", "PROJECT", "ANSWER", "TOOL", "BY", "PATTERN"]).wrap_last_column();
        for policy in policies {
            // A policy is active only while its creator has a role that allows answering questions.
            let creator = if policy.active {
                policy.created_by.clone()
            } else {
                format!("{} (no longer allowed to answer)", policy.created_by)
            };
            let [project, pattern] = [&policy.project, &policy.pattern]
                .map(|text| non_empty(text).unwrap_or_else(|| "(any)".into()));
            table.add_row(
                [&policy.id, &project, &policy.choice, &policy.tool, &creator, &pattern]
                    .map(Into::into)
                    .into(),
            );
        }
        table
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_question_shows_how_to_answer_it_or_how_it_was_answered() {
        // Two and a half hours ago, so that the age stays `2h` on a slow machine.
        let asked_at_unix_ms = jiff::Timestamp::now().as_millisecond() - 9_000_000;
        let question = |id: &str, kind: &str, text: &str, choices: &[&str]| Question {
            id: id.into(),
            session_name: "web-1".into(),
            project: "web".into(),
            kind: kind.into(),
            text: text.into(),
            choices: choices.iter().map(|choice| (*choice).to_owned()).collect(),
            state: "open".into(),
            asked_at_unix_ms,
            ..Default::default()
        };
        let questions = [
            Question { tool: "Bash".into(), ..question("q1", "tool", "npm install", &["allow", "deny"]) },
            question("q2", "options", "Which database?", &["Postgres", "SQLite"]),
            question("q3", "terminal", "Do you trust this folder?", &[]),
            Question {
                truncated: true,
                ..question("q4", "plan", "1. Add a test\n2. Fix the bug", &["allow", "deny"])
            },
            Question {
                state: "answered".into(),
                choice: "allow".into(),
                answered_by: "alice".into(),
                answered_through: "cli".into(),
                ..question("q5", "plan", "Update the README", &["allow", "deny"])
            },
        ];
        let text = questions.map(|question| format_question(&question, LISTED_LINES_MAX)).join("\n");
        insta::assert_snapshot!("questions", anstream::adapter::strip_str(&text).to_string());
    }
}
