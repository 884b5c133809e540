//! Conditions on a host: the argument of `--require`, `--forbid`, `--prefer` and `--avoid`.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::canonical;
use crate::host::HostRecord;
use crate::limits::is_label_text;
use crate::load::HostLoad;
use crate::session::PROGRAM_FEATURE;

/// Runners that conditions can name. In a record its name is `PROJECT/NAME`, so projects do not see each other's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Group {
    /// A hash of the name: the planner looks groups up for every host.
    #[serde(skip)]
    pub(crate) key: u64,
    name: String,
}

impl Group {
    #[must_use]
    pub fn named(name: String) -> Self {
        let hash = canonical::hash(&name);
        Self { key: u64::from_le_bytes(std::array::from_fn(|at| hash[at])), name }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.name
    }
}

/// How a version is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Comparison {
    AtLeast,
    AtMost,
    Above,
    Below,
    Equal,
}

impl Comparison {
    /// Longer operators first, for the parser.
    const ALL: [Self; 5] = [Self::AtLeast, Self::AtMost, Self::Above, Self::Below, Self::Equal];

    const fn sign(self) -> &'static str {
        match self {
            Self::AtLeast => ">=",
            Self::AtMost => "<=",
            Self::Above => ">",
            Self::Below => "<",
            Self::Equal => "=",
        }
    }

    const fn admits(self, order: Ordering) -> bool {
        match self {
            Self::AtLeast => order.is_ge(),
            Self::AtMost => order.is_le(),
            Self::Above => order.is_gt(),
            Self::Below => order.is_lt(),
            Self::Equal => order.is_eq(),
        }
    }
}

/// Holds for some hosts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Condition {
    /// `KEY=VALUE`, or `KEY` with any value.
    Label(String, Option<String>),
    /// `host:NAME`.
    Host(String),
    /// `feature:WORD`.
    Feature(String),
    /// `program:NAME` or `program:NAME>=2.1`. Only as many parts of a version count as are given.
    Program(String, Option<(Comparison, Vec<u32>)>),
    /// `group:NAME`: one of its runners is on the host.
    Group(Group),
}

impl Condition {
    #[must_use]
    pub fn holds(&self, host: &HostRecord, load: &HostLoad) -> bool {
        match self {
            Self::Label(key, value) => {
                host.labels.get(key).is_some_and(|has| value.as_ref().is_none_or(|value| has == value))
            }
            Self::Host(name) => host.name.as_str() == name,
            Self::Feature(feature) => host.features.contains(feature),
            Self::Program(name, None) => host.has_program(name),
            Self::Program(name, Some((comparison, wanted))) => host.version_of(name).is_some_and(|has| {
                let parts =
                    has.split('.').map(|part| part.parse().unwrap_or(0)).chain(std::iter::repeat(0_u32));
                comparison.admits(parts.take(wanted.len()).cmp(wanted.iter().copied()))
            }),
            Self::Group(group) => load.members(group) > 0,
        }
    }

    /// The group that it is about; the other conditions do not depend on what a host runs.
    #[must_use]
    pub const fn group(&self) -> Option<&Group> {
        match self {
            Self::Group(group) => Some(group),
            _ => None,
        }
    }
}

impl HostRecord {
    /// Features name a program as `program:NAME`, and also as `program:NAME=VERSION` if the version is known.
    fn program<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.features
            .iter()
            .filter_map(move |feature| feature.strip_prefix(PROGRAM_FEATURE)?.strip_prefix(name))
    }

    #[must_use]
    pub fn has_program(&self, name: &str) -> bool {
        self.program(name).any(str::is_empty)
    }

    #[must_use]
    pub fn version_of<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.program(name).find_map(|rest| rest.strip_prefix('='))
    }
}

/// No condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadCondition;

fn word(text: &str) -> Result<String, BadCondition> {
    (!text.is_empty() && is_label_text(text)).then(|| text.to_owned()).ok_or(BadCondition)
}

fn program(text: &str) -> Result<Condition, BadCondition> {
    let (name, rest) = text.split_at(text.find(['<', '>', '=']).unwrap_or(text.len()));
    let signed = Comparison::ALL.into_iter().find_map(|one| Some((one, rest.strip_prefix(one.sign())?)));
    let version = signed.map(|(comparison, version)| {
        let parts: Result<_, _> = word(version.trim())?.split('.').map(str::parse).collect();
        Ok((comparison, parts.map_err(|_| BadCondition)?))
    });
    Ok(Condition::Program(word(name.trim())?, version.transpose()?))
}

impl FromStr for Condition {
    type Err = BadCondition;

    fn from_str(text: &str) -> Result<Self, BadCondition> {
        match (text.split_once(':'), text.split_once('=')) {
            (Some(("host", name)), _) => word(name).map(Self::Host),
            (Some(("feature", feature)), _) => {
                word(&feature.replace(':', "-")).map(|_| Self::Feature(feature.into()))
            }
            (Some(("program", text)), _) => program(text),
            // Its name is checked when it gets its project.
            (Some(("group", name)), _) => Ok(Self::Group(Group::named(name.into()))),
            (None, Some((key, value))) if is_label_text(value) => {
                Ok(Self::Label(word(key)?, Some(value.into())))
            }
            _ => word(text).map(|key| Self::Label(key, None)),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Label(key, None) => f.write_str(key),
            Self::Label(key, Some(value)) => write!(f, "{key}={value}"),
            Self::Host(name) => write!(f, "host:{name}"),
            Self::Feature(feature) => write!(f, "feature:{feature}"),
            Self::Program(name, None) => write!(f, "program:{name}"),
            Self::Program(name, Some((comparison, version))) => {
                let parts: Vec<_> = version.iter().map(u32::to_string).collect();
                write!(f, "program:{name}{}{}", comparison.sign(), parts.join("."))
            }
            Self::Group(group) => write!(f, "group:{}", group.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::lab::Lab;

    #[test]
    fn versions_are_compared_by_number_and_as_far_as_they_are_given() {
        let mut lab = Lab::new();
        let id = lab.host("a", 1);
        let mut host = lab.state.host(id).unwrap().clone();
        host.features = ["program:claude", "program:claude=2.10.3", "program:git", "isolation:user"]
            .map(Into::into)
            .into();
        let holds = |text: &str| text.parse::<Condition>().unwrap().holds(&host, &HostLoad::default());
        for version in ["", ">=2.9", ">= 2.10.3", "=2", "=2.10", "=2.10.3.0", "<2.11", "<=2.10", ">1"] {
            assert!(holds(&format!("program:claude{version}")), "{version}");
        }
        for other in ["claude>2.10", "claude<2.10.3", "claude=2.1", "claud", "claud>=0", "git>=0", "codex"] {
            assert!(!holds(&format!("program:{other}")), "{other}");
        }
        assert!(holds("feature:isolation:user") && holds("host:a") && !holds("host:b"));
    }

    #[test]
    fn what_is_no_condition_is_refused() {
        for text in [
            "",
            "=a",
            "a=b=c",
            "a b",
            "zone:a",
            "host:",
            "program:",
            "program:a>=",
            "program:a>=1.x",
            "program:a=>1",
        ] {
            assert_eq!(text.parse::<Condition>(), Err(BadCondition), "{text}");
        }
    }

    proptest! {
        /// The log stores conditions as text.
        #[test]
        fn a_condition_reads_back(text in "(host:|feature:|program:|group:)?[a-c:/ä ]{0,3}[<>=]{0,2}[0-9. +]{0,12}") {
            if let Ok(condition) = text.parse::<Condition>() {
                prop_assert_eq!(condition.to_string().parse(), Ok(condition));
            }
        }
    }
}
