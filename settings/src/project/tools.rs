//! The languages under `workspace.tools`, and their versions.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const REQUIREMENT_BYTES_MAX: usize = 200;
const VERSION_PARTS: usize = 3;
const SHARED_VERSION_FILES: &str = ".tool-versions mise.toml .mise.toml .config/mise.toml";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Tool {
    Node,
    Python,
    Go,
    Java,
    Ruby,
    Rust,
}

impl Tool {
    pub const ALL: [Self; 6] = [Self::Node, Self::Python, Self::Go, Self::Java, Self::Ruby, Self::Rust];

    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Python => "python",
            Self::Go => "go",
            Self::Java => "java",
            Self::Ruby => "ruby",
            Self::Rust => "rust",
        }
    }

    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|tool| tool.key() == key)
    }

    /// The files that can name its version, in the order of their precedence.
    pub fn version_files(self) -> impl Iterator<Item = &'static str> {
        let (own, manifests) = match self {
            Self::Node => (".nvmrc .node-version", "package.json"),
            Self::Python => (".python-version", "pyproject.toml Pipfile runtime.txt setup.cfg setup.py"),
            Self::Go => (".go-version", "go.mod"),
            Self::Java => (".java-version .sdkmanrc", "pom.xml build.gradle build.gradle.kts"),
            Self::Ruby => (".ruby-version", "Gemfile"),
            Self::Rust => ("rust-toolchain.toml rust-toolchain", "Cargo.toml"),
        };
        [own, SHARED_VERSION_FILES, manifests].into_iter().flat_map(|names| names.split(' '))
    }

    /// Whether `path` is one of [`Self::version_files`], in any directory.
    #[must_use]
    pub fn has_version_file(self, path: &str) -> bool {
        self.version_files().any(|name| std::path::Path::new(path).ends_with(name))
    }

    /// The release series of a version, such as 22 for Node.js 22.14.0 and 3.13 for Python 3.13.2.
    #[must_use]
    pub fn series(self, version: &Version) -> Version {
        version.prefix(if matches!(self, Self::Node | Self::Java) { 1 } else { 2 })
    }
}

impl fmt::Display for Tool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Node => "Node.js",
            Self::Python => "Python",
            Self::Go => "Go",
            Self::Java => "Java",
            Self::Ruby => "Ruby",
            Self::Rust => "Rust",
        })
    }
}

/// A file of the repository that `workspace.tools` names in place of a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionFile {
    pub path: String,
    /// Why it gave no version when it was read.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("write a version such as 22 or 3.13.2, or a range such as \">=3.12\"")]
pub struct InvalidVersion;

/// One or more numbers, such as `3.13.2`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(Vec<u32>);

impl Version {
    #[must_use]
    pub fn parts(&self) -> &[u32] {
        &self.0
    }

    pub(super) fn prefix(&self, parts: usize) -> Self {
        Self(self.0.iter().copied().take(parts.max(1)).collect())
    }

    /// Compares only as many parts as `bound` has, so 3.13.2 equals 3.13.
    fn compare_to(&self, bound: &Self) -> Ordering {
        self.0.iter().chain(std::iter::repeat(&0)).take(bound.0.len()).cmp(&bound.0)
    }

    fn shifted(&self, by: i32) -> Option<Self> {
        let (last, rest) = self.0.split_last()?;
        Some(Self([rest, &[last.checked_add_signed(by)?]].concat()))
    }

    /// Stands for the newest release that begins with this version.
    fn newest(&self) -> Self {
        Self(self.0.iter().copied().chain(std::iter::repeat(u32::MAX)).take(VERSION_PARTS).collect())
    }
}

impl FromStr for Version {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let parts = text.trim().trim_start_matches(['v', 'V']).split('.').map(str::parse);
        parts.collect::<Result<_, _>>().map(Self).map_err(|_| InvalidVersion)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(u32::to_string)).join("."))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Bound {
    version: Version,
    accepts: &'static [Ordering],
}

/// A version or a range, in the syntax of npm, Python or Bundler. No library reads all three.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Requirement {
    text: String,
    /// A version matches if it is within all bounds of one alternative.
    alternatives: Vec<Vec<Bound>>,
}

impl Requirement {
    #[must_use]
    pub fn any() -> Self {
        Self { text: "*".into(), alternatives: vec![Vec::new()] }
    }

    #[must_use]
    pub fn matches(&self, version: &Version) -> bool {
        let holds = |bound: &Bound| bound.accepts.contains(&version.compare_to(&bound.version));
        self.alternatives.iter().any(|bounds| bounds.iter().all(holds))
    }

    /// The version, unless this is a range.
    #[must_use]
    pub fn pin(&self) -> Option<&Version> {
        let [bounds] = &self.alternatives[..] else { return None };
        let [Bound { version, accepts: [Ordering::Equal] }] = &bounds[..] else { return None };
        Some(version)
    }

    /// The version to ask an installer for, or `None` if any will do. For a range, this is a series that it names, because the
    /// project's dependencies may not support the newest one yet.
    #[must_use]
    pub fn to_install(&self, tool: Tool) -> Option<Version> {
        let near = |bound: &Bound| {
            let series = tool.series(&bound.version);
            [series.shifted(0), Some(bound.version.clone()), series.shifted(1), series.shifted(-1)]
        };
        let mut candidates = self.alternatives.iter().rev().flatten().flat_map(near).flatten();
        self.pin().cloned().or_else(|| candidates.find(|version| self.matches(&version.newest())))
    }
}

impl From<Version> for Requirement {
    fn from(version: Version) -> Self {
        Self {
            text: version.to_string(),
            alternatives: vec![vec![Bound { version, accepts: &[Ordering::Equal] }]],
        }
    }
}

fn bounds(text: &str) -> Result<Vec<Bound>, InvalidVersion> {
    use Ordering::{Equal, Greater, Less};

    let text =
        text.split_once(" - ").map_or_else(|| text.to_owned(), |(low, high)| format!(">={low} <={high}"));
    let mut rest = text.trim();
    let mut all = Vec::new();
    loop {
        let (operator, after) = rest.split_at(rest.find(|c| !"<>=!^~ ".contains(c)).ok_or(InvalidVersion)?);
        let (number, after) = after.split_at(after.find([' ', ',']).unwrap_or(after.len()));
        let number = number.trim_end_matches(['.', 'x', 'X', '*']);
        if !number.is_empty() {
            let version: Version = number.parse()?;
            let (accepts, fixed_parts): (&[Ordering], _) = match operator.trim() {
                "" | "=" | "==" => (&[Equal], None),
                "!=" => (&[Less, Greater], None),
                "<" => (&[Less], None),
                "<=" => (&[Less, Equal], None),
                ">" => (&[Greater], None),
                ">=" => (&[Equal, Greater], None),
                "^" => (&[Equal, Greater], Some(1)),
                "~" => (&[Equal, Greater], Some(2)),
                "~=" | "~>" => (&[Equal, Greater], Some(version.0.len() - 1)),
                _ => return Err(InvalidVersion),
            };
            let fixed = fixed_parts.map(|parts| Bound { version: version.prefix(parts), accepts: &[Equal] });
            all.push(Bound { version, accepts });
            all.extend(fixed);
        }
        rest = after.trim_start_matches([' ', ',']);
        if rest.is_empty() {
            return Ok(all);
        }
    }
}

impl FromStr for Requirement {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let text = text.trim().trim_start_matches(['v', 'V']);
        if text.len() > REQUIREMENT_BYTES_MAX || !text.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
            return Err(InvalidVersion);
        }
        Ok(Self { text: text.into(), alternatives: text.split("||").map(bounds).collect::<Result<_, _>>()? })
    }
}

impl TryFrom<String> for Requirement {
    type Error = InvalidVersion;

    fn try_from(text: String) -> Result<Self, InvalidVersion> {
        text.parse()
    }
}

impl From<Requirement> for String {
    fn from(requirement: Requirement) -> Self {
        requirement.text
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requirement_selects_versions_and_names_one_to_install() {
        for (tool, text, matching, others, install) in [
            (Tool::Node, "22", "22.0.0 22.14.1", "20.1.0 220.0.0", "22"),
            (Tool::Node, "v22.14.0", "22.14.0", "22.14.1", "22.14.0"),
            (Tool::Node, "22.x", "22.3.0", "23.0.0", "22"),
            (Tool::Node, "^20.19.0 || >= 22.12", "20.20.2 24.0.0", "20.18.0 21.0.0 22.11.0", "22"),
            (Tool::Node, "~22.14.1", "22.14.2", "22.15.0", "22.14.1"),
            (Tool::Node, "18 - 20", "18.0.0 20.9.9", "21.0.0", "18"),
            (Tool::Node, "<19", "18.2.0", "19.0.0", "18"),
            (Tool::Python, "3.10", "3.10.4", "3.1.0", "3.10"),
            (Tool::Python, ">=3.12,<4, !=3.13.*", "3.12.0 3.14.1", "3.11.7 3.13.2", "3.12"),
            (Tool::Python, "~=3.12.3", "3.12.9", "3.12.2 3.13.0", "3.12"),
            (Tool::Python, ">3.11", "3.12.0", "3.10.0", "3.12"),
            (Tool::Go, "1.20.0", "1.20", "1.20.1", "1.20.0"),
        ] {
            let requirement: Requirement = text.parse().unwrap();
            let matches = |version: &str| requirement.matches(&version.parse().unwrap());
            assert!(matching.split(' ').all(matches) && !others.split(' ').any(matches), "{text}");
            assert_eq!(requirement.to_install(tool).unwrap().to_string(), install, "{text}");
        }
        assert_eq!("*".parse::<Requirement>().unwrap().to_install(Tool::Node), None);
        for text in ["", "lts/*", ">=", "22 ||", "22; ls", "=>3", "1..2", "22\n23"] {
            assert_eq!(text.parse::<Requirement>(), Err(InvalidVersion), "{text}");
        }
    }
}
