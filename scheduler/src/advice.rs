//! Builds the advice that `stratavore explain` prints for a runner that fits no host. A `Need` is what the runner requires of a host, and
//! a `Misfit` is one reason why a host does not meet it.

use stratavore_model::constraints::shortages;
use stratavore_model::{HostLoad, HostRecord, Misfit, Need, all_misfit_reasons, session};

use crate::filter::{flag, format_bytes, format_cores, missing_labels, untolerated};
use crate::score::lacking;
use crate::view::View;

/// Lists the steps that would make the runner fit the host that comes closest to fitting: the one with the fewest problems
/// that waiting does not solve. If the runner asked for a particular host, that host is chosen.
pub(crate) fn advice(view: &View<'_>, need: &Need<'_>) -> String {
    let empty = HostLoad::default();
    let nearest = view.hosts.iter().min_by_key(|(host, load)| {
        let misfits = all_misfit_reasons(host, load, need);
        let permanent =
            misfits.iter().filter(|misfit| !misfit.is_caused_by_load() || misfit.applies(host, &empty, need));
        // A command can open a cordoned host. It cannot revive a dead one, and somebody wants a draining one empty.
        let effort = (permanent.count(), misfits.contains(&Misfit::NotReady), host.draining);
        (misfits.contains(&Misfit::OtherHost), effort, misfits.len(), lacking(host, load, need))
    });
    let Some((host, load)) = nearest else { return String::new() };
    let mut steps = Vec::new();
    // The advice adds the missing labels, so the later checks must see them on the host.
    let mut host = (*host).clone();
    for misfit in Misfit::ALL {
        if misfit.applies(&host, load, need) {
            steps.extend(steps_for(misfit, &host, load, need));
        }
        if misfit == Misfit::Labels {
            host.labels.extend(need.labels.clone());
        }
    }
    if steps.is_empty() { String::new() } else { format!("for {}: {}", host.name, steps.join("; ")) }
}

fn steps_for(misfit: Misfit, host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> Vec<String> {
    let name = &host.name;
    let step = match misfit {
        Misfit::Removed | Misfit::NotReady => "bring its agent back".into(),
        Misfit::Cordoned => format!("run `stratavore hosts uncordon {name}`"),
        Misfit::OtherHost => "leave out --host".into(),
        Misfit::Labels => {
            format!("run `stratavore hosts label {name} {}`", missing_labels(host, need).join(" "))
        }
        Misfit::Tainted => {
            return untolerated(host, need).map(|taint| format!("launch with --tolerate {taint}")).collect();
        }
        Misfit::Condition => {
            let unmet =
                need.constraints.unmet(host, load).filter(|(condition, _)| condition.group().is_none());
            return unmet
                .map(|(condition, wanted)| format!("leave out {} {condition}", flag(wanted)))
                .collect();
        }
        Misfit::Program => {
            match need.feature.and_then(|feature| feature.strip_prefix(session::PROGRAM_FEATURE_PREFIX)) {
                Some(program) => format!("install {program}"),
                None => "update its stratavore-agent".into(),
            }
        }
        Misfit::Isolation if need.isolation.is_offered_by(host) => {
            "set it up for Docker, as `stratavore doctor` says, or disallow @docker and launch again".into()
        }
        Misfit::Isolation if need.isolation.is_sandboxed() => {
            format!("set it up for --isolation {}, as `stratavore doctor` says", need.isolation.as_str())
        }
        Misfit::Isolation => "let its agent run as root, so that it can give each person an account".into(),
        Misfit::Repository => "update its stratavore-agent".into(),
        Misfit::Slots => {
            let [all, used, needed] = [host.slots, load.slots, need.slots].map(u64::from);
            capacity_advice("slots", "--slots ", [all, used, needed], |slots| slots.to_string())
        }
        Misfit::Cpu => capacity_advice(
            "cpu cores",
            "--cpu ",
            [host.cpu_milli, load.cpu_milli, need.cpu_milli],
            format_cores,
        ),
        Misfit::Memory => capacity_advice(
            "memory",
            "--memory ",
            [host.memory_bytes, load.memory_bytes, need.memory_bytes],
            |bytes| format_bytes(bytes).replace(' ', ""),
        ),
        Misfit::Resource => {
            let short = shortages(&need.constraints.resources, &host.resources, load.resources());
            let step = short.map(|short| match short.total {
                0 => format!("run `stratavore hosts resources {name} {}={}`", short.name, short.needed),
                all => {
                    let amounts = [all, load.resources().get(short.name).copied().unwrap_or(0), short.needed];
                    capacity_advice(short.name, &format!("--resource {}=", short.name), amounts, |amount| {
                        amount.to_string()
                    })
                }
            });
            return step.collect();
        }
        Misfit::Pressure => "wait until its runners use less memory".into(),
        Misfit::Busy => {
            "wait until one of its tasks ends or turns quiet, or raise agent.busy_tasks there".into()
        }
        Misfit::AntiAffinity => "wait until the runners that it must be apart from have ended".into(),
        Misfit::Affinity => {
            let absent = need.constraints.unmet(host, load).filter(|(_, wanted)| *wanted);
            let absent = absent.filter_map(|(condition, _)| condition.group());
            return absent.map(|group| format!("start a runner of group {} there", group.as_str())).collect();
        }
    };
    vec![step]
}

/// Advice for a host that is short of one resource: wait, or launch with less. `all` is the host's total, `option` is the launch flag for
/// the resource, and `show` formats an amount.
fn capacity_advice(
    what: &str,
    option: &str,
    [all, used, needed]: [u64; 3],
    show: impl Fn(u64) -> String,
) -> String {
    if needed > all {
        let launch_smaller = format!("launch with at most {option}{}", show(all));
        return if used == 0 {
            launch_smaller
        } else {
            format!("{launch_smaller}; wait for {} more of its {what}", show(used))
        };
    }
    let wait = format!("wait for {} more of its {what}", show(used.saturating_add(needed) - all));
    match all.saturating_sub(used) {
        0 => wait,
        free => format!("{wait}, or launch with at most {option}{}", show(free)),
    }
}
