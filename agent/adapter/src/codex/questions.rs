//! Brings the questions and plans of Codex to the inbox, the cluster's list of everything that waits for a person.
//!
//! Codex reports none of them to its `PermissionRequest` hook, so each kind has a hook of its own:
//!
//! | Codex | hook | how the answer returns |
//! |---|---|---|
//! | asks and waits (`request_user_input`) | `PreToolUse` | the hook blocks the call, and gives the answer as the reason |
//! | asks and works on (`request_user_input_async`) | `PostToolUse`, in the background | as a message, through `codex queue` |
//! | ends a turn with a plan | `Stop`, in the background | it cannot: only Codex's own dialog leaves plan mode |

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::questions::asker::Asker;
use crate::questions::{Question, Receipt, hook};
use crate::readable::LenientJson;
use crate::{Kind, conversation, files, run};

/// Begins each message that carries an answer from the inbox, which distinguishes it from a message that a person has typed.
pub(super) const ANSWER_PREFIX: &str = "Answer to your question ";
/// How far before the end of the transcript a hook searches for the question or plan that it was started for.
const SEARCH_BYTES: u64 = 4 << 20;
/// How long the `Stop` hook waits for Codex to write the end of the turn to the transcript.
const TURN_END_TIMEOUT: Duration = Duration::from_secs(60);
const TURN_END_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks the questions of a `request_user_input` call one after the other, and returns the hook's output. After `None` Codex opens its own
/// dialog.
pub(crate) fn ask_and_wait(request: &Value, dir: &Path) -> Option<Value> {
    let (mut asker, mut answers) = (Asker::open(dir).ok()?, Vec::new());
    for input in request["tool_input"]["questions"].list() {
        let question = Question { hidden: true, ..Question::options(input) };
        let posted = asker.post(&question, None).ok()?;
        let answer = question.as_typed(&hook::wait(&asker, &posted)?);
        posted.finish(&Receipt::Taken);
        answers.push(format!("{} = {}", input["question"], Value::from(answer)));
    }
    let reason = format!(
        "This is not an error. The user has answered outside the terminal, so do not ask again: {}",
        answers.join(", ")
    );
    let output = json!({"hookEventName": "PreToolUse", "permissionDecision": "deny", "permissionDecisionReason": reason});
    (!answers.is_empty()).then(|| json!({"hookSpecificOutput": output}))
}

/// Lists the questions of a `request_user_input_async` call until the inbox has answered each, or the person has sent Codex a message.
/// `codex` is the program that queues the answers.
pub(crate) fn ask_in_background(request: &Value, dir: &Path, codex: &OsStr) -> Option<()> {
    let (mut asker, mut transcript) = (Asker::open(dir).ok()?, TranscriptFollower::new(request, dir));
    let mut pending = Vec::new();
    for input in request["tool_input"]["questions"].list() {
        let options: Vec<_> = input["options"].list().iter().map(|label| json!({"label": label})).collect();
        let question = Question::options(&json!({"question": input["title"], "options": options}));
        pending.push((asker.post(&question, None).ok()?, question));
    }
    while !pending.is_empty() {
        asker.clear_wakeup();
        transcript.read_new_lines();
        let is_superseded = transcript.is_superseded();
        for (posted, question) in std::mem::take(&mut pending) {
            if let Some(answer) = posted.answer() {
                let message = format!(
                    "{ANSWER_PREFIX}{}: {}",
                    Value::from(question.text.as_str()),
                    question.as_typed(&answer)
                );
                if queue_message(codex, dir, request["session_id"].text(), &message) {
                    posted.finish(&Receipt::Taken);
                } else {
                    let text =
                        format!("{}\n`codex queue` failed, so Codex did not get the answer.", question.text);
                    let question = Question::at_terminal(&text);
                    pending.extend(asker.post(&question, None).ok().map(|posted| (posted, question)));
                }
            } else if is_superseded {
                posted.finish(&Receipt::unknown_terminal_answer());
            } else if !posted.is_removed() {
                pending.push((posted, question));
            }
        }
        asker.wait_for_wakeup();
    }
    Some(())
}

/// If the turn has ended with a plan, lists that plan until the person has sent Codex a message. Accepting the plan sends one.
pub(crate) fn list_plan(request: &Value, dir: &Path) -> Option<()> {
    let (mut transcript, began) = (TranscriptFollower::new(request, dir), Instant::now());
    transcript.read_new_lines();
    while !transcript.has_turn_ended && began.elapsed() < TURN_END_TIMEOUT {
        std::thread::sleep(TURN_END_POLL_INTERVAL);
        transcript.read_new_lines();
    }
    let plan = transcript.plan.take().filter(|_| !transcript.has_later_message)?;
    let mut asker = Asker::open(dir).ok()?;
    let posted =
        asker.post(&Question::at_terminal(&format!("Implement this plan?\n{}", plan.trim())), None).ok()?;
    while !transcript.is_superseded() && !posted.is_removed() {
        asker.wait_for_wakeup();
        asker.clear_wakeup();
        transcript.read_new_lines();
    }
    if !posted.is_removed() {
        posted.finish(&Receipt::unknown_terminal_answer());
    }
    Some(())
}

/// Returns whether the message is in Codex's queue. Codex checks that queue every ten seconds, and starts a turn once it is idle.
fn queue_message(codex: &OsStr, dir: &Path, thread: &str, message: &str) -> bool {
    let mut command = Command::new(codex);
    command.args([
        "queue",
        "-c",
        "features.daemon_auto_start=false",
        "--thread",
        thread,
        "--message",
        message,
    ]);
    matches!(run::output(command.env("CODEX_HOME", dir)), Ok(Some(_)))
}

/// Reads the transcript as it grows, to learn what has happened since the question or plan of the hook's request.
struct TranscriptFollower<'a> {
    request: &'a Value,
    /// Codex's home directory.
    dir: &'a Path,
    path: PathBuf,
    /// Where the next unread line begins.
    offset: u64,
    /// The transcripts that existed when the hook started.
    earlier_transcripts: Vec<String>,
    /// Whether the line with the question or plan has been read.
    has_asked: bool,
    /// Whether the person has sent a message after that line.
    has_later_message: bool,
    has_turn_ended: bool,
    plan: Option<String>,
}

impl<'a> TranscriptFollower<'a> {
    fn new(request: &'a Value, dir: &'a Path) -> Self {
        let path = PathBuf::from(request["transcript_path"].text());
        Self {
            request,
            dir,
            offset: path.metadata().map_or(0, |meta| meta.len().saturating_sub(SEARCH_BYTES)),
            path,
            earlier_transcripts: Kind::Codex.transcripts(dir),
            has_asked: false,
            has_later_message: false,
            has_turn_ended: false,
            plan: None,
        }
    }

    fn read_new_lines(&mut self) {
        let Some(mut file) = files::open(&self.path) else { return };
        if file.seek(SeekFrom::Start(self.offset)).is_err() {
            return;
        }
        let (mut file, mut line) = (BufReader::new(file), Vec::new());
        while file.read_until(b'\n', &mut line).is_ok() && line.ends_with(b"\n") {
            self.offset += line.len() as u64;
            if let Ok(record) = serde_json::from_slice::<Value>(&line) {
                self.apply(&record["payload"]);
            }
            line.clear();
        }
    }

    fn apply(&mut self, event: &Value) {
        let (item, is_own_turn) = (&event["item"], event["turn_id"] == self.request["turn_id"]);
        let call_id = self.request.get("tool_use_id");
        match (event["type"].text(), item["type"].text()) {
            ("task_complete" | "turn_aborted", _) => self.has_turn_ended |= is_own_turn,
            ("item_completed", "UserMessage") => {
                self.has_later_message |= self.has_asked && !item.content_text().starts_with(ANSWER_PREFIX);
            }
            ("item_completed", "Plan") if is_own_turn && call_id.is_none() => {
                (self.has_asked, self.has_later_message) = (true, false);
                self.plan = Some(item["text"].text().to_owned());
            }
            ("item_completed", _) => self.has_asked |= call_id == Some(&item["id"]),
            _ => {}
        }
    }

    /// Whether the person has sent a message since, or has begun another conversation.
    fn is_superseded(&self) -> bool {
        let mut new = Kind::Codex.transcripts(self.dir);
        new.retain(|file| !self.earlier_transcripts.contains(file));
        self.has_later_message
            || conversation::read_headers(Kind::Codex, self.dir, &new)
                .iter()
                .any(|header| header.parent.is_none())
    }
}
