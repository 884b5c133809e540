//! Minimises a failing case: drops everything after the failure, then every fault and action that is not needed to reproduce it.

use std::time::{Duration, Instant};

use super::{Case, Outcome, play};

/// Runs the case and every smaller one that still breaks the same rule, for at most `max_wait`; returns the
/// smallest, with its outcome. `on_progress` is called at every step.
pub fn shrink(case: &Case, max_wait: Duration, on_progress: &mut dyn FnMut(&str)) -> (Case, Outcome) {
    let began = Instant::now();
    let mut best = (case.clone(), play(case, true));
    let Some(rule) = best.1.broken.as_ref().map(|broken| broken.rule) else { return best };
    drop_after_failure(&mut best);
    let mut parts = 2;
    while began.elapsed() < max_wait {
        let all: Vec<usize> = (0..best.0.length()).filter(|at| !best.0.without.contains(at)).collect();
        let size = all.len().div_ceil(parts).max(1);
        let smaller = all.chunks(size).find_map(|left_out| {
            if began.elapsed() >= max_wait {
                return None;
            }
            let mut candidate = best.0.clone();
            candidate.without.extend(left_out);
            let outcome = play(&candidate, true);
            let same = outcome.broken.as_ref().is_some_and(|broken| broken.rule == rule);
            same.then_some((candidate, outcome))
        });
        match smaller {
            Some(smaller) => {
                let left = all.len() - size.min(all.len());
                on_progress(&format!("{left} faults and acts are left"));
                best = smaller;
                drop_after_failure(&mut best);
                parts = parts.saturating_sub(1).max(2);
            }
            None if size == 1 => break,
            None => parts = (2 * parts).min(all.len().max(1)),
        }
    }
    best
}

/// Leaves out the faults and actions that begin after the failure, since they cannot affect it.
fn drop_after_failure((case, outcome): &mut (Case, Outcome)) {
    if let Some(broken) = &outcome.broken {
        let later = case.begins_after(broken.at);
        case.without.extend(later);
    }
}
