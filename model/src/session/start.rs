//! How a session's run began on its host, and which environments would let the next one begin sooner.

use aws_lc_rs::digest::{SHA256, digest};
use serde::Serialize;

use crate::id::ProjectName;
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::runner::RunnerSpec;
use crate::state::State;

/// The prefix of the features that say which environments a host has.
pub const ENVIRONMENT_FEATURE_PREFIX: &str = "environment:";
const PHASES_MAX: usize = 12;
const PREVIEW_SERVERS_MAX: usize = 8;
const PREVIEW_NOTE_BYTES_MAX: usize = 500;
const NOTES_MAX: usize = 6;
const NOTE_BYTES_MAX: usize = 400;
const NAME_BYTES_MAX: usize = 32;
const INPUTS_BYTES_MAX: usize = 128;

/// The host's report on the start of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Start {
    /// Those that have ended, in order.
    pub phases: Vec<Phase>,
    /// What the start is doing now. Empty once the program runs.
    pub waits_for: String,
    pub notes: Vec<String>,
    /// The hash of the tree's setup and of the files that it depends on. Empty outside sandboxes.
    pub inputs: String,
    /// The limit in the tree's `.stratavore.yaml`, in millionths of a dollar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cost_limit: Option<u64>,
    /// The language versions that are as `.stratavore.yaml` wants them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tools: Vec<String>,
    /// The notes about what that file asks for and the session lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shortfalls: Vec<String>,
    /// That file has a valid `preview` section.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub has_preview: bool,
    /// Only in a preview's own session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<super::preview::PreviewReport>,
}

/// One step of a [`Start`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Phase {
    pub name: String,
    pub ms: u64,
}

impl Start {
    pub(super) fn truncate(&mut self) {
        let cut = |text: &mut String, max: usize| {
            if text.len() > max {
                *text = format!("{}…", &text[..text.floor_char_boundary(max - '…'.len_utf8())]);
            }
        };
        self.phases.truncate(PHASES_MAX);
        self.phases.iter_mut().for_each(|phase| cut(&mut phase.name, NAME_BYTES_MAX));
        for texts in [&mut self.notes, &mut self.tools, &mut self.shortfalls] {
            texts.truncate(NOTES_MAX);
            texts.iter_mut().for_each(|text| cut(text, NOTE_BYTES_MAX));
        }
        if let Some(preview) = &mut self.preview {
            preview.servers.truncate(PREVIEW_SERVERS_MAX);
            for server in &mut preview.servers {
                server.name.iter_mut().chain([&mut server.host]).for_each(|text| cut(text, NOTE_BYTES_MAX));
            }
            preview.note.iter_mut().for_each(|text| cut(text, PREVIEW_NOTE_BYTES_MAX));
            preview
                .failure
                .iter_mut()
                .chain(&mut preview.next_step)
                .chain(&mut preview.host)
                .for_each(|text| cut(text, NOTE_BYTES_MAX));
        }
        cut(&mut self.waits_for, super::SHORT_TEXT_BYTES_MAX);
        cut(&mut self.inputs, INPUTS_BYTES_MAX);
    }
}

/// The feature of a host that has this environment. Hosts compute it with the journal's `names`, which this crate may not know.
#[must_use]
pub fn environment_feature(project: &str, person: &str, inputs: &str) -> String {
    let hash = digest(&SHA256, [project, person, inputs].join("\n").as_bytes());
    let first_half = u128::from_be_bytes(std::array::from_fn(|at| hash.as_ref()[at]));
    format!("{ENVIRONMENT_FEATURE_PREFIX}{first_half:032x}")
}

/// Names the environments that would serve a launch, once, so that no plan has to hash anything.
pub(crate) fn name_environments(state: &State, project: &ProjectName, person: &Actor, spec: &mut RunnerSpec) {
    let Some(session) = spec.session.as_deref_mut() else { return };
    let uploaded = std::mem::take(&mut session.inputs);
    if !spec.isolation.is_sandboxed() || state.has_old_rule(OldRule::NoEnvironments) {
        return;
    }
    let reported = session.source(state).and_then(|source| source.summary.start.as_ref());
    let inputs = reported.map_or(&uploaded, |start| &start.inputs);
    if !inputs.is_empty() || session.repository.is_some() {
        let person =
            session.preview.as_ref().map_or_else(|| person.to_string(), |preview| preview.person.clone());
        session.environments =
            ["", person.as_str()].map(|person| environment_feature(project.as_str(), person, inputs)).into();
    }
}
