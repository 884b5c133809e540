//! The state of the `top` dashboard and its logic. Key presses and updates from the cluster change the state. Handling a key can
//! also return an `Effect`: an API call or CLI command for the event loop to run. This file uses no clock, terminal or
//! connection, so tests can drive it directly.

use std::rc::Rc;

use stratavore_proto::v1::{GetStatusResponse, HostState, Question};

use super::data::{Data, Entry, Group};
use super::dialog::{
    Dialog, FIELD_BYTES_MAX, KeyResult, Pager, Phase, QuestionDialog, edit_field, index_after_key,
};
use super::form::Form;
use super::keys::Key;
use super::list::{self, ListItem, Row, Tab};
use super::message::{Effect, LaunchFailure, Launched, Message, Outcome, PagerContent};

/// The smallest usable window, as columns and rows. A smaller window cannot show what the user is asked to confirm, so the
/// dashboard then accepts only the keys that quit or redraw.
const SIZE_MIN: (usize, usize) = (30, 8);

/// The rows that the summary, the tabs, the column headers and the key hints take.
const NON_LIST_ROWS: usize = 4;

const HELP_TEXT: &str = "\
Everywhere
  ↑ ↓ j k     move by a row; PgUp, PgDn by a page; g, G to the top, bottom
  1-7, Tab    sessions, inbox, hosts, queue, budgets, cluster, audit
  n           start a new session
  /           filter by words, or host:NAME project:NAME state:WORD
  w           answer the question that has waited longest
  Esc         back; clears the filter
  q, Ctrl-C   quit; Ctrl-L draws the screen again
The selected session
  Enter       attach; press Ctrl-] and then d to come back
  o           observe: watch its terminal without typing
  T           attach, and take over from whoever is typing
  a           answer its question
  e           explain the choice of its host, or why it is still queued
  l           logs, live
  c           conversation
  s           open a shell in its working directory
  r           resume it, if it is not running
  m           move it to another host
  p           pause it, or let it continue
  K           kill it; you are asked to confirm
The selected host
  Enter       what runs there
Budgets
  u           show the chart in dollars or in tokens
The selected audit entry
  Enter       its complete text
The form for a new session
  Tab ↑ ↓     go to another field
  ← →         choose a project, program or workspace
  Ctrl-U      clear the text
  Enter       on the Start button: launch the session
              in the Message field: add a line";

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) now_ms: i64,
    /// Columns and rows of the window.
    pub(super) size: (usize, usize),
    pub(super) data: Data,
    /// The last time (in Unix ms) at which the data was known to be current, and the id of the node that supplied it. `None`
    /// until the first complete list of runners has arrived.
    pub(super) last_confirmation: Option<(i64, u64)>,
    /// Why the connection to the cluster is lost; `None` while it works.
    pub(super) connection_error: Option<String>,
    /// The tabs whose data the cluster refuses to show to this user, each with the reason.
    pub(super) refused_tabs: Vec<(Tab, String)>,
    pub(super) tab: Tab,
    pub(super) filter: String,
    /// Whether typed characters go into `filter`.
    pub(super) is_filtering: bool,
    /// One item for each session and for each runner without a session, sorted by their [`Group`], such as waiting or failed.
    pub(super) items: Vec<ListItem>,
    /// The rows that were drawn last. Keys act on these, so an update that the user has not seen cannot change the target of a
    /// key.
    pub(super) rows: Vec<Row>,
    /// The index of the first visible row.
    pub(super) scroll_offset: usize,
    pub(super) dialog: Option<Dialog>,
    /// The result of the last action, shown until the next key.
    pub(super) notice: Option<Outcome>,
    /// The form for a new session. It keeps its content while its dialog is closed.
    pub(super) form: Form,
    /// Whether the chart on the budgets tab shows dollars for a budget in tokens, and tokens for a budget in dollars. Normally
    /// the chart uses the unit of the selected budget.
    pub(super) is_chart_unit_switched: bool,
    /// The index in `rows` of the selected row, or of the place where that row was.
    cursor: usize,
    /// The identifier ([`Row::key`]) of the selected row. If that row disappears, nothing is selected until the user moves the
    /// cursor.
    selected: Option<String>,
    /// The id of the node that the dashboard is connected to.
    node_id: u64,
    /// The number of the newest pager (a dialog with scrolling text). Text that arrives for an older pager is dropped.
    last_pager_number: u64,
    /// Whether `items` and `rows` must be rebuilt before the next drawing.
    has_updates: bool,
}

impl State {
    pub(super) fn update(&mut self, message: Message) {
        self.has_updates |= !matches!(message, Message::Text { .. });
        match message {
            Message::Status(status) => self.update_status(*status),
            Message::ConnectionLost(why) => self.connection_error = Some(why),
            // A new stream of updates about runners begins. It starts with a snapshot, which lists all runners.
            Message::RunnerStreamOpened => {
                self.refused_tabs.clear();
                self.data.begin_snapshot();
            }
            Message::Runners(change) => {
                self.data.update_runners(&change);
                if change.snapshot_end {
                    (self.last_confirmation, self.connection_error) =
                        (Some((self.now_ms, self.node_id)), None);
                }
            }
            Message::Sessions { entries, is_cut } => {
                self.data.are_sessions_cut = is_cut;
                self.data.sessions =
                    entries.into_iter().map(|entry| (entry.session.clone(), Rc::new(entry))).collect();
            }
            Message::Questions(questions) => self.update_questions(questions),
            Message::Budgets(budgets) => self.data.budgets = budgets.into_iter().map(Rc::new).collect(),
            // The bill is the recent cost of model usage, by day and project.
            Message::Bill(bill) => self.data.bill = Some(bill),
            Message::Audit(Ok((entries, note))) => {
                self.data.audit = entries.into_iter().rev().map(Rc::new).collect();
                self.data.audit_note = Some(Ok(note));
            }
            Message::Audit(Err(problem)) => self.data.audit_note = Some(Err(problem)),
            Message::Projects(projects) => self.form.set_projects(projects),
            Message::Launched(result) => self.on_launched(result),
            Message::Refused(tab, why) => self.refused_tabs.push((tab, why)),
            Message::Text { pager: pager_number, replaces, text: new_text } => match &mut self.dialog {
                Some(Dialog::Pager { number, text, .. }) if *number == pager_number && replaces => {
                    text.replace(new_text)
                }
                Some(Dialog::Pager { number, text, .. }) if *number == pager_number => text.append(&new_text),
                _ => {}
            },
            Message::Question { id, response } => {
                if let Some(dialog) = self.question_dialog(&id) {
                    dialog.set_full_text(response);
                }
            }
            Message::Answered { id, outcome } => self.on_answered(&id, outcome),
            Message::Notice(outcome) => self.notice = Some(outcome),
        }
    }

    fn update_status(&mut self, mut status: GetStatusResponse) {
        self.node_id = status.answered_by;
        // The data is still current if the node has a Raft quorum, and the stream of runners works and has delivered its whole
        // snapshot.
        if status.quorum
            && self.connection_error.is_none()
            && self.last_confirmation.is_some()
            && !self.data.is_loading_snapshot()
        {
            self.last_confirmation = Some((self.now_ms, self.node_id));
        }
        // Shorter names come first, so that `host-9` precedes `host-10`.
        status.hosts.sort_by(|a, b| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
        self.data.hosts = status.hosts.into_iter().map(Rc::new).collect();
        self.data.nodes = status.nodes.into_iter().map(Rc::new).collect();
        self.data.alarms = status.alarms;
    }

    fn update_questions(&mut self, questions: Vec<Question>) {
        self.data.questions =
            questions.into_iter().filter(|question| question.state == "open").map(Rc::new).collect();
        if let Some(Dialog::Question(dialog)) = &mut self.dialog
            && !matches!(dialog.phase, Phase::Sending | Phase::Closed)
            && !self.data.questions.iter().any(|open| open.id == dialog.question.id)
        {
            dialog.phase = Phase::Closed;
            dialog.problem =
                "The question is no longer open: it was answered elsewhere, or its session stopped waiting."
                    .into();
        }
    }

    fn on_answered(&mut self, id: &str, outcome: Outcome) {
        let is_open = self.data.questions.iter().any(|open| open.id == id);
        match (self.question_dialog(id), outcome) {
            (Some(dialog), Err(problem)) => {
                // Sending the answer has failed. If the question is still open, go back to the phase before the answer, so that
                // the user can try again.
                dialog.phase = if is_open { Phase::Loaded } else { Phase::Closed };
                (dialog.problem, dialog.selected_choice) = (problem, None);
            }
            (Some(_), success) => (self.dialog, self.notice) = (None, Some(success)),
            (None, outcome) => self.notice = Some(outcome),
        }
    }

    fn on_launched(&mut self, result: Result<Launched, LaunchFailure>) {
        let is_form_open = matches!(self.dialog, Some(Dialog::Launch));
        match result {
            Ok(launched) => {
                (self.form, self.notice) = (Form::default(), Some(Ok(launched.notice)));
                // Select the new session, unless the user has already left the form to do something else.
                if is_form_open {
                    self.dialog = None;
                    self.switch_tab(Tab::Sessions, String::new());
                    self.selected = Some(launched.row_key);
                }
            }
            Err(failure) => {
                if !is_form_open {
                    self.notice = Some(Err(format!("{} (press n to open the form again)", failure.problem)));
                }
                self.form.handle_launch_failure(failure);
            }
        }
    }

    fn question_dialog(&mut self, id: &str) -> Option<&mut QuestionDialog> {
        match &mut self.dialog {
            Some(Dialog::Question(dialog)) if dialog.question.id == id => Some(dialog),
            _ => None,
        }
    }

    /// Rebuilds the rows if updates have arrived. Call this right before drawing.
    pub(super) fn refresh(&mut self) {
        if std::mem::take(&mut self.has_updates) {
            self.items = list::build_items(&self.data, self.now_ms);
            self.rebuild_rows();
        }
    }

    fn rebuild_rows(&mut self) {
        self.rows = list::matching_rows(self.tab, &self.data, &self.items, &self.filter);
        let at = match &self.selected {
            Some(key) => self.rows.iter().position(|row| row.key() == key.as_str()),
            // Select the first row, but only once the complete list has arrived.
            None => self.last_confirmation.map(|_| 0),
        };
        self.cursor = self.cursor.min(self.rows.len().saturating_sub(1));
        if let Some(at) = at {
            self.select(at);
        }
    }

    fn select(&mut self, at: usize) {
        if let Some(row) = self.rows.get(at) {
            (self.cursor, self.selected) = (at, Some(row.key().into_owned()));
        }
    }

    fn switch_tab(&mut self, tab: Tab, filter: String) {
        (self.tab, self.filter, self.selected, self.cursor) = (tab, filter, None, 0);
        self.rebuild_rows();
    }

    /// The index of the selected row.
    pub(super) fn selection(&self) -> Option<usize> {
        let row = self.rows.get(self.cursor)?;
        (row.key() == self.selected.as_deref()?).then_some(self.cursor)
    }

    pub(super) fn selected_row(&self) -> Option<&Row> {
        self.selection().map(|at| &self.rows[at])
    }

    /// Scrolls until the cursor is within the `height` visible rows.
    pub(super) fn scroll(&mut self, height: usize) {
        let offset_min = (self.cursor + 1).saturating_sub(height);
        self.scroll_offset =
            self.scroll_offset.min(self.cursor).min(self.rows.len().saturating_sub(height)).max(offset_min);
    }

    pub(super) fn count_in_group(&self, group: Group) -> usize {
        self.items.partition_point(|item| item.group <= group)
            - self.items.partition_point(|item| item.group < group)
    }

    pub(super) fn is_too_small(&self) -> bool {
        self.size.0 < SIZE_MIN.0 || self.size.1 < SIZE_MIN.1
    }

    pub(super) fn handle_key(&mut self, key: &Key) -> Option<Effect> {
        match key {
            Key::Ctrl('c') => return Some(Effect::Quit),
            Key::Ctrl('l') => return Some(Effect::Redraw),
            _ if self.is_too_small() => return (*key == Key::Char('q')).then_some(Effect::Quit),
            _ => self.notice = None,
        }
        let page_rows = self.size.1 - NON_LIST_ROWS;
        if let Some(dialog) = &mut self.dialog {
            let result = match dialog {
                Dialog::Launch => self.form.handle_key(key),
                other => other.handle_key(key, page_rows, self.now_ms),
            };
            return match result {
                KeyResult::Stay(effect) => effect,
                KeyResult::Close(effect) => {
                    self.dialog = None;
                    effect
                }
            };
        }
        if self.is_filtering && matches!(key, Key::Char(_) | Key::Paste(_) | Key::Backspace | Key::Ctrl(_)) {
            let mut filter = std::mem::take(&mut self.filter);
            edit_field(&mut filter, key, FIELD_BYTES_MAX);
            self.switch_tab(self.tab, filter);
            return None;
        }
        if let Some(at) = index_after_key(self.cursor, key, page_rows, self.rows.len()) {
            // When the selected row disappears, the next row moves up under the cursor, but is not selected. "Down" then selects
            // this row instead of skipping it.
            let is_step_onto_successor = self.selection().is_none() && at == self.cursor + 1;
            self.select(if is_step_onto_successor { self.cursor } else { at });
            return None;
        }
        self.handle_command_key(key).unwrap_or_else(|why| {
            self.notice = Some(Err(why));
            None
        })
    }

    /// Handles a key that neither moves the cursor nor edits text. An error is shown to the user as a notice.
    fn handle_command_key(&mut self, key: &Key) -> Result<Option<Effect>, String> {
        let was_filtering = std::mem::take(&mut self.is_filtering);
        let tab_at = |at: usize| Tab::ALL[at % Tab::ALL.len()];
        match key {
            Key::Enter if was_filtering => {}
            Key::Char('q') => return Ok(Some(Effect::Quit)),
            Key::Char('?') => {
                let scrolls_to_new_text = false;
                self.open_pager("keys".into(), Pager::new(HELP_TEXT, scrolls_to_new_text));
            }
            Key::Char('/') => self.is_filtering = true,
            Key::Esc => {
                self.filter.clear();
                self.rebuild_rows();
            }
            Key::Char(digit @ '1'..='7') => {
                self.switch_tab(tab_at(*digit as usize - '1' as usize), String::new())
            }
            Key::Tab | Key::Right => self.switch_tab(tab_at(self.tab as usize + 1), String::new()),
            Key::BackTab | Key::Left => {
                self.switch_tab(tab_at(self.tab as usize + Tab::ALL.len() - 1), String::new())
            }
            Key::Char('n') => {
                let project = match self.selected_row() {
                    Some(Row::Item(item)) => Some(item.entry.project.clone()),
                    _ => None,
                };
                self.form.open(project.as_deref(), &self.data.hosts);
                self.dialog = Some(Dialog::Launch);
                return Ok(Some(Effect::FetchProjects));
            }
            Key::Char('u') if self.tab == Tab::Budgets => self.is_chart_unit_switched ^= true,
            Key::Char('w') => {
                let oldest = self.data.questions.first().cloned();
                return Ok(
                    self.open_question(oldest.ok_or_else(|| self.why_no_question("no question is open"))?)
                );
            }
            Key::Enter => return self.act_on_selection('\n'),
            Key::Char(letter) if "oTaelcsrmpK".contains(*letter) => return self.act_on_selection(*letter),
            _ => {}
        }
        Ok(None)
    }

    /// Explains why there is no question to answer: the cluster's refusal to show the inbox, if any, or else `fallback`.
    fn why_no_question(&self, fallback: &str) -> String {
        let refusal = self.refused_tabs.iter().find(|(tab, _)| *tab == Tab::Inbox);
        refusal.map_or_else(|| fallback.to_owned(), |(_, why)| why.clone())
    }

    /// Runs the action of a key on the selected row. `'\n'` stands for Enter, and [`HELP_TEXT`] explains the letters.
    fn act_on_selection(&mut self, letter: char) -> Result<Option<Effect>, String> {
        let row = self.selected_row().cloned().ok_or("nothing is selected; press ↑ or ↓ to select a row")?;
        let entry = match (row, letter) {
            (Row::Question(question), '\n' | 'a')
            | (Row::Item(ListItem { question: Some(question), .. }), 'a') => {
                return Ok(self.open_question(question));
            }
            (Row::Item(item), _) => item.entry,
            (Row::Question(question), _) => self
                .data
                .runners
                .get(&question.runner)
                .cloned()
                .ok_or("the runner that asked this question is gone")?,
            (Row::Host(host), '\n') => {
                self.switch_tab(Tab::Sessions, format!("host:{}", host.name));
                return Ok(None);
            }
            (Row::Audit(entry), '\n') => {
                let scrolls_to_new_text = false;
                let pager = Pager::new(&list::audit_details(&entry), scrolls_to_new_text);
                self.open_pager("audit entry".into(), pager);
                return Ok(None);
            }
            _ => return Err("that key acts on a session; press 1 to list the sessions".into()),
        };
        let name = entry.name.as_str();
        let run_command =
            |words: &[&str]| Ok(Some(Effect::RunCommand(words.iter().map(|&word| word.into()).collect())));
        match letter {
            'a' => Err(self.why_no_question(&format!(
                "{name} has no open question; press w for the oldest question of any session"
            ))),
            'e' => Ok(self.open_pager_for(PagerContent::Explanation, "explain", &entry)),
            'l' => Ok(self.open_pager_for(PagerContent::Logs, "logs of", &entry)),
            'c' | 's' | 'r' | 'm' if entry.session.is_empty() => {
                Err(format!("{name} is a plain command, not a session"))
            }
            'c' => Ok(self.open_pager_for(PagerContent::Conversation, "conversation of", &entry)),
            's' => run_command(&["exec", &entry.session]),
            'r' if entry.is_live => Err(format!("{name} is already live")),
            // Do not attach, because the session might be queued until a host has room. The list shows the session while it
            // waits.
            'r' => run_command(&["resume", "--detach", &entry.session]),
            _ if !entry.is_live && entry.session.is_empty() => {
                Err(format!("{name} has ended; press l to see its logs"))
            }
            _ if !entry.is_live => {
                Err(format!("{name} is not running; press r to resume it, or c to see its conversation"))
            }
            'm' => self.choose_host(entry).map(|()| None),
            'p' => Ok(Some(Effect::SetPaused { runner: entry.runner.clone(), paused: !entry.is_paused })),
            'K' => {
                self.dialog = Some(Dialog::Kill(entry));
                Ok(None)
            }
            _ if entry.group == Group::Queued => {
                Err(format!("{name} is waiting to start; press e to see why"))
            }
            'o' => run_command(&["attach", "--observe", name]),
            'T' => run_command(&["attach", "--steal", name]),
            _ => run_command(&["attach", name]),
        }
    }

    fn open_question(&mut self, question: Rc<Question>) -> Option<Effect> {
        let effect = Effect::FetchQuestion(question.id.clone());
        let is_open = self.data.questions.iter().any(|open| open.id == question.id);
        if is_open {
            self.dialog = Some(Dialog::Question(Box::new(QuestionDialog::new(question))));
        } else {
            self.notice = Some(Err("that question has just been closed".into()));
        }
        is_open.then_some(effect)
    }

    /// Opens a pager and returns its number.
    fn open_pager(&mut self, title: String, text: Pager) -> u64 {
        self.last_pager_number += 1;
        self.dialog = Some(Dialog::Pager { number: self.last_pager_number, title, text });
        self.last_pager_number
    }

    fn open_pager_for(&mut self, content: PagerContent, title: &str, entry: &Entry) -> Option<Effect> {
        let scrolls_to_new_text = content != PagerContent::Explanation;
        let text = Pager::new("reading…", scrolls_to_new_text);
        let id = if content == PagerContent::Conversation { &entry.session } else { &entry.runner };
        Some(Effect::FetchPagerText {
            pager: self.open_pager(format!("{title} {}", entry.name), text),
            content,
            id: id.clone(),
        })
    }

    /// Opens the dialog in which the user chooses the host to move a session to.
    fn choose_host(&mut self, entry: Rc<Entry>) -> Result<(), String> {
        let mut hosts = self.data.hosts.clone();
        // A cordoned host takes no new runners.
        hosts.retain(|host| host.state() == HostState::Ready && !host.cordoned && host.name != entry.host);
        if hosts.is_empty() {
            return Err(format!("no other host is ready for {}; press 3 to list the hosts", entry.name));
        }
        self.dialog = Some(Dialog::Move { entry, hosts, selected: 0 });
        Ok(())
    }
}
