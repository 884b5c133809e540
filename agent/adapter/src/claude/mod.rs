//! Claude Code.

pub(crate) mod asks;
mod plan;
pub(crate) mod receipt;
mod status;
mod stream;
mod transcript;

use std::path::Path;

use serde_json::Value;

use crate::adapter::{self, Adapter, Facts, Host, Launch, Read};
use crate::arguments::Grammar;
use crate::reader::Thread;
use crate::{Mode, Result, Start, Status, TranscriptEntry, files};

const GRAMMAR: Grammar = Grammar {
    switches: "-p --print -c --continue -h --help -v --version --allow-account-switch --ax-screen-reader --bare
        --allow-dangerously-skip-permissions --bg --background --brief --chrome --dangerously-skip-permissions
        --desktop --disable-slash-commands --exclude-dynamic-system-prompt-sections --fork-session --ide --init
        --forward-subagent-text --include-hook-events --include-partial-messages --maintenance --mcp-debug
        --no-chrome --no-session-persistence --replay-user-messages --restricted --safe-mode --strict-mcp-config
        --tmux --verbose",
    texts: "--append-system-prompt --system-prompt -n --name",
    lists: "--add-dir --allowedTools --allowed-tools --betas --disallowedTools --disallowed-tools --file
        --mcp-config --tools",
};
const UNMANAGED: &str =
    "-h --help -v --version -c --continue -r --resume --session-id --fork-session --from-pr
    --teleport --cloud --environment --desktop --bg --background --tmux --no-session-persistence";
const SUBCOMMANDS: &str =
    "accept-program agents attach auth auto-mode config doctor gateway import install kill logs
    mcp plugin plugins purge remote-control respawn rm setup-token stop ultrareview update upgrade";
const LOGIN: &str = ".credentials.json";

pub(crate) struct Claude;

/// Where Claude Code keeps its memory unless it is told otherwise.
pub(crate) fn is_memory(path: &str) -> bool {
    path.starts_with("projects/") && path.split('/').nth(2) == Some("memory")
}

impl Adapter for Claude {
    fn facts(&self) -> Facts {
        Facts {
            name: "claude",
            command: &["claude"],
            version: Some(("Claude Code", [2, 1, 197])),
            home: Some(("CLAUDE_CONFIG_DIR", ".claude")),
            transcripts: Some("projects"),
            carried: &["file-history", "plans", "projects", "tasks", "todos"],
            personal: &[
                "CLAUDE.md",
                "settings.json",
                "keybindings.json",
                "rules",
                "commands",
                "agents",
                "output-styles",
                "skills",
            ],
            login: Some(LOGIN),
            stale: &[("sessions", "")],
        }
    }

    fn recognises(&self, command: &[String]) -> bool {
        command.first().is_some_and(|program| files::base_name(program) == "claude")
    }

    fn can_manage(&self, command: &[String]) -> bool {
        let arguments = GRAMMAR.parse(command);
        !arguments.has(UNMANAGED) && !arguments.calls(0, SUBCOMMANDS)
    }

    fn mode(&self, command: &[String], chat: bool, tty: bool) -> Mode {
        let arguments = GRAMMAR.parse(command);
        adapter::mode(arguments.has("-p --print"), !arguments.words.is_empty(), chat, tty)
    }

    fn has_own_route(&self, start: &Start, host: &Host, has_url: bool) -> bool {
        plan::has_own_route(start, host, has_url)
    }

    fn plan(&self, start: &Start, host: &Host) -> Result<Launch> {
        plan::plan(start, host)
    }

    fn status(&self, dir: &Path, ours: Status) -> Status {
        status::status(dir, ours)
    }

    /// `projects/FOLDER/ID.jsonl`, and sub-agents below `projects/FOLDER/ID/`.
    fn thread_of<'a>(&self, file: &'a str) -> &'a str {
        file.split('/').nth(2).unwrap_or(file).trim_end_matches(".jsonl")
    }

    fn read(&self, thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
        transcript::read(thread, line)
    }

    /// `--resume ID` finds it in any folder; the picker shows those of the working directory.
    fn local_path(&self, file: &str, cwd: &Path) -> String {
        let folder = cwd.to_string_lossy().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        format!("projects/{folder:.200}/{}", file.splitn(3, '/').last().unwrap_or(file))
    }

    fn local_resume(&self, id: &str, _: Option<String>, _: &Path, _: Read) -> String {
        format!("claude --resume {id}")
    }
}
