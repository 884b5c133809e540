//! Reads `areas.yaml`, which gives each test its area and its tier.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::nextest::{Test, prefix_filter};

/// Each list holds prefixes of `CRATE/NAME`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Area {
    gate: Vec<String>,
    rest: Vec<String>,
    may_repeat: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tier {
    /// Runs in every `make test`.
    Gate,
    /// Runs when its area is asked for.
    Rest,
}

/// Of the rules that match a test, that with the longest prefix counts.
#[derive(Debug)]
struct Rule<'a> {
    prefix: &'a str,
    area: &'a str,
    tier: Tier,
}

#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub(crate) struct Areas(BTreeMap<String, Area>);

impl Areas {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let read = || Self::parse(&std::fs::read_to_string(path)?);
        read().with_context(|| format!("cannot read {}", path.display()))
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
        Ok(serde_saphyr::from_str(text)?)
    }

    fn rules(&self) -> impl Iterator<Item = Rule<'_>> {
        self.0.iter().flat_map(|(area, lists)| {
            let gate = lists.gate.iter().map(|prefix| Rule { prefix, area, tier: Tier::Gate });
            gate.chain(lists.rest.iter().map(|prefix| Rule { prefix, area, tier: Tier::Rest }))
        })
    }

    pub(crate) fn area_of(&self, test: &Test) -> Option<&str> {
        let name = test.to_string();
        let matching = self.rules().filter(|rule| name.starts_with(rule.prefix));
        matching.max_by_key(|rule| rule.prefix.len()).map(|rule| rule.area)
    }

    pub(crate) fn may_repeat(&self, test: &Test) -> bool {
        let name = test.to_string();
        self.0.values().flat_map(|area| &area.may_repeat).any(|prefix| name.starts_with(prefix))
    }

    pub(crate) fn iter_names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(crate) fn names(&self) -> String {
        self.iter_names().collect::<Vec<_>>().join(", ")
    }

    /// Returns the filter for cargo-nextest. Without `areas` and `only`, it selects the gate.
    pub(crate) fn filter(&self, areas: &[String], only: Option<&str>) -> Result<String> {
        let areas: Vec<String> = areas.iter().map(|name| name.trim().to_lowercase()).collect();
        if let Some(unknown) = areas.iter().find(|name| *name != "all" && !self.0.contains_key(*name)) {
            bail!(
                "there is no area {unknown:?}\nnext: give `all`, or some of these with commas: {}",
                self.names()
            );
        }
        let is_asked = |name: &str| areas.iter().any(|area| area == name);
        let tests = match (areas.is_empty(), only) {
            (true, None) => self.union(|rule| rule.tier == Tier::Gate),
            (false, _) if !is_asked("all") => self.union(|rule| is_asked(rule.area)),
            _ => "all()".to_owned(),
        };
        Ok(match only {
            Some(only) => format!("({tests}) & ({only})"),
            None => tests,
        })
    }

    /// The prefixes of all tests in `areas`, which can include `all`.
    pub(crate) fn prefixes(&self, areas: &[String]) -> Vec<&str> {
        let is_asked = |name: &str| areas.iter().any(|area| area.trim().eq_ignore_ascii_case(name));
        self.rules().filter(|rule| is_asked("all") || is_asked(rule.area)).map(|rule| rule.prefix).collect()
    }

    fn union(&self, is_wanted: impl Fn(&Rule<'_>) -> bool) -> String {
        let term = |rule: Rule<'_>| {
            let exceptions =
                self.rules().filter(|other| !is_wanted(other) && other.prefix.starts_with(rule.prefix));
            let prefixes = std::iter::once(rule.prefix).chain(exceptions.map(|other| other.prefix));
            format!("({})", prefixes.map(prefix_filter).collect::<Vec<_>>().join(" - "))
        };
        self.rules().filter(&is_wanted).map(term).collect::<Vec<_>>().join(" + ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "a: {gate: [x/, x/slow_but_good], rest: [x/slow]}\nb: {rest: [x/other]}";

    fn faults(areas: &Areas, tests: &[Test]) -> Vec<String> {
        let homeless = tests.iter().filter(|test| areas.area_of(test).is_none());
        let mut faults: Vec<_> = homeless.map(|test| format!("{test} has no tier")).collect();
        let names: Vec<_> = tests.iter().map(Test::to_string).collect();
        for prefix in areas.0.values().flat_map(|area| [&area.gate, &area.rest, &area.may_repeat]).flatten() {
            if !prefix.contains('/') || !names.iter().any(|name| name.starts_with(prefix)) {
                faults.push(format!("{prefix} names no test"));
            } else if areas.rules().filter(|rule| rule.prefix == prefix).count() > 1 {
                faults.push(format!("{prefix} has two tiers"));
            }
        }
        faults
    }

    #[test]
    fn every_test_has_one_tier_and_every_rule_has_a_test() {
        let Some(tests) = crate::record::all_tests() else { return };
        let faults = faults(&Areas::read(Path::new("areas.yaml")).unwrap(), &tests);
        assert!(faults.is_empty(), "mend chaos/suite/areas.yaml:\n{}", faults.join("\n"));
    }

    #[test]
    fn a_new_crate_a_renamed_test_and_a_doubled_rule_are_noticed() {
        let areas = Areas::parse("a: {gate: [x/one, x/gone], rest: [x/one]}").unwrap();
        let tests =
            ["stratavore-x::all", "stratavore-y"].map(|it| Test { binary: it.into(), name: "one".into() });
        assert_eq!(
            faults(&areas, &tests)[..3],
            ["y/one has no tier", "x/one has two tiers", "x/gone names no test"]
        );
    }

    #[test]
    fn the_longest_prefix_decides() {
        let areas = Areas::parse(SAMPLE).unwrap();
        let [all, good, slow, other] = ["x/", "x/slow_but_good", "x/slow", "x/other"].map(prefix_filter);
        for (asked, only, filter) in [
            (None, None, format!("({all} - {slow} - {other}) + ({good})")),
            (Some("a"), None, format!("({all} - {other}) + ({good}) + ({slow})")),
            (Some(" B"), Some("test(t)"), format!("(({other})) & (test(t))")),
            (None, Some("test(t)"), "(all()) & (test(t))".to_owned()),
            (Some("all"), None, "all()".to_owned()),
        ] {
            assert_eq!(areas.filter(asked.map(String::from).as_slice(), only).unwrap(), filter);
        }
        assert_eq!(
            areas.area_of(&Test { binary: "stratavore-x".into(), name: "other::t".into() }),
            Some("b")
        );
        assert_eq!(areas.prefixes(&[" B".into()]), ["x/other"]);
        assert_eq!(areas.prefixes(&["all".into()]).len(), 4);
        assert!(areas.filter(&["c".into()], None).unwrap_err().to_string().ends_with("a, b"));
    }
}
