//! Converts profiles, and merges the one that a launch names into that launch.

use prost::Message;
use stratavore_model::command::SetProfile;
use stratavore_model::identity::secret::holder_key;
use stratavore_model::profile::{self, CLUSTER, ProfileRecord};
use stratavore_model::{Actor, Code, ProjectName, Rejected, SecretBytes, State};
use stratavore_proto::v1;

use crate::convert::{credentials, id};

const PERSON: &str = "person";
const PROJECT: &str = "project";

pub(super) fn options_of(record: &ProfileRecord) -> Result<v1::ProfileOptions, Rejected> {
    v1::ProfileOptions::decode(record.options.reveal()).map_err(|_| {
        Rejected::new(
            Code::NotSupportedYet,
            format!("profile {} cannot be read", record.name),
            "set it again",
        )
    })
}

/// `project` is the holder, if that is a project.
pub(crate) fn to_proto(record: &ProfileRecord, project: Option<&ProjectName>) -> v1::Profile {
    let scope = if record.holder == CLUSTER { CLUSTER } else { project.map_or(PERSON, |_| PROJECT) };
    v1::Profile {
        name: record.name.clone(),
        scope: scope.into(),
        project: project.map(ToString::to_string).unwrap_or_default(),
        description: record.description.clone(),
        options: options_of(record).ok(),
        set_by: record.set_by.to_string(),
        set_at_unix_ms: id::millis_to_proto(record.set_at),
    }
}

/// Without options, the command removes the profile.
pub(crate) fn command(profile: v1::Profile) -> Result<SetProfile, Rejected> {
    let project = id::parse_optional("project", &profile.project)?;
    let is_for_cluster = match (profile.scope.as_str(), &project) {
        ("" | PERSON, None) | ("" | PROJECT, Some(_)) => false,
        (CLUSTER, None) => true,
        _ => {
            let message = "the scope must be `person`, `cluster`, or `project` together with a project";
            return Err(Rejected::bad_argument("scope", message, "correct the scope or the project"));
        }
    };
    let options = profile.options.map(|options| SecretBytes::new(options.encode_to_vec()));
    Ok(SetProfile { project, is_for_cluster, name: profile.name, description: profile.description, options })
}

/// Merges the profile that the choices name, as `person` sees it in `project`.
pub(crate) fn merge(
    state: &State,
    (person, project): (&Actor, &ProjectName),
    spec: &mut v1::RunnerSpec,
    choices: &mut v1::LaunchChoices,
) -> Result<(), Rejected> {
    merge_as(state, person, (person, project), spec, choices)
}

/// Like [`merge`], but with the profiles that `viewer` sees.
pub(super) fn merge_as(
    state: &State,
    viewer: &Actor,
    (person, project): (&Actor, &ProjectName),
    spec: &mut v1::RunnerSpec,
    choices: &mut v1::LaunchChoices,
) -> Result<(), Rejected> {
    if choices.profile.is_empty() {
        return Ok(());
    }
    let found = profile::resolve(state, viewer, project, &choices.profile)?;
    let options = options_of(found)?;
    if found.holder != holder_key(person, None) {
        let is_used = |shared: &&v1::EnvVar| spec.env.iter().all(|own| own.name != shared.name);
        credentials::check_shared_variables(state, person, &found.name, options.env.iter().filter(is_used))?;
    }
    choices.profile.clone_from(&found.name);
    stratavore_launch::with_profile(spec, choices, options);
    Ok(())
}
