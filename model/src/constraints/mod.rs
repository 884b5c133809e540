//! The placement constraints that a launch can ask for beyond slots, CPU, memory and labels. The launch command validates them, and the
//! scheduler reads them.
//!
//! A group is a named set of runners that are placed with regard to each other. A taint is a tag on a host that keeps away runners that do
//! not tolerate it. A countable resource, such as GPUs or licences, belongs either to a host or to the whole cluster. One that belongs
//! to the cluster is called shared.

mod condition;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use serde::Serialize;

pub use condition::{BadCondition, Comparison, Condition, Group};

use crate::host::{HostRecord, HostState};
use crate::id::ProjectName;
use crate::limits::{LABELS_MAX, is_label_text, truncate_text};
use crate::load::HostLoad;
use crate::reply::{Code, Rejected};
use crate::state::State;

/// Countable resources by name.
pub type Amounts = BTreeMap<String, u64>;

/// Maximum amount of one resource on a host, in the cluster or for a runner.
pub const AMOUNT_MAX: u64 = 1_000_000_000;

/// The value of [`Constraints::spread`] that spreads a group over hosts instead of over the values of a label.
pub const EACH_HOST: &str = "host";

/// A runner's placement requirements and preferences.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct Constraints {
    /// The group that the runner belongs to.
    pub group: Option<Group>,
    /// The host label over whose values the runner's group is spread, or [`EACH_HOST`]; empty means no spreading.
    pub spread: String,
    /// The resources that the runner needs of its host. A launch puts all resources here; validation moves the shared ones to `shared`.
    pub resources: Amounts,
    /// The cluster-wide resources that the runner needs.
    pub shared: Amounts,
    /// The taints that the runner tolerates.
    pub tolerations: Vec<String>,
    /// Conditions that must be true of the runner's host.
    pub require: Vec<Condition>,
    /// Conditions that must be false. Forbidding a group works both ways: that group's runners are also kept off this runner's host.
    pub forbid: Vec<Condition>,
    /// Conditions that make a host a better choice if they are true.
    pub prefer: Vec<Condition>,
    /// Conditions that make a host a worse choice if they are true.
    pub avoid: Vec<Condition>,
}

/// Hashes only the constraints that rule out a host whatever else runs on it. So groups and preferences are left out.
/// [`crate::Need::fingerprint`] relies on this.
impl Hash for Constraints {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.resources, &self.shared, &self.tolerations).hash(hasher);
        self.requirements()
            .filter(|(condition, _)| condition.group().is_none())
            .for_each(|one| one.hash(hasher));
    }
}

/// Pairs each condition of `yes` with `true`, and each of `no` with `false`.
fn with_polarity<'a>(
    yes: &'a [Condition],
    no: &'a [Condition],
) -> impl Iterator<Item = (&'a Condition, bool)> {
    yes.iter().map(|one| (one, true)).chain(no.iter().map(|one| (one, false)))
}

impl Constraints {
    /// The empty constraints.
    #[must_use]
    pub fn none() -> &'static Self {
        static NONE: Constraints = Constraints {
            group: None,
            spread: String::new(),
            resources: Amounts::new(),
            shared: Amounts::new(),
            tolerations: Vec::new(),
            require: Vec::new(),
            forbid: Vec::new(),
            prefer: Vec::new(),
            avoid: Vec::new(),
        };
        &NONE
    }

    /// The hard conditions, each with `true` if it is required and `false` if it is forbidden.
    pub fn requirements(&self) -> impl Iterator<Item = (&Condition, bool)> {
        with_polarity(&self.require, &self.forbid)
    }

    /// The soft conditions, each with `true` if it is preferred and `false` if it is avoided.
    pub fn preferences(&self) -> impl Iterator<Item = (&Condition, bool)> {
        with_polarity(&self.prefer, &self.avoid)
    }

    /// The requirements that a host fails.
    pub fn unmet<'a>(
        &'a self,
        host: &'a HostRecord,
        load: &'a HostLoad,
    ) -> impl Iterator<Item = (&'a Condition, bool)> {
        self.requirements().filter(|(condition, wanted)| condition.holds(host, load) != *wanted)
    }

    /// Host resources and cluster-wide resources.
    pub fn amounts(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.resources.iter().chain(&self.shared)
    }

    /// Validates the constraints and returns their stored form, in which groups are prefixed with the project and shared resources are
    /// separated from host resources. Calling it again changes nothing.
    pub(crate) fn validated(&self, state: &State, project: &ProjectName) -> Result<Self, Rejected> {
        let lists = [&self.require, &self.forbid, &self.prefer, &self.avoid];
        if lists.iter().map(|list| list.len()).sum::<usize>() > LABELS_MAX {
            let message = format!("a runner has at most {LABELS_MAX} conditions");
            return Err(Rejected::bad_argument(FIELD, message, "label the hosts, and name the label"));
        }
        check_names(FIELD, self.tolerations.iter())?;
        check_names(FIELD, Some(&self.spread).filter(|label| !label.is_empty()).into_iter())?;
        let amounts = self.amounts().map(|(name, amount)| (name.clone(), *amount)).collect();
        check_amounts(FIELD, &amounts)?;
        let mut stored = Self { resources: Amounts::new(), shared: Amounts::new(), ..self.clone() };
        for (name, amount) in amounts.into_iter().filter(|(_, amount)| *amount > 0) {
            let target =
                if is_shared(state, &name, amount)? { &mut stored.shared } else { &mut stored.resources };
            target.insert(name, amount);
        }
        if stored.group.is_none() && !stored.spread.is_empty() {
            stored.group = Some(Group::named("default".into()));
        }
        let lists = [&mut stored.require, &mut stored.forbid, &mut stored.prefer, &mut stored.avoid];
        let named_groups = lists.into_iter().flatten().filter_map(|condition| match condition {
            Condition::Group(group) => Some(group),
            _ => None,
        });
        for group in named_groups.chain(&mut stored.group) {
            *group = qualify_group(group, project)?;
        }
        stored.check_possible()?;
        Ok(stored)
    }

    /// Refuses constraints that could never be met.
    fn check_possible(&self) -> Result<(), Rejected> {
        if let Some(both) = self.require.iter().find(|condition| self.forbid.contains(condition)) {
            return Err(Rejected::bad_argument(
                FIELD,
                format!("{both} is both required and forbidden"),
                "leave one out",
            ));
        }
        match self.require.iter().find(|one| one.group().is_some() && one.group() == self.group.as_ref()) {
            Some(own) => {
                let message =
                    format!("it requires its own {own}, so the first of that group could never start");
                Err(Rejected::bad_argument(FIELD, message, format!("use --prefer {own}")))
            }
            None => Ok(()),
        }
    }
}

/// The request field that a refusal names.
const FIELD: &str = "spec.constraints";

/// Checks a group's name, and prefixes it with `PROJECT/` unless it has that prefix.
fn qualify_group(group: &Group, project: &ProjectName) -> Result<Group, Rejected> {
    let prefix = format!("{project}/");
    let name = group.as_str().strip_prefix(&prefix).unwrap_or_else(|| group.as_str());
    if name.is_empty() || name.contains('/') || !is_label_text(name) {
        let message =
            format!("{:?} is not a valid name for a group of project {project}", truncate_text(name));
        return Err(Rejected::bad_argument(FIELD, message, "use 1 to 63 letters, digits and - _ ."));
    }
    Ok(Group::named(prefix + name))
}

/// Whether a resource is cluster-wide. A name that neither the cluster nor a host has is refused, because it is far more often a typo than
/// the resource of a host that has yet to join.
fn is_shared(state: &State, name: &str, amount: u64) -> Result<bool, Rejected> {
    match state.shared_resources().get(name) {
        Some(all) if amount <= *all => Ok(true),
        Some(all) => Err(Rejected::new(
            Code::NoCapacity,
            format!("the cluster has {all} {name}, and each runner asks for {amount}"),
            format!("ask for less, or run `stratavore cluster resources {name}={amount}`"),
        )),
        None if host_with(state, name).is_some() => Ok(false),
        None => Err(Rejected::new(
            Code::NoHost,
            format!("neither a host nor the cluster has a resource {name}"),
            format!(
                "declare it: `stratavore hosts resources HOST {name}=N` or `stratavore cluster resources {name}=N`"
            ),
        )),
    }
}

/// Finds a host that declares this resource and has not been removed.
pub(crate) fn host_with<'a>(state: &'a State, resource: &str) -> Option<&'a HostRecord> {
    state.hosts().find(|host| host.state != HostState::Removed && host.resources.contains_key(resource))
}

/// Validates names of taints and resources.
pub(crate) fn check_names<'a>(
    field: &str,
    mut names: impl ExactSizeIterator<Item = &'a String>,
) -> Result<(), Rejected> {
    let next =
        format!("give at most {LABELS_MAX} names of letters, digits and - _ . /, at most 63 characters each");
    if names.len() > LABELS_MAX {
        return Err(Rejected::bad_argument(field, format!("{} names are too many", names.len()), next));
    }
    match names.find(|name| name.is_empty() || !is_label_text(name)) {
        Some(name) => {
            Err(Rejected::bad_argument(field, format!("{:?} is not a valid name", truncate_text(name)), next))
        }
        None => Ok(()),
    }
}

pub(crate) fn check_amounts(field: &str, amounts: &Amounts) -> Result<(), Rejected> {
    check_names(field, amounts.keys())?;
    if let Some(name) = amounts.keys().find(|name| ["slots", "cpu", "memory"].contains(&name.as_str())) {
        let message = format!("{name} is a built-in resource");
        return Err(Rejected::bad_argument(field, message, format!("ask for it with `launch --{name}`")));
    }
    match amounts.iter().find(|(_, amount)| **amount > AMOUNT_MAX) {
        Some((name, amount)) => Err(Rejected::bad_argument(
            field,
            format!("{name}={amount} is more than {AMOUNT_MAX}"),
            "count it in larger units",
        )),
        None => Ok(()),
    }
}

/// Adds `amounts` to `sum`, or subtracts them if `adding` is false. Entries that reach zero are removed, so that equal totals compare
/// equal.
pub fn adjust_amounts<'a>(
    sum: &mut Amounts,
    amounts: impl IntoIterator<Item = (&'a String, &'a u64)>,
    adding: bool,
) {
    for (name, amount) in amounts {
        match sum.get_mut(name) {
            Some(current) if adding => *current += amount,
            Some(current) if *current > *amount => *current -= amount,
            None if adding => drop(sum.insert(name.clone(), *amount)),
            _ => drop(sum.remove(name)),
        }
    }
}

/// A resource of which less is free than a runner needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage<'a> {
    pub name: &'a str,
    pub needed: u64,
    pub free: u64,
    /// The total amount, whether free or in use.
    pub all: u64,
}

/// Lists every needed resource with its free amount, even if there is enough of it.
fn availability<'a>(
    needed: &'a Amounts,
    all: &'a Amounts,
    used: &'a Amounts,
) -> impl Iterator<Item = Shortage<'a>> {
    needed.iter().map(move |(name, needed)| {
        let [all, used] = [all, used].map(|amounts| amounts.get(name).copied().unwrap_or(0));
        Shortage { name, needed: *needed, free: all.saturating_sub(used), all }
    })
}

/// The resources of which less is free than `needed`. `all` holds the total amounts.
pub fn shortages<'a>(
    needed: &'a Amounts,
    all: &'a Amounts,
    used: &'a Amounts,
) -> impl Iterator<Item = Shortage<'a>> {
    availability(needed, all, used).filter(|one| one.needed > one.free)
}

/// How many runners the free amounts are enough for.
#[must_use]
pub fn enough_for(needed: &Amounts, all: &Amounts, used: &Amounts) -> usize {
    let least = availability(needed, all, used).filter_map(|one| one.free.checked_div(one.needed)).min();
    least.and_then(|least| least.try_into().ok()).unwrap_or(usize::MAX)
}

/// No resources.
pub static NO_AMOUNTS: Amounts = Amounts::new();

impl State {
    /// Cluster-wide resources, such as floating licences.
    #[must_use]
    pub fn shared_resources(&self) -> &Amounts {
        self.cluster().map_or(&NO_AMOUNTS, |cluster| &cluster.resources)
    }

    /// How many more runners with these constraints the shared resources allow.
    pub(crate) fn shared_capacity(&self, constraints: &Constraints) -> usize {
        enough_for(&constraints.shared, self.shared_resources(), self.shared_in_use())
    }
}
