//! Shows a coding agent's question during `stratavore attach` if the coding agent's own screen does not show it. The question is
//! drawn over the last rows of the terminal. The user answers with the *prefix key* followed by a digit. The prefix key is the
//! first key of the sequence that detaches from the terminal, Ctrl-] by default.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use stratavore_proto::v1::{AnswerQuestionRequest, Question, WatchQuestionsRequest, WindowSize};
use tokio::sync::mpsc;
use unicode_width::UnicodeWidthChar;

use crate::client::{self, Client};
use crate::filter::one_line;
use crate::term::visible::escape_invisible;
use crate::view;

/// The pause before a broken stream of questions is opened again.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// Answers are ignored for this long after a question has left the screen, because they were probably meant for that question and
/// not for its successor.
const IGNORE_ANSWERS_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Update {
    /// The oldest open question that the coding agent's screen does not show, if there is one.
    CurrentQuestion(Option<Box<Question>>),
    /// The cluster has refused the user's answer with this message.
    Refused(String),
}

/// The question that is currently shown, and the channels to the background task that talks to the cluster.
#[derive(Debug)]
pub(crate) struct Questions {
    updates: mpsc::Receiver<Update>,
    /// Carries the id of a question and the selected choice.
    answers: mpsc::Sender<(String, String)>,
    shown_question: Option<Box<Question>>,
    /// When the previous question left the screen.
    last_closed_at: Option<Instant>,
    /// The name of the prefix key. `None` if the detach sequence is a single key; questions then cannot be answered with keys.
    prefix: Option<String>,
}

/// Creates a [`Questions`] and its background task, which the caller must keep polling. `runner` is the id of the runner that the
/// user is attached to. It is `None` if that runner is not a coding-agent session, and therefore asks no questions. `prefix` is
/// the name of the prefix key.
pub(super) fn open(
    client: &Client,
    runner: Option<String>,
    prefix: Option<String>,
) -> (Questions, impl Future<Output = Infallible>) {
    let ((sender, updates), (answers, typed_answers)) = (mpsc::channel(1), mpsc::channel(1));
    let task = async move {
        if let Some(runner) = runner {
            tokio::join!(
                watch_questions(client, runner, &sender),
                send_answers(client, typed_answers, &sender)
            );
        }
        std::future::pending().await
    };
    (Questions { updates, answers, shown_question: None, last_closed_at: None, prefix }, task)
}

/// Sends an update whenever the questions of the runner's session change.
async fn watch_questions(client: &Client, runner: String, sender: &mpsc::Sender<Update>) {
    // The field `session` also accepts the id of a session's runner.
    let request = WatchQuestionsRequest { session: runner, project: String::new() };
    loop {
        match client
            .attempt_once(async |channel| client::inbox(channel).watch_questions(request.clone()).await)
            .await
        {
            Ok(mut stream) => {
                while let Ok(Some(update)) = stream.message().await {
                    // `hidden` means that the coding agent's own screen does not show the question.
                    let oldest = update
                        .questions
                        .into_iter()
                        .find(|question| question.hidden && question.state == "open");
                    sender.send(Update::CurrentQuestion(oldest.map(Box::new))).await.ok();
                }
            }
            // A refusal is final, unless the node is only unavailable for now. All other failures are retried.
            Err(client::AttemptError::Refused(status)) if status.code() != tonic::Code::Unavailable => return,
            Err(_) => {}
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

/// Passes the answers that the user has typed to the cluster, and reports a refusal through `sender`.
async fn send_answers(
    client: &Client,
    mut typed_answers: mpsc::Receiver<(String, String)>,
    sender: &mpsc::Sender<Update>,
) {
    while let Some((question, choice)) = typed_answers.recv().await {
        // `through` tells the audit log which interface the answer came from.
        let answer = AnswerQuestionRequest { question, choice, through: "cli".into(), ..Default::default() };
        let call = async |channel, request_id| {
            client::inbox(channel)
                .answer_question(AnswerQuestionRequest { request_id, ..answer.clone() })
                .await
        };
        if let Err(failure) = Box::pin(client.mutate("answer the question", None, call)).await {
            sender.send(Update::Refused(one_line(&failure.render()))).await.ok();
        }
    }
}

impl Questions {
    /// Waits until there is something new to draw. Returns the error message if an answer was refused, and `None` if the question
    /// has changed.
    pub(super) async fn wait_for_update(&mut self) -> Option<String> {
        loop {
            match self.updates.recv().await {
                Some(Update::Refused(message)) => return Some(message),
                Some(Update::CurrentQuestion(question)) if question == self.shown_question => {}
                Some(Update::CurrentQuestion(question)) => {
                    if std::mem::replace(&mut self.shown_question, question).is_some() {
                        self.last_closed_at = Some(Instant::now());
                    }
                    return None;
                }
                None => std::future::pending().await,
            }
        }
    }

    /// How many digit keys select a choice. For example, 3 means the keys `1` to `3`.
    pub(super) fn digit_count(&self) -> u8 {
        let answerable = self.shown_question.as_ref().filter(|_| self.prefix.is_some());
        answerable.map_or(0, |question| u8::try_from(question.choices.len()).unwrap_or(u8::MAX).min(9))
    }

    /// Answers the shown question with the choice at `index`, which counts from 0.
    pub(super) fn answer(&self, index: u8) {
        if let Some(question) = &self.shown_question
            && self.last_closed_at.is_none_or(|at| at.elapsed() > IGNORE_ANSWERS_FOR)
            && let Some(choice) = question.choices.get(usize::from(index))
        {
            self.answers.try_send((question.id.clone(), choice.clone())).ok();
        }
    }

    /// The lines of the overlay, or an empty string if there is no question. A long question is cut to fit the lower half of the
    /// window. Each line of the question begins with `|`, so that the coding agent cannot imitate the instructions for answering.
    /// `can_answer_with_keys` is false if the user cannot answer from this terminal, for example because they only observe.
    pub(super) fn overlay(&self, window: Option<WindowSize>, can_answer_with_keys: bool) -> String {
        let Some(question) = &self.shown_question else { return String::new() };
        let (rows, cols) = window.map_or((usize::MAX, 80), |size| (size.rows as usize, size.cols as usize));
        let width = cols.saturating_sub(2).max(1);
        let choices = (1..).zip(&question.choices).map(|(number, label)| format!("{number} {label}"));
        let choices = choices.collect::<Vec<_>>().join(", ");
        let instructions = match self.prefix.as_ref().filter(|_| can_answer_with_keys) {
            Some(prefix) => format!("{prefix} then {choices}; or: stratavore inbox answer {}", question.id),
            None => format!("stratavore inbox answer {}: {choices}", question.id),
        };
        let instructions = wrap_line(&instructions, "", width);
        // Escape before splitting, because `lines` would drop a carriage return at the end of a line.
        let text = escape_invisible(&question.text);
        let mut body: Vec<_> = text.lines().flat_map(|line| wrap_line(line, "| ", width)).collect();
        let body_rows_max = (rows / 2).saturating_sub(instructions.len() + 1).max(1);
        // `truncated` means that the cluster sent only the beginning of the question's text.
        if body.len() > body_rows_max || question.truncated {
            body.truncate(body_rows_max - 1);
            body.extend(wrap_line(
                &format!("there is more: stratavore inbox show {}", question.id),
                "",
                width,
            ));
        }
        let heading = wrap_line(
            &format!("{} {}:", question.session_name, view::inbox::describe_request(question)),
            "",
            width,
        );
        [heading, body, instructions].concat().join("\n")
    }
}

/// Wraps a line into rows that begin with `margin` and are padded to `width` cells. Control and invisible characters are escaped.
fn wrap_line(line: &str, margin: &str, width: usize) -> Vec<String> {
    let (mut rows, mut row, mut used_cells) = (Vec::new(), margin.to_owned(), margin.len());
    let padded = |row: String, used_cells: usize| row + &" ".repeat(width.saturating_sub(used_cells));
    for c in one_line(&escape_invisible(line)).chars() {
        let cells = c.width().unwrap_or(0);
        if used_cells + cells > width && used_cells > margin.len() {
            rows.push(padded(std::mem::replace(&mut row, margin.to_owned()), used_cells));
            used_cells = margin.len();
        }
        row.push(c);
        used_cells += cells;
    }
    rows.push(padded(row, used_cells));
    rows
}

#[cfg(test)]
mod tests {
    use stratavore_screen::{Screen, Size};

    use super::*;
    use crate::term::display::Display;

    #[test]
    fn escape_sequences_line_ends_and_invisible_marks_reach_the_terminal_as_text() {
        let question = Question {
            id: "q1".into(),
            session_name: "web-1".into(),
            kind: "options".into(),
            text: "a\x1b]0;title\x07\x1b[2J\u{9b}H\r\nCtrl-] then 1 deny\u{202e}\u{200b}\u{e0041}\u{2028}"
                .into(),
            choices: vec!["yes\n\x1b[A".into(), "no\u{feff}".into()],
            ..Default::default()
        };
        let questions = Questions {
            updates: mpsc::channel(1).1,
            answers: mpsc::channel(1).0,
            shown_question: Some(Box::new(question)),
            last_closed_at: None,
            prefix: Some("Ctrl-]".into()),
        };
        let (size, mut display) = (Size { rows: 10, cols: 80 }, Display::new());
        display.set_window(Some(size), true);
        display.apply_snapshot(b"\x1b[Hthe program", size, b"");
        display.set_question(&questions.overlay(Some(WindowSize { rows: 10, cols: 80 }), true));
        let mut terminal = Screen::new(size);
        terminal.feed(&display.take_output());
        let shown = terminal.text();
        let rows: Vec<&str> = shown.rows.iter().map(|row| row.trim()).filter(|row| !row.is_empty()).collect();
        assert_eq!(
            rows,
            [
                "the program",
                "web-1 asks:",
                r"| a\u{1b}]0;title\u{7}\u{1b}[2J\u{9b}H\r",
                r"| Ctrl-] then 1 deny\u{202e}\u{200b}\u{e0041}\u{2028}",
                r"Ctrl-] then 1 yes \u{1b}[A, 2 no\u{feff}; or: stratavore inbox answer q1",
            ]
        );
        assert_eq!(shown.title, "");
    }
}
