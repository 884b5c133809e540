//! A question that the program's own screen does not show is drawn over its last rows, and two keys answer it.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use stratavore_proto::v1::{AnswerQuestionRequest, Question, WatchQuestionsRequest, WindowSize};
use tokio::sync::mpsc;
use unicode_width::UnicodeWidthChar;

use crate::client::{self, Client};
use crate::filter::one_line;
use crate::term::visible::escape_invisible;
use crate::view;

const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// Keys so soon after a question has left the screen were meant for that one, and not for the next.
const GLANCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum News {
    /// The one that has waited longest.
    Asked(Option<Box<Question>>),
    Refused(String),
}

/// The attachment's side.
#[derive(Debug)]
pub(crate) struct Questions {
    news: mpsc::Receiver<News>,
    answers: mpsc::Sender<(String, String)>,
    shown: Option<Box<Question>>,
    last_left: Option<Instant>,
    /// The first detach key as people say it; none if it detaches alone.
    prefix: Option<String>,
}

/// Also returns the future that feeds them while it is polled. `runner` is none for a runner without a session.
pub(super) fn open(
    client: &Client,
    runner: Option<String>,
    prefix: Option<String>,
) -> (Questions, impl Future<Output = Infallible>) {
    let ((told, news), (answers, typed)) = (mpsc::channel(1), mpsc::channel(1));
    let work = async move {
        if let Some(runner) = runner {
            tokio::join!(follow(client, runner, &told), send(client, typed, &told));
        }
        std::future::pending().await
    };
    (Questions { news, answers, shown: None, last_left: None, prefix }, work)
}

async fn follow(client: &Client, session: String, told: &mpsc::Sender<News>) {
    let request = WatchQuestionsRequest { session, project: String::new() };
    loop {
        match client.once(async |channel| client::inbox(channel).watch_questions(request.clone()).await).await
        {
            Ok(mut stream) => {
                while let Ok(Some(now)) = stream.message().await {
                    let first = now.questions.into_iter().find(|it| it.hidden && it.state == "open");
                    told.send(News::Asked(first.map(Box::new))).await.ok();
                }
            }
            Err(client::Once::Refused(status)) if status.code() != tonic::Code::Unavailable => return,
            Err(_) => {}
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

async fn send(client: &Client, mut typed: mpsc::Receiver<(String, String)>, told: &mpsc::Sender<News>) {
    while let Some((question, choice)) = typed.recv().await {
        let answer = AnswerQuestionRequest { question, choice, through: "cli".into(), ..Default::default() };
        let call = async |channel, request_id| {
            client::inbox(channel)
                .answer_question(AnswerQuestionRequest { request_id, ..answer.clone() })
                .await
        };
        if let Err(failure) = Box::pin(client.mutate("answer the question", None, call)).await {
            told.send(News::Refused(one_line(&failure.render()))).await.ok();
        }
    }
}

impl Questions {
    /// Returns when there is something new to draw; with a refusal, if that is it.
    pub(super) async fn next(&mut self) -> Option<String> {
        loop {
            match self.news.recv().await {
                Some(News::Refused(why)) => return Some(why),
                Some(News::Asked(question)) if question == self.shown => {}
                Some(News::Asked(question)) => {
                    if std::mem::replace(&mut self.shown, question).is_some() {
                        self.last_left = Some(Instant::now());
                    }
                    return None;
                }
                None => std::future::pending().await,
            }
        }
    }

    /// How many digits answer after the prefix.
    pub(super) fn keys(&self) -> u8 {
        let offered = self.shown.as_ref().filter(|_| self.prefix.is_some());
        offered.map_or(0, |question| u8::try_from(question.choices.len()).unwrap_or(u8::MAX).min(9))
    }

    /// `at` counts from 0.
    pub(super) fn answer(&self, at: u8) {
        if let Some(question) = &self.shown
            && self.last_left.is_none_or(|at| at.elapsed() > GLANCE)
            && let Some(choice) = question.choices.get(usize::from(at))
        {
            self.answers.try_send((question.id.clone(), choice.clone())).ok();
        }
    }

    /// At most the lower half of the window; empty while nothing is asked.
    pub(super) fn picture(&self, window: Option<WindowSize>, has_keys: bool) -> String {
        let Some(question) = &self.shown else { return String::new() };
        let (rows, cols) = window.map_or((usize::MAX, 80), |size| (size.rows as usize, size.cols as usize));
        let width = cols.saturating_sub(2).max(1);
        let choices = (1..).zip(&question.choices).map(|(number, label)| format!("{number} {label}"));
        let choices = choices.collect::<Vec<_>>().join(", ");
        let how = match self.prefix.as_ref().filter(|_| has_keys) {
            Some(prefix) => format!("{prefix} then {choices}; or: stratavore inbox answer {}", question.id),
            None => format!("stratavore inbox answer {}: {choices}", question.id),
        };
        let how = wrapped(&how, "", width);
        // Escaped first, because `lines` would drop a carriage return at the end of a line.
        let text = escape_invisible(&question.text);
        let mut body: Vec<_> = text.lines().flat_map(|line| wrapped(line, "| ", width)).collect();
        let room = (rows / 2).saturating_sub(how.len() + 1).max(1);
        if body.len() > room || question.truncated {
            body.truncate(room - 1);
            body.extend(wrapped(&format!("there is more: stratavore inbox show {}", question.id), "", width));
        }
        let head = wrapped(
            &format!("{} {}:", question.session_name, view::inbox::what_it_wants(question)),
            "",
            width,
        );
        [head, body, how].concat().join("\n")
    }
}

/// Rows of `width` cells that each begin with `mark`.
fn wrapped(line: &str, mark: &str, width: usize) -> Vec<String> {
    let (mut rows, mut row, mut used) = (Vec::new(), mark.to_owned(), mark.len());
    let padded = |row: String, used: usize| row + &" ".repeat(width.saturating_sub(used));
    for c in one_line(&escape_invisible(line)).chars() {
        let cells = c.width().unwrap_or(0);
        if used + cells > width && used > mark.len() {
            rows.push(padded(std::mem::replace(&mut row, mark.to_owned()), used));
            used = mark.len();
        }
        row.push(c);
        used += cells;
    }
    rows.push(padded(row, used));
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
            news: mpsc::channel(1).1,
            answers: mpsc::channel(1).0,
            shown: Some(Box::new(question)),
            last_left: None,
            prefix: Some("Ctrl-]".into()),
        };
        let (size, mut display) = (Size { rows: 10, cols: 80 }, Display::new());
        display.fit(Some(size), true);
        display.snapshot(b"\x1b[Hthe program", size, b"");
        display.set_question(&questions.picture(Some(WindowSize { rows: 10, cols: 80 }), true));
        let mut terminal = Screen::new(size);
        terminal.feed(&display.take());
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
