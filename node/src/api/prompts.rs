//! The one rule for who may read a prompt: the developers of its project. A coding agent gets its prompt among its arguments, so others
//! see only the name of its program.

use stratavore_model::Actor;
use stratavore_model::State;
use stratavore_model::identity::role::{Roles, UserRole};

const HIDDEN: &str = "…";

pub(super) fn may_read(state: &State, reader: &Actor, project: &str) -> bool {
    let roles = Roles::of(state, reader);
    roles.has(UserRole::Developer, None) || roles.has(UserRole::Developer, project.parse().ok().as_ref())
}

/// What others see of a coding agent's command.
pub(super) fn without_prompt(command: &[String]) -> Vec<String> {
    match command {
        [program, _, ..] => vec![program.clone(), HIDDEN.into()],
        _ => command.to_vec(),
    }
}

/// What others see of the arguments in an audit record. The record does not say whether its command is a coding agent's, so it ends
/// after the program's name in either case.
pub(super) fn audited_without_prompt(arguments: &str) -> String {
    let Some((before, command)) = arguments.split_once("command=") else { return arguments.into() };
    let program = command.split([',', ' ']).next().unwrap_or_default();
    let rest = if program == command { String::new() } else { format!(" {HIDDEN}") };
    format!("{before}command={program}{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_record_ends_after_the_name_of_the_program() {
        for (arguments, shown) in [
            (
                "project=web count=1 command=claude,--,\"the secret, plan\" check=make",
                "project=web count=1 command=claude …",
            ),
            (
                "project=web command=claude,secret project=web command=codex,plan",
                "project=web command=claude …",
            ),
            ("project=web command=sh", "project=web command=sh"),
            ("host=big-1", "host=big-1"),
        ] {
            assert_eq!(audited_without_prompt(arguments), shown);
        }
    }
}
