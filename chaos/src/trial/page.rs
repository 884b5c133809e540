//! The page that a trial prints: what was tried, the time to recover, and what held.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Options;
use super::evidence::Evidence;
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

const EXCUSES: [(Excuse, &str); 8] = [
    (Excuse::RepeatedTurn, "turns repeated after harm to a host"),
    (Excuse::LostFiles, "losses of unstored files with their host, which person and model were told of"),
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

/// Overlapping faults have no recovery times, since those would measure the backlog of messages.
fn table(evidence: &Evidence) -> Vec<String> {
    let mut kinds = BTreeMap::<Option<Kind>, Vec<Duration>>::new();
    for (kind, time) in &evidence.recoveries {
        kinds.entry(*kind).or_default().push(*time);
    }
    let mut counts = BTreeMap::from_iter(kinds.get(&None).map(|times| (None, times.len())));
    for fault in &evidence.faults {
        *counts.entry(Some(fault.kind)).or_default() += 1;
    }
    let heading = if kinds.is_empty() { "" } else { "   RECOVERY: MEDIAN   LONGEST" };
    let mut lines = vec![format!("{:<16}{:>6}{heading}", "FAULT", "TIMES")];
    for (kind, count) in counts {
        let mut line = format!("{:<16}{count:>6}", kind.map_or_else(|| "none".into(), Kind::name));
        if let Some(mut times) = kinds.remove(&kind) {
            times.sort();
            let [median, longest] =
                [times[times.len() / 2], times[times.len() - 1]].map(|time| time.as_secs_f64());
            line += &format!("{median:>17.1} s{longest:>8.1} s");
        }
        lines.push(line);
    }
    lines
}
