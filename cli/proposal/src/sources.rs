//! Records in a project file what it was derived from, and says how a repository has moved on since. Only gates and versions are
//! compared, so a comment, a renamed job or a new version of a dependency makes no difference.

use std::collections::BTreeSet;
use std::fmt;

use stratavore_settings::project::{Engine, Settings, SourceJob, SourceVersion, Sources, Tool};

use crate::gates::{Gate, one_line};
use crate::layout::Layout;
use crate::pattern::file_name;
use crate::render::{command, excerpt, indent, scalar, section};
use crate::tree::{ReadFile, Tree};
use crate::{Proposal, unique};

const HEADING: &str = "# Written by `stratavore init`. Results warn when CI or a version differs from this.";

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
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Unreadable(why) => (*why).to_owned(),
            Self::NewGate(gate) if gate.job.is_none() => format!("{} has changed", gate.file),
            Self::NewGate(gate) => format!("{} now runs `{:.70}`", file_name(&gate.file), gate.command),
            Self::RemovedGate { job, .. } if job.job.is_none() => format!("{} has changed", job.file),
            Self::RemovedGate { job, command } => {
                format!("{} no longer runs `{command:.70}`", file_name(&job.file))
            }
            Self::Version(SourceVersion { file, name, version }) => {
                format!("{file} now asks for {name} {version}")
            }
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

/// How a repository differs from what its project file was derived from, in a phrase each. A file without a record never differs.
///
/// `paths` are as for [`Proposal::of`].
#[must_use]
pub fn outdated(content: &[u8], paths: &BTreeSet<String>, read: ReadFile<'_>) -> Vec<String> {
    let record = match Sources::parse(content) {
        Ok(Some(record)) => record,
        Ok(None) => return Vec::new(),
        Err(why) => return vec![excerpt(&why, 200)],
    };
    let tree = Tree::new(paths, read);
    let mut proposal = Proposal::of_ci_and_manifests(&tree);
    (_, proposal.notes, _) = tree.into_findings();
    let workspace = Settings::parse(content).unwrap_or_default();
    unique(proposal.differences(&record, &workspace).iter().map(ToString::to_string))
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
        Sources { gates, versions: self.versions.iter().filter(is_copied).cloned().collect() }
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
        if let Some(at) = layout.find(&["sources"]) {
            layout.remove(at);
        }
        layout.append(None, &record_lines(&record));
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
    section("sources", [vec![HEADING.into()], gates, section("versions", versions)].concat())
}
