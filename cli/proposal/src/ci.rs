//! Reads what a repository's CI runs for a change, from workflows of GitHub, Gitea and Forgejo and from `.gitlab-ci.yml`. No command
//! is proposed because CI has it: each stack picks those that it knows, so nothing is ever published or deployed.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::tree::{Tree, entries, literal, texts};
use crate::{quote, unique};

const WORKFLOWS: [&str; 3] = [".github/workflows/", ".gitea/workflows/", ".forgejo/workflows/"];
const WORKFLOWS_MAX: usize = 50;
const GITLAB: &str = ".gitlab-ci.yml";
/// Words in the names of jobs and workflows that do not judge an ordinary change on Linux.
const OTHER_JOBS: &str = "bench benchmark benchmarks deploy doc docs fuzz macos minimal miri msrv nightly pages \
    publish release wasm windows";

/// The words of a simple shell command.
pub(crate) type Words = Vec<String>;

#[derive(Debug, Default)]
pub(crate) struct Job {
    pub(crate) file: String,
    /// Each with its directory.
    commands: Vec<(String, Words)>,
    variables: BTreeMap<String, String>,
    /// As a workflow describes them.
    pub(crate) services: Map<String, Value>,
}

impl Job {
    /// What a command has to begin with to find the job's services.
    pub(crate) fn exports(&self) -> String {
        let all =
            Vec::from_iter(self.variables.iter().map(|(name, value)| format!("{name}={}", quote(value))));
        if all.is_empty() { String::new() } else { format!("export {}; ", all.join(" ")) }
    }

    fn add_variables(&mut self, env: &Value) {
        let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let named = entries(env).filter(|(name, _)| is_name(name));
        self.variables.extend(named.filter_map(|(name, value)| Some((name.clone(), literal(value)?))));
    }

    fn add_script(&mut self, dir: &str, script: &str) {
        let relative = |path: &str| {
            String::from(if path == "." { "" } else { path.trim_start_matches("./") }.trim_end_matches('/'))
        };
        let mut dir = relative(dir);
        for command in script.replace("\\\n", " ").lines().flat_map(|line| line.split("&&")) {
            let Some(words) = shlex::split(command).filter(|words| !words.is_empty()) else { continue };
            let is_shell = |word: &String| {
                word.contains(['$', '`', '|', ';', '*'])
                    || word.starts_with(['>', '<', '&'])
                    || word.starts_with("2>")
            };
            match &words[..] {
                [cd, path] if cd == "cd" => dir = relative(path),
                _ if words.iter().any(is_shell) => {}
                _ => self.commands.push((dir.clone(), words)),
            }
        }
    }
}

fn is_other(name: &str) -> bool {
    let name = name.to_lowercase();
    let has_any = |list: &str| {
        name.split(|c: char| !c.is_alphanumeric()).any(|word| list.split(' ').any(|known| known == word))
    };
    has_any(OTHER_JOBS) && !name.contains("and") && !has_any("ci")
}

pub(crate) fn jobs(tree: &Tree<'_>) -> Vec<Job> {
    let top = tree.top();
    let is_workflow = |path: &&str| {
        WORKFLOWS.iter().any(|dir| path.starts_with(dir))
            && (path.ends_with(".yml") || path.ends_with(".yaml"))
    };
    let files = top.files().filter(is_workflow).filter(|path| !is_other(path)).take(WORKFLOWS_MAX);
    let mut all = Vec::from_iter(files.flat_map(|file| of_workflow(file, &top.data(file))));
    all.extend(of_gitlab(tree));
    all.retain(|job| !job.commands.is_empty() && top.uses(&job.file));
    all
}

fn of_workflow(file: &str, workflow: &Value) -> Vec<Job> {
    let triggers = &workflow["on"];
    let is_for_tags = !triggers["push"]["tags"].is_null() && triggers["push"]["branches"].is_null();
    let mut events = texts(triggers).chain(entries(triggers).map(|(event, _)| event.as_str()));
    if !events
        .any(|event| ["pull_request", "workflow_call"].contains(&event) || (event == "push" && !is_for_tags))
    {
        return Vec::new();
    }
    let is_wanted =
        |(name, job): &(&String, &Value)| !is_other(name) && !texts(&job["runs-on"]).any(is_other);
    let convert = |(_, job): (&String, &Value)| {
        let services = job["services"].as_object().cloned().unwrap_or_default();
        let mut found = Job { file: file.into(), services, ..Job::default() };
        found.add_variables(&workflow["env"]);
        found.add_variables(&job["env"]);
        for step in job["steps"].as_array().into_iter().flatten() {
            let Some(script) = step["run"].as_str().filter(|_| step["continue-on-error"] != true) else {
                continue;
            };
            let dirs = [step, &job["defaults"]["run"], &workflow["defaults"]["run"]];
            let dir = dirs.iter().find_map(|place| place["working-directory"].as_str());
            found.add_script(dir.unwrap_or_default(), script);
            found.add_variables(&step["env"]);
        }
        found
    };
    entries(&workflow["jobs"]).filter(is_wanted).map(convert).collect()
}

fn of_gitlab(tree: &Tree<'_>) -> Vec<Job> {
    let pipeline = tree.top().data(GITLAB);
    let is_wanted = |(name, job): &(&String, &Value)| {
        !is_other(name) && !texts(&job["stage"]).any(is_other) && job["allow_failure"] != true
    };
    let sections = entries(&pipeline).filter(is_wanted).map(|(_, job)| job).chain([&pipeline]);
    let convert = |job: &Value| {
        if !job["services"].is_null() {
            tree.note(format!("the services of {GITLAB} are not taken over, since they name no ports; put them into a Compose file"));
        }
        let mut found = Job { file: GITLAB.into(), ..Job::default() };
        found.add_script(
            "",
            &Vec::from_iter(texts(&job["before_script"]).chain(texts(&job["script"]))).join("\n"),
        );
        found
    };
    sections.map(convert).collect()
}

pub(crate) fn commands_in(jobs: &[Job], dir: &str) -> Vec<Words> {
    let all = jobs.iter().flat_map(|job| &job.commands);
    unique(all.filter(|(place, _)| place == dir).map(|(_, words)| words.clone()))
}

/// What follows `prefix`, whose words are separated by spaces.
pub(crate) fn after<'a>(words: &'a [String], prefix: &str) -> Option<&'a [String]> {
    let (first, rest) = words.split_at_checked(prefix.split(' ').count())?;
    first.iter().eq(prefix.split(' ')).then_some(rest)
}

pub(crate) fn note_system_packages(tree: &Tree<'_>, jobs: &[Job]) {
    let installs = (jobs.iter().flat_map(|job| &job.commands))
        .filter(|(_, words)| words.iter().take(2).any(|word| word == "apt-get" || word == "apt"))
        .flat_map(|(_, words)| words.iter().skip_while(|word| *word != "install").skip(1));
    let packages = unique(installs.filter(|word| !word.starts_with('-')).cloned()).join(" ");
    if !packages.is_empty() {
        tree.note(format!(
            "CI installs system packages, which a sandbox has only if its host does: {packages:.200}"
        ));
    }
}
