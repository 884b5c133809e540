//! Converts the settings of sandboxes, and tells a host what a sandbox may reach.

use stratavore_model::runner::sandbox::{HOST_LOGIN, Network, SandboxChange, SandboxRules, WEB_TOOLS};
use stratavore_model::{Isolation, Rejected, RunnerRecord, SessionRecord, SessionSpec, State, spending};
use stratavore_proto::v1;

pub(crate) fn rules_to_proto(rules: SandboxRules) -> v1::SandboxRules {
    v1::SandboxRules { network: rules.network.as_str().into(), allowed: rules.allowed, image: rules.image }
}

pub(crate) fn change_from_proto(change: v1::SandboxChange) -> Result<Box<SandboxChange>, Rejected> {
    let v1::SandboxChange { network, allow, disallow, image } = change;
    if let Some(entry) = allow.iter().find(|entry| names_sandbox_itself(entry)) {
        return Err(Rejected::bad_argument(
            "allow",
            format!("inside a sandbox, {:.255} means the sandbox itself", entry.trim()),
            "to reach a server on the host, allow the host's name, and add its address to `agent.egress_private`",
        ));
    }
    let parse = |word: String| {
        let known = Network::ALL.into_iter().find(|network| network.as_str().eq_ignore_ascii_case(&word));
        known.ok_or_else(|| {
            Rejected::bad_argument("network", "the network is unknown", "use none, listed or open")
        })
    };
    Ok(Box::new(SandboxChange { network: network.map(parse).transpose()?, allow, disallow, image }))
}

/// Whether programs in a sandbox connect to this entry of an allowlist without the egress proxy.
fn names_sandbox_itself(entry: &str) -> bool {
    let entry = entry.trim().to_ascii_lowercase();
    let address = ["https://", "http://"].into_iter().find_map(|scheme| entry.strip_prefix(scheme));
    let address = address.unwrap_or(&entry).trim_end_matches('/');
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => address,
    };
    ["localhost", "127.0.0.1", "[::1]"].contains(&host)
        || (host.ends_with(".localhost") && !host.contains('/'))
}

/// The list of the session's project, and what people have allowed for the session alone.
pub(crate) fn egress_rules(state: &State, session: &SessionRecord) -> v1::EgressRules {
    let rules = state.project(&session.project).map(|project| project.sandbox_rules()).unwrap_or_default();
    let mut egress = egress_rules_of(&rules, &session.allowed_hosts);
    if let Some(source) = session.spec.helped_session() {
        egress
            .hosts
            .extend(state.session(source).into_iter().flat_map(|source| source.allowed_hosts.clone()));
        egress.allows_web_tools = false;
        egress.allows_host_login = false;
    }
    egress
}

pub(super) fn egress_rules_of(rules: &SandboxRules, further_hosts: &[String]) -> v1::EgressRules {
    v1::EgressRules {
        network: rules.network.as_str().into(),
        hosts: rules.hosts().map(Into::into).chain(further_hosts.iter().cloned()).collect(),
        remotes: rules.remotes().map(Into::into).collect(),
        allows_web_tools: rules.allows(WEB_TOOLS),
        allows_host_login: rules.allows(HOST_LOGIN),
        detectable: rules
            .detectable()
            .map(|(name, hosts)| v1::RegistryPreset {
                name: name.into(),
                hosts: hosts.into_iter().map(Into::into).collect(),
            })
            .collect(),
    }
}

/// Moves all that a sandboxed runner needs into `start.sandbox`. Only a command that fails is left outside (rule X2).
pub(crate) fn enclose(start: &mut v1::RunnerStart, runner: &RunnerRecord, state: &State) {
    let spec = &runner.spec;
    let Some(session) = spec.session.as_deref().filter(|_| spec.isolation.is_sandboxed()) else { return };
    let project = state.project(&runner.project);
    let sandbox = v1::SandboxStart {
        is_container: spec.isolation == Isolation::Container,
        image: spec.image.clone(),
        unattended: spec.unattended,
        has_docker: spec.needs_docker && project.is_some_and(|project| project.has_docker_at(spec.isolation)),
        has_files_of_runner: (spec.parent.is_some() && session.origin.is_some()) || spec.is_helper(),
        rules: state.session(session.id).map(|row| egress_rules(state, row)),
        // The sandbox of a merge check is fresh already, and each pull request has its own evidence.
        gathers_evidence: spec.merge_order().is_none()
            && project.is_some_and(|project| project.gathers_evidence),
        reviewer: project
            .filter(|_| session.has_conversation() && session.setup.is_none())
            .and_then(|project| super::assessment::reviewer_of(state, project))
            .map(|reviewer| v1::Reviewer {
                problem: why_no_review(state, session).or(reviewer.problem),
                ..reviewer
            }),
        ..v1::SandboxStart::default()
    };
    move_into(sandbox, start);
}

/// Why a check or an update does not ask the reviewer. An earlier opinion on the same change still holds.
fn why_no_review(state: &State, spec: &SessionSpec) -> Option<String> {
    let is_spent = || state.session(spec.id).is_some_and(|session| spending::is_spent(state, session));
    if spec.never_calls_model(state) {
        Some("a check calls no model".into())
    } else if spec.starts_without_model(state) && is_spent() {
        Some("the task's budget is spent".into())
    } else {
        None
    }
}

fn move_into(sandbox: v1::SandboxStart, start: &mut v1::RunnerStart) {
    start.sandbox = Some(v1::SandboxStart {
        command: std::mem::replace(&mut start.command, vec!["false".into()]),
        env: std::mem::take(&mut start.env),
        session: start.session.take(),
        workdir: std::mem::replace(&mut start.workdir, "/".into()),
        ..sandbox
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_names_the_sandbox_itself_can_be_removed_but_not_added() {
        for (entry, is_refused) in [
            ("localhost", true),
            (" LocalHost:8080", true),
            ("http://127.0.0.1:5432/", true),
            ("[::1]", true),
            ("[::1]:80", true),
            ("pay.localhost:81", true),
            ("big-1:8080", false),
            ("10.0.0.1:5432", false),
            ("localhost.example.com", false),
            ("@npm", false),
            ("[fd00::1]:80", false),
            ("git:http://localhost:3000/team/web", false),
        ] {
            let entries = vec![entry.to_owned()];
            let added = v1::SandboxChange { allow: entries.clone(), ..Default::default() };
            assert_eq!(change_from_proto(added).is_err(), is_refused, "{entry}");
            change_from_proto(v1::SandboxChange { disallow: entries, ..Default::default() }).unwrap();
        }
    }

    #[test]
    fn x2_only_a_command_that_fails_is_left_outside_the_sandbox() {
        let mut start = v1::RunnerStart {
            command: vec!["true".into()],
            env: vec![v1::EnvVar { name: "GIT_TOKEN".into(), value: "made-up".into() }],
            session: Some(Default::default()),
            ..Default::default()
        };
        move_into(v1::SandboxStart::default(), &mut start);
        assert_eq!(start.sandbox.take().unwrap().command, ["true"]);
        assert!(start.env.is_empty() && start.session.is_none());
        assert_eq!(start.command, ["false"]);
    }
}
