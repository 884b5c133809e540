//! The adapter for any agent that speaks the Agent Client Protocol (ACP). The protocol defines no transcript, so Stratavore writes
//! one in its own format.

mod client;
mod opencode;

use serde_json::Value;

use crate::adapter::{Adapter, Host, Launch, Properties};
use crate::readable::{LenientJson, TranscriptEntry};
use crate::reader::Thread;
use crate::{Mode, Result, Start, command, files};
use client::Client;

/// The transcript's path in the session's directory for the agent. docs/agents.md describes its lines.
const TRANSCRIPT: &str = "acp/conversation.jsonl";

pub(crate) struct Acp;

impl Adapter for Acp {
    fn properties(&self) -> Properties {
        Properties {
            name: "acp",
            command: &["opencode", "acp"],
            transcripts: Some("acp"),
            ..Properties::default()
        }
    }

    fn recognises(&self, command: &[String]) -> bool {
        let Some((program, arguments)) = command.split_first() else { return false };
        let (program, has) = (files::base_name(program), |word| arguments.iter().any(|other| other == word));
        // The argument `acp` counts only for known programs, because `mkdir acp` is not an agent.
        let known = ["opencode", "goose", "agy", "kiro-cli", "cursor-agent"].contains(&program);
        program.ends_with("-acp")
            || has("--acp")
            || has("--experimental-acp")
            || (known && has("acp") && !has("run"))
    }

    fn can_manage(&self, command: &[String]) -> bool {
        !command.iter().any(|word| ["-h", "--help", "--version"].contains(&word.as_str()))
    }

    fn mode(&self, _: &[String], _: bool, _: bool) -> Mode {
        Mode::Chat
    }

    fn plan(&self, start: &Start, host: &Host) -> Result<Launch> {
        Ok(Launch { message: start.message.clone(), ..command::Plain.plan(start, host)? })
    }

    fn prepare(&self, start: &Start, host: &Host, launch: &mut Launch) -> Result<()> {
        let last =
            files::json_lines(&start.dir.join(TRANSCRIPT)).filter(|line| line["type"] == "session").last();
        let last = last.unwrap_or_default();
        let cwd = host.trusted.first().cloned().unwrap_or_default();
        let mut client = Client::new(start.session.clone(), cwd, last["id"].name());
        if start.command.first().is_some_and(|program| files::base_name(program) == "opencode") {
            launch.dialogue = Some(Box::new(opencode::prepare(start, host, launch, client)?));
        } else {
            // Other agents keep all conversations in the home of the host's user. A fork of a session (a copy with a new id) must
            // not load its parent's conversation, because it would write into it.
            client.may_load = last["session"] == start.session;
            launch.dialogue = Some(Box::new(client));
        }
        Ok(())
    }

    fn read(&self, thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
        match line["type"].text() {
            "session" => (thread.id, thread.model) = (line["id"].name(), line["model"].name()),
            "usage" => drop(thread.count_response("", [0, 1, 2].map(|at| line["tokens"][at].count()))),
            "end" => {
                thread.end_turn(line["error"].as_str());
                return vec![TranscriptEntry::note(line["error"].text())];
            }
            role @ ("person" | "agent" | "tool" | "result" | "note") => {
                if role == "person" {
                    thread.begin_turn();
                }
                return vec![TranscriptEntry::new(role, line["text"].text())];
            }
            _ => {}
        }
        Vec::new()
    }
}
