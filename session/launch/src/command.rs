//! Builds the command line of a launch.

use stratavore_adapter::{AgentChoice, Kind, recognise_kind};
use stratavore_proto::v1::{LaunchChoices, RunnerSpec};

use crate::{ProjectDefaults, Refusal};

/// The command of every launch: what was typed, or else the project's with its options, and then the model and the task.
pub(crate) fn build_command(
    mut command: Vec<String>,
    choices: &LaunchChoices,
    kind: Kind,
    project: ProjectDefaults<'_>,
) -> Result<Vec<String>, Refusal> {
    // The cluster fills in a plain command that gets no arguments.
    if command.is_empty() && (kind != Kind::Command || choices.task.is_some()) {
        command = project.command_for(kind);
        if let Some(named @ AgentChoice::Program(_)) = AgentChoice::parse(&choices.agent)
            && AgentChoice::of(kind.name(), &command) != Some(named)
        {
            command = named.default_command();
        }
        if !choices.model.is_empty() {
            remove_model(&mut command, kind);
        }
    }
    if !choices.model.is_empty() {
        add_model(&mut command, kind, &choices.model)?;
    }
    if let Some(task) = &choices.task {
        add_task(&mut command, kind, task)?;
    }
    Ok(command)
}

pub(crate) fn takes_task_as_message(kind: Kind) -> bool {
    kind.coding_agent().is_some_and(|agent| agent.task_arguments.is_empty())
}

/// Appends the task to the command, after the argument that makes a coding agent do it and exit.
fn add_task(command: &mut Vec<String>, kind: Kind, task: &str) -> Result<(), Refusal> {
    let refusal = |what, why, next| Err(Refusal { field: "choices.task", what, why, next });
    if command.is_empty() {
        return refusal(
            "a task needs a coding agent or a command",
            "the project has no default command",
            "add --agent claude",
        );
    }
    if kind != Kind::Command && task.trim().is_empty() {
        return refusal("the task is empty", "the coding agent would have nothing to do", "give it a prompt");
    }
    if takes_task_as_message(kind) {
        return Ok(());
    }
    let agent = kind.coding_agent().or_else(|| recognise_kind(command).coding_agent());
    let spellings = agent.map_or(&[][..], |agent| agent.task_arguments);
    if let Some(argument) = spellings.first() {
        if !command.iter().any(|word| spellings.contains(&word.as_str())) {
            command.push((*argument).into());
        }
        // Without `--`, a task that begins with a hyphen would be read as an option.
        command.push("--".into());
    }
    command.push(task.into());
    Ok(())
}

/// Gives the spec of a session that is resumed another model. It stays a task or a chat, although its command changes.
///
/// # Errors
/// If its program has no option for the model.
pub fn change_model(spec: &mut RunnerSpec, model: &str) -> Result<(), Refusal> {
    if model.trim().is_empty() {
        let next = "name a model, or leave out --model";
        return Err(Refusal {
            field: "resume.model",
            what: "the model cannot be changed",
            why: "its name is empty",
            next,
        });
    }
    let kind = crate::kind_of(spec);
    remove_model(&mut spec.command, kind);
    add_model(&mut spec.command, kind, model.trim())
}

fn model_options(command: &[String], kind: Kind) -> &'static [&'static str] {
    AgentChoice::of(kind.name(), command)
        .and_then(AgentChoice::coding_agent)
        .map_or(&[], |agent| agent.model_options)
}

pub(crate) fn names_model(command: &[String], kind: Kind) -> bool {
    let spellings = model_options(command, kind);
    let mut options = command.iter().take_while(|word| *word != "--");
    options.any(|word| spellings.contains(&word.split('=').next().unwrap_or_default()))
}

/// A launch's model takes the place of the project's.
fn remove_model(command: &mut Vec<String>, kind: Kind) {
    while let Some(at) = (0..command.len()).find(|at| names_model(&command[..=*at], kind)) {
        if !command.remove(at).contains('=') && at < command.len() {
            command.remove(at);
        }
    }
}

/// Puts the option for the model directly after the program's name.
fn add_model(command: &mut Vec<String>, kind: Kind, model: &str) -> Result<(), Refusal> {
    let refusal = |why, next| Refusal {
        field: "choices.model",
        what: "--model cannot be passed to the coding agent",
        why,
        next,
    };
    let spellings = model_options(command, kind);
    let Some(option) = spellings.first() else {
        return Err(refusal(
            "programs that use the Agent Client Protocol (ACP) have no common option for the model",
            "put the program's own model option into its command, for example with `stratavore projects set PROJECT -- COMMAND`",
        ));
    };
    if names_model(command, kind) {
        return Err(refusal(
            "the command already names a model",
            "leave out --model, or remove the model from the command after --",
        ));
    }
    command.insert(command.len().min(1), format!("{option}={model}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_chosen_by_name_and_gets_the_model() {
        for (of_project, agent, model, expected) in [
            ("", "opencode", "m", Some("opencode --model=m acp")),
            ("claude", "gemini", "m", Some("gemini --model=m --acp")),
            ("opencode acp --pure", "gemini", "", Some("gemini --acp")),
            ("/bin/gemini --acp -m old -d", "gemini", "m", Some("/bin/gemini --model=m --acp -d")),
            ("goose acp", "opencode", "", Some("opencode acp")),
            ("goose acp", "acp", "", Some("goose acp")),
            ("goose acp", "acp", "m", None),
        ] {
            let command = Vec::from_iter(of_project.split_whitespace().map(String::from));
            let choices = LaunchChoices { agent: agent.into(), model: model.into(), ..Default::default() };
            let spec = crate::complete(
                Default::default(),
                choices,
                ProjectDefaults { command: &command, ..Default::default() },
            );
            assert_eq!(spec.ok().map(|spec| spec.command.join(" ")).as_deref(), expected);
        }
    }
}
