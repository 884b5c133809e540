//! Claude Code records its system prompt in the transcript, and reuses it until the conversation is compacted. Changed instructions
//! therefore go into a message, which also keeps the provider's prompt cache valid.

use std::io::{BufRead, BufReader};

use serde_json::Value;

use super::{Claude, GRAMMAR};
use crate::adapter::{Adapter, Host};
use crate::mail::{NOTICE_MARK, quoted};
use crate::transcript_text::LenientJson;
use crate::{Start, files};

const RENEWAL_MARK: &str = "[Stratavore] These instructions replace the earlier ones from Stratavore and from the session's profile:";

/// What the model has been told since the last compaction.
#[derive(Default)]
struct Told {
    /// The parts of the recorded system prompt. Without a record, Claude Code builds a new prompt.
    system_prompt: Option<Value>,
    /// The quoted instructions of the newest renewal.
    renewal: Option<String>,
}

impl Told {
    fn read(transcript: impl BufRead) -> Self {
        let is_relevant = |line: &str| {
            ["\"prompt_snapshot\"", "\"compact_boundary\"", RENEWAL_MARK]
                .iter()
                .any(|word| line.contains(*word))
        };
        let mut told = Self::default();
        for line in transcript.split(b'\n').map_while(Result::ok) {
            if str::from_utf8(&line).is_ok_and(is_relevant) {
                told.see(&serde_json::from_slice::<Value>(&line).unwrap_or_default());
            }
        }
        told
    }

    fn see(&mut self, line: &Value) {
        if line["isSidechain"] == true || line["isCompactSummary"] == true {
            return;
        }
        if line["subtype"] == "compact_boundary" {
            *self = Self::default();
        } else if line["attachment"]["type"] == "prompt_snapshot" {
            self.system_prompt = Some(line["attachment"]["systemPrompt"].clone());
        } else if line["type"] == "user" {
            let text = line["message"]["content"].content_text();
            let mut lines = text.lines();
            if lines.any(|line| line == RENEWAL_MARK) {
                self.renewal =
                    Some(Vec::from_iter(lines.take_while(|line| line.starts_with('>'))).join("\n"));
            }
        }
    }

    /// With `has_own_prompt`, the user's own text follows the instructions in the system prompt.
    fn is_current(&self, instructions: &str, has_own_prompt: bool) -> bool {
        if let Some(renewal) = &self.renewal {
            return *renewal == quote(instructions);
        }
        let Some(prompt) = &self.system_prompt else { return true };
        let mut parts = prompt.list().iter().filter_map(Value::as_str).map(str::trim);
        if instructions.is_empty() {
            return !parts.any(|part| part.starts_with(NOTICE_MARK));
        }
        parts
            .filter_map(|part| part.strip_prefix(instructions))
            .any(|rest| rest.is_empty() || (has_own_prompt && rest.starts_with("\n\n")))
    }
}

fn quote(instructions: &str) -> String {
    quoted(if instructions.is_empty() { "(none)" } else { instructions })
}

fn notice(instructions: &str) -> String {
    format!("{RENEWAL_MARK}\n{}", quote(instructions))
}

/// The notice for a resumed conversation that has other instructions than `start`.
pub(crate) fn renewal(start: &Start, host: &Host) -> Option<String> {
    let id = host.resume.as_deref()?;
    let is_main = |file: &&String| file.split('/').count() == 3 && Claude.conversation_key(file) == id;
    let transcript = files::open(&start.dir.join(host.transcripts.iter().find(is_main)?))?;
    let has_own_prompt =
        GRAMMAR.parse(&start.command).has_option("--append-system-prompt --append-system-prompt-file");
    let instructions = start.instructions.trim();
    let told = Told::read(BufReader::new(transcript));
    (!told.is_current(instructions, has_own_prompt)).then(|| notice(instructions))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn instructions_are_renewed_once_for_each_change() {
        let old = "[Stratavore] Checks:\n> make\n\nBe brief.";
        let new = "[Stratavore] Checks:\n> make";
        let prompt = json!({"attachment": {"type": "prompt_snapshot", "systemPrompt": ["Built in", old]}});
        let renewed = json!({"type": "user", "message": {"content": format!("{}\n\n> Go on", notice(new))}});
        let compacted = json!({"type": "system", "subtype": "compact_boundary"});
        for (lines, instructions, has_own_prompt, is_current) in [
            (vec![&prompt], old, false, true),
            (vec![], new, false, true),
            (vec![&prompt], new, false, false),
            (vec![&prompt], new, true, true),
            (vec![&prompt], "", false, false),
            (vec![&prompt, &renewed, &prompt], new, false, true),
            (vec![&prompt, &renewed], old, false, false),
            (vec![&prompt, &renewed, &compacted], old, false, true),
            (vec![&renewed, &compacted, &prompt], new, false, false),
        ] {
            let transcript = Vec::from_iter(lines.iter().map(ToString::to_string)).join("\n");
            let told = Told::read(transcript.as_bytes());
            assert_eq!(
                told.is_current(instructions, has_own_prompt),
                is_current,
                "{instructions}\n{transcript}"
            );
        }
    }
}
