//! What the entry point of a fresh sandbox does once its tree is set up: it runs the checks, or the reviewer.

use std::fs::File;
use std::io::{self, Read};

use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use serde::Serialize;
use stratavore_adapter::{Activity, Start, Task};
use stratavore_journal::publishing::FORGE_DIR;
use stratavore_settings::project::PreviewSettings;

use super::Steward;
use super::file_times::Files;
use crate::isolation::fresh::RESULT_FILE;
use crate::isolation::setup::kill_descendants;
use crate::isolation::start_log::StartLog;
use crate::sessions::core::evidence::{PreviewFailure, Trial};
use crate::sessions::core::opinion;
use crate::sessions::journal::redact;
use crate::sessions::preview::application;

/// More than a request quotes.
const READ_BYTES_MAX: u64 = 1 << 20;

impl Steward<'_> {
    pub(in crate::sessions) fn run_trial(&self, log: StartLog) -> io::Result<u8> {
        // The code under test has the same user, and must not write to the memory of this process.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        if let Some(extent) = &self.work.proof {
            return self.leave_result(&self.run_proof(extent, log));
        }
        let files = self.work.order.changed.as_ref().map(|_| Files::of(&self.start.tree));
        let findings = self.run_checks(&self.start.tree, &self.work.order);
        let has_changed_files = files.is_some_and(|files| files.have_changed());
        let preview = self.work.tried_preview.as_ref().filter(|_| log.setup_failure.is_none());
        self.leave_result(&Trial {
            findings,
            preview_failure: preview.and_then(|preview| self.try_preview(preview).err()),
            setup_failure: log.setup_failure,
            setup_output: log.setup_output.unwrap_or_default(),
            shortfalls: log.shortfalls,
            has_changed_files,
            ..Trial::default()
        })
    }

    /// A preview begins with empty databases.
    pub(super) fn try_preview(&self, settings: &PreviewSettings) -> Result<Vec<String>, PreviewFailure> {
        self.renew_servers().map_err(|found| PreviewFailure {
            what: format!("`{}` {}", found.result.command, found.result.failure),
            output: found.output.unwrap_or_default(),
        })?;
        application::try_out(settings)
    }

    pub(in crate::sessions) fn ask_for_rebuild(&self) -> io::Result<u8> {
        self.leave_result(&Trial { needs_rebuild: true, ..Trial::default() })
    }

    pub(in crate::sessions) fn run_review(&self, start: Start) -> io::Result<u8> {
        // Nobody would see its questions.
        let result = self.review(Task::new(Start { hook: None, subdirectory: String::new(), ..start }));
        self.leave_result(&result)
    }

    fn review(&self, mut task: Task) -> Result<Vec<String>, String> {
        let Start { kind, tree, dir, .. } = self.start;
        std::env::set_current_dir(tree).map_err(|error| error.to_string())?;
        let read = |path: &str| {
            let mut bytes = Vec::new();
            File::open(tree.join(path)).ok()?.take(READ_BYTES_MAX).read_to_end(&mut bytes).ok()?;
            Some(
                stratavore_settings::file::decode(&bytes)
                    .unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into()),
            )
        };
        let mut request = opinion::request(&read);
        if std::fs::read_dir(FORGE_DIR).is_ok_and(|mut files| files.next().is_some()) {
            request += &format!("\n\nThe task's attachments are in {FORGE_DIR}.");
        }
        let mut first_answer = None;
        for message in [request, opinion::FORMAT.into()] {
            let code = task.run(Some(message)).map_err(|error| error.to_string())?;
            let (reader, answer) = self.read_transcripts();
            match reader.activity(&kind.status(dir)) {
                Activity::Failed { error } => return Err(format!("the reviewer has failed: {error}")),
                _ if code != 0 => return Err(format!("the reviewer has exited with {code}")),
                _ => {}
            }
            if let Some(findings) = answer.text().and_then(opinion::parse) {
                return Ok(findings);
            }
            first_answer =
                first_answer.or_else(|| answer.text().map(|text| redact(&self.secrets, text.into())));
        }
        Err(format!(
            "the reviewer has given no list of findings, and has said: {:.300}",
            first_answer.as_deref().unwrap_or("nothing")
        ))
    }

    fn leave_result(&self, result: &impl Serialize) -> io::Result<u8> {
        // A daemon could replace the file.
        kill_descendants(1);
        self.hand_over(RESULT_FILE, redact(&self.secrets, serde_json::to_string(result)?).as_bytes())
            .map(|()| 0)
    }
}
