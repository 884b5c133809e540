//! A runner's placement constraints beyond slots, CPU, memory and labels.

mod condition;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use serde::Serialize;

pub use condition::{BadCondition, Comparison, Condition, Group};

use crate::host::{HostRecord, HostState};
use crate::id::ProjectName;
use crate::limits::{LABELS_MAX, bounded, is_label_text};
use crate::load::HostLoad;
use crate::reply::{Code, Rejected};
use crate::state::State;

/// Countable resources by name.
pub type Amounts = BTreeMap<String, u64>;

/// Maximum amount of one resource on a host, in the cluster or for a runner.
pub const AMOUNT_MAX: u64 = 1_000_000_000;

/// The value of [`Constraints::spread`] for which each host is a domain of its own.
pub const EACH_HOST: &str = "host";

/// A runner's placement requirements and preferences.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct Constraints {
    pub group: Option<Group>,
    /// The label over whose values its group is spread, or [`EACH_HOST`]; empty = none.
    pub spread: String,
    /// Resources of its host. In a launch this also includes those of `shared`.
    pub resources: Amounts,
    /// Cluster-wide resources, wherever it runs.
    pub shared: Amounts,
    /// Taints that do not keep it away.
    pub tolerations: Vec<String>,
    pub require: Vec<Condition>,
    /// Symmetric: a forbidden group is also kept away from this runner.
    pub forbid: Vec<Condition>,
    pub prefer: Vec<Condition>,
    pub avoid: Vec<Condition>,
}

/// Leaves out groups and preferences: see [`crate::Need::fingerprint`].
impl Hash for Constraints {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.resources, &self.shared, &self.tolerations).hash(hasher);
        self.requirements()
            .filter(|(condition, _)| condition.group().is_none())
            .for_each(|one| one.hash(hasher));
    }
}

fn signed<'a>(yes: &'a [Condition], no: &'a [Condition]) -> impl Iterator<Item = (&'a Condition, bool)> {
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

    /// Conditions, and whether each must hold or must not.
    pub fn requirements(&self) -> impl Iterator<Item = (&Condition, bool)> {
        signed(&self.require, &self.forbid)
    }

    /// Conditions, and whether each should hold or should not.
    pub fn preferences(&self) -> impl Iterator<Item = (&Condition, bool)> {
        signed(&self.prefer, &self.avoid)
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

    /// The stored form: validated, groups qualified by their project, shared resources separated. Idempotent.
    pub(crate) fn completed(&self, state: &State, project: &ProjectName) -> Result<Self, Rejected> {
        let lists = [&self.require, &self.forbid, &self.prefer, &self.avoid];
        if lists.iter().map(|list| list.len()).sum::<usize>() > LABELS_MAX {
            let message = format!("a runner has at most {LABELS_MAX} conditions");
            return Err(Rejected::bad_argument(FIELD, message, "label the hosts, and name the label"));
        }
        check_names(FIELD, self.tolerations.iter())?;
        check_names(FIELD, Some(&self.spread).filter(|label| !label.is_empty()).into_iter())?;
        let amounts = self.amounts().map(|(name, amount)| (name.clone(), *amount)).collect();
        check_amounts(FIELD, &amounts)?;
        let mut whole = Self { resources: Amounts::new(), shared: Amounts::new(), ..self.clone() };
        for (name, amount) in amounts.into_iter().filter(|(_, amount)| *amount > 0) {
            let side =
                if is_shared(state, &name, amount)? { &mut whole.shared } else { &mut whole.resources };
            side.insert(name, amount);
        }
        if whole.group.is_none() && !whole.spread.is_empty() {
            whole.group = Some(Group::named("default".into()));
        }
        let lists = [&mut whole.require, &mut whole.forbid, &mut whole.prefer, &mut whole.avoid];
        let named = lists.into_iter().flatten().filter_map(|condition| match condition {
            Condition::Group(group) => Some(group),
            _ => None,
        });
        for group in named.chain(&mut whole.group) {
            *group = of_project(group, project)?;
        }
        whole.check_possible()?;
        Ok(whole)
    }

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

const FIELD: &str = "spec.constraints";

fn of_project(group: &Group, project: &ProjectName) -> Result<Group, Rejected> {
    let prefix = format!("{project}/");
    let name = group.as_str().strip_prefix(&prefix).unwrap_or_else(|| group.as_str());
    if name.is_empty() || name.contains('/') || !is_label_text(name) {
        let message = format!("{:?} is no name for a group of project {project}", bounded(name));
        return Err(Rejected::bad_argument(FIELD, message, "use letters, digits and - _ ., at most 63"));
    }
    Ok(Group::named(prefix + name))
}

/// An unknown resource name is far more often a typo than a host that has yet to join.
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
            Err(Rejected::bad_argument(field, format!("{:?} is not a valid name", bounded(name)), next))
        }
        None => Ok(()),
    }
}

pub(crate) fn check_amounts(field: &str, amounts: &Amounts) -> Result<(), Rejected> {
    check_names(field, amounts.keys())?;
    if let Some(name) = amounts.keys().find(|name| ["slots", "cpu", "memory"].contains(&name.as_str())) {
        let message = format!("{name} is counted already");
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

/// Adds to or subtracts from a sum; zero entries are removed, so that equal rows give equal sums.
pub fn count<'a>(sum: &mut Amounts, amounts: impl IntoIterator<Item = (&'a String, &'a u64)>, enter: bool) {
    for (name, amount) in amounts {
        match sum.get_mut(name) {
            Some(has) if enter => *has += amount,
            Some(has) if *has > *amount => *has -= amount,
            None if enter => drop(sum.insert(name.clone(), *amount)),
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
    pub all: u64,
}

fn supply<'a>(
    needed: &'a Amounts,
    all: &'a Amounts,
    used: &'a Amounts,
) -> impl Iterator<Item = Shortage<'a>> {
    needed.iter().map(move |(name, needed)| {
        let [all, used] = [all, used].map(|amounts| amounts.get(name).copied().unwrap_or(0));
        Shortage { name, needed: *needed, free: all.saturating_sub(used), all }
    })
}

pub fn shortages<'a>(
    needed: &'a Amounts,
    all: &'a Amounts,
    used: &'a Amounts,
) -> impl Iterator<Item = Shortage<'a>> {
    supply(needed, all, used).filter(|one| one.needed > one.free)
}

/// How many runners the free amounts are enough for.
#[must_use]
pub fn enough_for(needed: &Amounts, all: &Amounts, used: &Amounts) -> usize {
    let least = supply(needed, all, used).filter_map(|one| one.free.checked_div(one.needed)).min();
    least.and_then(|least| least.try_into().ok()).unwrap_or(usize::MAX)
}

/// No resources.
pub static NOTHING: Amounts = Amounts::new();

impl State {
    /// Cluster-wide resources, such as floating licences.
    #[must_use]
    pub fn shared_resources(&self) -> &Amounts {
        self.cluster().map_or(&NOTHING, |cluster| &cluster.resources)
    }

    /// How many more runners with these constraints the shared resources allow.
    pub(crate) fn shared_room(&self, constraints: &Constraints) -> usize {
        enough_for(&constraints.shared, self.shared_resources(), self.shared_in_use())
    }
}
