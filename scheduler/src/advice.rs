//! Advice on what would make a runner fit.

use stratavore_model::constraints::shortages;
use stratavore_model::{HostLoad, HostRecord, Misfit, Need, misfits, session};

use crate::filter::{cores, flag, missing_labels, size, untolerated};
use crate::score::lacking;
use crate::view::View;

/// All changes needed on the host that needs the fewest; waiting counts less than a change.
pub(crate) fn advice(view: &View<'_>, need: &Need<'_>) -> String {
    let empty = HostLoad::default();
    let nearest = view.hosts.iter().min_by_key(|(host, load)| {
        let misfits = misfits(host, load, need);
        let lasting =
            misfits.iter().filter(|misfit| !misfit.is_resource() || misfit.applies(host, &empty, need));
        (misfits.contains(&Misfit::OtherHost), lasting.count(), misfits.len(), lacking(host, load, need))
    });
    let Some((host, load)) = nearest else { return String::new() };
    let mut steps = Vec::new();
    // The labels that the advice adds count for the conditions.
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
            match need.feature.and_then(|feature| feature.strip_prefix(session::PROGRAM_FEATURE)) {
                Some(program) => format!("install {program}"),
                None => "update its stratavore-agent".into(),
            }
        }
        Misfit::Isolation => "let its agent run as root, so that it can give each person an account".into(),
        Misfit::Slots => {
            let [all, used, needed] = [host.slots, load.slots, need.slots].map(u64::from);
            room("slots", "--slots ", [all, used, needed], |slots| slots.to_string())
        }
        Misfit::Cpu => room("cpu cores", "--cpu ", [host.cpu_milli, load.cpu_milli, need.cpu_milli], cores),
        Misfit::Memory => {
            room("memory", "--memory ", [host.memory_bytes, load.memory_bytes, need.memory_bytes], |bytes| {
                size(bytes).replace(' ', "")
            })
        }
        Misfit::Resource => {
            let short = shortages(&need.constraints.resources, &host.resources, load.resources());
            let step = short.map(|short| match short.all {
                0 => format!("run `stratavore hosts resources {name} {}={}`", short.name, short.needed),
                all => {
                    let amounts = [all, load.resources().get(short.name).copied().unwrap_or(0), short.needed];
                    room(short.name, &format!("--resource {}=", short.name), amounts, |amount| {
                        amount.to_string()
                    })
                }
            });
            return step.collect();
        }
        Misfit::Pressure => "wait until its runners use less memory".into(),
        Misfit::AntiAffinity => "wait until the runners that it must be apart from have ended".into(),
        Misfit::Affinity => {
            let absent = need.constraints.unmet(host, load).filter(|(_, wanted)| *wanted);
            let absent = absent.filter_map(|(condition, _)| condition.group());
            return absent.map(|group| format!("start a runner of group {} there", group.as_str())).collect();
        }
    };
    vec![step]
}

fn room(what: &str, option: &str, [all, used, needed]: [u64; 3], show: impl Fn(u64) -> String) -> String {
    if needed > all {
        let less = format!("launch with at most {option}{}", show(all));
        return if used == 0 { less } else { format!("{less}; wait for {} more of its {what}", show(used)) };
    }
    let wait = format!("wait for {} more of its {what}", show(used.saturating_add(needed) - all));
    match all.saturating_sub(used) {
        0 => wait,
        free => format!("{wait}, or launch with at most {option}{}", show(free)),
    }
}
