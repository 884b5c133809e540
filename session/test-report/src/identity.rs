//! Recognises a test of the base under the name that it has after a change.
//!
//! A runner's name for a test is made of its package, its file, its function and its parameter. A test keeps its identity if it moves to
//! another file, or if only its parameter differs.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};

use crate::{Listing, Policy, Report, Status, Test, text};

/// The parts of a test's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity<'a> {
    /// The name without the parameter.
    pub function: &'a str,
    /// The function's own name, without its package, file and suite.
    pub title: &'a str,
    /// With its brackets or its slash. Most tests have none.
    pub parameter: &'a str,
}

impl<'a> Identity<'a> {
    pub(crate) fn of(name: &'a str) -> Self {
        // Titles in JavaScript are free text. Go puts a slash before a subtest.
        let is_free_text = name.contains(" > ") && !text::before(name, " > ").contains("::");
        let in_brackets = || {
            let from = name.find("::").unwrap_or(0);
            name[from..].find('[').filter(|_| name.ends_with(']')).map(|at| from + at)
        };
        let of_subtest = || {
            let from = name.find(".Test").or_else(|| name.find(" > Test"))?;
            name[from..].find('/').map(|at| from + at)
        };
        let split = if is_free_text { None } else { in_brackets() }.or_else(of_subtest);
        let (function, parameter) = name.split_at(split.unwrap_or(name.len()));
        let title = [" > ", "::", "."].iter().find_map(|separator| function.rsplit_once(separator));
        Self { function, title: title.map_or(function, |(_, title)| title), parameter }
    }

    /// Equal for a test that has moved.
    pub(crate) const fn wherever(self) -> (&'a str, &'a str) {
        (self.title, self.parameter)
    }

    /// Whether the parameter may be named after its place in a list, as in pytest's `data2`.
    pub(crate) fn is_numbered(self) -> bool {
        let is_numbered = |part: &str| {
            let word = part.trim_end_matches(|c: char| c.is_ascii_digit());
            word.len() < part.len() && word.ends_with(|c: char| c.is_alphabetic() || c == '_' || c == '#')
        };
        self.parameter.split(['[', ']', '-', '/']).any(is_numbered)
    }
}

/// The name that one of cargo's integration tests has while no other package has a test of that name. Stored lists can have it in any case.
pub(crate) fn without_crate(name: &str) -> Option<String> {
    let (target, function) = name.split_once(") > ")?;
    let (owner, source) = target.split_once(" (")?;
    (source.ends_with(".rs") && !owner.contains(' ')).then(|| format!("{source} > {function}"))
}

/// The tests whose names differ between the base and the change.
#[derive(Debug, Default)]
pub(crate) struct Renames<'a> {
    old_by_new: HashMap<&'a str, &'a str>,
    old: HashSet<&'a str>,
}

/// What two tests can have in common, the strictest first.
#[derive(Debug, Clone, Copy)]
enum Likeness {
    /// Only the crate is added or left out.
    Crate,
    /// Only the file differs.
    Suite,
    Title,
    /// Only the parameter differs.
    Function,
    /// The file and the parameter differ.
    MovedFunction,
    /// Only numbers differ, such as the time in a generated title.
    Words,
}

impl Likeness {
    fn key(self, test: &Test) -> Option<String> {
        let identity = Identity::of(&test.name);
        match self {
            Self::Crate => {
                let name = without_crate(&test.name).unwrap_or_else(|| test.name.clone());
                Some(format!("{} {name}", test.file.as_ref()?))
            }
            Self::Suite => Some(test.name.split_once(text::base_name(test.file.as_ref()?))?.1.into()),
            Self::Title => Some([identity.title, identity.parameter].concat()),
            Self::Function => (!identity.parameter.is_empty()).then(|| identity.function.into()),
            Self::MovedFunction => (!identity.parameter.is_empty()).then(|| identity.title.into()),
            Self::Words => Some(test.name.replace(|c: char| c.is_ascii_digit(), "")),
        }
    }

    /// `is_edited` is `None` if the test's file is not known.
    const fn may_pair(self, old: &Test, is_edited: Option<bool>) -> bool {
        match self {
            Self::Crate => true,
            Self::Suite | Self::Title => !matches!(is_edited, Some(false)),
            // Otherwise a new case that fails could take the excuse of an old one.
            Self::Function => !matches!(old.status, Status::Failed) || matches!(is_edited, Some(false)),
            Self::MovedFunction => !matches!(old.status, Status::Failed) && matches!(is_edited, Some(true)),
            Self::Words => matches!(is_edited, Some(false)),
        }
    }
}

impl<'a> Renames<'a> {
    pub(crate) fn between(base: Option<&'a Report>, now: &'a Report, policy: &'a Policy) -> Self {
        let mut renames = Self::default();
        renames.add_relisted(base, now, policy);
        // A run that has stopped early lacks tests that have not moved.
        let Some(base) = base.filter(|base| base.doubt.is_none() && now.doubt.is_none()) else {
            return renames;
        };
        let only_in = |report: &'a Report, other: &'a Report| {
            let mut seen = HashSet::<&str>::from_iter(other.tests.iter().map(|test| test.name.as_str()));
            Vec::from_iter(report.tests.iter().filter(|test| seen.insert(&test.name)))
        };
        let mut gone = only_in(base, now);
        let mut arrived = only_in(now, base);
        gone.retain(|test| !renames.old.contains(test.name.as_str()));
        arrived.retain(|test| !renames.old_by_new.contains_key(test.name.as_str()));
        if [base.listing, now.listing].contains(&Listing::Failures) {
            // A test that is not named may have passed, so it has only moved if its file has changed.
            let has_moved = |test: &&Test| is_edited(test, policy.changed_files.as_ref()) == Some(true);
            gone.retain(has_moved);
            arrived.retain(has_moved);
        }
        for likeness in [
            Likeness::Crate,
            Likeness::Suite,
            Likeness::Title,
            Likeness::Function,
            Likeness::MovedFunction,
            Likeness::Words,
        ] {
            let mut candidates = HashMap::<String, VecDeque<&str>>::new();
            for test in gone
                .iter()
                .filter(|test| likeness.may_pair(test, is_edited(test, policy.changed_files.as_ref())))
            {
                likeness
                    .key(test)
                    .into_iter()
                    .for_each(|key| candidates.entry(key).or_default().push_back(&test.name));
            }
            arrived.retain(|test| {
                let old = likeness.key(test).and_then(|key| candidates.get_mut(&key)?.pop_front());
                old.inspect(|old| renames.insert(old, &test.name)).is_none()
            });
            gone.retain(|test| !renames.old.contains(test.name.as_str()));
        }
        renames
    }

    /// Pairs the entries that the change has removed from the known failures with those that it has added.
    fn add_relisted(&mut self, base: Option<&Report>, now: &'a Report, policy: &'a Policy) {
        let failing = HashSet::<&str>::from_iter(now.failures().map(|test| test.name.as_str()));
        let running = HashSet::<&str>::from_iter(now.tests.iter().map(|test| test.name.as_str()));
        let mut moved = HashMap::<_, VecDeque<&str>>::new();
        let mut renumbered = HashMap::<_, VecDeque<&str>>::new();
        for old in policy.withdrawn.iter().filter(|old| !failing.contains(old.as_str())) {
            let identity = Identity::of(old);
            let is_running = running.contains(old.as_str());
            if !is_running {
                moved.entry(identity.wherever()).or_default().push_back(old);
            }
            // A report of failures does not name the case that has taken the old number.
            if identity.is_numbered() && (is_running || now.listing == Listing::Failures) {
                renumbered.entry(identity.function).or_default().push_back(old);
            }
        }
        let on_base = HashSet::<&str>::from_iter(
            base.iter().flat_map(|base| &base.tests).map(|test| test.name.as_str()),
        );
        let is_relisted = |test: &&Test| {
            policy.relisted.contains(&test.name)
                && is_edited(test, policy.changed_files.as_ref()) != Some(false)
        };
        for new in now.failures().filter(is_relisted).map(|test| test.name.as_str()) {
            let identity = Identity::of(new);
            let old = moved
                .get_mut(&identity.wherever())
                .filter(|_| !on_base.contains(new))
                .and_then(VecDeque::pop_front);
            let old = old.or_else(|| renumbered.get_mut(identity.function)?.pop_front());
            if let Some(old) = old.filter(|old| !self.old.contains(old)) {
                self.insert(old, new);
            }
        }
    }

    fn insert(&mut self, old: &'a str, new: &'a str) {
        self.old_by_new.insert(new, old);
        self.old.insert(old);
    }

    /// The name on the base. `None` if the test that had this name there has another now.
    pub(crate) fn on_base<'n>(&self, name: &'n str) -> Option<&'n str>
    where
        'a: 'n,
    {
        self.old_by_new.get(name).copied().or_else(|| (!self.old.contains(name)).then_some(name))
    }
}

fn is_edited(test: &Test, changed: Option<&BTreeSet<String>>) -> Option<bool> {
    Some(changed?.contains(test.file.as_ref()?))
}
