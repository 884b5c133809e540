//! Scripts that run in several packages of a JavaScript workspace.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use serde_json::Value;

use super::{PackageCommand, Planner, npm};
use crate::shell::Word;
use crate::{Node, Scope, Step, Task, TaskRunner, files, text};

const TURBO_SWITCHES: &str = "--continue --force --no-cache --no-daemon --daemon --parallel --only --color \
    --no-color --summarize --no-update-notifier";
const TURBO_VALUED: &str =
    "--filter -F --concurrency --cache --cache-dir --env-mode --output-logs --log-order --ui";

struct Member {
    dir: PathBuf,
    manifest: Rc<Value>,
}

impl Member {
    fn name(&self) -> Option<&str> {
        self.manifest["name"].as_str()
    }

    fn dependencies(&self) -> impl Iterator<Item = &str> {
        let lists = ["dependencies", "devDependencies", "optionalDependencies", "peerDependencies"];
        lists
            .into_iter()
            .filter_map(|key| self.manifest[key].as_object())
            .flat_map(|list| list.keys().map(String::as_str))
    }

    /// `selector` is a name or a directory, and can contain `*`.
    fn fits(&self, selector: &str, dir: &Path) -> bool {
        let path = files::join(dir, selector.trim_matches(['{', '}']).trim_end_matches("/**"));
        let is_pattern = |outer: &Path| text::is_like(&outer.to_string_lossy(), &path.to_string_lossy());
        self.name().is_some_and(|name| text::is_like(name, selector) || text::base_name(name) == selector)
            || selector.contains(['/', '.', '{']) && self.dir.ancestors().any(is_pattern)
            || self.dir == path
    }
}

/// The indices of the members that a filter such as `app...` selects, in the notation of pnpm and Turborepo.
fn matching(members: &[Member], filter: &str, dir: &Path) -> BTreeSet<usize> {
    let with_dependents = filter.strip_prefix("...");
    let with_dependencies = with_dependents.unwrap_or(filter).strip_suffix("...");
    let selector = with_dependencies.or(with_dependents).unwrap_or(filter);
    let named: BTreeSet<_> =
        (0..members.len()).filter(|&index| members[index].fits(selector.trim_matches('^'), dir)).collect();
    let uses = |user: usize, used: usize| {
        members[user].dependencies().any(|name| Some(name) == members[used].name())
    };
    let closure = |is_next: &dyn Fn(usize, usize) -> bool| {
        let mut found = named.clone();
        let mut pending = Vec::from_iter(named.iter().copied());
        while let Some(index) = pending.pop() {
            pending.extend((0..members.len()).filter(|&next| is_next(index, next) && found.insert(next)));
        }
        found
    };
    let all = &closure(&|index, next| with_dependencies.is_some() && uses(index, next))
        | &closure(&|index, next| with_dependents.is_some() && uses(next, index));
    if selector.contains('^') { &all - &named } else { all }
}

impl Planner<'_> {
    /// The root of the workspace around `dir`, and then its members.
    fn members(&mut self, dir: &Path) -> Option<Vec<Member>> {
        let (root, patterns) = self.ancestors(dir).into_iter().find_map(|root| {
            let pnpm = self.data(&root.join("pnpm-workspace.yaml"));
            let manifest = self.data(&root.join("package.json"));
            let lists = [&pnpm["packages"], &manifest["workspaces"], &manifest["workspaces"]["packages"]];
            Some((root, lists.into_iter().find_map(Value::as_array)?.clone()))
        })?;
        let mut dirs = vec![root.clone()];
        for pattern in patterns.iter().filter_map(Value::as_str) {
            let mut found = self.glob(&root, pattern.trim_start_matches('!'));
            if pattern.starts_with('!') {
                dirs.retain(|dir| *dir == root || !found.contains(dir));
            } else {
                found.retain(|dir| self.files.is_file(&dir.join("package.json")) && !dirs.contains(dir));
                dirs.append(&mut found);
            }
        }
        Some(
            dirs.into_iter()
                .map(|dir| Member { manifest: self.data(&dir.join("package.json")), dir })
                .collect(),
        )
    }

    /// The members that the filters select. The root counts only if `with_root` says so.
    fn selected(&mut self, filters: &[&str], dir: &Path, with_root: bool) -> Option<Vec<Member>> {
        let members = self.members(dir)?;
        // These depend on commits or on the environment.
        self.unclear_if(filters.iter().any(|filter| filter.contains(['[', '$', '#', ','])));
        let has_positive_filter = filters.iter().any(|filter| !filter.starts_with('!'));
        let mut chosen: BTreeSet<_> = (0..members.len()).filter(|_| !has_positive_filter).collect();
        let mut excluded = BTreeSet::new();
        for filter in filters {
            self.spend(members.len() * if filter.contains("...") { members.len() } else { 1 })?;
            match filter.strip_prefix('!') {
                Some(filter) => excluded.extend(matching(&members, filter, dir)),
                None => chosen.extend(matching(&members, filter, dir)),
            }
        }
        excluded.extend((!with_root).then_some(0));
        let indices = &chosen - &excluded;
        Some(
            members
                .into_iter()
                .enumerate()
                .filter(|(index, _)| indices.contains(index))
                .map(|(_, member)| member)
                .collect(),
        )
    }

    fn task(
        &mut self,
        member: &Member,
        script: &str,
        scope: &Scope,
        follow: impl FnOnce(&mut Self, Scope) -> Option<()>,
    ) {
        let mut scope = scope.clone();
        scope.move_to(&member.dir);
        let nodes = self.nested(|this| follow(this, scope));
        self.nodes.push(Node::Task(Task {
            dir: member.dir.clone(),
            package: member.name().map(str::to_owned),
            has_version: member.name().is_some() && member.manifest["version"].is_string(),
            script: script.to_owned(),
            stages: npm::stages(&member.manifest, script).unwrap_or_default(),
            dependencies: member.dependencies().map(str::to_owned).collect(),
            nodes,
        }));
    }

    /// Returns `None` if no member has the script.
    fn script_tasks(
        &mut self,
        members: &[Member],
        name: &str,
        arguments: &[Word],
        scope: &Scope,
    ) -> Option<()> {
        let mut owners =
            members.iter().filter(|member| member.manifest["scripts"][name].is_string()).peekable();
        owners.peek()?;
        for member in owners {
            self.task(member, name, scope, |this, scope| this.package_script(name, arguments, scope));
        }
        Some(())
    }

    /// Returns `None` if no member has the script.
    pub(super) fn in_workspace(
        &mut self,
        step: &Step,
        command: &PackageCommand<'_>,
        scope: &Scope,
    ) -> Option<()> {
        let (index, name) = command.name?;
        let with_root = step.has_option("--include-workspace-root")
            || step.program() == "pnpm" && command.filters.iter().any(|filter| !filter.starts_with('!'));
        let mut members = self.selected(&command.filters, &scope.dir, with_root)?;
        // pnpm does not start the script that has started it.
        let is_in_script = scope.setup.contains(&format!("export npm_lifecycle_event={name}"));
        members.retain(|member| !is_in_script || member.dir != step.scope.dir);
        let is_single = members.len() == 1 && names_one_package(command);
        if command.is_exec() {
            self.unclear_if(!is_single);
            for member in &members {
                self.task(member, name, scope, |this, scope| {
                    this.forward(step, index, &Scope { is_repeatable: false, ..scope })
                });
            }
            return Some(());
        }
        self.unclear_if(!is_single && !text::is_in(step.program(), "npm pnpm"));
        // npm fails for a member without the script, and pnpm skips it.
        if step.program() == "npm" && !step.has_option("--if-present") {
            self.unclear_if(members.iter().any(|member| !member.manifest["scripts"][name].is_string()));
        }
        let is_in_make = scope.is_in_make && is_single;
        self.script_tasks(&members, name, &command.arguments, &Scope { is_in_make, ..scope.clone() })
    }

    /// The program that labels the output of the step's tasks. A command for one named package is like `cd`.
    pub(super) fn task_runner_of(&self, step: &Step) -> Option<TaskRunner> {
        step.tasks().next()?;
        let runner = match step.program() {
            "turbo" => return Some(TaskRunner::Turbo),
            "pnpm" => TaskRunner::Pnpm,
            "npm" => TaskRunner::Npm,
            _ => return None,
        };
        let command = PackageCommand::of(step);
        let is_single = step.tasks().count() == 1 && names_one_package(&command);
        (!is_single && !command.is_exec()).then_some(runner)
    }

    /// Turborepo, Lerna and Nx run a script in each member that has it. The tasks that it depends on are not listed.
    pub(super) fn task_runner(&mut self, step: &Step) -> Option<()> {
        let end = step.args().take_while(|arg| *arg != "--").count();
        let (own, rest) = step.arguments().split_at(end);
        let mut names = Vec::new();
        let mut is_certain = step.program() == "turbo";
        let mut words = own.iter();
        while let Some(word) = words.next() {
            let option = text::before(&word.text, "=");
            if text::is_in(option, TURBO_VALUED) {
                if option == word.text {
                    words.next();
                }
            } else if !text::is_in(option, TURBO_SWITCHES) && option != "run" {
                is_certain &= !word.text.starts_with('-') && !word.text.contains(['#', '$']);
                names.extend(word.text.split(['=', ',']));
            }
        }
        self.unclear_if(!is_certain);
        let scope = Scope { is_repeatable: false, is_in_make: false, ..step.inner_scope() };
        let filters: Vec<_> = crate::step::values(own, "--filter -F --scope").collect();
        let configuration =
            self.find_upwards(&scope.dir, &["turbo.json", "turbo.jsonc"]).and_then(|file| self.read(&file));
        for name in names {
            let with_root =
                configuration.as_ref().is_some_and(|text| text.contains(&format!("\"//#{name}\"")));
            let members = self.selected(&filters, &scope.dir, with_root)?;
            self.script_tasks(&members, name, rest.get(1..).unwrap_or_default(), &scope);
        }
        self.nodes.iter().any(|node| matches!(node, Node::Task(_))).then_some(())
    }
}

/// This depends only on the command, so that the names of tests do not change when a package is added.
fn names_one_package(command: &PackageCommand<'_>) -> bool {
    matches!(command.filters[..], [filter] if !text::contains_any(filter, &["*", "...", "!"]))
        && !command.options.iter().any(|option| text::is_in(option, "--stream --parallel --aggregate-output"))
}
