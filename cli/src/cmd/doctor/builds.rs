//! Finds the programs that were compiled without optimisation.

use std::collections::BTreeSet;

use stratavore_proto::UNOPTIMISED_FEATURE;
use stratavore_proto::v1::{GetStatusResponse, Host, HostState};

use crate::check::Check;
use crate::remedy::Remedy;

const HOSTS_NAMED: usize = 5;

pub(super) struct Unoptimised {
    cli: bool,
    nodes: BTreeSet<u64>,
    hosts: Vec<String>,
}

impl Unoptimised {
    pub(super) fn new(cli: bool) -> Self {
        Self { cli, nodes: BTreeSet::new(), hosts: Vec::new() }
    }

    pub(super) fn add_node(&mut self, answer: &GetStatusResponse) {
        self.nodes.extend(answer.unoptimised.then_some(answer.answered_by));
    }

    pub(super) fn add_hosts(&mut self, hosts: &[Host]) {
        let found = hosts.iter().filter(|host| {
            host.state() != HostState::Removed && host.features.iter().any(|name| name == UNOPTIMISED_FEATURE)
        });
        self.hosts.extend(found.map(|host| host.name.clone()));
    }

    pub(super) fn check(&self) -> Option<Check> {
        let mut names = Vec::from_iter(self.cli.then(|| "this CLI".to_owned()));
        names.extend(self.nodes.iter().map(|id| format!("node {id}")));
        names.extend(self.hosts.iter().take(HOSTS_NAMED).map(|name| format!("host {name}")));
        let others = self.hosts.len().saturating_sub(HOSTS_NAMED);
        names.extend((others > 0).then(|| format!("{others} more")));
        (!names.is_empty()).then(|| {
            Check::warn(
                "build",
                format!("unoptimised, and therefore slower: {}", names.join(", ")),
                Remedy::Optimise,
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unoptimised_programs_are_named() {
        let mut found = Unoptimised::new(false);
        found.add_node(&GetStatusResponse { answered_by: 1, ..Default::default() });
        found.add_hosts(&[Host { name: "fast".into(), ..Default::default() }]);
        assert!(found.check().is_none());

        found.add_node(&GetStatusResponse { answered_by: 2, unoptimised: true, ..Default::default() });
        let slow = |number| Host {
            name: format!("h{number}"),
            features: vec![UNOPTIMISED_FEATURE.into()],
            ..Default::default()
        };
        found.add_hosts(&Vec::from_iter((1..=7).map(slow)));
        let detail = found.check().unwrap().detail;
        assert!(
            detail.ends_with(": node 2, host h1, host h2, host h3, host h4, host h5, 2 more"),
            "{detail}"
        );
    }
}
