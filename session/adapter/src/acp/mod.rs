//! The adapter that starts a coding agent that speaks the Agent Client Protocol (ACP), and reads its transcript. ACP defines no
//! transcript, so Stratavore writes one in its own format.

mod client;
mod gemini;
mod opencode;
mod opencode_model;

use serde_json::Value;

use crate::adapter::{Adapter, Host, Launch, Properties};
use crate::reader::Thread;
use crate::steps::CallEvent;
use crate::transcript_text::{LenientJson, TranscriptEntry};
use crate::{Mode, Result, Start, ToolDetails, command, files};
use client::Client;

/// The transcript's path, relative to the directory that a session provides for its coding agent (`Start::dir`). docs/internals/formats.md
/// describes the format of the lines.
const TRANSCRIPT_PATH: &str = "acp/conversation.jsonl";

pub(crate) struct Acp;

impl Adapter for Acp {
    fn properties(&self) -> Properties {
        Properties {
            name: "acp",
            // The directory that holds the transcript.
            transcripts: Some("acp"),
            checkpointed: &[gemini::CHATS_FOLDER],
            ..Properties::default()
        }
    }

    fn tool_details(&self, line: &Value) -> Vec<ToolDetails> {
        let role @ ("tool" | "result") = line["type"].text() else { return Vec::new() };
        let details = ToolDetails::new(role, line["id"].text(), line["text"].text());
        vec![ToolDetails { has_failed: line["failed"] == true, ..details }]
    }

    fn recognises(&self, command: &[String]) -> bool {
        let Some((program, arguments)) = command.split_first() else { return false };
        let program = files::base_name(program);
        let has_argument = |word| arguments.iter().any(|argument| argument == word);
        // The argument `acp` counts only for known programs, because `mkdir acp` does not start a coding agent. It also does not
        // count next to `run`, which is a different subcommand.
        let is_known_program = ["opencode", "goose", "agy", "kiro-cli", "cursor-agent"].contains(&program);
        program.ends_with("-acp")
            || has_argument("--acp")
            || has_argument("--experimental-acp")
            || (is_known_program && has_argument("acp") && !has_argument("run"))
    }

    /// Whether the command line can run as a session. It cannot if it starts no conversation.
    fn can_manage(&self, command: &[String]) -> bool {
        !command.iter().any(|word| ["-h", "--help", "--version"].contains(&word.as_str()))
    }

    fn mode(&self, _command: &[String], _wants_chat: bool, _has_tty: bool) -> Mode {
        // The user always talks to the coding agent in plain lines of text; there is no full-screen interface.
        Mode::Chat
    }

    fn plan(&self, start: &Start, host: &Host) -> Result<Launch> {
        // Start the program like any ordinary command, and add the first message to send to it.
        // A task's prompt comes as a message, except when it is done again.
        let message = match (start.prompt.clone().filter(|_| start.new_conversation), start.message.clone()) {
            (Some(prompt), Some(message)) if !message.contains(&prompt) => {
                Some(format!("{prompt}\n\n{message}"))
            }
            (prompt, message) => message.or(prompt),
        };
        Ok(Launch { message, ..command::PlainCommand.plan(start, host)? })
    }

    fn prepare(&self, start: &Start, host: &Host, launch: &mut Launch) -> Result<()> {
        // A line of type "session" records the id of the Stratavore session (`session`) and of the ACP conversation (`id`).
        let last_session_line = files::json_lines(&start.dir.join(TRANSCRIPT_PATH))
            .filter(|line| line["type"] == "session")
            .last();
        let last_session_line = last_session_line.unwrap_or_default();
        // The first of the directories that the user trusts is the working directory.
        let cwd = host.trusted_dirs.first().cloned().unwrap_or_default();
        let mut client =
            Client::new(start.session.clone(), cwd.clone(), last_session_line["id"].as_identifier());
        client.allows_everything = start.unattended;
        let program = start.command.first().map(|program| files::base_name(program));
        // `launch.dialogue` is the object that talks to the coding agent once it has started.
        if program == Some("opencode") {
            launch.dialogue = Some(Box::new(opencode::prepare(start, host, launch, client)?));
        } else if program == Some("gemini") && gemini::has_provider(host) {
            gemini::prepare(start, host, launch, &cwd)?;
            client.can_load_conversation = true;
            launch.dialogue = Some(Box::new(client));
        } else {
            // Only the session that wrote the line may load the conversation. A fork must not. Coding agents other than
            // OpenCode keep all conversations in the home directory of the Unix user, which sessions share, so the fork's
            // messages would be added to the original's conversation.
            client.can_load_conversation = last_session_line["session"] == start.session;
            launch.dialogue = Some(Box::new(client));
        }
        Ok(())
    }

    /// Updates `thread`, the state of the conversation, from one line of the transcript. Returns the entries to show for the
    /// line.
    fn apply_transcript_line(&self, thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
        match line["type"].text() {
            "session" => {
                (thread.id, thread.model) = (line["id"].as_identifier(), line["model"].as_identifier())
            }
            // The three numbers count input, output and cache tokens. The line has no response id, hence the empty string.
            "usage" => {
                thread.count_response("", [0, 1, 2, 3].map(|index| line["tokens"][index].as_count()));
            }
            "denied" => thread.task.deny(line["text"].text(), line["kind"] == "edit"),
            // The end of a turn.
            "end" => {
                thread.end_turn(line["error"].as_str());
                return vec![TranscriptEntry::note(line["error"].text())];
            }
            role @ ("person" | "agent" | "tool" | "result" | "note") => {
                if role == "person" {
                    thread.begin_turn();
                    thread.task.begin_request();
                } else if role == "tool" {
                    thread.task.call("", line["text"].text());
                    if line["read_only"] != true {
                        thread.call_events.push(CallEvent::began(line["id"].text(), line["text"].text()));
                    }
                } else if role == "result" {
                    thread.call_events.push(CallEvent::ended(line["id"].text()));
                }
                return vec![TranscriptEntry::new(role, line["text"].text())];
            }
            _ => {}
        }
        Vec::new()
    }
}
