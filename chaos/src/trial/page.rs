//! The page that a trial prints: what was tried, the time to recover, and what held.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Options;
use super::evidence::{Evidence, Played};
use super::judge::{Excuse, Promise, Verdict};
use super::schedule::{Kind, SLOTS};

/// How many breaches of each promise the page shows. The log has all.
const EXAMPLES: usize = 3;

const PROMISES: [(Promise, &str); 11] = [
    (Promise::Arrives, "every accepted message reached the model"),
    (Promise::OnceInOrder, "the conversations have each message once, and in order"),
    (Promise::Remembers, "the model kept its earlier conversation"),
    (Promise::RunsOnce, "no task, turn or program ran twice"),
    (Promise::KeepsFiles, "the files are those of the conversation"),
    (Promise::StaysInside, "every session that began in a sandbox stayed in one"),
    (Promise::Recovers, "every session answered at the end, after one more move"),
    (Promise::Workflows, "every workflow ended with the work of all its tasks"),
    (Promise::Pools, "the pool made each machine once, and left none behind"),
    (Promise::PullRequests, "every issue became one merged pull request, with no comment twice"),
    (Promise::Stands, "no program crashed, and every repair worked"),
];

const EXCUSES: [(Excuse, &str); 9] = [
    (Excuse::RepeatedTurn, "turns repeated after harm to a host"),
    (Excuse::LostFiles, "losses of files that person and model were told of"),
    (Excuse::LostFilesOfTask, "losses of a task's files that the model was told of, with no notice seen"),
    (Excuse::LostLines, "messages dropped on a full disk, which the model was told of"),
    (Excuse::LostWithAllNodes, "waiting messages lost with all nodes"),
    (Excuse::LostWorkflow, "workflows given up at the restore"),
    (Excuse::AskedAgain, "wishes that were asked for again after the restore"),
    (
        Excuse::LostCommand,
        "workflows that need a person, because a plain command lost its files with its host",
    ),
    (Excuse::LostThreeHosts, "workflows that need a person, because three hosts died under one task"),
];

pub(super) fn page(options: &Options, evidence: &Evidence, verdict: &Verdict) -> String {
    let sent = || evidence.sessions.iter().flat_map(|story| &story.sent);
    let mut lines = vec![
        format!(
            "Seed {}: {} faults in {} min on {SLOTS} nodes and {SLOTS} hosts. {} sessions accepted {} of {} messages.",
            options.seed,
            evidence.faults.len(),
            options.minutes,
            evidence.sessions.len(),
            sent().filter(|sent| sent.accepted).count(),
            sent().count(),
        ),
        format!(
            "{} of the sessions worked in sandboxes.",
            evidence.sessions.iter().filter(|story| story.is_sandboxed).count()
        ),
        format!(
            "{} workflows ended, {} pull requests were merged, and the pool made {} machines.",
            evidence.workflows, evidence.pull_requests, evidence.pooled_machines
        ),
        String::new(),
    ];
    lines.extend(table(evidence));
    lines.push(String::new());
    for (promise, words) in PROMISES {
        let breaches: Vec<_> = verdict.broken.iter().filter(|(broken, _)| *broken == promise).collect();
        lines.push(format!("{:<8}{words}", if breaches.is_empty() { "held" } else { "BROKEN" }));
        lines.extend(breaches.iter().take(EXAMPLES).map(|(_, how)| format!("          {how}")));
        if breaches.len() > EXAMPLES {
            lines.push(format!("          and {} more", breaches.len() - EXAMPLES));
        }
    }
    lines.extend([String::new(), "Unavoidable:".into()]);
    for (excuse, words) in EXCUSES {
        lines.push(format!(
            "{:>6}  {words}",
            verdict.excused.iter().filter(|given| **given == excuse).count()
        ));
    }
    lines.join("\n") + "\n"
}

fn table(evidence: &Evidence) -> Vec<String> {
    let mut journeys = Vec::new();
    for story in &evidence.sessions {
        let arrivals = story.arrivals();
        journeys.extend(story.sent.iter().filter_map(|sent| Some((sent.at, *arrivals.get(&sent.number)?))));
    }
    let mut kinds = BTreeMap::<Kind, Vec<_>>::new();
    for fault in &evidence.faults {
        kinds.entry(fault.kind).or_default().push(delays(fault, &journeys));
    }
    let row = |[name, times, wait, median, longest]: [&str; 5]| {
        format!("{name:<16}{times:>6}{wait:>15}{median:>19}{longest:>10}")
    };
    let seconds = |time: Option<&Duration>| {
        time.map_or_else(|| "-".into(), |time| format!("{:.1} s", time.as_secs_f64()))
    };
    let mut lines = vec![row(["FAULT", "TIMES", "LONGEST WAIT", "RECOVERY: MEDIAN", "LONGEST"])];
    for (kind, played) in kinds {
        let (waits, mut recoveries): (Vec<_>, Vec<_>) = played.iter().flatten().copied().unzip();
        recoveries.sort();
        let [wait, median, longest] =
            [waits.iter().max(), recoveries.get(recoveries.len() / 2), recoveries.last()].map(seconds);
        lines.push(row([&kind.name(), &played.len().to_string(), &wait, &median, &longest]));
    }
    lines
}

/// Of the messages sent during a fault: the longest way to the model, and how long after the fault's end the last one
/// arrived. A journey is the time of sending and that of arrival.
fn delays(fault: &Played, journeys: &[(Duration, Duration)]) -> Option<(Duration, Duration)> {
    let during = || journeys.iter().filter(|(sent, _)| (fault.began..=fault.ended).contains(sent));
    let wait = during().map(|(sent, arrived)| arrived.saturating_sub(*sent)).max()?;
    Some((wait, during().map(|(_, arrived)| arrived.saturating_sub(fault.ended)).max()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_counts_from_the_end_of_a_fault_and_only_for_messages_sent_during_it() {
        let at = Duration::from_secs;
        let fault = Played { kind: Kind::CutHost, began: at(10), ended: at(20) };
        let journeys = [(at(5), at(90)), (at(11), at(21)), (at(19), at(23)), (at(21), at(90))];
        assert_eq!(delays(&fault, &journeys), Some((at(10), at(3))));
        assert_eq!(delays(&fault, &journeys[..1]), None);
    }
}
