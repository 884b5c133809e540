//! Posts the questions and plans of the coding agent Codex to the inbox.
//!
//! This code runs in *hooks*, which are commands that Codex starts at certain events. `request` is the JSON that Codex passes to
//! the hook, and `home` is Codex's home directory. Codex does not call its `PermissionRequest` hook for questions or plans, so
//! three other hooks are used:
//!
//! | what Codex does | hook | how the answer reaches Codex |
//! |---|---|---|
//! | asks and waits (`request_user_input`) | `PreToolUse` | the hook denies the tool call, and gives the answer as the reason |
//! | asks and keeps working (`request_user_input_async`) | `PostToolUse`, in the background | as a message, via `codex queue` |
//! | ends a turn with a plan | `Stop`, in the background | only through the terminal, since only Codex's dialog ends plan mode |
//!
//! An [`Asker`] posts a question by writing it to a file. The host agent passes it on to the inbox, and wakes the `Asker` when an
//! answer might have arrived. Once the question needs no answer any more, the host agent removes the file, which `is_removed`
//! detects.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::questions::asker::Asker;
use crate::questions::{Question, Receipt, hook};
use crate::transcript_text::LenientJson;
use crate::{Kind, conversation, files, run};

/// The prefix of each message that carries an answer from the inbox. It distinguishes such messages from those that a person has
/// typed.
pub(super) const ANSWER_PREFIX: &str = "Answer to your question ";
/// How many bytes at the end of the transcript a hook searches for its question or plan.
const SEARCH_BYTES: u64 = 4 << 20;
/// How long the `Stop` hook waits for Codex to write the end of the turn to the transcript.
const TURN_END_TIMEOUT: Duration = Duration::from_secs(60);
const TURN_END_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks the questions of a `request_user_input` call one after the other, and returns the hook's output. If this returns `None`,
/// Codex shows the questions in its terminal instead.
pub(crate) fn ask_and_wait(request: &Value, home: &Path) -> Option<Value> {
    let (mut asker, mut answers) = (Asker::open(home).ok()?, Vec::new());
    for input in request["tool_input"]["questions"].list() {
        // `hidden` tells the inbox that Codex's terminal does not show this question.
        let question = Question { hidden: true, ..Question::multiple_choice(input) };
        let posted = asker.post(&question, None).ok()?;
        let answer = question.answer_to_text(&hook::wait_for_answer(&asker, &posted)?);
        // The receipt tells the inbox how the question has ended. `Taken` means that the inbox's answer was used.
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

/// Posts the questions of a `request_user_input_async` call, and passes their answers to Codex. Returns when all are answered, or
/// when the person has sent Codex a message. `codex` is the path or name of the Codex executable.
pub(crate) fn ask_in_background(request: &Value, home: &Path, codex: &OsStr) -> Option<()> {
    let (mut asker, mut transcript) = (Asker::open(home).ok()?, TranscriptFollower::new(request, home));
    let mut pending = Vec::new();
    for input in request["tool_input"]["questions"].list() {
        let options: Vec<_> = input["options"].list().iter().map(|label| json!({"label": label})).collect();
        let question = Question::multiple_choice(&json!({"question": input["title"], "options": options}));
        pending.push((asker.post(&question, None).ok()?, question));
    }
    while !pending.is_empty() {
        asker.clear_wakeup();
        transcript.read_new_lines();
        let is_superseded = transcript.is_superseded();
        for (posted, question) in std::mem::take(&mut pending) {
            if let Some(answer) = posted.read_answer() {
                let message = format!(
                    "{ANSWER_PREFIX}{}: {}",
                    Value::from(question.text.as_str()),
                    question.answer_to_text(&answer)
                );
                if queue_message(codex, home, request["session_id"].text(), &message) {
                    posted.finish(&Receipt::Taken);
                } else {
                    let text =
                        format!("{}\n`codex queue` failed, so Codex did not get the answer.", question.text);
                    let question = Question::answerable_only_at_terminal(&text);
                    pending.extend(asker.post(&question, None).ok().map(|posted| (posted, question)));
                }
            } else if is_superseded {
                // The person has moved on at the terminal. That counts as an answer whose content is unknown.
                posted.finish(&Receipt::unknown_terminal_answer());
            } else if !posted.is_removed() {
                pending.push((posted, question));
            }
        }
        // This wait has a short timeout, so the transcript is checked regularly even without a wakeup.
        asker.wait_for_wakeup();
    }
    Some(())
}

/// If the turn has ended with a plan, shows that plan in the inbox until the person sends Codex a message. Accepting the plan in
/// the terminal also sends a message.
pub(crate) fn post_plan(request: &Value, home: &Path) -> Option<()> {
    let (mut transcript, wait_start) = (TranscriptFollower::new(request, home), Instant::now());
    transcript.read_new_lines();
    while !transcript.has_turn_ended && wait_start.elapsed() < TURN_END_TIMEOUT {
        std::thread::sleep(TURN_END_POLL_INTERVAL);
        transcript.read_new_lines();
    }
    let plan = transcript.plan.take().filter(|_| !transcript.has_later_message)?;
    let mut asker = Asker::open(home).ok()?;
    let posted = asker
        .post(&Question::answerable_only_at_terminal(&format!("Implement this plan?\n{}", plan.trim())), None)
        .ok()?;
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

/// Adds a message to Codex's queue, and returns whether that succeeded. Codex checks the queue every ten seconds, and handles the
/// message as soon as it is idle. `thread_id` is Codex's id for the conversation.
fn queue_message(codex: &OsStr, home: &Path, thread_id: &str, message: &str) -> bool {
    let mut command = Command::new(codex);
    command.args([
        "queue",
        "-c",
        "features.daemon_auto_start=false",
        "--thread",
        thread_id,
        "--message",
        message,
    ]);
    matches!(run::capture_stdout(command.env("CODEX_HOME", home)), Ok(Some(_)))
}

/// Reads the transcript as it grows, to learn what has happened since Codex asked the question or proposed the plan.
struct TranscriptFollower<'a> {
    request: &'a Value,
    home: &'a Path,
    path: PathBuf,
    /// Where the next unread line begins.
    offset: u64,
    /// The transcripts that existed when the hook started.
    earlier_transcripts: Vec<String>,
    /// Whether the line with the question or plan has been read.
    has_seen_question_or_plan: bool,
    /// Whether the person has sent a message after that line.
    has_later_message: bool,
    has_turn_ended: bool,
    plan: Option<String>,
}

impl<'a> TranscriptFollower<'a> {
    fn new(request: &'a Value, home: &'a Path) -> Self {
        let path = PathBuf::from(request["transcript_path"].text());
        Self {
            request,
            home,
            offset: path.metadata().map_or(0, |meta| meta.len().saturating_sub(SEARCH_BYTES)),
            path,
            earlier_transcripts: Kind::Codex.transcripts(home),
            has_seen_question_or_plan: false,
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
                self.handle_event(&record["payload"]);
            }
            line.clear();
        }
    }

    fn handle_event(&mut self, event: &Value) {
        let (item, is_request_turn) = (&event["item"], event["turn_id"] == self.request["turn_id"]);
        // The id of the tool call that asked the question. It is `None` in the `Stop` hook, which looks for a plan.
        let call_id = self.request.get("tool_use_id");
        match (event["type"].text(), item["type"].text()) {
            ("task_complete" | "turn_aborted", _) => self.has_turn_ended |= is_request_turn,
            ("item_completed", "UserMessage") => {
                self.has_later_message |=
                    self.has_seen_question_or_plan && !item.content_text().starts_with(ANSWER_PREFIX);
            }
            ("item_completed", "Plan") if is_request_turn && call_id.is_none() => {
                (self.has_seen_question_or_plan, self.has_later_message) = (true, false);
                self.plan = Some(item["text"].text().to_owned());
            }
            ("item_completed", _) => self.has_seen_question_or_plan |= call_id == Some(&item["id"]),
            _ => {}
        }
    }

    /// Whether the question or plan is obsolete, because the person has sent a later message or has begun another conversation.
    fn is_superseded(&self) -> bool {
        let mut new_transcripts = Kind::Codex.transcripts(self.home);
        new_transcripts.retain(|file| !self.earlier_transcripts.contains(file));
        // A new transcript means a new conversation, unless its header names a parent: then it belongs to a sub-agent of Codex.
        self.has_later_message
            || conversation::read_headers(Kind::Codex, self.home, &new_transcripts)
                .iter()
                .any(|header| header.parent.is_none())
    }
}
