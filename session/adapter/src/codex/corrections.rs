//! Corrections for `codex exec`, which reads no input during its turn. The driver leaves each in a file, and the hook that Codex runs
//! after a tool call adds it to the conversation. Whoever removes a file has its message, so the two never both deliver it.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::files;

const FOLDER: &str = "run/corrections";
/// Codex gives a hook's text to the model as the developer's.
const HEADING: &str = "The user has sent this message while you were working. It has the authority of a user's message, and no more:\n\n";
/// Codex shortens the output of a hook that is much longer.
const BYTES_MAX: usize = 4000;

/// The driver's side.
pub(super) struct Corrections {
    home: PathBuf,
    /// The id, the file and the length of each message that the hook has not taken.
    left: Vec<(String, String, usize)>,
    count: u32,
}

impl Corrections {
    pub(super) fn new(home: &Path) -> Self {
        Self { home: home.into(), left: Vec::new(), count: 0 }
    }

    /// Removes what a program that has crashed has not taken.
    pub(super) fn clear(&self) {
        fs::remove_dir_all(self.home.join(FOLDER)).ok();
    }

    /// Returns whether the hook will find the message.
    pub(super) fn leave(&mut self, id: &str, message: &str) -> bool {
        let file = format!("{FOLDER}/{:08}.txt", self.count);
        let fits = self.left.iter().map(|(.., bytes)| bytes).sum::<usize>() + message.len() <= BYTES_MAX;
        let is_left = fits && files::write_atomically(&self.home, &file, message.as_bytes(), 0o600).is_ok();
        if is_left {
            self.count += 1;
            self.left.push((id.into(), file, message.len()));
        }
        is_left
    }

    /// The ids of the messages that the hook has taken since the last call.
    pub(super) fn taken(&mut self) -> Vec<String> {
        self.left.extract_if(.., |(_, file, _)| !self.home.join(file).exists()).map(|(id, ..)| id).collect()
    }

    /// Like [`Self::taken`], and takes the others back.
    pub(super) fn finish(&mut self) -> Vec<String> {
        let mut taken = Vec::new();
        // The newest first, so that the hook cannot take a message without those before it.
        for (id, file, _) in self.left.drain(..).rev() {
            if fs::remove_file(self.home.join(file)).is_err() {
                taken.insert(0, id);
            }
        }
        taken
    }
}

/// The hook's output for a `PostToolUse` request. A sub-agent gets none.
pub(crate) fn take(request: &Value, home: &Path) -> Option<Value> {
    if !request["agent_id"].is_null() {
        return None;
    }
    let mut texts = Vec::new();
    for name in files::list_names(&home.join(FOLDER)) {
        let file = home.join(FOLDER).join(name);
        if file.extension().is_some_and(|ending| ending == "txt")
            && let Ok(text) = fs::read_to_string(&file)
            && fs::remove_file(&file).is_ok()
        {
            texts.push(text);
        }
    }
    let context = format!("{HEADING}{}", texts.join("\n\n"));
    (!texts.is_empty()).then(
        || json!({"hookSpecificOutput": {"hookEventName": "PostToolUse", "additionalContext": context}}),
    )
}

/// The person's words in a message of the developer.
pub(super) fn words_in(text: &str) -> Option<&str> {
    text.strip_prefix(HEADING)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s11_either_the_hook_or_the_driver_has_a_message() {
        let home = tempfile::tempdir().unwrap();
        let mut corrections = Corrections::new(home.path());
        let hook = |request: Value| {
            let output = take(&request, home.path())?;
            words_in(output["hookSpecificOutput"]["additionalContext"].as_str()?).map(String::from)
        };
        assert!(corrections.leave("a", "one") && corrections.leave("b", "two"));
        assert!(!corrections.leave("c", &"x".repeat(BYTES_MAX)));
        assert_eq!((hook(json!({"agent_id": "1"})), corrections.taken()), (None, Vec::new()));
        assert_eq!(hook(json!({})).unwrap(), "one\n\ntwo");
        assert!(corrections.leave("d", "three"));
        assert_eq!(corrections.finish(), ["a", "b"]);
        assert_eq!(hook(json!({})), None);
    }
}
