//! The parts of a release check, each of which is one call of `make`.

use anyhow::{Result, bail};

/// The targets that are neither an area nor a demo.
const TARGETS_BEFORE: [&str; 2] = ["lint", "doc"];
const TARGETS_AFTER: [&str; 3] = ["test-newest-agents", "sim", "fuzz"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Part {
    Area(String),
    Target(String),
}

impl Part {
    pub(super) fn name(&self) -> &str {
        let (Self::Area(name) | Self::Target(name)) = self;
        name
    }

    pub(super) fn make_arguments(&self) -> Vec<String> {
        match self {
            Self::Area(name) => vec!["test".into(), format!("AREA={name}")],
            Self::Target(name) => vec![name.clone()],
        }
    }
}

/// The areas and the demos are read from their definitions, so that a new one cannot be forgotten.
pub(super) fn all<'a>(areas: impl Iterator<Item = &'a str>, makefile: &str) -> Vec<Part> {
    let demos = makefile.lines().filter(|line| line.starts_with("demo-") && line.contains(" ## "));
    let demos = demos.filter_map(|line| Some(line.split_once(':')?.0));
    let target = |name: &str| Part::Target(name.into());
    let before = TARGETS_BEFORE.into_iter().map(target);
    let after = TARGETS_AFTER.into_iter().chain(demos).map(target);
    before.chain(areas.map(|name| Part::Area(name.into()))).chain(after).collect()
}

pub(super) fn named<'a>(all: &'a [Part], names: &[String]) -> Result<Vec<&'a Part>> {
    let find = |name: &String| match all.iter().find(|part| part.name() == name) {
        Some(part) => Ok(part),
        None => bail!("there is no part {name}\nnext: `make release-status` lists the parts"),
    };
    names.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_area_and_every_demo_is_a_part() {
        let makefile = "demo: ## one\ndemo-a: export PATH := x\ndemo-a: quick ## two\n\t@demo-b: ## no\n";
        let parts = all(["forge"].into_iter(), makefile);
        let names = Vec::from_iter(parts.iter().map(Part::name));
        assert_eq!(names, ["lint", "doc", "forge", "test-newest-agents", "sim", "fuzz", "demo-a"]);
        assert_eq!(named(&parts, &["forge".into()]).unwrap()[0].make_arguments(), ["test", "AREA=forge"]);
        assert!(named(&parts, &["forg".into()]).is_err());
    }
}
