//! Merges a profile into a launch. What the launch says itself wins, and lists add up.

use stratavore_adapter::AgentChoice;
use stratavore_proto::v1::{Isolation, LaunchChoices, ProfileOptions, RunnerSpec};

use crate::{ANY_AGENT, names_model};

/// The result is checked like a launch that was typed out, so a profile grants nothing.
pub fn with_profile(spec: &mut RunnerSpec, choices: &mut LaunchChoices, options: ProfileOptions) {
    // Every field is listed, so that a new one does not compile until it has a meaning.
    let ProfileOptions {
        instructions,
        agent,
        model,
        command,
        token_limit,
        isolation,
        image,
        unattended,
        checks,
        pull_request,
        env,
        labels,
        cpu_milli,
        memory_bytes,
        max_runtime_ms,
        priority,
        constraints,
    } = options;
    add_program(spec, choices, (agent, command), model);
    let texts = [instructions, std::mem::take(&mut choices.instructions)];
    choices.instructions = Vec::from_iter(texts.into_iter().filter(|text| !text.is_empty())).join("\n\n");
    if let Some(mut all) = checks {
        let own = choices.checks.take().unwrap_or_default();
        all.commands.retain(|command| !own.commands.contains(command));
        all.commands.extend(own.commands);
        all.rounds = own.rounds.or(all.rounds);
        choices.checks = Some(all);
    }
    choices.pull_request |= pull_request;

    if spec.image.is_empty() {
        fill(&mut spec.isolation, isolation);
    }
    if matches!(spec.isolation(), Isolation::Unspecified | Isolation::Container) {
        fill(&mut spec.image, image);
    }
    spec.unattended |= unattended && !matches!(spec.isolation(), Isolation::Process | Isolation::User);
    // Of two variables with one name, a host uses the last.
    spec.env.splice(..0, env);
    spec.labels = labels.into_iter().chain(std::mem::take(&mut spec.labels)).collect();
    fill(&mut spec.token_limit, token_limit);
    fill(&mut spec.cpu_milli, cpu_milli);
    fill(&mut spec.memory_bytes, memory_bytes);
    fill(&mut spec.max_runtime_ms, max_runtime_ms);
    fill(&mut spec.priority, priority);
    if let Some(theirs) = constraints {
        let own = spec.constraints.get_or_insert_default();
        fill(&mut own.group, theirs.group);
        fill(&mut own.spread, theirs.spread);
        own.resources = theirs.resources.into_iter().chain(std::mem::take(&mut own.resources)).collect();
        own.tolerations.extend(theirs.tolerations);
        own.require.extend(theirs.require);
        own.forbid.extend(theirs.forbid);
        own.prefer.extend(theirs.prefer);
        own.avoid.extend(theirs.avoid);
    }
}

/// A command and a model belong to one coding agent, so a launch of another gets neither.
fn add_program(
    spec: &mut RunnerSpec,
    choices: &mut LaunchChoices,
    (agent, command): (String, Vec<String>),
    model: String,
) {
    let own = AgentChoice::of(&choices.agent, &spec.command);
    let theirs = AgentChoice::of(&agent, &command);
    if own.zip(theirs).is_some_and(|(own, theirs)| own.differs_from(theirs)) {
        return;
    }
    if !agent.is_empty() && ["", ANY_AGENT].contains(&choices.agent.as_str()) {
        choices.agent = agent;
    }
    fill(&mut spec.command, command);
    if !own.or(theirs).is_some_and(|choice| names_model(&spec.command, choice.kind())) {
        fill(&mut choices.model, model);
    }
}

fn fill<T: Default + PartialEq>(own: &mut T, from_profile: T) {
    if *own == T::default() {
        *own = from_profile;
    }
}
