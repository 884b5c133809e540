//! The totals over all seeds of a run, and the summary that is printed from them.

use std::collections::{BTreeMap, BTreeSet};

use super::Outcome;
use super::forgotten::FORGOTTEN;
use super::invariants::CHECKED_RULES;
use super::{Exemption, Situation};

const HOUR_NS: f64 = 3.6e12;

/// The most failing seeds that the summary lists.
const FAILURES_SHOWN: usize = 20;

/// The width of the summary, in columns.
const WIDTH: usize = 110;

/// The kinds of events that the summary counts, because they show how much effect the faults had.
const COUNTED_EVENTS: [&str; 11] = [
    "runner.placed",
    "runner.lost",
    "runner.fenced",
    "runner.restarted",
    "host.unreachable",
    "host.lease_bounded",
    "runner.declared_dead",
    "cluster.recovered",
    "pool.ordered",
    "pool.released",
    FORGOTTEN,
];

/// The progress and the totals of a run over a range of seeds.
#[derive(Debug, Default)]
pub(super) struct Total {
    next: u64,
    to: u64,
    under_way: BTreeSet<u64>,
    played: u64,
    played_ns: u64,
    events: u64,
    entries: u64,
    starts: u64,
    faults: BTreeMap<&'static str, u64>,
    tally: BTreeMap<&'static str, u64>,
    exemptions: BTreeMap<&'static str, u64>,
    /// How many seeds have reached each situation, and the lowest of them.
    situations: BTreeMap<Situation, (u64, u64)>,
    pub(super) failed: BTreeMap<u64, String>,
}

/// The length of each seed, and the resources that the run used.
#[derive(Debug, Clone, Copy)]
pub(super) struct Effort {
    pub(super) minutes: u64,
    pub(super) cores: u64,
    pub(super) took_s: f64,
    /// Processor time: other programs on the machine do not count.
    pub(super) cpu_s: f64,
}

impl Total {
    /// Empty totals for the seeds `from..to`.
    pub(super) fn new(from: u64, to: u64) -> Self {
        Self { next: from, to, ..Self::default() }
    }

    /// The next seed to play.
    pub(super) fn take(&mut self) -> Option<u64> {
        let seed = self.next;
        (seed < self.to).then(|| {
            self.next += 1;
            self.under_way.insert(seed);
            seed
        })
    }

    /// Adds a seed's outcome, and returns its failure if it has one.
    pub(super) fn add(&mut self, seed: u64, outcome: &Outcome) -> Option<&str> {
        self.under_way.remove(&seed);
        self.played += 1;
        self.played_ns += outcome.played_ns;
        self.events += outcome.events;
        self.entries += outcome.entries;
        self.starts += outcome.starts;
        for (sum, part) in [(&mut self.faults, &outcome.faults), (&mut self.tally, &outcome.tally)] {
            for (kind, times) in part {
                *sum.entry(kind).or_insert(0) += times;
            }
        }
        for (exemption, times) in &outcome.exemptions {
            *self.exemptions.entry(exemption.name()).or_insert(0) += times;
        }
        for situation in &outcome.situations {
            let (count, first) = self.situations.entry(*situation).or_insert((0, seed));
            *count += 1;
            *first = seed.min(*first);
        }
        let broken = outcome.broken.as_ref()?;
        Some(self.failed.entry(seed).or_insert_with(|| format!("{}: {}", broken.rule, broken.what)))
    }

    /// A progress line, with the seed from which an interrupted run could be resumed.
    pub(super) fn progress(&self) -> String {
        let from = self.under_way.first().copied().unwrap_or(self.next);
        let (hours, failed) = (self.played_ns as f64 / HOUR_NS, self.failed.len());
        format!(
            "{} played, {hours:.0} virtual hours, {failed} failed; all below {from} are done",
            self.played
        )
    }

    /// The summary.
    pub(super) fn page(&self, (from, to): (u64, u64), effort: Effort) -> String {
        let Effort { minutes, cores, took_s, cpu_s } = effort;
        let failed = self.failed.len();
        let speed = self.played_ns as f64 / 1e9 / cpu_s.max(0.001);
        let hours = self.played_ns as f64 / HOUR_NS;
        let mut lines = vec![
            format!("simulation  seeds {from}..{to}: {} played, {failed} failed", self.played),
            format!(
                "each        a cluster of its own: {minutes} virtual minutes of faults, then everything heals"
            ),
            format!("time        {hours:.1} virtual hours in {took_s:.0} s on {cores} cores"),
            format!("speed       {speed:.0} times real time per core"),
        ];
        let faults: u64 = self.faults.values().sum();
        lines.extend(listed("faults", format!("{faults} faults"), &self.faults, self.faults.keys()));
        let happened = format!("{} committed entries, {} commands started", self.entries, self.starts);
        lines.extend(listed("happened", happened, &self.tally, COUNTED_EVENTS.iter()));
        lines.push("reached     these rare situations:".into());
        lines.extend(Situation::ALL.iter().map(|situation| match self.situations.get(situation) {
            Some((count, first)) => format!("  {:<32}in {count}, first in seed {first}", situation.name()),
            None => format!("  {:<32}never", situation.name()),
        }));
        let exempted = format!("{} violations under known limits", self.exemptions.values().sum::<u64>());
        lines.extend(listed(
            "exempted",
            exempted,
            &self.exemptions,
            Exemption::ALL.map(Exemption::name).iter(),
        ));
        if failed == 0 {
            lines.push("held        in every seed, but for those exemptions:".into());
            lines.extend(CHECKED_RULES.iter().map(|(rule, what)| format!("  {rule:<10}{what}")));
        }
        let broken = self.failed.iter().take(FAILURES_SHOWN);
        lines.extend(broken.map(|(seed, what)| format!("FAILED      seed {seed}  {what}")));
        lines.join("\n") + "\n"
    }
}

/// Formats `name  heading, kind count, kind count, …`, wrapped at `WIDTH` columns.
fn listed<'a>(
    name: &str,
    heading: String,
    counts: &BTreeMap<&'static str, u64>,
    kinds: impl Iterator<Item = &'a &'static str>,
) -> Vec<String> {
    let words = kinds.map(|kind| format!("{kind} {}", counts.get(kind).unwrap_or(&0)));
    let mut lines = vec![format!("{name:<12}{heading}")];
    for word in words {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() + 2 <= WIDTH => *line += &format!(", {word}"),
            _ => lines.push(format!("{:<12}{word}", "")),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_the_seed_to_resume_from() {
        let mut total = Total::new(5, 8);
        assert_eq!(
            [total.take(), total.take(), total.take(), total.take()],
            [Some(5), Some(6), Some(7), None]
        );
        let outcome = Outcome::panicked("oh".into());
        assert_eq!(total.add(6, &outcome), Some("panic: oh"));
        assert!(total.progress().ends_with("1 failed; all below 5 are done"), "{}", total.progress());
        total.add(5, &outcome);
        assert!(total.progress().ends_with("all below 7 are done"), "{}", total.progress());
        total.add(7, &outcome);
        assert!(total.progress().ends_with("all below 8 are done"), "{}", total.progress());
    }
}
