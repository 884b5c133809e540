//! The adapter for Codex: how Stratavore recognises its command line, starts it, and reads its files.

mod exec;
mod plan;
mod provider;
pub(crate) mod questions;
mod server;
mod status;
mod transcript;

use std::path::Path;

use serde_json::Value;

use crate::adapter::{self, Adapter, Host, Launch, Properties, Read};
use crate::arguments::Grammar;
use crate::reader::Thread;
use crate::{Activity, Mode, Result, Start, Status, TranscriptEntry, files};

const GRAMMAR: Grammar = Grammar {
    switches: "-h --help -V --version --approve-for-me --cloud --dangerously-bypass-approvals-and-sandbox --yolo
        --dangerously-bypass-hook-trust --ephemeral --experimental-json --full-auto --ignore-rules --json --oss
        --ignore-user-config --no-alt-screen --no-daemon --search --skip-git-repo-check --strict-config --trust
        --worktree",
    texts: "",
    lists: "-i --image",
};
/// With one of these options Codex keeps no local conversation, so it runs as a plain command.
const UNMANAGED: &str = "-h --help -V --version --cloud --ephemeral --remote";
/// These subcommands run as plain commands, too.
const SUBCOMMANDS: &str = "a agents app app-server apply archive cloud completion debug delete doctor exec-server
    features fork help login logout mcp mcp-server migrate-nfs-db migrate-rollouts plugin queue remote-control resume
    review sandbox unarchive update";
/// The subcommand for a non-interactive run, and its alias.
const EXEC: &str = "exec e";
const LOGIN: &str = "auth.json";

pub(crate) struct Codex;

fn configuration(home: &Path, read: Read) -> String {
    String::from_utf8_lossy(&read(&home.join("config.toml")).unwrap_or_default()).into_owned()
}

impl Adapter for Codex {
    fn properties(&self) -> Properties {
        Properties {
            name: "codex",
            command: &["codex"],
            version: Some(("codex", [0, 177, 0])),
            home: Some(("CODEX_HOME", ".codex")),
            transcripts: Some("sessions"),
            checkpointed: &["rules", "session_index.jsonl"],
            personal: &[
                "AGENTS.md",
                "AGENTS.override.md",
                "config.toml",
                "*.config.toml",
                "rules",
                "prompts",
                "agents",
                "skills",
            ],
            login: Some(LOGIN),
            // These databases index the transcripts, which may have changed on another host. Codex rebuilds them.
            stale: &[("", "state_"), ("", "thread_history_"), ("", "turn_metadata_")],
        }
    }

    fn recognises(&self, command: &[String]) -> bool {
        command.first().is_some_and(|program| files::base_name(program) == "codex")
    }

    fn can_manage(&self, command: &[String]) -> bool {
        let user_args = GRAMMAR.parse(command);
        let is_exec = user_args.has_subcommand(0, EXEC);
        let is_other_subcommand = if is_exec {
            user_args.has_subcommand(1, "resume fork review help")
        } else {
            user_args.has_subcommand(0, SUBCOMMANDS)
        };
        !is_other_subcommand && !user_args.has(UNMANAGED) && user_args.words.len() <= 1 + usize::from(is_exec)
    }

    fn mode(&self, command: &[String], chat: bool, tty: bool) -> Mode {
        let arguments = GRAMMAR.parse(command);
        adapter::mode(arguments.has_subcommand(0, EXEC), !arguments.words.is_empty(), chat, tty)
    }

    fn has_own_route(&self, start: &Start, host: &Host, has_url: bool) -> bool {
        provider::has_own_route(start, host, has_url)
    }

    fn plan(&self, start: &Start, host: &Host) -> Result<Launch> {
        Ok(plan::plan(start, host))
    }

    fn status(&self, dir: &Path, saved: Status) -> Status {
        if saved.activity != Activity::Unknown {
            return saved;
        }
        let Some(log) = files::tail(&dir.join(status::LOG), 16 << 10) else { return saved };
        if saved.started_ms.is_some_and(|started_ms| status::is_at_start_dialog(dir, &log, started_ms)) {
            return Status { activity: Activity::Waiting { what: status::START_DIALOG.into() }, ..saved };
        }
        Status { activity: status::activity(&log, crate::status::now_ms()), ..saved }
    }

    /// Returns the ID from a path of the form `sessions/YEAR/MONTH/DAY/rollout-TIME-ID.jsonl`.
    fn thread_of<'a>(&self, file: &'a str) -> &'a str {
        let name = files::base_name(file).trim_end_matches(".jsonl");
        name.get("rollout-2000-01-01T00-00-00-".len()..).unwrap_or(name)
    }

    fn read(&self, thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
        transcript::read(thread, line)
    }

    fn local_resume(&self, id: &str, provider_name: Option<String>, home: &Path, read: Read) -> String {
        let options = provider_name.map(|name| provider::local_options(&name, &configuration(home, read)));
        format!("codex resume {id}{}", options.unwrap_or_default())
    }
}
