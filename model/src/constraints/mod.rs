//! Constraints on which host a runner is placed on. The constraints are validated when the cluster processes a launch, and the
//! scheduler reads them. The basic needs of a runner, such as CPU, memory and the `key=value` labels that its host must have,
//! are in [`crate::Need`].
//!
//! - A *group* is a named set of runners. Constraints can refer to a group, for example to spread its runners over hosts.
//! - A *countable resource*, such as GPUs or licences, belongs either to a host or to the whole cluster. A resource of the whole
//!   cluster is called *shared*.

mod condition;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use serde::Serialize;

pub use condition::{BadCondition, Comparison, Condition, Group};

use crate::apply::reply::{Code, Rejected};
use crate::host::load::HostLoad;
use crate::host::{HostRecord, HostState};
use crate::id::ProjectName;
use crate::limits::{LABELS_MAX, is_label_text, truncate_text};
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
    /// The name of a host label, such as `zone`. The runners of the group are spread over the different values of that label. It
    /// can also be [`EACH_HOST`], or empty for no spreading.
    pub spread: String,
    /// The resources that the runner needs on its host. A launch request lists all resources here, and validation then moves the
    /// shared resources to the field `shared`.
    pub resources: Amounts,
    /// The shared resources that the runner needs.
    pub shared: Amounts,
    /// The taints that the runner tolerates.
    pub tolerations: Vec<String>,
    /// Conditions that must be true of the runner's host.
    pub require: Vec<Condition>,
    /// Conditions that must be false of the runner's host. A condition on a group is true of a host that has a runner of that
    /// group. Forbidding a group works both ways: that group's runners are also kept off this runner's host.
    pub forbid: Vec<Condition>,
    /// Conditions that make a host a better choice if they are true.
    pub prefer: Vec<Condition>,
    /// Conditions that make a host a worse choice if they are true.
    pub avoid: Vec<Condition>,
}

/// Hashes the resources, the tolerations, and the required and forbidden conditions. Preferences and everything about groups are
/// left out on purpose. This hash is part of [`crate::Need::fingerprint`], by which the scheduler caches the hosts that suit a
/// runner. Runners that differ only in groups or preferences must share one entry of that cache.
impl Hash for Constraints {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.resources, &self.shared, &self.tolerations).hash(hasher);
        self.requirements()
            .filter(|(condition, _)| condition.group().is_none())
            .for_each(|requirement| requirement.hash(hasher));
    }
}

/// Pairs each condition in `positive` with `true`, and each condition in `negative` with `false`.
fn with_polarity<'a>(
    positive: &'a [Condition],
    negative: &'a [Condition],
) -> impl Iterator<Item = (&'a Condition, bool)> {
    positive
        .iter()
        .map(|condition| (condition, true))
        .chain(negative.iter().map(|condition| (condition, false)))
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

    /// The entries of [`Self::requirements`] that `host` does not meet.
    pub fn unmet<'a>(
        &'a self,
        host: &'a HostRecord,
        load: &'a HostLoad,
    ) -> impl Iterator<Item = (&'a Condition, bool)> {
        self.requirements().filter(|(condition, wanted)| condition.holds(host, load) != *wanted)
    }

    /// All resources that the runner needs: those on its host, and the shared ones.
    pub fn amounts(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.resources.iter().chain(&self.shared)
    }

    /// Validates the constraints and returns their stored form. In that form, group names are prefixed with the project, and
    /// shared resources are separated from host resources. Validating the stored form again changes nothing.
    pub(crate) fn validated(&self, state: &State, project: &ProjectName) -> Result<Self, Rejected> {
        let lists = [&self.require, &self.forbid, &self.prefer, &self.avoid];
        // The limit on the number of labels also serves as the limit on conditions.
        if lists.iter().map(|list| list.len()).sum::<usize>() > LABELS_MAX {
            let message = format!("a runner has at most {LABELS_MAX} conditions");
            return Err(Rejected::bad_argument(
                REQUEST_FIELD,
                message,
                "give the suitable hosts a label, and require that label instead",
            ));
        }
        check_names(REQUEST_FIELD, self.tolerations.iter())?;
        check_names(REQUEST_FIELD, Some(&self.spread).filter(|label| !label.is_empty()).into_iter())?;
        let amounts = self.amounts().map(|(name, amount)| (name.clone(), *amount)).collect();
        check_amounts(REQUEST_FIELD, &amounts)?;
        let mut stored = Self { resources: Amounts::new(), shared: Amounts::new(), ..self.clone() };
        for (name, amount) in amounts.into_iter().filter(|(_, amount)| *amount > 0) {
            let target =
                if is_shared(state, &name, amount)? { &mut stored.shared } else { &mut stored.resources };
            target.insert(name, amount);
        }
        // Spreading needs a group, so a runner that names none joins its project's group `default`.
        if stored.group.is_none() && !stored.spread.is_empty() {
            stored.group = Some(Group::named("default".into()));
        }
        let lists = [&mut stored.require, &mut stored.forbid, &mut stored.prefer, &mut stored.avoid];
        let groups_in_conditions = lists.into_iter().flatten().filter_map(|condition| match condition {
            Condition::Group(group) => Some(group),
            _ => None,
        });
        for group in groups_in_conditions.chain(&mut stored.group) {
            *group = qualify_group(group, project)?;
        }
        stored.check_possible()?;
        Ok(stored)
    }

    /// Refuses constraints that could never be met.
    fn check_possible(&self) -> Result<(), Rejected> {
        if let Some(condition) = self.require.iter().find(|condition| self.forbid.contains(condition)) {
            return Err(Rejected::bad_argument(
                REQUEST_FIELD,
                format!("{condition} is both required and forbidden"),
                "remove one of the two conditions",
            ));
        }
        match self
            .require
            .iter()
            .find(|required| required.group().is_some() && required.group() == self.group.as_ref())
        {
            Some(own_group) => {
                let message = format!(
                    "the runner requires {own_group}, which is its own group, so the group's first runner could never start"
                );
                Err(Rejected::bad_argument(
                    REQUEST_FIELD,
                    message,
                    format!("use `--prefer {own_group}` instead"),
                ))
            }
            None => Ok(()),
        }
    }
}

/// The request field that a refusal names.
const REQUEST_FIELD: &str = "spec.constraints";

/// Checks a group's name, and prefixes it with `PROJECT/` unless it has that prefix.
fn qualify_group(group: &Group, project: &ProjectName) -> Result<Group, Rejected> {
    let prefix = format!("{project}/");
    let name = group.as_str().strip_prefix(&prefix).unwrap_or_else(|| group.as_str());
    if name.is_empty() || name.contains('/') || !is_label_text(name) {
        let message =
            format!("{:?} is not a valid name for a group of project {project}", truncate_text(name));
        return Err(Rejected::bad_argument(REQUEST_FIELD, message, "use 1 to 63 letters, digits and - _ ."));
    }
    Ok(Group::named(prefix + name))
}

/// Whether a resource is shared. A name that neither the cluster nor any host has declared is refused, because it is far more
/// likely to be a typo than the resource of a host that has yet to join. An `amount` above the cluster's total is refused too.
fn is_shared(state: &State, name: &str, amount: u64) -> Result<bool, Rejected> {
    match state.shared_resources().get(name) {
        Some(total) if amount <= *total => Ok(true),
        Some(total) => Err(Rejected::new(
            Code::NoCapacity,
            format!("the cluster has {total} {name}, and each runner asks for {amount}"),
            format!("ask for less, or run `stratavore cluster resources {name}={amount}`"),
        )),
        None if find_host_with_resource(state, name).is_some() => Ok(false),
        None => Err(Rejected::new(
            Code::NoSuitableHost,
            format!("neither a host nor the cluster has a resource {name}"),
            format!(
                "to declare it, run `stratavore hosts resources HOST {name}=N` or `stratavore cluster resources {name}=N`"
            ),
        )),
    }
}

/// Finds a host that declares this resource and has not been removed.
pub(crate) fn find_host_with_resource<'a>(state: &'a State, resource: &str) -> Option<&'a HostRecord> {
    state.hosts().find(|host| host.state != HostState::Removed && host.resources.contains_key(resource))
}

/// Validates the names of taints, resources or labels. They all follow the rules for labels.
pub(crate) fn check_names<'a>(
    field: &str,
    mut names: impl ExactSizeIterator<Item = &'a String>,
) -> Result<(), Rejected> {
    let advice =
        format!("give at most {LABELS_MAX} names of letters, digits and - _ . /, at most 63 characters each");
    if names.len() > LABELS_MAX {
        return Err(Rejected::bad_argument(field, format!("{} names are too many", names.len()), advice));
    }
    match names.find(|name| name.is_empty() || !is_label_text(name)) {
        Some(name) => Err(Rejected::bad_argument(
            field,
            format!("{:?} is not a valid name", truncate_text(name)),
            advice,
        )),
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

/// Adds `amounts` to `sum`, or subtracts them if `adding` is false. Entries that reach zero are removed, so that equal totals
/// compare equal.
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

/// A resource of which a runner needs more than is free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage<'a> {
    pub name: &'a str,
    pub needed: u64,
    pub free: u64,
    /// The total amount, whether free or in use.
    pub total: u64,
}

/// Returns one entry for each resource in `needed`. Despite the item type, this includes resources of which enough is free.
fn availability<'a>(
    needed: &'a Amounts,
    totals: &'a Amounts,
    used: &'a Amounts,
) -> impl Iterator<Item = Shortage<'a>> {
    needed.iter().map(move |(name, needed)| {
        let [total, used] = [totals, used].map(|amounts| amounts.get(name).copied().unwrap_or(0));
        Shortage { name, needed: *needed, free: total.saturating_sub(used), total }
    })
}

/// Returns the resources for which the `needed` amount is more than the free amount, which is `totals` minus `used`.
pub fn shortages<'a>(
    needed: &'a Amounts,
    totals: &'a Amounts,
    used: &'a Amounts,
) -> impl Iterator<Item = Shortage<'a>> {
    availability(needed, totals, used).filter(|resource| resource.needed > resource.free)
}

/// Returns how many runners fit into the free amounts if each runner takes `needed`. This is `usize::MAX` if nothing is needed.
#[must_use]
pub fn count_runners_that_fit(needed: &Amounts, totals: &Amounts, used: &Amounts) -> usize {
    let count = availability(needed, totals, used)
        .filter_map(|resource| resource.free.checked_div(resource.needed))
        .min();
    count.and_then(|count| count.try_into().ok()).unwrap_or(usize::MAX)
}

/// No resources.
pub static NO_AMOUNTS: Amounts = Amounts::new();

impl State {
    /// The total amounts of the shared resources, such as floating licences.
    #[must_use]
    pub fn shared_resources(&self) -> &Amounts {
        self.cluster().map_or(&NO_AMOUNTS, |cluster| &cluster.resources)
    }

    /// How many more runners with these constraints the shared resources allow.
    pub(crate) fn shared_capacity(&self, constraints: &Constraints) -> usize {
        count_runners_that_fit(&constraints.shared, self.shared_resources(), self.shared_in_use())
    }
}
