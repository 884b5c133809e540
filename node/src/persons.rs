//! Keys, endpoints and settings belong to the person who launched, and not to the runner or session.
//!
//! Everybody else sees [`HIDDEN`] in place of each variable's value, and no settings. A resume or fork sends that back, and gets here what
//! its caller may have of it.

pub(crate) use stratavore_model::identity::secret::HIDDEN;
use stratavore_model::{Actor, RunnerSpec, SessionRecord, State};
use stratavore_proto::v1;

/// Whether a variable is a login, says where one is sent, or says who commits.
pub(crate) fn is_personal(name: &str, value: &str) -> bool {
    const ENDINGS: [&str; 14] = [
        "KEY",
        "KEYS",
        "TOKEN",
        "SECRET",
        "PASSWORD",
        "PASSWD",
        "CREDENTIALS",
        "HEADERS",
        "URL",
        "URI",
        "ENDPOINT",
        "PROXY",
        "CERT",
        "CERTS",
    ];
    const WORDS: [&str; 9] =
        ["AUTH", "AUTHOR", "AWS", "COMMITTER", "COOKIE", "DSN", "PASS", "PAT", "RESOURCE"];
    let name = name.to_uppercase();
    name.split('_').any(|word| WORDS.contains(&word) || ENDINGS.iter().any(|ending| word.ends_with(ending)))
        || name.starts_with("CLAUDE_CODE_USE_")
        || value.contains("://")
        || value.starts_with("sk-")
}

/// Hides what only `person` may see of a spec, unless that is the `viewer`.
pub(crate) fn hide(spec: &mut v1::RunnerSpec, person: &str, viewer: &Actor) {
    if person != viewer.to_string() {
        spec.env.iter_mut().for_each(|var| var.value = HIDDEN.into());
        spec.session.iter_mut().for_each(|session| session.home.clear());
    }
}

/// A session as `viewer` sees it.
pub(crate) fn session_for(viewer: &Actor, row: &SessionRecord, state: &State) -> v1::Session {
    let mut session = crate::convert::session::to_proto(row, state);
    session.spec.iter_mut().for_each(|spec| hide(spec, &row.person(state).to_string(), viewer));
    session
}

/// A session as the forge loop wakes it for `person`. A guarded run has no personal variables, except its own person's for the model
/// proxy (rule G5).
pub(crate) fn session_to_wake(
    person: &Actor,
    row: &SessionRecord,
    is_guarded: bool,
    state: &State,
) -> v1::Session {
    let is_same_person = row.person(state) == person;
    let may_stay = |var: &v1::EnvVar| {
        !is_guarded
            || !is_personal(&var.name, &var.value)
            || (is_same_person && crate::convert::runner::is_for_model_proxy(&var.name))
    };
    let mut session = crate::convert::session::to_proto(row, state);
    if let Some(spec) = &mut session.spec {
        spec.env.retain(|var| var.value != HIDDEN && may_stay(var));
    }
    session
}

/// The spec under which `caller` runs a command beside a session.
pub(crate) fn spec_for_exec(caller: &Actor, row: &SessionRecord, state: &State) -> RunnerSpec {
    let mut spec = (*row.spec).clone();
    spec.env.retain(|(name, value)| row.person(state) == caller || !is_personal(name, value));
    spec
}

fn dropped_note(why: &str, names: &[String]) -> Option<String> {
    let names = names.join(", ");
    (!names.is_empty()).then(|| {
        format!("these variables {why}, and are not set: {names}; give your own with -e or `stratavore secrets set`")
    })
}

/// Gives `caller` back the keys and addresses with which they ran `source` before a colleague did. Returns what they must be told.
fn restore_own(
    caller: &Actor,
    source: &SessionRecord,
    is_guarded: bool,
    env: &mut Vec<v1::EnvVar>,
) -> Vec<String> {
    let mut restored = Vec::new();
    let mut barred = Vec::new();
    for (name, value) in
        source.former_variables_of(caller).iter().filter(|(name, value)| is_personal(name, value))
    {
        if value == HIDDEN || env.iter().any(|var| var.name == *name && var.value != HIDDEN) {
            continue;
        }
        // Rule G5.
        if is_guarded && !crate::convert::runner::is_for_model_proxy(name) {
            barred.push(name.clone());
            continue;
        }
        env.retain(|var| var.name != *name);
        env.push(v1::EnvVar { name: name.clone(), value: value.clone() });
        restored.push(name.as_str());
    }
    let restored = (!restored.is_empty())
        .then(|| format!("your earlier variables are set again: {}", restored.join(", ")));
    restored
        .into_iter()
        .chain(dropped_note("are kept from a session that has read text from a forge", &barred))
        .collect()
}

/// A session's variables for its journal, which every developer of the project can read. Those of earlier people are named too, so
/// that a resume can say what is missing once the session's row is gone.
pub(crate) fn env_for_journal(session: &SessionRecord) -> Vec<(String, String)> {
    let mut env = session.spec.env.clone();
    for (name, _) in session.former_variables.iter().flat_map(|former| &former.env) {
        if env.iter().all(|(other, _)| other != name) {
            env.push((name.clone(), HIDDEN.into()));
        }
    }
    env.iter_mut()
        .filter(|(name, value)| is_personal(name, value))
        .for_each(|(_, value)| *value = HIDDEN.into());
    env
}

/// Completes the spec of a resume or fork. Returns what `caller` must be told.
pub(crate) fn inherit(
    state: &State,
    caller: &Actor,
    project: &str,
    spec: &mut v1::RunnerSpec,
) -> Vec<String> {
    let Some(session) = &mut spec.session else { return Vec::new() };
    let id =
        session.origin.as_ref().filter(|_| session.id.is_empty()).map_or(&session.id, |origin| &origin.scope);
    let Some(source) = id.parse().ok().and_then(|id| state.session(id)) else {
        // A fork of a session that only the store knows. Its journal has no such values.
        let is_fork = session.id.is_empty();
        let dropped = spec.env.extract_if(.., |var| is_fork && var.value == HIDDEN).map(|var| var.name);
        return Vec::from_iter(dropped_note("are not known here", &Vec::from_iter(dropped)));
    };
    let (person, mut dropped, mut notes) = (source.person(state), Vec::new(), Vec::new());

    notes.extend(restore_own(caller, source, session.guarded || source.spec.is_guarded(), &mut spec.env));
    spec.env.retain_mut(|var| {
        if var.value == HIDDEN {
            let value = source
                .spec
                .env
                .iter()
                .rfind(|(name, _)| *name == var.name)
                .map(|(_, value)| value)
                .filter(|value| person == caller || !is_personal(&var.name, value));
            var.value = value.map_or(HIDDEN, String::as_str).into();
            dropped.extend((var.value == HIDDEN).then(|| var.name.clone()));
        }
        var.value != HIDDEN
    });
    let why =
        if person == caller { "were not kept in the store".into() } else { format!("belong to {person}") };
    notes.extend(dropped_note(&why, &dropped));

    // A guarded session keeps its safeguards whoever has woken it, so they need not be those of `person` (rule G5).
    if let Some(last) = source.spec.session.as_ref().filter(|last| last.guarded && session.home.is_empty()) {
        session.home.clone_from(&last.home);
    }
    // The page and MCP cannot upload settings.
    if person != caller && session.home.is_empty() && session.agent != "command" {
        let own = state
            .sessions()
            .filter(|row| row.project.as_str() == project && row.person(state) == caller && !row.deleted);
        let own = own.filter_map(|row| {
            Some((
                row.active_at,
                row.spec
                    .session
                    .as_ref()
                    .filter(|own| own.agent == session.agent && !own.home.is_empty() && !own.guarded)?,
            ))
        });
        match own.max_by_key(|(active_at, _)| *active_at) {
            Some((_, own)) => session.home.clone_from(&own.home),
            None => notes.push(format!("the session goes on without the personal settings of {person}; `stratavore resume` on your machine sends yours")),
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_of_a_session_without_a_row_drops_and_names_the_hidden_variables() {
        let var = |name: &str, value: &str| v1::EnvVar { name: name.into(), value: value.into() };
        let origin = v1::SessionOrigin { scope: uuid::Uuid::max().to_string(), ..Default::default() };
        let mut spec = v1::RunnerSpec {
            env: vec![var("API_KEY", HIDDEN), var("LANG", "C")],
            session: Some(v1::SessionSpec { origin: Some(origin), ..Default::default() }),
            ..Default::default()
        };
        let notes = inherit(&State::default(), &Actor::System, "web", &mut spec);
        assert_eq!(spec.env, [var("LANG", "C")]);
        assert!(matches!(&notes[..], [note] if note.contains("API_KEY")), "{notes:?}");
    }
}
