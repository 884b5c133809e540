//! The adapter for Claude Code: how Stratavore recognises its command line, starts it, and reads its files.

pub(crate) mod asks;
mod plan;
pub(crate) mod receipt;
mod status;
mod stream;
mod transcript;

use std::path::Path;

use serde_json::Value;

use crate::adapter::{self, Adapter, Host, Launch, Properties, Read};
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
/// With one of these options Claude Code keeps no local conversation, or the user selects the conversation. It then runs as a plain
/// command.
const UNMANAGED: &str =
    "-h --help -v --version -c --continue -r --resume --session-id --fork-session --from-pr
    --teleport --cloud --environment --desktop --bg --background --tmux --no-session-persistence";
/// These subcommands run as plain commands, too.
const SUBCOMMANDS: &str =
    "accept-program agents attach auth auto-mode config doctor gateway import install kill logs
    mcp plugin plugins purge remote-control respawn rm setup-token stop ultrareview update upgrade";
const LOGIN: &str = ".credentials.json";

pub(crate) struct Claude;

/// Whether the path is in the default folder for Claude Code's memory files (notes that last across conversations).
pub(crate) fn is_memory(path: &str) -> bool {
    path.starts_with("projects/") && path.split('/').nth(2) == Some("memory")
}

impl Adapter for Claude {
    fn properties(&self) -> Properties {
        Properties {
            name: "claude",
            command: &["claude"],
            version: Some(("Claude Code", [2, 1, 197])),
            home: Some(("CLAUDE_CONFIG_DIR", ".claude")),
            transcripts: Some("projects"),
            checkpointed: &["file-history", "plans", "projects", "tasks", "todos"],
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
        !arguments.has(UNMANAGED) && !arguments.has_subcommand(0, SUBCOMMANDS)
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

    fn status(&self, dir: &Path, saved: Status) -> Status {
        status::status(dir, saved)
    }

    /// Returns the ID from `projects/FOLDER/ID.jsonl`, or from the path of a sub-agent's transcript below `projects/FOLDER/ID/`.
    fn thread_of<'a>(&self, file: &'a str) -> &'a str {
        file.split('/').nth(2).unwrap_or(file).trim_end_matches(".jsonl")
    }

    fn read(&self, thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
        transcript::read(thread, line)
    }

    /// `claude --resume ID` finds a transcript in any folder, but Claude Code's list of conversations shows only the folder that is
    /// named after the working directory.
    fn local_path(&self, file: &str, cwd: &Path) -> String {
        let folder = cwd.to_string_lossy().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        format!("projects/{folder:.200}/{}", file.splitn(3, '/').last().unwrap_or(file))
    }

    fn local_resume(&self, id: &str, _: Option<String>, _: &Path, _: Read) -> String {
        format!("claude --resume {id}")
    }
}
