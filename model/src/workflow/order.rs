//! Puts tasks into an order in which each follows those that it names, and refuses cycles. A task that exists already cannot
//! name a new one, so a cycle can only lie within one launch.

use std::collections::{BTreeMap, BTreeSet};

use super::Task;
use crate::apply::reply::Rejected;
use crate::limits::truncate_text;

/// The [`Task::key`]s that some task comes after.
pub(crate) fn awaited_names(tasks: &[Task]) -> BTreeSet<(&str, &str)> {
    tasks
        .iter()
        .flat_map(|task| task.after.iter().map(|name| (task.project.as_str(), name.as_str())))
        .collect()
}

/// Returns positions in `tasks`. Where the dependencies leave a choice, the given order stays.
pub(crate) fn launch_order(tasks: &[Task]) -> Result<Vec<usize>, Rejected> {
    let positions =
        BTreeMap::from_iter(tasks.iter().enumerate().filter_map(|(at, task)| Some((task.key()?, at))));
    let predecessors_of = |task: &Task| -> BTreeSet<usize> {
        task.after
            .iter()
            .filter_map(|name| positions.get(&(task.project.as_str(), name.as_str())).copied())
            .collect()
    };
    let mut open = Vec::from_iter(tasks.iter().map(predecessors_of));
    let mut successors = vec![Vec::new(); tasks.len()];
    for (at, predecessors) in open.iter().enumerate() {
        predecessors.iter().for_each(|predecessor| successors[*predecessor].push(at));
    }
    let (mut ready, mut order) =
        (BTreeSet::from_iter((0..tasks.len()).filter(|at| open[*at].is_empty())), Vec::new());
    while let Some(next) = ready.pop_first() {
        order.push(next);
        for successor in &successors[next] {
            open[*successor].remove(&next);
            ready.extend(open[*successor].is_empty().then_some(*successor));
        }
    }
    if order.len() == tasks.len() { Ok(order) } else { Err(cycle_error(tasks, &open)) }
}

/// Each task that is left waits for another that is left, so following them must come round.
fn cycle_error(tasks: &[Task], open: &[BTreeSet<usize>]) -> Rejected {
    let (mut path, mut next) = (Vec::new(), open.iter().position(|predecessors| !predecessors.is_empty()));
    while let Some(at) = next.filter(|at| !path.contains(at)) {
        path.push(at);
        next = open[at].first().copied();
    }
    let cycle = path.into_iter().skip_while(|at| Some(*at) != next).chain(next);
    let names = Vec::from_iter(cycle.filter_map(|at| Some(tasks[at].key()?.1)));
    let message =
        truncate_text(&format!("the tasks wait for each other in a cycle: {}", names.join(" after ")));
    Rejected::bad_argument("choices.after", message, "remove one of these dependencies")
}
