//! Decides the `if` and `case` statements of a script whose conditions are known, such as those on a matrix value.

use super::state::State;
use crate::pattern::{is_in, is_like};
use crate::shell::unquote;
use crate::tree::Dir;

/// What remains to run of the statement, if that is known. Nested conditions are left alone.
pub(super) fn taken(dir: Dir<'_>, state: &State, text: &str) -> Option<String> {
    if text.split_whitespace().filter(|word| is_in(word, "fi fi; esac")).count() != 1 {
        return None;
    }
    match text.split_once(' ')? {
        ("if", _) => of_if(dir, state, text.strip_suffix("fi")?),
        ("case", rest) => of_case(state, rest.strip_suffix("esac")?),
        _ => None,
    }
}

fn of_case(state: &State, text: &str) -> Option<String> {
    let (subject, arms) = text.split_once(" in")?;
    let subject = Some(unquote(&state.expand(subject))).filter(|subject| !subject.contains(['$', '`']))?;
    let fits = |head: &str| {
        head.lines()
            .last()
            .is_some_and(|line| line.split('|').any(|pattern| is_like(&subject, &unquote(pattern))))
    };
    let found = arms.split(";;").filter_map(|arm| arm.split_once(')')).find(|(head, _)| fits(head));
    Some(found.map(|(_, body)| body.into()).unwrap_or_default())
}

fn of_if(dir: Dir<'_>, state: &State, text: &str) -> Option<String> {
    let text = text.replace("; then", "\n").replace("; else", "\nelse\n").replace("; elif", "\nelif");
    let starts_branch =
        |line: &&str| line.split_whitespace().next().is_some_and(|word| is_in(word, "if elif else"));
    let mut lines = text.lines().filter(|line| line.trim() != "then");
    while let Some(head) = lines.find(starts_branch) {
        if head.trim() == "else" || holds(dir, &state.expand(head.trim().split_once(' ')?.1))? {
            break;
        }
    }
    Some(Vec::from_iter(lines.take_while(|line| !starts_branch(line))).join("\n"))
}

fn holds(dir: Dir<'_>, condition: &str) -> Option<bool> {
    let words = shlex::split(condition).filter(|_| !condition.contains(['$', '`']))?;
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        [word @ ("true" | "false")] => Some(word == "true"),
        ["[" | "[[", left, operator @ ("=" | "==" | "!="), right, _] => {
            Some(is_like(left, right) == (operator != "!="))
        }
        ["[" | "[[", option @ ("-z" | "-n"), text, _] => Some(text.is_empty() == (option == "-z")),
        // Any other missing file may be created by an earlier step.
        ["[" | "[[", "-f" | "-e", file, _] if dir.has(file) || is_in(file, "*requirements*.txt *lock*") => {
            Some(dir.has(file))
        }
        _ => None,
    }
}
