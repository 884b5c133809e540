//! The core of the dashboard: updates and keys in, effects out. It has no clock, no terminal and no connection.

use std::rc::Rc;

use stratavore_proto::v1::{GetStatusResponse, HostState, Question};

use super::data::{Data, Entry, Group};
use super::dialog::{Ask, Dialog, FIELD_BYTES_MAX, KeyResult, Pager, Phase, edit, moved};
use super::form::Form;
use super::keys::Key;
use super::list::{self, Row, Tab, Work};
use super::message::{Content, Effect, LaunchFailure, Launched, Message, Outcome};

/// In a smaller window nobody can read what they would agree to, so keys do nothing there.
const SIZE_MIN: (usize, usize) = (30, 8);

/// Rows of the window that are no part of a list.
const FRAME_ROWS: usize = 4;

const KEYS: &str = "\
Everywhere
  ↑ ↓ j k     one row; PgUp, PgDn a page; g, G first, last
  1-7, Tab    sessions, inbox, hosts, queue, budgets, cluster, audit
  n           start a new session
  /           filter by words, or host:NAME project:NAME state:WORD
  w           answer the question that has waited longest
  Esc         back; clears the filter
  q, Ctrl-C   quit; Ctrl-L draws the screen again
The selected session
  Enter       attach; Ctrl-] then d comes back
  o           observe: attach without a keyboard
  T           take the keyboard from whoever has it
  a           answer its question
  e           explain why it is where it is, or still waits
  l           logs, live
  c           conversation
  s           shell in its tree
  r           resume it, if it rests
  m           move it to another host
  K           kill it, after a question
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
  Enter       on Start: launch it; in the message: a new line";

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) now_ms: i64,
    /// Columns and rows of the window.
    pub(super) size: (usize, usize),
    pub(super) data: Data,
    /// When the lists were last known to be current, and by which node.
    pub(super) confirmed: Option<(i64, u64)>,
    /// Why they may not be.
    pub(super) trouble: Option<String>,
    /// Lists that this person may not see, with the reason.
    pub(super) refused: Vec<(Tab, String)>,
    pub(super) tab: Tab,
    pub(super) filter: String,
    pub(super) is_filtering: bool,
    pub(super) works: Vec<Work>,
    /// Keys act on these rows, which were drawn last, and not on later updates.
    pub(super) rows: Vec<Row>,
    /// The first row that is seen.
    pub(super) top: usize,
    pub(super) dialog: Option<Dialog>,
    pub(super) notice: Option<Outcome>,
    pub(super) form: Form,
    /// The user has switched the chart from the selected budget's unit to the other one.
    pub(super) is_chart_unit_switched: bool,
    cursor: usize,
    /// The key of the selected row. When that row goes, no other one takes its place by itself.
    selected: Option<String>,
    node: u64,
    pagers: u64,
    has_news: bool,
}

impl State {
    pub(super) fn take(&mut self, message: Message) {
        self.has_news |= !matches!(message, Message::Text { .. });
        match message {
            Message::Status(status) => self.take_status(*status),
            Message::Lost(why) => self.trouble = Some(why),
            Message::RunnersBegin => {
                self.refused.clear();
                self.data.begin_runners();
            }
            Message::Runners(change) => {
                self.data.take_runners(&change);
                if change.snapshot_end {
                    (self.confirmed, self.trouble) = (Some((self.now_ms, self.node)), None);
                }
            }
            Message::Sessions(sessions) => {
                self.data.sessions =
                    sessions.into_iter().map(|it| (it.session.clone(), Rc::new(it))).collect();
            }
            Message::Questions(questions) => self.take_questions(questions),
            Message::Budgets(budgets) => self.data.budgets = budgets.into_iter().map(Rc::new).collect(),
            Message::Bill(bill) => self.data.bill = Some(bill),
            Message::Audit(Ok((entries, note))) => {
                self.data.audit = entries.into_iter().rev().map(Rc::new).collect();
                self.data.audit_note = Some(Ok(note));
            }
            Message::Audit(Err(problem)) => self.data.audit_note = Some(Err(problem)),
            Message::Projects(projects) => self.form.set_projects(projects),
            Message::Launched(result) => self.take_launched(result),
            Message::Refused(tab, why) => self.refused.push((tab, why)),
            Message::Text { pager, replaces, text: more } => match &mut self.dialog {
                Some(Dialog::Pager { number, text, .. }) if *number == pager && replaces => {
                    text.replace(more)
                }
                Some(Dialog::Pager { number, text, .. }) if *number == pager => text.append(&more),
                _ => {}
            },
            Message::Question { id, whole } => {
                if let Some(ask) = self.ask_of(&id) {
                    ask.take_whole(whole);
                }
            }
            Message::Answered { id, outcome } => self.take_answered(&id, outcome),
            Message::Done(outcome) => self.notice = Some(outcome),
        }
    }

    fn take_status(&mut self, mut status: GetStatusResponse) {
        self.node = status.answered_by;
        if status.quorum && self.trouble.is_none() && self.confirmed.is_some() && !self.data.is_arriving() {
            self.confirmed = Some((self.now_ms, self.node));
        }
        status.hosts.sort_by(|a, b| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
        self.data.hosts = status.hosts.into_iter().map(Rc::new).collect();
        self.data.nodes = status.nodes.into_iter().map(Rc::new).collect();
        self.data.alarms = status.alarms;
    }

    fn take_questions(&mut self, questions: Vec<Question>) {
        self.data.questions = questions.into_iter().filter(|it| it.state == "open").map(Rc::new).collect();
        if let Some(Dialog::Ask(ask)) = &mut self.dialog
            && !matches!(ask.phase, Phase::Sending | Phase::Gone)
            && !self.data.questions.iter().any(|open| open.id == ask.question.id)
        {
            ask.phase = Phase::Gone;
            ask.problem = "It is no longer open: it was answered elsewhere, or its session went on.".into();
        }
    }

    fn take_answered(&mut self, id: &str, outcome: Outcome) {
        let is_open = self.data.questions.iter().any(|open| open.id == id);
        match (self.ask_of(id), outcome) {
            (Some(ask), Err(problem)) => {
                ask.phase = if is_open { Phase::Loaded } else { Phase::Gone };
                (ask.problem, ask.chosen) = (problem, None);
            }
            (Some(_), done) => (self.dialog, self.notice) = (None, Some(done)),
            (None, outcome) => self.notice = Some(outcome),
        }
    }

    fn take_launched(&mut self, result: Result<Launched, LaunchFailure>) {
        let is_form_open = matches!(self.dialog, Some(Dialog::Launch));
        match result {
            Ok(launched) => {
                (self.form, self.notice) = (Form::default(), Some(Ok(launched.notice)));
                // A user who has left the form is doing something else, and keeps their selection.
                if is_form_open {
                    self.dialog = None;
                    self.show(Tab::Sessions, String::new());
                    self.selected = Some(launched.row_key);
                }
            }
            Err(failure) => {
                if !is_form_open {
                    self.notice = Some(Err(format!("{} (n opens the form again)", failure.problem)));
                }
                self.form.launch_failed(failure);
            }
        }
    }

    fn ask_of(&mut self, id: &str) -> Option<&mut Ask> {
        match &mut self.dialog {
            Some(Dialog::Ask(ask)) if ask.question.id == id => Some(ask),
            _ => None,
        }
    }

    /// Applies the updates to the list; call it right before drawing.
    pub(super) fn refresh(&mut self) {
        if std::mem::take(&mut self.has_news) {
            self.works = list::works(&self.data, self.now_ms);
            self.list();
        }
    }

    fn list(&mut self) {
        self.rows = list::rows(self.tab, &self.data, &self.works, &self.filter);
        let at = match &self.selected {
            Some(key) => self.rows.iter().position(|row| row.key() == key.as_str()),
            None => self.confirmed.map(|_| 0),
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

    fn show(&mut self, tab: Tab, filter: String) {
        (self.tab, self.filter, self.selected, self.cursor) = (tab, filter, None, 0);
        self.list();
    }

    /// The position of the selected row.
    pub(super) fn selection(&self) -> Option<usize> {
        let row = self.rows.get(self.cursor)?;
        (row.key() == self.selected.as_deref()?).then_some(self.cursor)
    }

    pub(super) fn selected_row(&self) -> Option<&Row> {
        self.selection().map(|at| &self.rows[at])
    }

    /// Scrolls so that the cursor is among `height` rows.
    pub(super) fn scroll(&mut self, height: usize) {
        let least = (self.cursor + 1).saturating_sub(height);
        self.top = self.top.min(self.cursor).min(self.rows.len().saturating_sub(height)).max(least);
    }

    pub(super) fn count(&self, group: Group) -> usize {
        self.works.partition_point(|work| work.group <= group)
            - self.works.partition_point(|work| work.group < group)
    }

    pub(super) fn is_too_small(&self) -> bool {
        self.size.0 < SIZE_MIN.0 || self.size.1 < SIZE_MIN.1
    }

    pub(super) fn key(&mut self, key: &Key) -> Option<Effect> {
        match key {
            Key::Ctrl('c') => return Some(Effect::Quit),
            Key::Ctrl('l') => return Some(Effect::Redraw),
            _ if self.is_too_small() => return (*key == Key::Char('q')).then_some(Effect::Quit),
            _ => self.notice = None,
        }
        let page = self.size.1 - FRAME_ROWS;
        if let Some(dialog) = &mut self.dialog {
            let result = match dialog {
                Dialog::Launch => self.form.handle_key(key),
                other => other.key(key, page, self.now_ms),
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
            edit(&mut filter, key, FIELD_BYTES_MAX);
            self.show(self.tab, filter);
            return None;
        }
        if let Some(at) = moved(self.cursor, key, page, self.rows.len()) {
            // The row that has moved up into the place of the selected one is the next one.
            let is_next = self.selection().is_none() && at == self.cursor + 1;
            self.select(if is_next { self.cursor } else { at });
            return None;
        }
        self.command(key).unwrap_or_else(|why| {
            self.notice = Some(Err(why));
            None
        })
    }

    fn command(&mut self, key: &Key) -> Result<Option<Effect>, String> {
        let was_filtering = std::mem::take(&mut self.is_filtering);
        let tab = |at: usize| Tab::ALL[at % Tab::ALL.len()];
        match key {
            Key::Enter if was_filtering => {}
            Key::Char('q') => return Ok(Some(Effect::Quit)),
            Key::Char('?') => {
                self.page("keys".into(), Pager::new(KEYS, false));
            }
            Key::Char('/') => self.is_filtering = true,
            Key::Esc => {
                self.filter.clear();
                self.list();
            }
            Key::Char(digit @ '1'..='7') => self.show(tab(*digit as usize - '1' as usize), String::new()),
            Key::Tab | Key::Right => self.show(tab(self.tab as usize + 1), String::new()),
            Key::BackTab | Key::Left => self.show(tab(self.tab as usize + Tab::ALL.len() - 1), String::new()),
            Key::Char('n') => {
                let project = match self.selected_row() {
                    Some(Row::Work(work)) => Some(work.entry.project.clone()),
                    _ => None,
                };
                self.form.open(project.as_deref(), &self.data.hosts);
                self.dialog = Some(Dialog::Launch);
                return Ok(Some(Effect::ReadProjects));
            }
            Key::Char('u') if self.tab == Tab::Budgets => self.is_chart_unit_switched ^= true,
            Key::Char('w') => {
                let oldest = self.data.questions.first().cloned();
                return Ok(self.ask(oldest.ok_or_else(|| self.no_question("no question is open"))?));
            }
            Key::Enter => return self.act('\n'),
            Key::Char(letter) if "oTaelcsrmK".contains(*letter) => return self.act(*letter),
            _ => {}
        }
        Ok(None)
    }

    fn no_question(&self, otherwise: &str) -> String {
        let refusal = self.refused.iter().find(|(tab, _)| *tab == Tab::Inbox);
        refusal.map_or_else(|| otherwise.to_owned(), |(_, why)| why.clone())
    }

    /// Does something with the selected row; a line end stands for Enter.
    fn act(&mut self, letter: char) -> Result<Option<Effect>, String> {
        let row = self.selected_row().cloned().ok_or("nothing is selected; ↑ or ↓ selects")?;
        let entry = match (row, letter) {
            (Row::Question(question), '\n' | 'a')
            | (Row::Work(Work { question: Some(question), .. }), 'a') => {
                return Ok(self.ask(question));
            }
            (Row::Work(work), _) => work.entry,
            (Row::Question(it), _) => {
                self.data.runners.get(&it.runner).cloned().ok_or("its runner is gone")?
            }
            (Row::Host(host), '\n') => {
                self.show(Tab::Sessions, format!("host:{}", host.name));
                return Ok(None);
            }
            (Row::Audit(entry), '\n') => {
                self.page("audit entry".into(), Pager::new(&list::audit_details(&entry), false));
                return Ok(None);
            }
            _ => return Err("that key is for a session; 1 lists them".into()),
        };
        let name = entry.name.as_str();
        let command =
            |words: &[&str]| Ok(Some(Effect::Command(words.iter().map(|&word| word.into()).collect())));
        match letter {
            'a' => {
                Err(self.no_question(&format!("{name} has no open question; w finds one, Enter attaches")))
            }
            'e' => Ok(self.read(Content::Explanation, "explain", &entry)),
            'l' => Ok(self.read(Content::Logs, "logs of", &entry)),
            'c' | 's' | 'r' | 'm' if entry.session.is_empty() => {
                Err(format!("{name} is a plain command, not a session"))
            }
            'c' => Ok(self.read(Content::Conversation, "conversation of", &entry)),
            's' => command(&["exec", &entry.session]),
            'r' if entry.is_live => Err(format!("{name} is live already")),
            // It may have to wait for a slot, and the list shows that.
            'r' => command(&["resume", "--detach", &entry.session]),
            _ if !entry.is_live && entry.session.is_empty() => {
                Err(format!("{name} has ended; l shows its logs"))
            }
            _ if !entry.is_live => {
                Err(format!("{name} does not run; r resumes it, c shows its conversation"))
            }
            'm' => self.choose_host(entry).map(|()| None),
            'K' => {
                self.dialog = Some(Dialog::Kill(entry));
                Ok(None)
            }
            _ if entry.group == Group::Queued => Err(format!("{name} waits for its start; e explains why")),
            'o' => command(&["attach", "--observe", name]),
            'T' => command(&["attach", "--steal", name]),
            _ => command(&["attach", name]),
        }
    }

    fn ask(&mut self, question: Rc<Question>) -> Option<Effect> {
        let effect = Effect::ReadQuestion(question.id.clone());
        let is_open = self.data.questions.iter().any(|open| open.id == question.id);
        if is_open {
            self.dialog = Some(Dialog::Ask(Box::new(Ask::new(question))));
        } else {
            self.notice = Some(Err("that question has just been closed".into()));
        }
        is_open.then_some(effect)
    }

    fn page(&mut self, title: String, text: Pager) -> u64 {
        self.pagers += 1;
        self.dialog = Some(Dialog::Pager { number: self.pagers, title, text });
        self.pagers
    }

    fn read(&mut self, content: Content, title: &str, entry: &Entry) -> Option<Effect> {
        let text = Pager::new("reading…", content != Content::Explanation);
        let id = if content == Content::Conversation { &entry.session } else { &entry.runner };
        Some(Effect::Show {
            pager: self.page(format!("{title} {}", entry.name), text),
            content,
            id: id.clone(),
        })
    }

    fn choose_host(&mut self, entry: Rc<Entry>) -> Result<(), String> {
        let mut hosts = self.data.hosts.clone();
        hosts.retain(|host| host.state() == HostState::Ready && !host.cordoned && host.name != entry.host);
        if hosts.is_empty() {
            return Err(format!("no other host is ready for {}; 3 lists the hosts", entry.name));
        }
        self.dialog = Some(Dialog::Move { entry, hosts, at: 0 });
        Ok(())
    }
}
