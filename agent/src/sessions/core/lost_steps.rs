//! Says which tool calls the files of the newest checkpoint may lack (rule S13 in docs/internals/protocol.md).

use super::History;

/// The user's warning names this many calls, and cuts each to this length. The model gets all that are known.
const NAMED_MAX: usize = 6;
const NAME_CHARS_MAX: usize = 60;

const AFTERMATH_TEXT: &str = "If you made more calls just before the interruption, this conversation lacks them. Effects outside \
    the working tree, such as pushes or requests, may remain, so check before you repeat one. Background processes and the data of \
    services are gone.";

#[derive(Debug)]
pub(super) struct LostSteps<'a> {
    /// The calls that finished after the checkpoint began.
    count: u64,
    /// The last of them.
    finished: Vec<&'a str>,
    running: Vec<&'a str>,
    /// The session's own edits that the checkpoint leaves out, such as a file with a secret.
    withheld: Vec<&'a str>,
    /// The large or busy files that the checkpoint has in an earlier version than the rest, or not at all.
    outdated: Vec<&'a str>,
}

impl<'a> LostSteps<'a> {
    /// `None` if the checkpoint does not say which steps it has.
    pub(super) fn of(history: &'a History) -> Option<Self> {
        let saved = history.saved_steps?;
        let steps = history.reader.steps();
        let newest = &history.newest_checkpoint.as_ref()?.checkpoint;
        let is_own = |line: &&String| {
            history.first_checkpoint.as_ref().is_none_or(|first| !first.left_out.contains(line))
        };
        let withheld = newest.left_out.iter().take(newest.unsaved as usize).filter(is_own);
        Some(Self {
            count: steps.count().saturating_sub(saved),
            finished: steps.after(saved).collect(),
            running: steps.running().collect(),
            withheld: withheld.map(String::as_str).collect(),
            outdated: newest.outdated_lines().collect(),
        })
    }

    /// Whether the files may lack changes of a call that the conversation has. A call without a result may have finished, since the host
    /// stores the conversation a moment later.
    pub(super) fn has_loss(&self) -> bool {
        self.count > 0 || !self.running.is_empty() || !self.withheld.is_empty() || !self.outdated.is_empty()
    }

    /// Continues a sentence about the files. It is for the user and the model.
    pub(super) fn describe(&self) -> String {
        let count = self.count + self.running.len() as u64;
        let named = self.finished.iter().chain(&self.running).take(NAMED_MAX);
        let names = Vec::from_iter(named.map(|call| format!("`{call:.NAME_CHARS_MAX$}`"))).join(", ");
        let calls = match count {
            0 if self.has_loss() => String::new(),
            0 => ", but the conversation has no later call that edits files".into(),
            1 => format!(", which can affect 1 tool call: {names}"),
            count if count <= NAMED_MAX as u64 => format!(", which can affect {count} tool calls: {names}"),
            count => format!(", which can affect {count} tool calls, such as {names}"),
        };
        let withheld = match self.withheld.as_slice() {
            [] => String::new(),
            [only] => format!("; the checkpoint also leaves out {only}"),
            [first, others @ ..] => {
                format!("; the checkpoint also leaves out {first} and {} more", others.len())
            }
        };
        let paths = self.outdated.iter().map(|line| line.rsplit_once(" (").map_or(*line, |(path, _)| path));
        let paths = Vec::from_iter(paths.take(NAMED_MAX)).join(", ");
        let outdated = match self.outdated.len() {
            0 => String::new(),
            1..=NAMED_MAX => format!("; older than the other files, or missing: {paths}"),
            count => {
                format!("; older than the other files, or missing: {paths} and {} more", count - NAMED_MAX)
            }
        };
        format!("{calls}{outdated}{withheld}")
    }

    /// What the model should do.
    pub(super) fn advice(&self) -> String {
        let list = |calls: &[&str]| String::from_iter(calls.iter().map(|call| format!("\n- {call}")));
        let mut paragraphs = Vec::new();
        if self.count > 0 {
            let unnamed = self.count - self.finished.len() as u64;
            let earlier = if unnamed > 0 {
                format!(", and those of the {unnamed} calls before them,")
            } else {
                String::new()
            };
            paragraphs.push(format!(
                "Your last changes to files may be missing. Check the changes of these calls{earlier} and redo what is missing:{}",
                list(&self.finished)
            ));
        }
        if !self.running.is_empty() {
            paragraphs.push(format!(
                "These calls have no result, so the files may have none, some or all of their changes:{}",
                list(&self.running)
            ));
        }
        if !self.outdated.is_empty() {
            paragraphs.push(format!(
                "These files can lack the changes of earlier calls too, or be missing. Check them, and make them again if needed:{}",
                list(&self.outdated)
            ));
        }
        paragraphs.push(AFTERMATH_TEXT.into());
        paragraphs.join("\n")
    }
}

/// The advice if it is unknown which steps the files have.
pub(super) fn general_advice() -> String {
    format!("Your last changes to files may be missing: check them. {AFTERMATH_TEXT}")
}
