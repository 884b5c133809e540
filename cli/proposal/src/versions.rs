//! Reads language versions from version files and manifests.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_settings::project::{Requirement, Settings, Tool};

use crate::ci::{Job, Trigger};
use crate::pattern::{file_name, is_in};
use crate::tree::{Dir, ReadFile, Tree, entries, texts};
use crate::{Language, Package, Proposal, unique};

const NODE_RELEASES: [(&str, &str); 9] = [
    ("lts/erbium", "12"),
    ("lts/fermium", "14"),
    ("lts/gallium", "16"),
    ("lts/hydrogen", "18"),
    ("lts/iron", "20"),
    ("lts/jod", "22"),
    ("lts/krypton", "24"),
    ("lts*", ">=22"),
    ("latest current node stable", ">=24"),
];

pub(crate) type Pins = BTreeMap<Tool, Pin>;

/// The version of a language that a repository asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    pub requirement: Requirement,
    /// The file that names it.
    pub source: String,
}

/// The first version in a requirement, which is usually the lowest that it allows.
fn first_version(requirement: &Requirement) -> String {
    let text = requirement.to_string();
    let mut numbers =
        text.split(|c: char| !c.is_ascii_digit() && c != '.').map(|part| part.trim_matches('.'));
    numbers.find(|part| !part.is_empty()).unwrap_or_default().into()
}

fn allows_first_of(outer: &Requirement, inner: &Requirement) -> bool {
    first_version(inner).parse().is_ok_and(|version| outer.matches(&version))
}

impl Pin {
    pub(crate) fn agrees_with(&self, other: &Requirement) -> bool {
        allows_first_of(&self.requirement, other) || allows_first_of(other, &self.requirement)
    }
}

pub(crate) fn tool_named(name: &str) -> Option<Tool> {
    match name {
        "nodejs" => Some(Tool::Node),
        "golang" => Some(Tool::Go),
        "openjdk" | "eclipse-temurin" | "amazoncorretto" => Some(Tool::Java),
        _ => Tool::from_key(name),
    }
}

pub(crate) fn note_unprovided(tree: &Tree<'_>, language: &str, version: &str) {
    tree.note(format!("the repository uses {language} {version:.40}, which must be installed on the host"));
}

/// Understands the spellings of version managers. A channel such as `stable` pins nothing.
pub(crate) fn pin(tree: &Tree<'_>, tool: Tool, text: &str, source: &str) -> Option<Pin> {
    let text = text.trim().to_lowercase();
    let number = text.trim_start_matches(|c: char| c.is_alphabetic() || "-@".contains(c));
    let version = match tool {
        Tool::Node => NODE_RELEASES
            .iter()
            .find(|(names, _)| is_in(&text, names))
            .map_or(number, |(_, version)| version)
            .into(),
        _ if is_in(&text, "stable oldstable latest system default ruby") => return None,
        Tool::Java => number.trim_start_matches("1.").split(['.', '-', '+']).next()?.into(),
        // YAML reads an unquoted 3.10 as a number.
        Tool::Python if number == "3.1" => "3.10".into(),
        Tool::Ruby => number.split('p').next()?.trim_end_matches('-').into(),
        _ => number.to_owned(),
    };
    // Another name, or `lts/-1`, is not the newest release with long-term support.
    let is_unknown =
        text.starts_with("lts/") && text != "lts/*" && NODE_RELEASES.iter().all(|(name, _)| *name != text);
    let is_usable = !is_unknown
        && !version.is_empty()
        && version.len() < 80
        && !is_in(&text, "nightly* beta* pypy* jruby*");
    let requirement = version.parse().ok().filter(|_| is_usable);
    if requirement.is_none() {
        tree.note(format!("{source}: cannot use `{text:.60}` as a version of {}", tool.key()));
    }
    Some(Pin { requirement: requirement?, source: source.into() })
}

pub(crate) fn read(dir: Dir<'_>, tool: Tool, file: &str) -> Option<Pin> {
    pin(dir.tree, tool, &spelling(dir, tool, file)?, &dir.join(file))
}

/// Gives each tool that refers to a file the version which that names. If there is none, it says why and allows any version.
pub fn read_version_files(settings: &mut Settings, read: ReadFile<'_>) {
    for (&tool, file) in &mut settings.version_files {
        let path = &file.path;
        let paths = BTreeSet::from([path.clone()]);
        let tree = Tree::new(&paths, read);
        let text = spelling(tree.top(), tool, path);
        let found = text.as_ref().and_then(|text| pin(&tree, tool, text, path));
        settings.tools.insert(tool, found.map_or_else(Requirement::any, |pin| pin.requirement));
        let (_, mut notes, _) = tree.into_findings();
        let cause = notes
            .pop_first()
            .or_else(|| text.is_none().then(|| format!("{path} names no version of {}", tool.key())));
        file.problem = cause.map(|cause| {
            format!(
                "{cause}; so any version of {tool} is used, until you correct that file or `workspace.tools`"
            )
        });
    }
}

/// The version as the file writes it.
fn spelling(dir: Dir<'_>, tool: Tool, file: &str) -> Option<String> {
    let text = Some(dir.text(file)).filter(|text| !text.is_empty())?;
    let lines = || {
        text.lines().filter_map(|line| line.split('#').next()).map(str::trim).filter(|line| !line.is_empty())
    };
    let after = |prefix: &str| lines().find_map(|line| line.strip_prefix(prefix));
    let quoted = |prefix: &str| {
        after(prefix)?.trim_start_matches([' ', '=']).strip_prefix(['"', '\''])?.split(['"', '\'']).next()
    };
    let at = |pointers: &str| {
        pointers.split(' ').find_map(|pointer| Some(dir.data(file).pointer(pointer)?.as_str()?.to_owned()))
    };
    let number_after = |markers: &str| {
        let numbers = markers.split(' ').filter_map(|marker| {
            text.split_once(marker)?
                .1
                .trim_start_matches("1.")
                .trim_start_matches("1_")
                .split(|c: char| !c.is_numeric())
                .next()
        });
        numbers.into_iter().find(|number| !number.is_empty())
    };
    let at_least = |version: &str| format!(">={}", version.trim());
    Some(match file_name(file) {
        "package.json" => at("/volta/node /engines/node")?,
        "pyproject.toml" => at("/project/requires-python /tool/poetry/dependencies/python")?,
        "Pipfile" => quoted("python_version")?.into(),
        "setup.py" => quoted("python_requires")?.into(),
        "setup.cfg" => after("python_requires")?.split_once('=')?.1.into(),
        "go.mod" => at_least(after("toolchain go").or_else(|| after("go "))?.split('/').next()?),
        "Gemfile" => quoted("ruby ")?.into(),
        "Cargo.toml" => at_least(&at("/package/rust-version /workspace/package/rust-version")?),
        "pom.xml" => at_least(number_after(
            "<java.version> <maven.compiler.release> <maven.compiler.source> <release>",
        )?),
        "build.gradle" | "build.gradle.kts" => number_after("JavaLanguageVersion.of( jvmToolchain(")
            .map(String::from)
            .or_else(|| number_after("JavaVersion.VERSION_").map(at_least))?,
        ".sdkmanrc" => after("java=")?.into(),
        ".tool-versions" => lines()
            .map(str::split_whitespace)
            .find_map(|mut words| (tool_named(words.next()?)? == tool).then(|| words.next())?)?
            .into(),
        "mise.toml" | ".mise.toml" => {
            let settings = dir.data(file);
            let (_, value) = entries(&settings["tools"]).find(|(name, _)| tool_named(name) == Some(tool))?;
            texts(value.get("version").unwrap_or(value)).next()?.into()
        }
        _ if text.contains("[toolchain]") => quoted("channel")?.into(),
        _ => lines().next()?.into(),
    })
}

/// Keeps `first`, unless `second` only narrows it down.
pub(crate) fn reconcile(tree: &Tree<'_>, tool: Tool, first: Pin, second: Pin) -> Pin {
    if !first.agrees_with(&second.requirement) {
        tree.note(format!(
            "{} asks for {} {}, but {} for {}; using {2}",
            first.source,
            tool.key(),
            first.requirement,
            second.source,
            second.requirement
        ));
        return first;
    }
    let is_open =
        is_in(&first.requirement.to_string(), ">* 3 3.x") && !first.requirement.to_string().contains('<');
    let narrows = allows_first_of(&first.requirement, &second.requirement)
        && (is_open || second.requirement.pin().is_some());
    if narrows && first.requirement != second.requirement { second } else { first }
}

/// What the files at the top and in the packages ask for.
pub(crate) fn of_files(tree: &Tree<'_>, packages: &[Package]) -> Pins {
    let of_tool = |tool: Tool| {
        let own = packages.iter().filter(|package| package.language.tool() == Some(tool));
        let dirs = unique([""].into_iter().chain(own.map(Package::root)));
        let found = tool
            .version_files()
            .flat_map(|file| dirs.iter().filter_map(move |dir| read(tree.dir(dir), tool, file)));
        Some((tool, found.reduce(|first, second| reconcile(tree, tool, first, second))?))
    };
    Tool::ALL.into_iter().filter_map(of_tool).collect()
}

/// The versions for the languages in use. Those of the translated jobs come first, because the tests are known to pass on them.
pub(crate) fn choose(
    tree: &Tree<'_>,
    proposal: &Proposal,
    languages: &BTreeSet<Language>,
    mut of_files: Pins,
    jobs: &[Job],
) -> Pins {
    let mut chosen = Pins::new();
    for tool in Tool::ALL {
        let of_ci = proposal.tools.get(&tool).cloned();
        if of_ci.is_none() && !languages.iter().any(|language| language.tool() == Some(tool)) {
            continue;
        }
        let of_other_job = || {
            jobs.iter()
                .filter(|job| tool != Tool::Rust && job.trigger == Trigger::PullRequest)
                .find_map(|job| job.tools.get(&tool))
                .cloned()
        };
        let for_virtualenv = || {
            pin(tree, tool, "3", &jobs.first()?.file)
                .filter(|_| tool == Tool::Python && proposal.needs_virtualenv())
        };
        let found = match (of_ci, of_files.remove(&tool)) {
            // A reference to the file stays current by itself.
            (Some(of_ci), Some(of_file)) if of_ci.requirement == of_file.requirement => Some(of_file),
            (Some(of_ci), Some(of_file)) => Some(reconcile(tree, tool, of_ci, of_file)),
            (of_ci, of_file) => of_ci.or(of_file),
        };
        if let Some(pin) = found.or_else(of_other_job).or_else(for_virtualenv) {
            tree.top().uses(&pin.source);
            chosen.insert(tool, pin);
        }
    }
    for package in &proposal.layout {
        let dir = tree.dir(&package.dir);
        if let Some(version) = dir.data("composer.json")["require"]["php"].as_str() {
            note_unprovided(tree, "php", version);
        } else if let Some((_, rest)) = dir.text("mix.exs").split_once("elixir: \"") {
            note_unprovided(tree, "elixir", rest.split('"').next().unwrap_or_default());
        }
    }
    if let Some(version) = tree.top().data("global.json")["sdk"]["version"].as_str() {
        note_unprovided(tree, "dotnet", version);
    }
    chosen
}
