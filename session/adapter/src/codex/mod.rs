//! The adapter for the coding agent Codex: how Stratavore recognises its command line, starts it, and reads its files.
//!
//! Stratavore *manages* a Codex command by storing its conversation, so that the conversation can be resumed on any host. An
//! unmanaged command is simply run.

pub(crate) mod corrections;
mod exec;
mod plan;
mod provider;
pub(crate) mod questions;
mod server;
mod status;
mod task_facts;
mod tool_details;
mod transcript;

use std::path::Path;

use serde_json::Value;

pub(crate) use self::provider::{KEY_VARIABLES, is_logged_in};
pub(crate) use self::transcript::READ_ONLY_TOOLS;
use crate::adapter::{self, Adapter, Host, Launch, Properties, ReadFile};
use crate::arguments::Grammar;
use crate::reader::Thread;
use crate::{Activity, Mode, Result, Start, Status, ToolDetails, TranscriptEntry, files};

/// The options of Codex that do not take exactly one value. `switches` take none, and `lists` take several. `texts` is for
/// options whose value can begin with a dash.
const GRAMMAR: Grammar = Grammar {
    switches: "-h --help -V --version --approve-for-me --cloud --dangerously-bypass-approvals-and-sandbox --yolo
        --dangerously-bypass-hook-trust --ephemeral --experimental-json --full-auto --ignore-rules --json --oss
        --ignore-user-config --no-alt-screen --no-daemon --search --skip-git-repo-check --strict-config --trust
        --worktree",
    texts: "",
    lists: "-i --image",
};
/// With one of these options Codex keeps no local conversation, so the command is not managed.
const UNMANAGED_OPTIONS: &str = "-h --help -V --version --cloud --ephemeral --remote";
/// These subcommands are not managed either.
const UNMANAGED_SUBCOMMANDS: &str = "a agents app app-server apply archive cloud completion debug delete doctor exec-server
    features fork help login logout mcp mcp-server migrate-nfs-db migrate-rollouts plugin queue remote-control resume
    review sandbox unarchive update";
/// The subcommand for a non-interactive run, and its alias.
const EXEC_SUBCOMMANDS: &str = "exec e";
const CREDENTIALS_FILE: &str = "auth.json";

pub(crate) struct Codex;

/// Returns the text of `config.toml` in Codex's home directory, or an empty string if the file cannot be read.
fn read_config_toml(home: &Path, read: ReadFile) -> String {
    String::from_utf8_lossy(&read(&home.join("config.toml")).unwrap_or_default()).into_owned()
}

impl Adapter for Codex {
    fn properties(&self) -> Properties {
        Properties {
            name: "codex",
            // The name that `--version` prints, and the oldest supported version.
            version: Some(("codex", [0, 177, 0])),
            // The variable that sets Codex's home directory, and the default under `$HOME`. The paths below are relative to that
            // directory.
            home: Some(("CODEX_HOME", ".codex")),
            // The folder of transcripts.
            transcripts: Some("sessions"),
            // These paths are saved together with the conversation.
            checkpointed: &["rules", "session_index.jsonl"],
            user_settings_files: &[
                "AGENTS.md",
                "AGENTS.override.md",
                "config.toml",
                "*.config.toml",
                "rules",
                "prompts",
                "agents",
                "skills",
            ],
            login: Some(CREDENTIALS_FILE),
            // These files are removed before each run. They are databases that index the transcripts, and the transcripts might
            // have changed on another host. Codex rebuilds the databases. Each pair is a folder and a prefix of file names.
            stale_files: &[("", "state_"), ("", "thread_history_"), ("", "turn_metadata_")],
        }
    }

    fn recognises(&self, command: &[String]) -> bool {
        command.first().is_some_and(|program| files::base_name(program) == "codex")
    }

    fn can_manage(&self, command: &[String]) -> bool {
        let user_args = GRAMMAR.parse(command);
        let is_exec = user_args.has_subcommand(0, EXEC_SUBCOMMANDS);
        let is_unmanaged_subcommand = if is_exec {
            user_args.has_subcommand(1, "resume fork review help")
        } else {
            user_args.has_subcommand(0, UNMANAGED_SUBCOMMANDS)
        };
        // The only positional words allowed are `exec` and one prompt.
        !is_unmanaged_subcommand
            && !user_args.has_option(UNMANAGED_OPTIONS)
            && user_args.positionals.len() <= 1 + usize::from(is_exec)
    }

    fn mode(&self, command: &[String], wants_chat: bool, has_tty: bool) -> Mode {
        let arguments = GRAMMAR.parse(command);
        adapter::choose_mode(
            arguments.has_subcommand(0, EXEC_SUBCOMMANDS),
            !arguments.positionals.is_empty(),
            wants_chat,
            has_tty,
        )
    }

    /// The first positional argument after the subcommand. A `-` stands for stdin.
    fn prompt(&self, command: &[String]) -> Option<String> {
        let arguments = GRAMMAR.parse(command);
        let at = usize::from(arguments.has_subcommand(0, EXEC_SUBCOMMANDS));
        arguments.positionals.into_iter().nth(at).filter(|prompt| prompt != "-")
    }

    fn has_driver(&self, command: &[String], mode: Mode) -> bool {
        mode == Mode::Chat || !GRAMMAR.parse(command).has_option("--json --experimental-json")
    }

    /// Whether Codex's own settings select the model's endpoint or the HTTP proxy for it. If they do, Stratavore does not send
    /// the requests through its model proxy. `has_url` is true if an environment variable names an endpoint.
    fn has_own_endpoint_or_proxy(&self, start: &Start, host: &Host, has_url: bool) -> bool {
        provider::has_own_endpoint_or_proxy(start, host, has_url)
    }

    fn plan(&self, start: &Start, host: &Host) -> Result<Launch> {
        Ok(plan::plan_launch(start, host))
    }

    /// Returns `saved`, the status that Stratavore has recorded. If that does not say what Codex is doing (its `activity`), this
    /// is read from the log file in `dir`, Codex's home directory.
    fn status(&self, dir: &Path, saved: Status) -> Status {
        if saved.activity != Activity::Unknown {
            return saved;
        }
        let Some(log_tail) = files::read_tail(&dir.join(status::LOG_PATH), 16 << 10) else { return saved };
        // Codex can show a dialog, such as a login, before it opens the conversation. It is then waiting for a person.
        if saved.started_ms.is_some_and(|started_ms| status::is_at_start_dialog(dir, &log_tail, started_ms)) {
            return Status { activity: Activity::Waiting { what: status::START_DIALOG.into() }, ..saved };
        }
        Status { activity: status::activity(&log_tail, crate::status::now_ms()), ..saved }
    }

    /// Returns the conversation's ID from a path of the form `sessions/YEAR/MONTH/DAY/rollout-TIME-ID.jsonl`.
    fn conversation_key<'a>(&self, file: &'a str) -> &'a str {
        let name = files::base_name(file).trim_end_matches(".jsonl");
        name.get("rollout-2000-01-01T00-00-00-".len()..).unwrap_or(name)
    }

    /// Updates `thread`, the state of the conversation, and returns the entries to show to people for this line.
    fn apply_transcript_line(&self, thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
        transcript::apply_line(thread, line)
    }

    fn tool_details(&self, line: &Value) -> Vec<ToolDetails> {
        tool_details::of_line(line)
    }

    /// The shell command that resumes the conversation `id` on the user's own machine. `provider_name` is the model provider with
    /// which the conversation began.
    fn local_resume_command(
        &self,
        id: &str,
        provider_name: Option<String>,
        home: &Path,
        read: ReadFile,
    ) -> String {
        let options =
            provider_name.map(|name| provider::local_resume_options(&name, &read_config_toml(home, read)));
        format!("codex resume {id}{}", options.unwrap_or_default())
    }
}
