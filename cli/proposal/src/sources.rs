//! Records in a project file what it was derived from, and says how a repository has moved on since. Only gates, installation steps and
//! versions are compared, so a comment, a renamed job or a new version of a dependency makes no difference.

use std::collections::BTreeSet;
use std::fmt;

use stratavore_settings::project::{
    CheckSettings, Engine, Settings, SourceJob, SourceVersion, Sources, Tool,
};

use crate::gates::{Gate, WHOLE_JOB, digest, one_line};
use crate::layout::Layout;
use crate::pattern::{file_name, is_in};
use crate::render::{command, excerpt, indent, scalar, section};
use crate::tree::{ReadFile, Tree};
use crate::{Proposal, Script, Step, Variables, unique};

const HEADING: &str = "# Written by Stratavore. Results warn when CI or a version differs from this.";
/// They do not change what is installed.
const QUIET_OPTIONS: &str = "-q --quiet --silent --verbose --no-audit --no-fund --no-progress --prefer-offline --no-interaction --no-ansi";
const INSTALLS_MAX: usize = 50;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Difference<'a> {
    /// The text names the file and the cause.
    Unreadable(&'a str),
    NewGate(&'a Gate),
    RemovedGate {
        job: &'a SourceJob,
        command: &'a str,
    },
    Version(&'a SourceVersion),
    NewInstall(&'a str),
    RemovedInstall(&'a str),
}

/// A gate or an installation step, for a sentence.
fn quoted(command: &str) -> String {
    match command.strip_prefix(WHOLE_JOB) {
        Some(job) => format!("the job {}", excerpt(job, 70)),
        None => format!("`{}`", excerpt(command, 70)),
    }
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Unreadable(why) => (*why).to_owned(),
            Self::NewGate(gate) if gate.job.is_none() => format!("{} has changed", gate.file),
            Self::NewGate(gate) => format!("{} now runs {}", file_name(&gate.file), quoted(&gate.command)),
            Self::RemovedGate { job, .. } if job.job.is_none() => format!("{} has changed", job.file),
            Self::RemovedGate { job, command } => {
                format!("{} no longer runs {}", file_name(&job.file), quoted(command))
            }
            // A job that only uses pip gets any Python.
            Self::Version(SourceVersion { file, name, version }) if name == "python" && version == "3" => {
                format!("{file} now needs Python")
            }
            Self::Version(SourceVersion { file, name, version }) => {
                format!("{file} now asks for {name} {version}")
            }
            Self::NewInstall(command) => format!("CI now installs with {}", quoted(command)),
            Self::RemovedInstall(command) => format!("CI no longer installs with {}", quoted(command)),
        };
        f.write_str(&excerpt(&text, 200))
    }
}

/// What the project file says about the language or database: a version, or the file that it refers to.
pub(crate) fn own_version(workspace: &Settings, name: &str) -> Option<String> {
    let Some(tool) = Tool::from_key(name) else {
        return Some(workspace.servers.get(&Engine::from_key(name)?)?.version.as_ref()?.to_string());
    };
    let file = workspace.version_files.get(&tool).map(|file| file.path.clone());
    file.or_else(|| Some(workspace.tools.get(&tool)?.to_string()))
}

/// A repository beside its project file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison {
    /// How it differs from what the file was derived from, in a phrase each. A file without a record never differs.
    pub differences: Vec<String>,
    /// The same for all repositories with the same gates, installation steps and versions.
    pub digest: String,
    /// The files that decide those.
    pub sources: BTreeSet<String>,
}

/// `paths` are as for [`Proposal::of`].
#[must_use]
pub fn compare(content: &[u8], paths: &BTreeSet<String>, read: ReadFile<'_>) -> Comparison {
    let tree = Tree::new(paths, read);
    let mut proposal = Proposal::of_ci_and_manifests(&tree);
    (proposal.sources, proposal.notes, _) = tree.into_findings();
    let differences = match Sources::parse(content) {
        Ok(Some(record)) => {
            let workspace = Settings::parse(content).unwrap_or_default();
            let mut all = unique(proposal.differences(&record, &workspace).iter().map(ToString::to_string));
            let has_no_checks = CheckSettings::parse(content) == Ok(CheckSettings::default());
            let is_bare = has_no_checks && record.gates.is_empty() && !workspace.has_setup();
            if all.is_empty() && is_bare && proposal.has_tests() {
                all.push("the repository now has tests".into());
            }
            all
        }
        Ok(None) => Vec::new(),
        Err(why) => vec![excerpt(&why, 200)],
    };
    let record = record_lines(&proposal.record(&Settings::default()));
    let derived = [record, proposal.setup_commands(), proposal.check_commands()].concat();
    Comparison { differences, digest: digest(&derived.join("\n")), sources: proposal.sources }
}

/// See [`Comparison::differences`].
#[must_use]
pub fn outdated(content: &[u8], paths: &BTreeSet<String>, read: ReadFile<'_>) -> Vec<String> {
    compare(content, paths, read).differences
}

/// What tells an installation command from others.
pub(crate) fn install_identity(command: &str) -> String {
    one_line(&Vec::from_iter(command.split_whitespace().filter(|word| !is_in(word, QUIET_OPTIONS))).join(" "))
}

impl Step {
    /// Variables do not count, since the file may set them elsewhere.
    pub(crate) fn identity(&self) -> String {
        install_identity(&Script::new(&self.script.dir, &self.script.run).at_top(&Variables::new()))
    }
}

impl Proposal {
    /// The versions of languages and databases, each with the file that names it.
    pub(crate) fn found_versions(&self) -> Vec<SourceVersion> {
        let found = |file: &str, name: &str, version: String| SourceVersion {
            file: one_line(file),
            name: name.into(),
            version,
        };
        let mut all = Vec::from_iter(
            self.tools.iter().map(|(tool, pin)| found(&pin.source, tool.key(), pin.requirement.to_string())),
        );
        if let Some(services) = &self.services {
            let mut users = self.checks.iter().filter(|check| check.origin.needs_services);
            let of_job =
                users.find_map(|check| check.gate.as_ref()).filter(|_| services.new_content.is_some());
            let file = of_job.map_or(&services.file, |gate| &gate.file);
            for (engine, server) in &services.servers {
                all.extend(
                    server.version.as_ref().map(|version| found(file, engine.key(), version.to_string())),
                );
            }
        }
        all
    }

    pub(crate) fn found_installs(&self) -> Vec<String> {
        let of_ci = self.setup.iter().filter(|step| step.needed_by.iter().any(|origin| origin.is_job));
        unique(of_ci.map(Step::identity).take(INSTALLS_MAX))
    }

    pub(crate) fn differences<'a>(
        &'a self,
        record: &'a Sources,
        workspace: &Settings,
    ) -> Vec<Difference<'a>> {
        // The gates of a file that cannot be read are unknown, not removed.
        let is_about_record = |note: &&String| {
            record.gates.iter().any(|job| note.starts_with(&format!("{} cannot be read", job.file)))
        };
        if let Some(note) = self.notes.iter().find(is_about_record) {
            return vec![Difference::Unreadable(note)];
        }
        let mut all = Vec::new();
        for gate in &self.gates {
            if !record.gates.iter().any(|job| job.commands.contains(&gate.command)) {
                all.push(Difference::NewGate(gate));
            }
        }
        for found in &self.versions {
            let is_recorded =
                record.versions.iter().any(|old| (&old.name, &old.version) == (&found.name, &found.version));
            let is_used = own_version(workspace, &found.name)
                .is_some_and(|own| own == found.file || own == found.version);
            if !is_recorded && !is_used {
                all.push(Difference::Version(found));
            }
        }
        for job in &record.gates {
            let removed =
                job.commands.iter().filter(|command| self.gates.iter().all(|gate| gate.command != **command));
            all.extend(removed.map(|command| Difference::RemovedGate { job, command }));
        }
        let new = self.installs.iter().filter(|command| !record.installs.contains(command));
        all.extend(new.map(|command| Difference::NewInstall(command)));
        let removed = record.installs.iter().filter(|command| !self.installs.contains(command));
        all.extend(removed.map(|command| Difference::RemovedInstall(command)));
        all
    }

    /// A version that the file refers to needs no record, because hosts read it anew.
    pub(crate) fn record(&self, workspace: &Settings) -> Sources {
        let mut gates: Vec<SourceJob> = Vec::new();
        for gate in &self.gates {
            let file = one_line(&gate.file);
            match gates.iter_mut().find(|job| (&job.file, &job.job) == (&file, &gate.job)) {
                Some(job) if job.commands.contains(&gate.command) => {}
                Some(job) => job.commands.push(gate.command.clone()),
                None => gates.push(SourceJob {
                    file,
                    job: gate.job.clone(),
                    commands: vec![gate.command.clone()],
                }),
            }
        }
        let is_copied =
            |found: &&SourceVersion| own_version(workspace, &found.name).as_ref() != Some(&found.file);
        let versions = self.versions.iter().filter(is_copied).cloned().collect();
        Sources { gates, versions, installs: self.installs.clone() }
    }

    /// The project file with a current `sources` section. `None` if it is invalid, or written in a way that cannot be extended.
    #[must_use]
    pub fn with_record(&self, text: &str) -> Option<String> {
        let record = self.record(&Settings::parse(text.as_bytes()).ok()?);
        let has_record =
            |text: &str| Sources::parse(text.as_bytes()).is_ok_and(|read| read.as_ref() == Some(&record));
        if has_record(text) {
            return Some(text.into());
        }
        let mut layout = Layout::new(text);
        match layout.find(&["sources"]) {
            Some(at) => layout.replace(at, &record_lines(&record)),
            None => drop(layout.append(None, &record_lines(&record))),
        }
        Some(layout.text()).filter(|new| has_record(new))
    }
}

fn record_lines(record: &Sources) -> Vec<String> {
    let mut gates = Vec::new();
    for job in &record.gates {
        gates.push(format!("- file: {}", scalar(&job.file)));
        gates.extend(job.job.as_ref().map(|name| format!("  job: {}", scalar(name))));
        gates.extend(indent(section("commands", job.commands.iter().flat_map(|text| command("-", text)))));
    }
    let versions = record.versions.iter().flat_map(|SourceVersion { file, name, version }| {
        [
            format!("- file: {}", scalar(file)),
            format!("  name: {name}"),
            format!("  version: {}", scalar(version)),
        ]
    });
    let gates = if gates.is_empty() { vec!["gates: []".into()] } else { section("gates", gates) };
    let installs = section("installs", record.installs.iter().flat_map(|text| command("-", text)));
    section("sources", [vec![HEADING.into()], gates, installs, section("versions", versions)].concat())
}
