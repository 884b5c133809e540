//! Keeps a task from running ahead of what the cluster has stored (rule S16 in docs/internals/protocol.md).
//!
//! The coding agent runs a hook before each tool call that can change files. The hook compares the transcripts with the last [`Permit`]
//! that the host agent has left in the private home. So it holds a call back even if the host agent is suspended or dead.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::reader::Thread;
use crate::steps::CallEvent;
use crate::{Kind, Result, files};

const PERMIT_FILE: &str = "run/permit.json";
/// Each waiting hook has a file here, with the id of its call.
pub const HELD_FOLDER: &str = "run/held-calls";
const HELD_CALLS_MAX: usize = 64;
const ID_BYTES_MAX: u64 = 256;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// A number of bytes for each transcript, by its path in the private home.
pub type Lengths = BTreeMap<String, u64>;

/// Which calls may begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Permit {
    All,
    /// The store has this much of the transcripts. A call may begin if that includes the results of all earlier calls.
    AfterStored(Lengths),
    None,
}

impl Kind {
    /// Whether its tasks ask for a [`Permit`]. The Agent Client Protocol has no hook before a call.
    pub const fn has_gate(self) -> bool {
        matches!(self, Self::Claude | Self::Codex)
    }
}

pub fn publish(home: &Path, permit: &Permit) -> Result<()> {
    // The host agent watches it.
    files::make_folder(&home.join(HELD_FOLDER)).ok();
    let written = files::write_atomically(home, PERMIT_FILE, json!(permit).to_string().as_bytes(), 0o600);
    // On a full disk, the old permit would hold back the very call that could make room.
    written.inspect_err(|_| drop(fs::remove_file(home.join(PERMIT_FILE))))
}

/// The ids of the calls that wait, or that waited when their hook was killed.
pub fn held_calls(home: &Path) -> Vec<String> {
    let folder = home.join(HELD_FOLDER);
    let names = files::list_names(&folder).into_iter().filter(|name| !name.starts_with('.'));
    names.take(HELD_CALLS_MAX).filter_map(|name| files::read_tail(&folder.join(name), ID_BYTES_MAX)).collect()
}

/// Returns when the call with this id may begin.
pub(crate) fn await_permit(kind: Kind, home: &Path, call_id: &str) {
    // Later lines do not count, or busy sub-agents could hold a call back for ever.
    let written = written_lengths(kind, home);
    if may_begin(kind, home, &written) {
        return;
    }
    let marker = format!("{HELD_FOLDER}/{}", std::process::id());
    files::write_atomically(home, &marker, call_id.as_bytes(), 0o600).ok();
    let mut waited = Duration::ZERO;
    while !may_begin(kind, home, &written) {
        let pause = (waited / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        std::thread::sleep(pause);
        waited += pause;
    }
    fs::remove_file(home.join(marker)).ok();
}

fn written_lengths(kind: Kind, home: &Path) -> Lengths {
    let with_length = |path: String| {
        let length = home.join(&path).metadata().ok()?.len();
        Some((path, length))
    };
    kind.transcripts(home).into_iter().filter_map(with_length).collect()
}

/// `written` is what the transcripts had when the call was made.
fn may_begin(kind: Kind, home: &Path, written: &Lengths) -> bool {
    let permit =
        files::read_limited(&home.join(PERMIT_FILE)).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    // Without a permit, no host agent follows these transcripts.
    match permit.unwrap_or(Permit::All) {
        Permit::All => true,
        Permit::None => false,
        Permit::AfterStored(stored) => written.iter().all(|(path, end)| {
            let start = stored.get(path).copied().unwrap_or(0);
            start >= *end || !has_result(kind, &home.join(path), start, *end)
        }),
    }
}

/// Whether a complete line between these offsets has the result of a call.
fn has_result(kind: Kind, transcript: &Path, start: u64, end: u64) -> bool {
    let Some(mut file) = files::open(transcript) else { return false };
    if file.seek(SeekFrom::Start(start)).is_err() {
        return false;
    }
    let mut reader = BufReader::new(file.take(end - start));
    let mut thread = Thread::default();
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line).is_ok() && line.ends_with(b"\n") {
        if let Ok(value) = serde_json::from_slice::<Value>(&line) {
            kind.adapter().apply_transcript_line(&mut thread, &value);
        }
        let is_result =
            |event: CallEvent| matches!(event, CallEvent::Ended { .. } | CallEvent::Aborted { .. });
        if thread.call_events.drain(..).any(is_result) {
            return true;
        }
        line.clear();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The path of a transcript, the line of a call, and that of its result.
    fn samples(kind: Kind) -> (&'static str, String, String) {
        let (path, call, result) = match kind {
            Kind::Claude => (
                "projects/p/c.jsonl",
                json!({"type": "assistant", "message": {"content": [{"type": "tool_use", "id": "1", "name": "Bash"}]}}),
                json!({"type": "user", "message": {"content": [{"type": "tool_result", "tool_use_id": "1"}]}}),
            ),
            _ => (
                "sessions/rollout.jsonl",
                json!({"type": "response_item", "payload": {"type": "function_call", "call_id": "1"}}),
                json!({"type": "response_item", "payload": {"type": "function_call_output", "call_id": "1"}}),
            ),
        };
        (path, format!("{call}\n"), format!("{result}\n"))
    }

    #[test]
    fn s16_a_call_begins_only_when_the_results_of_the_earlier_ones_are_stored() {
        for kind in [Kind::Claude, Kind::Codex] {
            let (path, call, result) = samples(kind);
            let stored =
                |text: &str| Some(Permit::AfterStored([(path.to_owned(), text.len() as u64)].into()));
            let step = format!("{call}{result}");
            let second_call = format!("{step}{call}");
            for (case, transcript, permit, expected) in [
                ("the first call", call.as_str(), Some(Permit::AfterStored(Lengths::new())), true),
                ("only its own line is not stored", second_call.as_str(), stored(&step), true),
                ("a result is not stored", second_call.as_str(), stored(&call), false),
                ("a new transcript", step.as_str(), Some(Permit::AfterStored(Lengths::new())), false),
                ("a line that the host cannot read yet", step.trim_end(), stored(&call), true),
                ("a transcript that was rewritten", step.as_str(), stored(&second_call), true),
                ("nothing can replace the runner", second_call.as_str(), Some(Permit::All), true),
                ("no host agent", second_call.as_str(), None, true),
                ("a drain", call.as_str(), Some(Permit::None), false),
            ] {
                let home = tempfile::tempdir().unwrap();
                files::write_atomically(home.path(), path, transcript.as_bytes(), 0o600).unwrap();
                if let Some(permit) = permit {
                    publish(home.path(), &permit).unwrap();
                }
                let written = written_lengths(kind, home.path());
                assert_eq!(may_begin(kind, home.path(), &written), expected, "{kind:?}: {case}");
            }
        }
    }

    #[test]
    fn s16_a_held_call_is_listed_and_does_not_wait_for_lines_that_came_after_it() {
        let (path, call, result) = samples(Kind::Claude);
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path();
        let step = format!("{call}{result}");
        files::write_atomically(home, path, step.as_bytes(), 0o600).unwrap();
        publish(home, &Permit::AfterStored(Lengths::new())).unwrap();
        std::thread::scope(|scope| {
            let hook = scope.spawn(|| await_permit(Kind::Claude, home, "second"));
            while held_calls(home) != ["second"] {
                assert!(!hook.is_finished());
                std::thread::sleep(POLL_INTERVAL_MIN);
            }
            files::write_atomically(home, path, step.repeat(2).as_bytes(), 0o600).unwrap();
            publish(home, &Permit::AfterStored([(path.to_owned(), step.len() as u64)].into())).unwrap();
        });
        assert!(held_calls(home).is_empty());
    }
}
