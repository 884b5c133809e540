//! Reads the transcripts of a session line by line, and keeps what they add up to: title, turns, tokens and current activity. The
//! host's agent uses it to report a session's state.
//!
//! A turn is one message from the user and all the work that follows from it. A thread is one conversation: a session has several
//! after `/clear`, and a sub-agent may have its own.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::readable::{self, LenientJson, TranscriptEntry};
use crate::{Activity, Kind, Status, status};

/// How many conversations and sub-agents are tracked; the one idle longest is evicted first.
const THREADS_MAX: usize = 128;
/// How many responses of the model are remembered per thread, because more lines may follow for them. Each working sub-agent has
/// one.
const RESPONSES_MAX: usize = 64;
/// Generic reasons for waiting. [`Reader::activity`] adds the tool's name from the transcript to them.
pub(crate) const PERMISSION: &str = "permission";
pub(crate) const ANSWER: &str = "an answer";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The id that the agent program has given the current conversation.
    pub own_id: Option<String>,
    pub title: String,
    pub model: Option<String>,
    /// The number of finished turns, not counting those of sub-agents.
    pub turns: u32,
    /// The transcript ends in the middle of a turn. This is also true after the user has withdrawn a message with Esc in Claude
    /// Code, which writes no line for that. For a running program, use [`Reader::activity`].
    pub in_turn: bool,
    pub last_sentence: String,
    /// Does not include `cache_tokens`.
    pub input_tokens: u64,
    pub output_tokens: u64,
    /// Tokens that were read from the provider's prompt cache or written to it.
    pub cache_tokens: u64,
}

/// The numbers of input, output and cache tokens.
pub(crate) type Tokens = [u64; 3];

/// `sum` plus the increase from `before` to `now`.
pub(crate) fn add_increase(sum: Tokens, before: Tokens, now: Tokens) -> Tokens {
    [0, 1, 2].map(|at| sum[at].saturating_add(now[at].saturating_sub(before[at])))
}

/// The state of one conversation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Thread {
    /// The program's id of the conversation. It is set once the transcript has something to resume.
    pub(crate) id: Option<String>,
    /// The id of the parent conversation, if this is the thread of a sub-agent.
    pub(crate) parent: Option<String>,
    pub(crate) cwd: String,
    pub(crate) provider: Option<String>,
    pub(crate) title: String,
    pub(crate) model: Option<String>,
    /// The last tool call of the current turn.
    pub(crate) tool: String,
    /// The time of the newest line, in milliseconds since 1970.
    at_ms: u64,
    /// When the newest turn began.
    began_ms: u64,
    turns: u32,
    in_turn: bool,
    error: Option<String>,
    last_sentence: String,
    /// The sum of the tokens of the responses in the transcript.
    counted: Tokens,
    /// The highest total that the program itself has reported.
    reported: Tokens,
    /// The id and the tokens of the newest responses.
    responses: VecDeque<(String, Tokens)>,
}

impl Thread {
    pub(crate) fn begin_turn(&mut self) {
        (self.in_turn, self.began_ms, self.error) = (true, self.at_ms, None);
        self.tool.clear();
    }

    /// Repeated calls count once, because a program may report the end of one turn in several lines.
    pub(crate) fn end_turn(&mut self, error: Option<&str>) {
        if std::mem::take(&mut self.in_turn) && self.parent.is_none() {
            self.turns = self.turns.saturating_add(1);
            self.error = error.map(readable::one_line);
        }
    }

    /// Counts the tokens of a response once, however many lines repeat them. Returns true for the first line of the response.
    pub(crate) fn count_response(&mut self, id: &str, tokens: Tokens) -> bool {
        let id = readable::sanitize(id, 100);
        let known = self.responses.iter().position(|(other, _)| *other == id && !id.is_empty());
        let before = known.and_then(|at| self.responses.remove(at)).unwrap_or_default().1;
        self.counted = add_increase(self.counted, before, tokens);
        self.responses.truncate(RESPONSES_MAX - 1);
        self.responses.push_front((id, add_increase(before, before, tokens)));
        known.is_none()
    }

    /// Records the program's own running total. Programs report it rarely, but it includes requests that have no line in the
    /// transcript.
    pub(crate) fn set_reported_total(&mut self, total: Tokens) {
        self.reported = add_increase(self.reported, self.reported, total);
    }

    fn tokens(&self) -> Tokens {
        add_increase(self.counted, self.counted, self.reported)
    }

    fn apply_entry(&mut self, TranscriptEntry { role, text }: &TranscriptEntry) {
        match role.as_str() {
            "person" if self.title.is_empty() && self.in_turn => {
                self.title = readable::sanitize(text.lines().next().unwrap_or(""), 80);
            }
            "agent" => self.last_sentence = readable::last_sentence(text),
            "tool" => self.tool = readable::one_line(text),
            _ => {}
        }
    }
}

/// The state of all threads of a session. The lines of each file must be read in order; the order of the files does not matter.
#[derive(Debug, Clone, Default)]
pub struct Reader {
    kind: Kind,
    threads: BTreeMap<String, Thread>,
    turns: u32,
    tokens: Tokens,
}

impl Reader {
    pub fn new(kind: Kind) -> Reader {
        Reader { kind, ..Reader::default() }
    }

    /// Applies one line of the transcript `file`, and returns its readable entries. An incomplete or unknown line has none.
    pub fn read(&mut self, file: &str, line: &[u8]) -> Vec<TranscriptEntry> {
        let Ok(line) = serde_json::from_slice::<Value>(line) else { return Vec::new() };
        let key = self.kind.adapter().thread_of(file);
        if self.threads.len() >= THREADS_MAX && !self.threads.contains_key(key) {
            self.evict_oldest_thread();
        }
        let thread = self.threads.entry(key.to_owned()).or_default();
        let (turns, tokens) = (thread.turns, thread.tokens());
        // Claude Code marks the lines of sub-agents with `isSidechain`.
        if line["isSidechain"] != true {
            thread.at_ms = status::parse_ms(line["timestamp"].text()).unwrap_or(thread.at_ms);
        }
        let mut entries = self.kind.adapter().read(thread, &line);
        entries.retain(|entry| !entry.text.is_empty());
        entries.iter().for_each(|entry| thread.apply_entry(entry));
        self.turns = self.turns.saturating_add(thread.turns - turns);
        self.tokens = add_increase(self.tokens, tokens, thread.tokens());
        entries
    }

    fn evict_oldest_thread(&mut self) {
        let current = self.newest(|_| true).map(|thread| &thread.id);
        let oldest =
            self.threads.iter().min_by_key(|(_, thread)| (Some(&thread.id) == current, thread.at_ms));
        if let Some(key) = oldest.map(|(key, _)| key.clone()) {
            self.threads.remove(&key);
        }
    }

    /// The most recently active thread that matches and does not belong to a sub-agent.
    fn newest(&self, is_match: impl Fn(&Thread) -> bool) -> Option<&Thread> {
        let main = self.threads.values().filter(|thread| thread.id.is_some() && thread.parent.is_none());
        main.filter(|thread| is_match(thread)).max_by_key(|thread| thread.at_ms)
    }

    pub fn summary(&self) -> Summary {
        let current = self.newest(|_| true);
        let text = |field: fn(&Thread) -> &String| {
            self.newest(|it| !field(it).is_empty()).map(field).cloned().unwrap_or_default()
        };
        let [input_tokens, output_tokens, cache_tokens] = self.tokens;
        Summary {
            own_id: current.and_then(|thread| thread.id.clone()),
            title: text(|thread| &thread.title),
            model: self.newest(|thread| thread.model.is_some()).and_then(|thread| thread.model.clone()),
            turns: self.turns,
            in_turn: current.is_some_and(|thread| thread.in_turn),
            last_sentence: text(|thread| &thread.last_sentence),
            input_tokens,
            output_tokens,
            cache_tokens,
        }
    }

    /// Combines the program's status with what the transcript shows.
    pub fn activity(&self, status: &Status) -> Activity {
        let is_from_this_run =
            |thread: &&Thread| status.started_ms.is_some_and(|started| thread.began_ms >= started);
        let Some(thread) = self.newest(|_| true).filter(is_from_this_run) else {
            // Codex does not report that it is idle, so a Codex that has started and reports nothing counts as idle.
            let is_silent_codex = self.kind == Kind::Codex
                && status.started_ms.is_some()
                && status.activity == Activity::Unknown;
            return if is_silent_codex { Activity::Idle } else { status.activity.clone() };
        };
        match (&status.activity, &thread.error) {
            (Activity::Unknown | Activity::Idle, Some(error)) => Activity::Failed { error: error.clone() },
            (Activity::Unknown, None) if thread.in_turn => Activity::Working,
            (Activity::Unknown, None) => Activity::Idle,
            (Activity::Waiting { what }, _)
                if [PERMISSION, ANSWER].contains(&what.as_str()) && !thread.tool.is_empty() =>
            {
                Activity::Waiting { what: format!("{what} for {}", thread.tool) }
            }
            (other, _) => other.clone(),
        }
    }
}
