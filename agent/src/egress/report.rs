//! What the egress proxy tells the host agent. Its size is bounded, whatever the program inside does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use stratavore_journal::Traffic;

use super::rules::{Rules, Target};

const FILE: &str = "report.json";
/// The most open questions of one sandbox. The rest of the session's share of the inbox is left to its coding agent.
const ASKED_MAX: usize = 8;
/// The most hosts that have a line of their own, for those that were reached and for those that were only refused.
const HOSTS_MAX: usize = 128;
const OTHERS: &str = "(others)";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// The targets about which a person must be asked.
    pub(crate) asked: BTreeSet<String>,
    pub(crate) hosts: BTreeMap<String, Traffic>,
}

/// No further question can be asked.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Full;

impl Report {
    pub(crate) fn load(dir: &Path) -> Self {
        super::read_or_default(&dir.join(FILE))
    }

    /// Not synced, because a power cut ends the sandbox too.
    pub(super) fn save(&self, dir: &Path) -> io::Result<()> {
        let temporary = dir.join(FILE).with_extension("new");
        fs::write(&temporary, serde_json::to_vec(self)?)?;
        fs::rename(temporary, dir.join(FILE))
    }

    /// Returns whether the question is new.
    pub(super) fn ask(&mut self, target: &Target, rules: &Rules) -> Result<bool, Full> {
        self.asked.retain(|target| rules.needs_answer(target));
        let target = target.to_string();
        if self.asked.len() >= ASKED_MAX && !self.asked.contains(&target) {
            return Err(Full);
        }
        Ok(self.asked.insert(target))
    }

    /// A flood of refused names must not push a host that was reached out of the record.
    pub(super) fn count(&mut self, target: &Target, traffic: Traffic) {
        let name = target.to_string();
        let is_alike = |other: &&Traffic| (other.connections > 0) == (traffic.refused == 0);
        let has_room =
            || self.hosts.len() < HOSTS_MAX || self.hosts.values().filter(is_alike).count() < HOSTS_MAX;
        let name = if self.hosts.contains_key(&name) || has_room() { name } else { OTHERS.into() };
        self.hosts.entry(name).or_default().add(traffic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x4_a_thousand_names_make_few_questions_and_a_small_record() {
        let (mut report, mut rules) =
            (Report::default(), Rules { network: "listed".into(), ..Rules::default() });
        let target = |number: usize| Target { host: format!("h{number}.test"), port: 443 };
        for number in 0..1000 {
            assert_eq!(
                report.ask(&target(number), &rules),
                if number < ASKED_MAX { Ok(true) } else { Err(Full) }
            );
            report.count(&target(number), Traffic { refused: 1, ..Traffic::default() });
        }
        assert_eq!(report.ask(&target(0), &rules), Ok(false));
        rules.hosts.push("h0.test".into());
        assert_eq!(report.ask(&target(999), &rules), Ok(true));

        report.count(&target(2000), Traffic { connections: 1, ..Traffic::default() });
        assert_eq!((report.hosts.len(), report.hosts["h2000.test:443"].connections), (HOSTS_MAX + 2, 1));
        assert_eq!(report.hosts.values().map(|traffic| traffic.refused).sum::<u64>(), 1000);
    }
}
