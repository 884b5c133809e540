//! A condition on a host, parsed from the argument of `launch --require`, `--forbid`, `--prefer` or `--avoid`. The scheduler
//! evaluates conditions to choose a host for a runner.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::host::HostRecord;
use crate::host::load::HostLoad;
use crate::limits::is_label_text;
use crate::session::PROGRAM_FEATURE_PREFIX;
use crate::state::canonical;

/// A named set of runners that conditions can refer to. The stored name is `PROJECT/NAME`, so that each project has its own
/// groups.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Group {
    /// A hash of the name, by which the group is looked up. This is for speed: the scheduler looks the group up on every host.
    #[serde(skip)]
    pub(crate) key: u64,
    name: String,
}

impl Group {
    #[must_use]
    pub fn named(name: String) -> Self {
        let hash = canonical::hash(&name);
        Self { key: u64::from_le_bytes(std::array::from_fn(|index| hash[index])), name }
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
    /// The parser tries these in order, so `>=` and `<=` must come before `>` and `<`.
    const ALL: [Self; 5] = [Self::AtLeast, Self::AtMost, Self::Above, Self::Below, Self::Equal];

    const fn operator(self) -> &'static str {
        match self {
            Self::AtLeast => ">=",
            Self::AtMost => "<=",
            Self::Above => ">",
            Self::Below => "<",
            Self::Equal => "=",
        }
    }

    /// `order` is the result of comparing the host's version with the version in the condition.
    const fn accepts(self, order: Ordering) -> bool {
        match self {
            Self::AtLeast => order.is_ge(),
            Self::AtMost => order.is_le(),
            Self::Above => order.is_gt(),
            Self::Below => order.is_lt(),
            Self::Equal => order.is_eq(),
        }
    }
}

/// A statement that is true or false of a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Condition {
    /// `KEY=VALUE`: the host has that label. `KEY` alone accepts any value.
    Label(String, Option<String>),
    /// `host:NAME`.
    Host(String),
    /// `feature:WORD`: the host advertises that feature.
    Feature(String),
    /// `program:NAME` or `program:NAME>=2.1`: the host has that program. The host's version is cut to as many parts as the
    /// condition's version has, so `=2.1` matches 2.1.3.
    Program(String, Option<(Comparison, Vec<u32>)>),
    /// `group:NAME`: a runner of that group is on the host.
    Group(Group),
}

impl Condition {
    /// Whether the condition is true of `host`. `load` describes the runners on that host.
    #[must_use]
    pub fn holds(&self, host: &HostRecord, load: &HostLoad) -> bool {
        match self {
            Self::Label(key, value) => {
                host.labels.get(key).is_some_and(|actual| value.as_ref().is_none_or(|value| actual == value))
            }
            Self::Host(name) => host.name.as_str() == name,
            Self::Feature(feature) => host.features.contains(feature),
            Self::Program(name, None) => host.has_program(name),
            Self::Program(name, Some((comparison, wanted))) => host.version_of(name).is_some_and(|actual| {
                // Missing or non-numeric parts of the host's version count as 0.
                let parts =
                    actual.split('.').map(|part| part.parse().unwrap_or(0)).chain(std::iter::repeat(0_u32));
                comparison.accepts(parts.take(wanted.len()).cmp(wanted.iter().copied()))
            }),
            Self::Group(group) => load.member_count(group) > 0,
        }
    }

    /// The group that the condition names, if any. Only such a condition depends on what the host currently runs.
    #[must_use]
    pub const fn group(&self) -> Option<&Group> {
        match self {
            Self::Group(group) => Some(group),
            _ => None,
        }
    }
}

impl HostRecord {
    /// A host advertises an installed program with the feature `program:NAME`, and its version with `program:NAME=VERSION`. This
    /// method strips the prefix `program:NAME` from each feature that has it, and returns what is left.
    fn program_suffixes<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.features
            .iter()
            .filter_map(move |feature| feature.strip_prefix(PROGRAM_FEATURE_PREFIX)?.strip_prefix(name))
    }

    #[must_use]
    pub fn has_program(&self, name: &str) -> bool {
        self.program_suffixes(name).any(str::is_empty)
    }

    /// The version of the program `name` on this host, if the host reports one.
    #[must_use]
    pub fn version_of<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.program_suffixes(name).find_map(|rest| rest.strip_prefix('='))
    }
}

/// The error for text that is not a valid condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadCondition;

fn parse_name(text: &str) -> Result<String, BadCondition> {
    (!text.is_empty() && is_label_text(text)).then(|| text.to_owned()).ok_or(BadCondition)
}

fn parse_program(text: &str) -> Result<Condition, BadCondition> {
    let (name, rest) = text.split_at(text.find(['<', '>', '=']).unwrap_or(text.len()));
    let comparison_and_version = Comparison::ALL
        .into_iter()
        .find_map(|comparison| Some((comparison, rest.strip_prefix(comparison.operator())?)));
    let version = comparison_and_version.map(|(comparison, version)| {
        let parts: Result<_, _> = parse_name(version.trim())?.split('.').map(str::parse).collect();
        Ok((comparison, parts.map_err(|_| BadCondition)?))
    });
    Ok(Condition::Program(parse_name(name.trim())?, version.transpose()?))
}

impl FromStr for Condition {
    type Err = BadCondition;

    fn from_str(text: &str) -> Result<Self, BadCondition> {
        match (text.split_once(':'), text.split_once('=')) {
            (Some(("host", name)), _) => parse_name(name).map(Self::Host),
            (Some(("feature", feature)), _) => {
                // Colons are valid in a feature, but `parse_name` rejects them. They are replaced for the check only.
                parse_name(&feature.replace(':', "-")).map(|_| Self::Feature(feature.into()))
            }
            (Some(("program", text)), _) => parse_program(text),
            // The group's name is validated later, when the project's name is put in front of it.
            (Some(("group", name)), _) => Ok(Self::Group(Group::named(name.into()))),
            (None, Some((key, value))) if is_label_text(value) => {
                Ok(Self::Label(parse_name(key)?, Some(value.into())))
            }
            _ => parse_name(text).map(|key| Self::Label(key, None)),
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
                write!(f, "program:{name}{}{}", comparison.operator(), parts.join("."))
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
    fn versions_are_compared_numerically_and_only_in_the_parts_that_the_condition_gives() {
        let mut lab = Lab::new();
        let id = lab.add_connected_host("a", 1);
        let mut host = lab.state.host(id).unwrap().clone();
        host.features = ["program:claude", "program:claude=2.10.3", "program:git", "isolation:user"]
            .map(Into::into)
            .into();
        let holds = |text: &str| text.parse::<Condition>().unwrap().holds(&host, &HostLoad::default());
        for version in ["", ">=2.9", ">= 2.10.3", "=2", "=2.10", "=2.10.3.0", "<2.11", "<=2.10", ">1"] {
            assert!(holds(&format!("program:claude{version}")), "{version}");
        }
        for unmet in ["claude>2.10", "claude<2.10.3", "claude=2.1", "claud", "claud>=0", "git>=0", "codex"] {
            assert!(!holds(&format!("program:{unmet}")), "{unmet}");
        }
        assert!(holds("feature:isolation:user") && holds("host:a") && !holds("host:b"));
    }

    #[test]
    fn invalid_conditions_are_refused() {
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
        /// The Raft log stores conditions as text, so a condition must survive being printed and parsed again.
        #[test]
        fn a_condition_round_trips_through_text(text in "(host:|feature:|program:|group:)?[a-c:/ä ]{0,3}[<>=]{0,2}[0-9. +]{0,12}") {
            if let Ok(condition) = text.parse::<Condition>() {
                prop_assert_eq!(condition.to_string().parse(), Ok(condition));
            }
        }
    }
}
