//! What a transcript says about whether the coding agent could do its work.

use std::collections::{BTreeSet, VecDeque};

use crate::transcript_text::one_line;

/// Of each list.
const ENTRIES_MAX: usize = 64;

#[derive(Debug, Clone, Default)]
pub struct TaskFacts {
    /// Why the last request was not carried out.
    pub error: Option<String>,
    /// The last turn was interrupted, or ended with an error.
    pub is_turn_unfinished: bool,
    /// The tool calls that were refused, the newest first, like the next.
    pub denied: VecDeque<String>,
    /// The background commands that the coding agent has stopped at their time limit.
    pub timed_out: VecDeque<String>,
    /// The ids of the background commands that have not ended.
    pub background: BTreeSet<String>,
    /// The ids and descriptions of the newest tool calls.
    calls: VecDeque<(String, String)>,
    /// No tool has been called for the last request. Words alone do not get past a denial.
    is_new_request: bool,
    was_edit_denied: bool,
    was_last_call_denied: bool,
    /// Codex's own sandbox is on.
    pub(crate) is_confined: bool,
    /// That sandbox allows no connection.
    pub(crate) is_offline: bool,
}

fn remember<T: PartialEq>(list: &mut VecDeque<T>, entry: T) {
    list.retain(|known| *known != entry);
    list.push_front(entry);
    list.truncate(ENTRIES_MAX);
}

impl TaskFacts {
    /// Whether a denial has kept the model from its last request, as opposed to one that it has found a way around.
    pub const fn was_blocked(&self) -> bool {
        self.was_edit_denied || self.was_last_call_denied
    }

    pub(crate) fn begin_request(&mut self) {
        self.error = None;
        self.is_new_request = true;
    }

    pub(crate) fn call(&mut self, id: &str, description: &str) {
        remember(&mut self.calls, (one_line(id), one_line(description)));
        self.was_edit_denied &= !std::mem::take(&mut self.is_new_request);
        self.was_last_call_denied = false;
        self.error = None;
    }

    pub(crate) fn description_of(&self, id: &str) -> String {
        self.calls.iter().find(|(known, _)| known == id).map_or("a tool call", |(_, text)| text).into()
    }

    pub(crate) fn deny(&mut self, description: &str, is_edit: bool) {
        remember(&mut self.denied, one_line(description));
        self.is_new_request = false;
        self.was_last_call_denied = true;
        self.was_edit_denied |= is_edit;
    }

    pub(crate) fn begin_background(&mut self, id: String) {
        if self.background.len() < ENTRIES_MAX {
            self.background.insert(id);
        }
    }

    pub(crate) fn time_out(&mut self, description: String) {
        remember(&mut self.timed_out, description);
    }
}
