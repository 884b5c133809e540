//! Counts and describes the reasons why hosts cannot take a runner. The `model` crate does the checks: a `Need` is what a runner requires
//! of a host, and a `Misfit` is one failed check.

use stratavore_model::constraints::{Condition, Shortage, shortages};
use stratavore_model::{HostLoad, HostRecord, Misfit, Need, first_misfit_reason, session};

use crate::view::View;

/// A misfit, and the number of hosts for which it is the first failed check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reason {
    pub misfit: Misfit,
    pub hosts: u32,
}

/// Why no host of the view can take a runner with this need, most frequent reason first. `loads` has the current load of each host.
pub(crate) fn reasons(view: &View<'_>, loads: &[HostLoad], need: &Need<'_>) -> Vec<Reason> {
    let mut counts = Misfit::ALL.map(|misfit| Reason { misfit, hosts: 0 });
    for ((host, _), load) in view.hosts.iter().zip(loads) {
        if let Some(misfit) = first_misfit_reason(host, load, need) {
            counts[misfit as usize].hosts += 1;
        }
    }
    let mut reasons: Vec<_> = counts.into_iter().filter(|reason| reason.hosts > 0).collect();
    reasons.sort_by_key(|reason| std::cmp::Reverse(reason.hosts));
    reasons
}

/// Describes why a host cannot take a runner. The text continues a sentence whose subject is the host.
#[must_use]
pub fn describe(misfit: Misfit, host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> String {
    match misfit {
        Misfit::Removed => "was removed".into(),
        Misfit::NotReady => format!("is {}, not ready", host.state.as_str()),
        Misfit::Cordoned if host.draining => "is being drained".into(),
        Misfit::Cordoned => "is cordoned".into(),
        Misfit::OtherHost => "is not the host that was asked for".into(),
        Misfit::Labels => format!("lacks label {}", missing_labels(host, need).join(", ")),
        Misfit::Tainted => format!("has taint {}", untolerated(host, need).collect::<Vec<_>>().join(", ")),
        Misfit::Condition => unmet(host, load, need, |condition, _| condition.group().is_none()).join("; "),
        Misfit::Resource => {
            let short = shortages(&need.constraints.resources, &host.resources, load.resources());
            short.map(|short| format!("has {}", shortage(short))).collect::<Vec<_>>().join("; ")
        }
        Misfit::AntiAffinity => {
            let mut texts =
                unmet(host, load, need, |condition, wanted| condition.group().is_some() && !wanted);
            let forbidden = need.constraints.group.iter().filter(|own| load.is_group_forbidden(own));
            let unreported = forbidden.filter(|own| {
                !need
                    .constraints
                    .forbid
                    .iter()
                    .any(|condition| condition.group() == Some(*own) && load.member_count(own) > 0)
            });
            texts.extend(unreported.map(|own| format!("has a runner that forbids group {}", own.as_str())));
            texts.join("; ")
        }
        Misfit::Affinity => {
            unmet(host, load, need, |condition, wanted| condition.group().is_some() && wanted).join("; ")
        }
        Misfit::Program => {
            match need.feature.and_then(|feature| feature.strip_prefix(session::PROGRAM_FEATURE_PREFIX)) {
                Some(program) if host.features.iter().any(|name| name == session::SESSIONS_FEATURE) => {
                    format!("has no {program} on its agent's PATH")
                }
                _ => "has a stratavore-agent that is too old for sessions".into(),
            }
        }
        Misfit::Isolation if need.isolation.is_offered_by(host) => {
            format!(
                "offers no Docker beside a {}, which the project's @docker asks for (see stratavore doctor)",
                need.isolation.as_str()
            )
        }
        Misfit::Isolation => {
            format!("does not offer --isolation {} (see stratavore doctor)", need.isolation.as_str())
        }
        Misfit::Repository => "cannot fetch the project's repository or run checks".into(),
        Misfit::Slots => {
            let free = host.slots.saturating_sub(load.slots);
            format!("has {free} of {} slots free, {} needed", host.slots, need.slots)
        }
        Misfit::Cpu => {
            let free = host.cpu_milli.saturating_sub(load.cpu_milli);
            let [free, all, needed] = [free, host.cpu_milli, need.cpu_milli].map(format_cores);
            format!("has {free} of {all} cpu cores free, {needed} needed")
        }
        Misfit::Memory => {
            let free = host.memory_bytes.saturating_sub(load.memory_bytes);
            let [free, all, needed] = [free, host.memory_bytes, need.memory_bytes].map(format_bytes);
            format!("has {free} of {all} of memory free, {needed} needed")
        }
        Misfit::Busy => format!(
            "has {} of {} tasks that are starting or computing",
            load.busy_tasks,
            host.busy_tasks_max().unwrap_or_default()
        ),
        Misfit::Pressure => "is short of memory, and takes nothing new until that has passed".into(),
    }
}

pub(crate) fn missing_labels(host: &HostRecord, need: &Need<'_>) -> Vec<String> {
    let missing = need.labels.iter().filter(|(key, value)| host.labels.get(*key) != Some(value));
    missing.map(|(key, value)| format!("{key}={value}")).collect()
}

pub(crate) fn untolerated<'a>(host: &'a HostRecord, need: &Need<'a>) -> impl Iterator<Item = &'a str> {
    host.taints.iter().filter(|taint| !need.constraints.tolerations.contains(taint)).map(String::as_str)
}

pub(crate) fn shortage(Shortage { name, needed, free, total }: Shortage<'_>) -> String {
    if total == 0 { format!("no {name}") } else { format!("{free} of {total} {name} free, {needed} needed") }
}

/// The launch option for a condition that must hold (`wanted`) or must not hold.
pub(crate) const fn flag(wanted: bool) -> &'static str {
    if wanted { "--require" } else { "--forbid" }
}

fn unmet(
    host: &HostRecord,
    load: &HostLoad,
    need: &Need<'_>,
    is_selected: impl Fn(&Condition, bool) -> bool,
) -> Vec<String> {
    let unmet =
        need.constraints.unmet(host, load).filter(|(condition, wanted)| is_selected(condition, *wanted));
    unmet
        .map(|(condition, wanted)| {
            format!("fails {} {condition}{}", flag(wanted), program_note(condition, host))
        })
        .collect()
}

/// For a condition on a program, a note on which version the host has. Empty for other conditions.
fn program_note(condition: &Condition, host: &HostRecord) -> String {
    let Condition::Program(name, _) = condition else { return String::new() };
    match host.version_of(name) {
        Some(version) => format!(" (it has {version})"),
        None if host.has_program(name) => " (its version is not known)".into(),
        None => " (not found, or not in its setting agent.programs)".into(),
    }
}

pub(crate) fn format_cores(milli: u64) -> String {
    decimal(milli, 1000, 3)
}

pub(crate) fn format_bytes(bytes: u64) -> String {
    let units = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let (unit, name) = units.into_iter().find(|(unit, _)| bytes >= *unit).unwrap_or((1, "B"));
    format!("{} {name}", decimal(bytes, unit, 2))
}

/// `amount / unit`, without trailing zeros.
fn decimal(amount: u64, unit: u64, places: u32) -> String {
    let fraction = amount % unit * 10_u64.pow(places) / unit;
    let text = format!("{}.{fraction:0width$}", amount / unit, width = places as usize);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
