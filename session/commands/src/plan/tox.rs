//! The commands of one environment in `tox.ini`.

use super::Planner;
use crate::{Scope, Step, shell, text};

/// The value of `key`, including its indented continuation lines.
pub fn ini_value(source: &str, key: &str) -> Option<String> {
    let mut lines = source.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    let first = lines.find_map(|line| line.strip_prefix(key)?.trim_start().strip_prefix('='))?;
    let rest = lines.take_while(|line| line.is_empty() || line.starts_with([' ', '\t']));
    Some([first].into_iter().chain(rest).map(str::trim).collect::<Vec<_>>().join("\n").trim().to_owned())
}

fn section<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    Some(text::before(source.split_once(&format!("\n[{name}]"))?.1, "\n["))
}

impl Planner<'_> {
    pub(super) fn tox(&mut self, step: &Step) -> Option<()> {
        let source = format!("\n{}", self.read(&step.scope.dir.join("tox.ini"))?);
        let mut scope = Scope { is_repeatable: false, ..step.inner_scope() };
        let mut chosen = None;
        let mut words = step.arguments().iter();
        while let Some(word) = words.next() {
            match word.text.as_str() {
                "--" => break,
                "-e" if chosen.is_none() => chosen = Some(words.next()?.text.clone()),
                "run" | "r" | "-q" | "-v" | "-r" | "--recreate" | "--skip-pkg-install" => {}
                _ => return None,
            }
        }
        if chosen.is_none()
            && (self.files.has_variable("TOXENV") || scope.setup.iter().any(|line| line.contains("TOXENV")))
        {
            return None;
        }
        let listed =
            || ["envlist", "env_list"].iter().find_map(|key| ini_value(section(&source, "tox")?, key));
        let name = chosen.or_else(listed).unwrap_or_else(|| "py".to_owned());
        let value = |key: &str| {
            [&format!("testenv:{name}"), "testenv"]
                .iter()
                .find_map(|title| ini_value(section(&source, title)?, key))
        };
        // tox goes on after a failure in these cases, so the exit code can have several causes.
        let has_several = name.contains([',', '\n', '{', '$']) || name == "ALL";
        let has_generated_section =
            source.lines().any(|line| line.starts_with("[testenv:") && line.contains(['{', ',']));
        if has_several
            || has_generated_section
            || ["commands_post", "ignore_errors", "base"].into_iter().any(|key| value(key).is_some())
        {
            return None;
        }
        if let Some(dir) = value("changedir").or_else(|| value("change_dir")) {
            scope.change_dir(&dir);
        }
        let commands = format!("{}\n{}", value("commands_pre").unwrap_or_default(), value("commands")?);
        let arguments = shell::source(words.as_slice());
        for line in commands.replace("\\\n", " ").lines() {
            self.script(&substitute(line, &arguments)?, &scope);
        }
        Some(())
    }
}

fn substitute(line: &str, arguments: &str) -> Option<String> {
    let mut line = line.replace("{envpython}", "python").replace("{env_python}", "python");
    for dir in ["toxinidir", "tox_root", "envtmpdir", "env_tmp_dir", "toxworkdir", "envsitepackagesdir"] {
        line = line.replace(&format!("{{{dir}}}"), ".");
    }
    if let Some((start, rest)) = line.split_once("{posargs") {
        let (default, end) = rest.trim_start_matches(':').split_once('}')?;
        line = format!("{start}{}{end}", if arguments.is_empty() { default } else { arguments });
    }
    (!line.contains('{') && !text::before(&line, " ").ends_with(':')).then_some(line)
}
