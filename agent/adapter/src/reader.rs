//! Follows the lines of a session's transcripts and keeps the accumulated state.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::said::{self, Loose, TranscriptEntry};
use crate::{Activity, Kind, Status, status};

/// How many conversations and sub-agents are tracked; the one idle longest is evicted first.
const THREADS_MAX: usize = 128;
/// How many answers per thread may still receive lines: one for each working sub-agent.
const ANSWERS_MAX: usize = 64;
/// What a program waits for if it does not say more. The transcript knows the tool.
pub(crate) const PERMISSION: &str = "permission";
pub(crate) const ANSWER: &str = "an answer";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Summary {
    pub own_id: Option<String>,
    pub title: String,
    pub model: Option<String>,
    /// Ended turns of the main thread.
    pub turns: u32,
    /// The transcript ends within a turn. That is also so after Esc has withdrawn a message in Claude Code, which writes no line then:
    /// [`Reader::activity`] is authoritative for a running program.
    pub in_turn: bool,
    pub last_sentence: String,
    /// Without `cache_tokens`.
    pub input_tokens: u64,
    pub output_tokens: u64,
    /// Read from the cache and written to it.
    pub cache_tokens: u64,
}

/// Input, output, cache.
pub(crate) type Tokens = [u64; 3];

/// `sum` plus the increase from `before` to `now`.
pub(crate) fn grown(sum: Tokens, before: Tokens, now: Tokens) -> Tokens {
    [0, 1, 2].map(|at| sum[at].saturating_add(now[at].saturating_sub(before[at])))
}

/// One conversation of a session: `/clear` begins another.
#[derive(Debug, Clone, Default)]
pub(crate) struct Thread {
    /// Known as soon as there is something to resume.
    pub(crate) id: Option<String>,
    /// Of a sub-agent with a thread of its own.
    pub(crate) parent: Option<String>,
    pub(crate) cwd: String,
    pub(crate) provider: Option<String>,
    pub(crate) title: String,
    pub(crate) model: Option<String>,
    /// The last one called in this turn.
    pub(crate) tool: String,
    at_ms: u64,
    began_ms: u64,
    turns: u32,
    in_turn: bool,
    error: Option<String>,
    last_sentence: String,
    counted: Tokens,
    reported: Tokens,
    answers: VecDeque<(String, Tokens)>,
}

impl Thread {
    pub(crate) fn begin_turn(&mut self) {
        (self.in_turn, self.began_ms, self.error) = (true, self.at_ms, None);
        self.tool.clear();
    }

    /// Programs may tell the same end in several lines.
    pub(crate) fn end_turn(&mut self, error: Option<&str>) {
        if std::mem::take(&mut self.in_turn) && self.parent.is_none() {
            self.turns = self.turns.saturating_add(1);
            self.error = error.map(said::one_line);
        }
    }

    /// Counts an answer of the model once, however many lines it has. True at the first.
    pub(crate) fn count(&mut self, id: &str, tokens: Tokens) -> bool {
        let id = said::cut(id, 100);
        let known = self.answers.iter().position(|(other, _)| *other == id && !id.is_empty());
        let before = known.and_then(|at| self.answers.remove(at)).unwrap_or_default().1;
        self.counted = grown(self.counted, before, tokens);
        self.answers.truncate(ANSWERS_MAX - 1);
        self.answers.push_front((id, grown(before, before, tokens)));
        known.is_none()
    }

    /// The program's own running total. It is reported rarely, but includes requests that have no line.
    pub(crate) fn report(&mut self, total: Tokens) {
        self.reported = grown(self.reported, self.reported, total);
    }

    fn tokens(&self) -> Tokens {
        grown(self.counted, self.counted, self.reported)
    }

    fn hear(&mut self, TranscriptEntry { role, text }: &TranscriptEntry) {
        match role.as_str() {
            "person" if self.title.is_empty() && self.in_turn => {
                self.title = said::cut(text.lines().next().unwrap_or(""), 80);
            }
            "agent" => self.last_sentence = said::last_sentence(text),
            "tool" => self.tool = said::one_line(text),
            _ => {}
        }
    }
}

/// The lines of each file must come in their order; the order among files does not matter.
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

    /// Torn or unknown lines yield nothing.
    pub fn read(&mut self, file: &str, line: &[u8]) -> Vec<TranscriptEntry> {
        let Ok(line) = serde_json::from_slice::<Value>(line) else { return Vec::new() };
        let key = self.kind.adapter().thread_of(file);
        if self.threads.len() >= THREADS_MAX && !self.threads.contains_key(key) {
            self.forget_one();
        }
        let thread = self.threads.entry(key.to_owned()).or_default();
        let (turns, tokens) = (thread.turns, thread.tokens());
        if line["isSidechain"] != true {
            thread.at_ms = status::parse_ms(line["timestamp"].text()).unwrap_or(thread.at_ms);
        }
        let mut all = self.kind.adapter().read(thread, &line);
        all.retain(|said| !said.text.is_empty());
        all.iter().for_each(|said| thread.hear(said));
        self.turns = self.turns.saturating_add(thread.turns - turns);
        self.tokens = grown(self.tokens, tokens, thread.tokens());
        all
    }

    fn forget_one(&mut self) {
        let present = self.newest(|_| true).map(|thread| &thread.id);
        let oldest =
            self.threads.iter().min_by_key(|(_, thread)| (Some(&thread.id) == present, thread.at_ms));
        if let Some(key) = oldest.map(|(key, _)| key.clone()) {
            self.threads.remove(&key);
        }
    }

    fn newest(&self, fits: impl Fn(&Thread) -> bool) -> Option<&Thread> {
        let main = self.threads.values().filter(|thread| thread.id.is_some() && thread.parent.is_none());
        main.filter(|thread| fits(thread)).max_by_key(|thread| thread.at_ms)
    }

    pub fn summary(&self) -> Summary {
        let present = self.newest(|_| true);
        let text = |of: fn(&Thread) -> &String| {
            self.newest(|it| !of(it).is_empty()).map(of).cloned().unwrap_or_default()
        };
        let [input_tokens, output_tokens, cache_tokens] = self.tokens;
        Summary {
            own_id: present.and_then(|thread| thread.id.clone()),
            title: text(|thread| &thread.title),
            model: self.newest(|thread| thread.model.is_some()).and_then(|thread| thread.model.clone()),
            turns: self.turns,
            in_turn: present.is_some_and(|thread| thread.in_turn),
            last_sentence: text(|thread| &thread.last_sentence),
            input_tokens,
            output_tokens,
            cache_tokens,
        }
    }

    /// The status, refined by what the transcript knows.
    pub fn activity(&self, status: &Status) -> Activity {
        let of_this_run =
            |thread: &&Thread| status.started_ms.is_some_and(|started| thread.began_ms >= started);
        let Some(thread) = self.newest(|_| true).filter(of_this_run) else {
            // Codex has no file that says idle.
            let silent = self.kind == Kind::Codex
                && status.started_ms.is_some()
                && status.activity == Activity::Unknown;
            return if silent { Activity::Idle } else { status.activity.clone() };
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
