//! How a contribution's notes are stored. Version 1 is that of release 0.3.0, and has no number.
//!
//! A leader of release 0.6.0 knows revisions and checks only as texts. So the notes have each in both forms. That leader drops the typed
//! fields whenever it writes, and they are then derived from the texts.

use serde::de::Error;
use serde_json::{Map, Value, json};
use stratavore_forge::ThreadId;
use stratavore_model::session::change::CheckStatus;

use crate::ci::CiOutcome;
use crate::contribution::Notes;
use crate::readiness::PushedChecks;
use crate::revision::{Decision, Revision, RunProgress};

const VERSION: u64 = 2;

impl Revision {
    /// As release 0.6.0 stores it. The keys of questions and messages are made from this, and must be the same under both releases.
    pub(crate) fn to_text(&self) -> String {
        let Some(run) = &self.run else { return String::new() };
        let end = match &self.decision {
            _ if run.is_live => "live",
            Some(Decision::Accepted) => "accepted",
            Some(Decision::AwaitsApproval(plan)) => plan,
            None => "ended",
        };
        format!("{} {} {end}", run.runner.as_deref().unwrap_or_default(), run.turns)
    }

    /// A text that names no run equals no session's revision, so the files are looked at again.
    fn from_text(text: &str) -> Self {
        let [runner, turns, end] = Vec::from_iter(text.splitn(3, ' '))[..] else { return Self::default() };
        let Ok(turns) = turns.parse() else { return Self::default() };
        let decision = match end {
            "live" | "ended" => None,
            "accepted" => Some(Decision::Accepted),
            plan => Some(Decision::AwaitsApproval(plan.into())),
        };
        let runner = (!runner.is_empty()).then(|| runner.to_owned());
        Self { run: Some(RunProgress { runner, turns, is_live: end == "live" }), decision, ..Self::default() }
    }
}

impl PushedChecks {
    const fn to_text(self) -> &'static str {
        match self {
            _ if self.allow_ready() => "Done",
            Self::Status(CheckStatus::Failed) => "Failed",
            Self::Status(CheckStatus::Running) => "Running",
            Self::NoHost => "NoHost",
            _ => "NotRun",
        }
    }

    fn from_text(text: &str) -> serde_json::Result<Self> {
        let all =
            [Self::Status(CheckStatus::Passed), Self::FAILED, Self::RUNNING, Self::MISSING, Self::NoHost];
        let found = all.into_iter().find(|checks| checks.to_text() == text);
        found.ok_or_else(|| Error::custom(format!("the notes say {text:?} about the checks")))
    }
}

/// Derives the typed fields that a leader of an earlier release has not written.
fn add_typed_fields(json: &mut Value) -> serde_json::Result<()> {
    if let Some(text) = json["examined"].as_str().filter(|_| json["examined_revision"].is_null()) {
        json["examined_revision"] = json!(Revision::from_text(text));
    }
    if let Some(text) = json["obstacle"]["stage"].as_str().filter(|_| json["obstacle"]["revision"].is_null())
    {
        json["obstacle"]["revision"] = json!(Revision::from_text(text));
    }
    if let Some(text) = json["checked"].as_str().filter(|_| json["pushed_checks"].is_null()) {
        json["pushed_checks"] = json!(PushedChecks::from_text(text)?);
    }
    Ok(())
}

/// Converts every id of a thread that version 1 has as a number.
fn convert_threads(notes: &mut Value, convert: impl Fn(&str) -> Value) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    let count = |path| notes.pointer(path).and_then(Value::as_array).map_or(0, Vec::len);
    let waiting = (0..count("/waiting")).map(|at| format!("/waiting/{at}/cause/Person/thread"));
    let comments = (0..count("/outbox/comments")).map(|at| format!("/outbox/comments/{at}/thread"));
    for path in waiting.chain(comments).chain(["/answering/cause/Person/thread".into()]) {
        if let Some(thread) = notes.pointer_mut(&path) {
            *thread = convert(&text(thread));
        }
    }
    if let Some(Value::Object(heard)) = notes.get_mut("heard") {
        *heard = std::mem::take(heard)
            .into_iter()
            .map(|(thread, events)| (text(&convert(&thread)), events))
            .collect();
    }
}

fn from_first(mut json: Value, issue: u64) -> serde_json::Result<Notes> {
    let is_about_pull_request = json["is_about_pull"] == true;
    convert_threads(&mut json, |number| match number.parse() {
        Ok(0) | Err(_) => Value::Null,
        Ok(number) if number == issue && !is_about_pull_request => json!(ThreadId::issue(number)),
        Ok(number) => json!(ThreadId::pull_request(number)),
    });
    let head = json["head"].clone();
    let mut notes = Notes { is_about_pull_request, ..serde_json::from_value(json)? };
    if head["ci"].is_null() {
        if head["is_red"] == true {
            notes.head.ci.outcome = CiOutcome::Failed;
        } else if head["is_green"] == true {
            notes.head.ci.outcome = CiOutcome::Passed;
        }
        notes.outbox.has_asked_for_review = notes.outbox.is_marked_ready;
    }
    Ok(notes)
}

impl Notes {
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut json = json!(self);
        json["version"] = json!(VERSION);
        json["examined"] = json!(self.examined.to_text());
        if let Some(obstacle) = &self.obstacle {
            json["obstacle"]["stage"] = json!(obstacle.revision.as_ref().map(Revision::to_text));
        }
        if let Some(checks) = self.pushed_checks {
            json["checked"] = json!(checks.to_text());
        }
        json.to_string()
    }

    /// `issue` is that of the contribution's status.
    ///
    /// # Errors
    /// A later release has written them. Going on without them would repeat what they remember.
    pub fn from_json(json: &str, issue: u64) -> serde_json::Result<Self> {
        if json.is_empty() {
            return Ok(Self::default());
        }
        let mut json = Value::from(serde_json::from_str::<Map<_, _>>(json)?);
        add_typed_fields(&mut json)?;
        match json.get("version") {
            None => from_first(json, issue),
            Some(version) if *version == VERSION => serde_json::from_value(json),
            Some(version) => Err(Error::custom(format!("the notes have version {version}"))),
        }
    }
}
