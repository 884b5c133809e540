//! Finds sessions without a scan of all, most of which are resting.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use uuid::Uuid;

use super::State;
use super::index::update_set;
use crate::id::{HostId, RunnerId};
use crate::session::{SessionRecord, Workspace};
use crate::time::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct SessionIndex {
    /// The sessions that name each runner as their last.
    by_runner: BTreeMap<RunnerId, BTreeSet<Uuid>>,
    owned: BTreeSet<Uuid>,
    /// The owned sessions that work directly in each directory.
    in_place: BTreeMap<String, BTreeSet<Uuid>>,
    deleted: BTreeSet<Uuid>,
    /// This and the following leave out deleted sessions. An attempt is also under the name of its task.
    by_name: BTreeMap<String, BTreeSet<Uuid>>,
    by_last_host: BTreeMap<HostId, BTreeSet<Uuid>>,
    by_activity: BTreeSet<(Millis, Uuid)>,
    /// By the scope that they have yet to be copied from.
    by_uncopied_origin: BTreeMap<String, BTreeSet<Uuid>>,
}

fn set_member<T: Ord>(set: &mut BTreeSet<T>, value: T, is_member: bool) {
    if is_member {
        set.insert(value)
    } else {
        set.remove(&value)
    };
}

impl SessionIndex {
    fn update(&mut self, session: &SessionRecord, adding: bool) {
        if session.deleted {
            return set_member(&mut self.deleted, session.id, adding);
        }
        update_set(&mut self.by_name, &session.name.to_string(), session.id, adding);
        set_member(&mut self.by_activity, (session.active_at, session.id), adding);
        if let Some(attempt) = session.attempt() {
            update_set(&mut self.by_name, &attempt.name, session.id, adding);
        }
        if let Some(point) = session.resume_point {
            update_set(&mut self.by_last_host, &point.host, session.id, adding);
        }
        if let Some(origin) = session.uncopied_origin() {
            update_set(&mut self.by_uncopied_origin, &origin.scope, session.id, adding);
        }
    }

    fn set_owned(&mut self, session: &SessionRecord, is_owned: bool) {
        let has_changed =
            if is_owned { self.owned.insert(session.id) } else { self.owned.remove(&session.id) };
        let workspace = session.spec.session.as_ref().map(|spec| spec.workspace);
        if has_changed && matches!(workspace, Some(Workspace::Auto | Workspace::Path)) {
            update_set(&mut self.in_place, &session.spec.workdir, session.id, is_owned);
        }
    }
}

impl State {
    /// The sessions that have an owner, in id order.
    pub fn owned_sessions(&self) -> impl Iterator<Item = &SessionRecord> {
        self.index.sessions.owned.iter().filter_map(|id| self.session(*id))
    }

    fn sessions_in<'a>(&'a self, ids: Option<&'a BTreeSet<Uuid>>) -> impl Iterator<Item = &'a SessionRecord> {
        ids.into_iter().flatten().filter_map(|id| self.session(*id))
    }

    /// The sessions with this name, and the attempts at tasks with it, in id order.
    pub(crate) fn sessions_named<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a SessionRecord> + use<'a> {
        self.sessions_in(self.index.sessions.by_name.get(name))
    }

    /// The sessions that are previews of others.
    pub fn previews(&self) -> impl Iterator<Item = &SessionRecord> {
        self.sessions_with_prefix(crate::session::preview::NAME_PREFIX)
            .filter(|row| row.spec.preview().is_some())
    }

    /// The sessions that check the files of others.
    pub fn check_run_sessions(&self) -> impl Iterator<Item = &SessionRecord> {
        self.sessions_with_prefix(crate::session::check_run::NAME_PREFIX)
            .filter(|row| row.spec.check_run().is_some())
    }

    fn sessions_with_prefix(&self, prefix: &'static str) -> impl Iterator<Item = &SessionRecord> {
        let named = self
            .index
            .sessions
            .by_name
            .range(prefix.to_owned()..)
            .take_while(move |(name, _)| name.starts_with(prefix));
        named.flat_map(|(_, ids)| self.sessions_in(Some(ids))).filter(|row| !row.deleted)
    }

    /// The sessions that ran on the host last, whether they run or rest, in id order.
    pub fn sessions_last_on(&self, host: HostId) -> impl Iterator<Item = &SessionRecord> {
        self.sessions_in(self.index.sessions.by_last_host.get(&host))
    }

    /// The sessions that are not deleted, the least recently active first.
    pub fn sessions_by_activity(&self) -> impl DoubleEndedIterator<Item = &SessionRecord> {
        self.index.sessions.by_activity.iter().filter_map(|(_, id)| self.session(*id))
    }

    pub fn sessions_active_since(&self, since: Millis) -> impl Iterator<Item = &SessionRecord> {
        self.sessions_by_activity().rev().take_while(move |session| session.active_at > since)
    }

    /// The deleted sessions that still have a row.
    pub fn deleted_sessions(&self) -> impl Iterator<Item = &SessionRecord> {
        self.sessions_in(Some(&self.index.sessions.deleted))
    }

    /// Whether a session has yet to be copied from this scope of the store.
    #[must_use]
    pub fn is_uncopied_origin(&self, scope: &str) -> bool {
        self.index.sessions.by_uncopied_origin.contains_key(scope)
    }

    /// In id order, with deleted sessions.
    pub fn sessions_between(&self, ids: RangeInclusive<Uuid>) -> impl Iterator<Item = &SessionRecord> {
        self.sessions.range(ids).map(|(_, session)| Arc::as_ref(session))
    }

    pub fn session_ids(&self) -> impl Iterator<Item = &Uuid> {
        self.sessions.keys()
    }

    /// The sessions after the id `after`, or all, in id order. For reading them in pages.
    pub fn sessions_after(&self, after: Option<Uuid>) -> impl Iterator<Item = &SessionRecord> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.sessions.range((start, Bound::Unbounded)).map(|(_, session)| Arc::as_ref(session))
    }

    /// Whether a session with an owner works directly in this directory.
    pub(crate) fn is_workdir_in_use(&self, workdir: &str) -> bool {
        self.index.sessions.in_place.contains_key(workdir)
    }

    pub(super) fn index_session(&mut self, session: &SessionRecord, adding: bool) {
        self.index.workflows.update(session, adding);
        self.index.sessions.update(session, adding);
        let Some(runner) = session.runner else { return };
        update_set(&mut self.index.sessions.by_runner, &runner, session.id, adding);
        let is_owned = adding && session.owning_runner(self).is_some();
        self.index.sessions.set_owned(session, is_owned);
    }

    /// Follows a change of the runner's row, which can end or begin its ownership.
    pub(super) fn index_sessions_of(&mut self, runner: RunnerId) {
        for id in self.index.sessions.by_runner.get(&runner).cloned().into_iter().flatten() {
            let Some(session) = self.sessions.get(&id) else { continue };
            let is_owned = session.owning_runner(self).is_some();
            self.index.sessions.set_owned(session, is_owned);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::RecordPrograms;
    use crate::lab::Lab;
    use crate::session::{SessionSpec, Workspace};
    use crate::{Command, RunnerId};

    fn launch(lab: &mut Lab) -> (RunnerId, Workspace) {
        let mut launch = lab.launch_command("web", 1);
        launch.spec.session = Some(Box::new(SessionSpec { needs: "program:x".into(), ..Default::default() }));
        let runner = launch.ids[0];
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        (runner, lab.state.runner(runner).unwrap().spec.session.as_ref().unwrap().workspace)
    }

    #[test]
    fn a_directory_is_in_use_for_as_long_as_its_session_has_an_owner() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let host = lab.add_connected_host("a", 9);
        let programs = RecordPrograms { host, features: vec!["program:x".into()] };
        lab.as_host(host, Command::RecordPrograms(programs)).unwrap();
        let (first, second) = (launch(&mut lab), launch(&mut lab));
        assert_eq!((first.1, second.1), (Workspace::Auto, Workspace::Worktree));
        lab.kill(&[first.0], false).unwrap();
        assert_eq!(
            Vec::from_iter(lab.state.owned_sessions().map(|session| session.runner)),
            [Some(second.0)]
        );
        assert_eq!(launch(&mut lab).1, Workspace::Auto);
    }
}
