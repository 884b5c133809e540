//! The dialogs that the `top` dashboard opens over its list: a text pager, a coding agent's question, the confirmation of a kill,
//! the form that starts a session, and the choice of a host to move a session to. A dialog stays bound to the list entry that it
//! was opened for, even if the list changes.
//!
//! An `Effect` is an action, such as an API call, that a dialog asks the dashboard's event loop to carry out.

use std::rc::Rc;

use stratavore_proto::v1::{GetQuestionResponse, Host, Question};

use super::data::Entry;
use super::keys::Key;
use super::message::Effect;
use super::text::wrap;
use crate::term::visible::escape_invisible;

/// The size limit for the text of a pager that follows a log. Once the text exceeds the limit, its oldest part is dropped, and
/// half of this many bytes are kept.
const PAGER_BYTES_MAX: usize = 256 * 1024;

/// A question dialog accepts no answer until it has been on the screen for this long. Keys that arrive earlier were meant for
/// something else.
const INPUT_DELAY_MS: i64 = 400;

/// The maximum size of the text that filters the list, or of a free-text answer.
pub(super) const FIELD_BYTES_MAX: usize = 4096;

#[derive(Debug)]
pub(super) enum Dialog {
    Pager {
        /// Identifies this pager, so that text which arrives late for an earlier pager can be dropped.
        number: u64,
        title: String,
        text: Pager,
    },
    Question(Box<QuestionDialog>),
    /// Asks whether to kill the runner of this list entry.
    Kill(Rc<Entry>),
    /// The form that starts a session. The dashboard's `State` holds the form's values and handles its keys.
    Launch,
    /// Asks which host to move the session of `entry` to.
    Move {
        entry: Rc<Entry>,
        hosts: Vec<Rc<Host>>,
        /// The index of the selected host.
        selected: usize,
    },
}

/// Whether the dialog stays open after a key, and the action that the key requests.
#[derive(Debug)]
pub(super) enum KeyResult {
    Stay(Option<Effect>),
    Close(Option<Effect>),
}

impl Dialog {
    /// `page` is the number of rows that PageUp and PageDown move.
    pub(super) fn handle_key(&mut self, key: &Key, page: usize, now_ms: i64) -> KeyResult {
        match (self, key) {
            (Self::Launch, _) => {}
            (Self::Question(dialog), _) => return dialog.handle_key(key, page, now_ms),
            (Self::Kill(entry), Key::Char('y')) => {
                return KeyResult::Close(Some(Effect::Kill {
                    runner: entry.runner.clone(),
                    name: entry.name.clone(),
                }));
            }
            (Self::Kill(_), _) | (_, Key::Esc | Key::Char('q')) => return KeyResult::Close(None),
            (Self::Move { entry, hosts, selected }, Key::Enter | Key::Char('!')) => {
                // Enter lets the coding agent finish its work on the current message first; `!` moves the session at once.
                let (session, immediately) = (entry.session.clone(), *key != Key::Enter);
                return KeyResult::Close(hosts.get(*selected).map(|host| Effect::Move {
                    session,
                    host: host.name.clone(),
                    now: immediately,
                }));
            }
            (Self::Move { hosts, selected, .. }, _) => {
                *selected = index_after_key(*selected, key, page, hosts.len()).unwrap_or(*selected)
            }
            (Self::Pager { text, .. }, _) => text.scroll(key, page),
        }
        KeyResult::Stay(None)
    }
}

/// Returns the new index after a movement key, such as Up or End, in a list of `count` items. Returns `None` for any other key.
pub(super) fn index_after_key(current: usize, key: &Key, page: usize, count: usize) -> Option<usize> {
    let target = match key {
        Key::Up | Key::Char('k') => current.saturating_sub(1),
        Key::Down | Key::Char('j') => current + 1,
        Key::PageUp => current.saturating_sub(page),
        Key::PageDown | Key::Char(' ') => current + page,
        Key::Home | Key::Char('g') => 0,
        Key::End | Key::Char('G') => count,
        _ => return None,
    };
    Some(target.min(count.saturating_sub(1)))
}

/// Applies a key to a text field. Returns false, and leaves the field unchanged, if the text would exceed `bytes_max`.
pub(super) fn edit_field(field: &mut String, key: &Key, bytes_max: usize) -> bool {
    let typed = match key {
        Key::Char(letter) => letter.to_string(),
        Key::Paste(text) => text.replace("\r\n", "\n").replace('\r', "\n"),
        Key::Backspace => {
            field.pop();
            return true;
        }
        Key::Ctrl('u') => {
            field.clear();
            return true;
        }
        _ => return true,
    };
    let fits = field.len() + typed.len() <= bytes_max;
    if fits {
        field.push_str(&typed);
    }
    fits
}

/// A scrollable text. The caller must remove all control characters except newlines and tabs.
#[derive(Debug, Default)]
pub(super) struct Pager {
    text: String,
    /// The text, wrapped to `width`.
    rows: Vec<String>,
    /// The width that `rows` was wrapped to; 0 if the text has changed since.
    width: usize,
    height: usize,
    /// The index of the first visible row.
    top: usize,
    /// Whether the pager scrolls along as text is appended.
    follows: bool,
}

impl Pager {
    pub(super) fn new(text: &str, follows: bool) -> Self {
        Self { text: text.to_owned(), follows, ..Self::default() }
    }

    pub(super) fn replace(&mut self, text: String) {
        (self.text, self.width) = (text, 0);
    }

    pub(super) fn append(&mut self, text: &str) {
        self.text.push_str(text);
        self.width = 0;
        // If the user has scrolled back, keep more text, so that the part that they are reading does not move.
        if self.text.len() > PAGER_BYTES_MAX * if self.follows { 1 } else { 8 } {
            self.text.drain(..self.text.ceil_char_boundary(self.text.len() - PAGER_BYTES_MAX / 2));
        }
    }

    /// Sets the size of the pager, and returns the visible rows.
    pub(super) fn lay_out(&mut self, width: usize, height: usize) -> &[String] {
        if self.width != width {
            self.rows = wrap(&self.text, width);
        }
        (self.width, self.height) = (width, height);
        self.top = if self.follows { self.top_max() } else { self.top.min(self.top_max()) };
        &self.rows[self.top..self.rows.len().min(self.top + height)]
    }

    fn top_max(&self) -> usize {
        self.rows.len().saturating_sub(self.height)
    }

    pub(super) fn rows_below(&self) -> usize {
        self.top_max() - self.top
    }

    /// Says which lines are visible; empty if all are.
    pub(super) fn position_label(&self) -> String {
        if self.top_max() == 0 {
            return String::new();
        }
        format!("lines {}-{} of {}", self.top + 1, self.top + self.height, self.rows.len())
    }

    fn scroll(&mut self, key: &Key, page: usize) {
        if let Some(top) = index_after_key(self.top, key, page.min(self.height), self.top_max() + 1) {
            (self.top, self.follows) = (top, top > 0 && top == self.top_max());
        }
    }
}

/// The state of a question dialog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// The question's full text is being fetched. The dashboard's list might hold only the beginning of that text.
    Loading,
    /// The full text has arrived, but has not been drawn yet. The drawing code changes this phase to `Shown`.
    Loaded,
    /// The question has been on the screen since this time.
    Shown { since_ms: i64 },
    /// The answer is on its way to the cluster.
    Sending,
    /// The question no longer accepts an answer. The dialog stays on the screen, because otherwise keys that were meant for it
    /// would act on the list.
    Closed,
}

/// The dialog in which the user answers a coding agent's question.
#[derive(Debug)]
pub(super) struct QuestionDialog {
    pub(super) question: Rc<Question>,
    pub(super) text: Pager,
    pub(super) phase: Phase,
    /// The index of the selected choice.
    pub(super) selected_choice: Option<usize>,
    /// A free-text answer, while one is being typed.
    pub(super) typed_answer: Option<String>,
    /// An error or warning to show in the dialog; empty if there is none.
    pub(super) problem: String,
}

impl QuestionDialog {
    pub(super) fn new(question: Rc<Question>) -> Self {
        let text = Pager::new(&escape_invisible(&question.text), false);
        Self {
            question,
            text,
            phase: Phase::Loading,
            selected_choice: None,
            typed_answer: None,
            problem: String::new(),
        }
    }

    /// Shows the fetched full text of the question. If the fetch failed, the text from the list stays, with a warning if it is
    /// incomplete.
    pub(super) fn set_full_text(&mut self, response: Result<Box<GetQuestionResponse>, String>) {
        if self.phase != Phase::Loading {
            return;
        }
        self.phase = Phase::Loaded;
        let problem = match response {
            Ok(response) if response.problem.is_empty() && !response.full_text.is_empty() => {
                return self.text.replace(escape_invisible(&response.full_text));
            }
            Ok(response) => response.problem,
            Err(problem) => problem,
        };
        if self.question.truncated {
            self.problem = format!("This is only the beginning of the question: {problem}");
        }
    }

    /// Whether the dialog accepts keys that choose, type or send an answer.
    pub(super) fn is_ready(&self, now_ms: i64) -> bool {
        matches!(self.phase, Phase::Shown { since_ms } if (now_ms - since_ms).abs() >= INPUT_DELAY_MS)
    }

    fn handle_key(&mut self, key: &Key, page: usize, now_ms: i64) -> KeyResult {
        let (is_ready, choice_count) = (self.is_ready(now_ms), self.question.choices.len());
        match (&mut self.typed_answer, key) {
            (Some(_), Key::Esc) if is_ready => self.typed_answer = None,
            // Only Esc closes the dialog. The user might be typing a sentence. If one of its letters closed the dialog, the list
            // would take the remaining letters as commands.
            (_, Key::Esc) => return KeyResult::Close(None),
            (Some(typed), Key::Enter) if is_ready && !typed.trim().is_empty() => {
                let text = typed.clone();
                return self.send(String::new(), text);
            }
            (Some(typed), Key::Char(_) | Key::Paste(_) | Key::Backspace | Key::Ctrl(_)) => {
                edit_field(typed, key, FIELD_BYTES_MAX);
            }
            (None, Key::Char('t')) if is_ready && self.question.takes_text => {
                (self.typed_answer, self.selected_choice) = (Some(String::new()), None);
            }
            (None, Key::Char(digit @ '1'..='9')) if is_ready => {
                self.selected_choice = Some(*digit as usize - '1' as usize).filter(|at| *at < choice_count);
            }
            (None, Key::Tab | Key::Right) if is_ready && choice_count > 0 => {
                self.selected_choice = Some(self.selected_choice.map_or(0, |at| (at + 1) % choice_count));
            }
            (None, Key::BackTab | Key::Left) if is_ready && choice_count > 0 => {
                self.selected_choice =
                    Some((self.selected_choice.unwrap_or(0) + choice_count - 1) % choice_count);
            }
            (None, Key::Enter) if is_ready => {
                if let Some(choice) =
                    self.selected_choice.and_then(|at| self.question.choices.get(at)).cloned()
                {
                    return self.send(choice, String::new());
                }
            }
            _ => self.text.scroll(key, page),
        }
        KeyResult::Stay(None)
    }

    /// Returns the effect that sends the answer. Either `choice` or the free `text` is set, and the other is empty.
    fn send(&mut self, choice: String, text: String) -> KeyResult {
        self.phase = Phase::Sending;
        KeyResult::Stay(Some(Effect::Answer { id: self.question.id.clone(), choice, text }))
    }
}
