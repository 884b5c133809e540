//! The commands of a Taskfile. They are never certain, because Task runs dependencies in parallel and skips tasks.

use std::collections::HashSet;

use serde_json::Value;

use super::Planner;
use crate::{Node, Scope, Step};

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice)
}

impl Planner<'_> {
    pub(super) fn taskfile(&mut self, step: &Step) -> Option<()> {
        self.nodes.push(Node::Unclear);
        let file = self.find_upwards(&step.scope.dir, &["Taskfile.yml", "Taskfile.yaml", "taskfile.yml"])?;
        let tasks = &self.data(&file)["tasks"];
        let scope = Scope { dir: file.parent()?.to_owned(), ..step.inner_scope() };
        let operands = step.args().take_while(|arg| *arg != "--");
        let names: Vec<_> = operands.filter(|arg| !arg.starts_with('-') && !arg.contains('=')).collect();
        let mut done = HashSet::new();
        let default = names.is_empty().then_some("default");
        names
            .into_iter()
            .chain(default)
            .try_for_each(|name| self.taskfile_task(tasks, name, &scope, &mut done))
    }

    fn taskfile_task<'a>(
        &mut self,
        tasks: &'a Value,
        name: &'a str,
        scope: &Scope,
        done: &mut HashSet<&'a str>,
    ) -> Option<()> {
        let Some(task) = tasks.get(name).filter(|_| done.insert(name)) else {
            self.nodes.extend((!done.contains(name)).then(|| Node::Missing(name.to_owned())));
            return Some(());
        };
        let mut scope = self.descend(scope, 0)?;
        let commands = items(task.get("cmds").unwrap_or(task));
        let called =
            items(&task["deps"]).iter().chain(commands.iter().filter_map(|command| command.get("task")));
        for other in called.filter_map(|other| other.get("task").unwrap_or(other).as_str()) {
            self.taskfile_task(tasks, other, &scope, done)?;
        }
        scope.change_dir(task["dir"].as_str().unwrap_or("."));
        self.named(name, |this| {
            let lines = commands.iter().filter_map(|command| command.get("cmd").unwrap_or(command).as_str());
            lines.for_each(|line| this.script(line, &scope));
            Some(())
        });
        Some(())
    }
}
