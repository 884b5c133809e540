//! Finds a repository's packages, and the workspaces that they belong to.

use stratavore_settings::project::Tool;

use crate::pattern::{is_in, is_like};
use crate::tree::{Dir, Tree, is_within, texts};

const PACKAGES_MAX: usize = 100;
const DEPTH_MAX: usize = 3;
/// Packages in these are not the repository's product.
const AUXILIARY: &str = ".* _* bench benches benchmark benchmarks contrib demo doc docs documentation e2e \
    example examples fixtures fuzz node_modules requirements samples scripts site static template templates \
    test testdata tests third_party tools vendor website";
const MANIFESTS: [(Language, &str); 8] = [
    (Language::Node, "package.json"),
    (Language::Python, "pyproject.toml setup.py requirements.txt requirements-dev.txt Pipfile"),
    (Language::Rust, "Cargo.toml"),
    (Language::Go, "go.mod"),
    (Language::Java, "pom.xml build.gradle build.gradle.kts settings.gradle settings.gradle.kts"),
    (Language::Ruby, "Gemfile"),
    (Language::Php, "composer.json"),
    (Language::Elixir, "mix.exs"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Language {
    Node,
    Python,
    Rust,
    Go,
    Java,
    Ruby,
    Php,
    Elixir,
    DotNet,
}

impl Language {
    pub(crate) fn tool(self) -> Option<Tool> {
        match self {
            Self::Node => Some(Tool::Node),
            Self::Python => Some(Tool::Python),
            Self::Rust => Some(Tool::Rust),
            Self::Go => Some(Tool::Go),
            Self::Java => Some(Tool::Java),
            Self::Ruby => Some(Tool::Ruby),
            Self::Php | Self::Elixir | Self::DotNet => None,
        }
    }

    /// The destination with its public packages.
    pub(crate) fn registry(self) -> &'static str {
        match self {
            Self::Node => "@npm",
            Self::Python => "@pypi",
            Self::Rust => "@cargo",
            Self::Go => "@go",
            Self::Java => "@maven",
            Self::Ruby => "@rubygems",
            Self::Php => "@composer",
            Self::Elixir => "@hex",
            Self::DotNet => "@nuget",
        }
    }
}

/// A directory with a manifest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Package {
    pub dir: String,
    pub language: Language,
    /// The top of the Node.js or uv workspace that it is a member of.
    pub workspace: Option<String>,
}

impl Package {
    /// Where it is installed.
    pub(crate) fn root(&self) -> &str {
        self.workspace.as_ref().unwrap_or(&self.dir)
    }
}

pub(crate) fn has_member(root: Dir<'_>, language: Language, dir: &str) -> bool {
    let project = root.data("pyproject.toml");
    let manifest = root.data("package.json");
    let pnpm = root.data("pnpm-workspace.yaml");
    let lists = match language {
        Language::Node => {
            vec![&manifest["workspaces"], &manifest["workspaces"]["packages"], &pnpm["packages"]]
        }
        Language::Python => vec![&project["tool"]["uv"]["workspace"]["members"]],
        _ => Vec::new(),
    };
    let fits = |pattern: &&str| {
        is_like(
            dir,
            &root.join(pattern.trim_start_matches('!').trim_start_matches("./").trim_end_matches('/')),
        )
    };
    lists.into_iter().flat_map(texts).filter(fits).last().is_some_and(|pattern| !pattern.starts_with('!'))
}

/// Outer packages come before those within them.
pub(crate) fn find(tree: &Tree<'_>) -> Vec<Package> {
    let manifests =
        tree.top().files().filter(|path| path.matches('/').count() <= DEPTH_MAX).filter_map(|path| {
            let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
            Some((dir, MANIFESTS.iter().find(|(_, names)| is_in(name, names))?.0))
        });
    let mut all: Vec<Package> = Vec::new();
    for (dir, language) in std::collections::BTreeSet::from_iter(manifests) {
        let mut outer = all.iter().filter(|outer| outer.language == language && is_within(dir, &outer.dir));
        let is_part = match language {
            Language::Node | Language::Go => false,
            Language::Python => outer.clone().next().is_some() && !tree.dir(dir).has("pyproject.toml"),
            Language::Rust => {
                outer.any(|outer| tree.dir(&outer.dir).data("Cargo.toml")["workspace"].is_object())
            }
            _ => outer.next().is_some(),
        };
        let workspace = outer
            .find(|outer| has_member(tree.dir(&outer.dir), language, dir))
            .map(|outer| outer.dir.clone());
        if is_part
            || dir.len() > 100
            || dir.trim() != dir
            || (!dir.is_empty() && dir.split('/').any(|part| matches!(part, "" | "." | "..")))
            || dir.contains(|c| c == '\\' || crate::render::is_unprintable(c))
            || dir.split('/').any(|part| is_in(part, AUXILIARY))
        {
            continue;
        }
        if all.len() == PACKAGES_MAX {
            tree.note(format!("only the first {PACKAGES_MAX} packages are considered"));
            break;
        }
        all.push(Package { dir: dir.into(), language, workspace });
    }
    all
}

/// The packages that a program of this language works on when it runs in `dir`.
pub(crate) fn reached_from<'a>(
    tree: &Tree<'_>,
    all: &'a [Package],
    language: Language,
    dir: &str,
) -> Vec<&'a Package> {
    let own = || all.iter().filter(|package| package.language == language);
    let Some(nearest) = own().rfind(|package| is_within(dir, &package.dir)) else {
        return own().filter(|package| is_within(&package.dir, dir)).collect();
    };
    let is_auxiliary = nearest.dir != dir && language == Language::Node && tree.dir(dir).has("package.json");
    own()
        .filter(|package| !is_auxiliary && (*package == nearest || package.workspace.as_deref() == Some(dir)))
        .collect()
}
