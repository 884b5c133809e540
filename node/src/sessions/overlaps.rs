//! The leader's search for unmerged changes that conflict, with each other or with their project's base branch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use stratavore_checkpoint::{Contender, Pairing, Remote};
use stratavore_model::command::RecordOverlaps;
use stratavore_model::session::Workspace;
use stratavore_model::session::overlap::{FILES_MAX, OVERLAPS_MAX, Overlap};
use stratavore_model::session::status::Stage;
use stratavore_model::workflow::Handed;
use stratavore_model::{Actor, Command, DAY_MS, HostId, Millis, ProjectName, SessionRecord, State};
use stratavore_settings::backoff::doubled;
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::Sessions;
use super::repositories::{GitFailure, in_background};
use super::trail::Trail;
use crate::paged::PAGE_ROWS;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);
const BASE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a failure doubles up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(2);
const PROJECTS_AT_ONCE: usize = 4;
/// Pairs grow with the square of this.
const SESSIONS_MAX: usize = 100;
/// Finished work without a pull request counts for this long, since nothing tells when a person has merged it by hand.
const FINISHED_MS: u64 = 7 * DAY_MS;
const PATH_BYTES_MAX: usize = 200;
/// Begins a note among a node's alarms. Nothing is at risk, so `sessions overlaps` shows it and `status` does not.
pub(crate) const NOTE_PREFIX: &str = "overlaps of ";

/// Why projects cannot be compared in full.
pub(super) type Problems = parking_lot::Mutex<BTreeMap<ProjectName, String>>;

/// What the state says about a project.
#[derive(Debug, Clone, Default, PartialEq)]
struct Field {
    /// The sessions that have changed files, and are live, have an open pull request, or wait for a review.
    members: BTreeMap<Uuid, Member>,
    /// Its URL and base branch.
    repository: Option<(String, String)>,
}

#[derive(Debug, Clone, PartialEq)]
struct Member {
    name: String,
    checkpoint: String,
    place: (Option<HostId>, String),
    works_in_place: bool,
    /// Its own id, or the one that it shares with the other attempts.
    task: Uuid,
    /// What it has got from the tasks before it, directly or not, by their `task`.
    builds_on: BTreeMap<Uuid, Handed>,
    /// `None` for the project's base branch.
    target: Option<String>,
    /// The commit that it builds on.
    base: Option<String>,
    began_at: Millis,
    /// Set if it has ended without a pull request.
    finished_at: Option<Millis>,
}

/// What the leader remembers of a project between two rounds.
#[derive(Default)]
struct Watch {
    trails: BTreeMap<Uuid, Trail>,
    compared: Option<(Field, Option<String>)>,
    problem: Option<String>,
    retry: Pause,
    base: Base,
}

#[derive(Default)]
struct Base {
    of: Option<(String, String)>,
    /// The last commit that the remote has named.
    head: Option<(Remote, String)>,
    problem: Option<String>,
    pause: Pause,
}

#[derive(Default)]
struct Pause(Option<(Instant, Duration)>);

impl Pause {
    fn is_over(&self) -> bool {
        self.0.is_none_or(|(since, length)| since.elapsed() >= length)
    }

    fn begin(&mut self, usual: Duration, has_failed: bool) {
        let longer = self.0.filter(|_| has_failed).map(|(_, length)| doubled(length, 1, RETRY_PAUSE_MAX));
        self.0 = Some((Instant::now(), longer.unwrap_or(usual)));
    }
}

/// The projects in which there is something to compare.
fn fields(state: &State) -> BTreeMap<ProjectName, Field> {
    let mut fields = BTreeMap::<_, Field>::new();
    let counts = |session: &&SessionRecord| session.summary.files_changed > 0 && !session.spec.is_helper();
    let open = state.contributions().filter(|pull| pull.status.state.is_open());
    for session in state.owned_sessions().chain(open.filter_map(|pull| pull.session(state))).filter(counts) {
        let members = &mut fields.entry(session.project.clone()).or_default().members;
        members.insert(session.id, Member::of(state, session));
    }
    let recent = state.sessions_active_since(Millis(state.now().0.saturating_sub(FINISHED_MS)));
    for session in recent.take(PAGE_ROWS).filter(counts) {
        let members = &mut fields.entry(session.project.clone()).or_default().members;
        if members.len() < SESSIONS_MAX
            && !members.contains_key(&session.id)
            && session.status(state).stage == Stage::Review
        {
            let member = Member { finished_at: Some(session.active_at), ..Member::of(state, session) };
            members.extend((!member.works_in_place).then_some((session.id, member)));
        }
    }
    fields.retain(|name, field| {
        let repository = state.project(name).and_then(|project| project.repository.as_ref());
        field.repository = repository.map(|repository| (repository.url.clone(), repository.branch.clone()));
        field.members.len() > usize::from(field.repository.is_none())
    });
    fields
}

fn builds_on(state: &State, session: &SessionRecord) -> BTreeMap<Uuid, Handed> {
    let mut found = BTreeMap::<Uuid, Handed>::new();
    let mut open = Vec::from_iter(session.predecessors());
    while let Some(predecessor) = open.pop() {
        let Some(handed) = &predecessor.handed else { continue };
        if found.get(&predecessor.id).is_none_or(|known| known.epoch < handed.epoch) {
            found.insert(predecessor.id, handed.clone());
            open.extend(state.session(handed.session).into_iter().flat_map(SessionRecord::predecessors));
        }
    }
    found
}

impl Sessions {
    pub(super) async fn watch_overlaps(&self) {
        let mut leadership = self.raft.leadership().clone();
        while leadership.wait_for(|now| now.is_leader).await.is_ok() {
            tokio::select! {
                () = Box::pin(self.watch_as_leader()) => {}
                _ = async { leadership.wait_for(|now| !now.is_leader).await.is_ok() } => {}
            }
            self.overlap_problems.lock().clear();
        }
    }

    pub(crate) fn overlap_notes(&self) -> Vec<String> {
        let note = |(project, problem)| format!("{NOTE_PREFIX}{project} may be incomplete: {problem}");
        self.overlap_problems.lock().iter().map(note).collect()
    }

    async fn watch_as_leader(&self) {
        let turns = &Semaphore::new(PROJECTS_AT_ONCE);
        // A project's watch is `None` while its round is under way.
        let (mut watches, mut rounds) =
            (BTreeMap::<ProjectName, Option<Watch>>::new(), FuturesUnordered::new());
        // The sessions that may have overlaps on record. At first only a search of all rows can tell.
        let mut marked = None::<BTreeMap<Uuid, ProjectName>>;
        let mut ticks = tokio::time::interval(LOOK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some((project, watch)) = rounds.next() => {
                    watches.insert(project, Some(watch));
                    continue;
                }
                _ = ticks.tick() => {}
            }
            let fields = self.raft.read(fields);
            if marked.is_none() && self.raft.linearize().await.is_err() {
                continue;
            }
            let marked = marked.get_or_insert_with(|| self.sessions_with_overlaps());
            watches.retain(|project, watch| watch.is_none() || fields.contains_key(project));
            self.overlap_problems.lock().retain(|project, _| fields.contains_key(project));
            for (session, project) in marked.clone() {
                let has_left = fields.get(&project).is_none_or(|field| !field.members.contains_key(&session));
                let is_at_rest = watches.get(&project).is_none_or(Option::is_some);
                if has_left && is_at_rest && self.record_overlaps(session, Vec::new()).await.is_ok() {
                    marked.remove(&session);
                }
            }
            for (project, field) in fields {
                let watch = watches.entry(project.clone()).or_insert_with(|| Some(Watch::default()));
                let Some(mut watch) = watch.take() else { continue };
                marked.extend(field.members.keys().map(|session| (*session, project.clone())));
                rounds.push(Box::pin(async move {
                    self.run_round(&project, field, &mut watch, turns).await;
                    (project, watch)
                }));
            }
        }
    }

    fn sessions_with_overlaps(&self) -> BTreeMap<Uuid, ProjectName> {
        let mut found = BTreeMap::new();
        crate::paged::for_each_session(&self.raft, |row, _| {
            found.extend((!row.overlaps.is_empty()).then(|| (row.id, row.project.clone())));
        });
        found
    }

    async fn run_round(&self, project: &ProjectName, field: Field, watch: &mut Watch, turns: &Semaphore) {
        if watch.base.of != field.repository {
            watch.base = Base { of: field.repository.clone(), ..Base::default() };
        }
        if let Some((_, branch)) = field.repository.as_ref().filter(|_| watch.base.pause.is_over()) {
            let (found, base) = (Box::pin(self.find_base(project, branch)).await, &mut watch.base);
            base.problem = found
                .as_ref()
                .err()
                .map(|why| format!("the leading node cannot read the base branch: {why}"));
            base.pause.begin(BASE_INTERVAL, found.is_err());
            base.head = found.ok().or_else(|| base.head.take());
        }

        let base = watch.base.head.as_ref().filter(|_| watch.base.problem.is_none());
        let input = (field, base.map(|(_, commit)| commit.clone()));
        // A host can report a checkpoint before its journal has arrived.
        let is_unfinished = |watch: &Watch| {
            let lags = |(id, trail)| input.0.members.get(id).is_some_and(|member| !member.is_at(trail));
            watch.problem.is_some() || watch.trails.iter().any(lags)
        };
        let has_changed = watch.compared.as_ref() != Some(&input);
        if has_changed || (is_unfinished(watch) && watch.retry.is_over()) {
            let _turn = turns.acquire().await;
            watch.problem =
                Box::pin(self.compare(project, &input.0, watch)).await.err().map(|why| why.to_string());
            watch.retry.begin(LOOK_INTERVAL, !has_changed);
            watch.compared = Some(input);
        }

        let mut problems = self.overlap_problems.lock();
        let before = problems.remove(project);
        if let Some(problem) = watch.problem.as_ref().or(watch.base.problem.as_ref()) {
            if before.is_none() {
                tracing::info!(%project, %problem, "overlaps may be incomplete");
            }
            problems.insert(project.clone(), problem.clone());
        }
    }

    async fn find_base(&self, project: &ProjectName, branch: &str) -> Result<(Remote, String), GitFailure> {
        let remote = self.project_remote(project).await.map_err(GitFailure::Passing)?;
        let (refs, remote) = in_background(move || remote.list().map(|refs| (refs, remote))).await??;
        let commit = refs.branches.get(if branch.is_empty() { refs.default_branch.as_str() } else { branch });
        Ok((remote, commit.cloned().ok_or_else(|| GitFailure::Passing("it does not exist".into()))?))
    }

    /// Records all that can be found, and then returns the first failure.
    async fn compare(
        &self,
        project: &ProjectName,
        field: &Field,
        watch: &mut Watch,
    ) -> Result<(), GitFailure> {
        let job = self.repositories.begin_job(project).await?;
        // By session, or `None` for the base.
        let mut failures = BTreeMap::new();
        let (mut ids, mut contenders) = (Vec::new(), Vec::new());
        watch.trails.retain(|id, _| field.members.contains_key(id));
        let has_rivals = field.members.len() > 1 || watch.base.head.is_some();
        for (id, member) in field.members.iter().take(SESSIONS_MAX).filter(|_| has_rivals) {
            let trail = watch.trails.entry(*id).or_default();
            let take_in = async {
                if !member.is_at(trail) {
                    trail.follow(self, *id).await?;
                }
                let both = trail.first.clone().zip(trail.newest.clone());
                let (first, newest) =
                    both.ok_or_else(|| GitFailure::Passing("it has no checkpoint".into()))?;
                job.take_in(self, *id, &first).await?;
                job.take_in(self, *id, &newest).await.map(|()| Contender { first, newest })
            };
            match Box::pin(take_in).await {
                Ok(contender) => {
                    ids.push(*id);
                    contenders.push(contender);
                }
                Err(failure) => drop(failures.insert(Some(*id), failure)),
            }
        }
        let (pairings, mut taken_in) = (pair(&ids, field, &watch.trails), BTreeSet::new());
        for (owner, inherited) in
            pairings.iter().filter_map(|(owner, it)| Some((owner, it.inherited.as_ref()?)))
        {
            if taken_in.insert(&inherited.commit) {
                failures
                    .extend(job.take_in(self, *owner, inherited).await.err().map(|why| (Some(*owner), why)));
            }
        }

        let mut base = None;
        if let Some(((remote, commit), (_, branch))) = watch.base.head.clone().zip(field.repository.clone()) {
            let may_fetch = watch.base.problem.is_none();
            let fetch = job.run(move |bench| match bench.has_fetched(&commit)? {
                false if may_fetch => Ok(bench.fetch(&remote, &[&branch])?.remove(&branch)),
                is_here => Ok(is_here.then_some(commit)),
            });
            base = fetch.await.map_err(|failure| failures.insert(None, failure)).unwrap_or_default();
        }
        let is_base_unknown = base.is_none() && field.repository.is_some();
        let pairings: Vec<_> = pairings.into_iter().map(|(_, pairing)| pairing).collect();
        let found = job.run(move |bench| Ok(bench.overlaps(&contenders, &pairings, base.as_deref()))).await?;
        failures
            .extend(found.failures.into_iter().map(|(at, error)| (Some(ids[at]), job.note_failure(error))));
        drop(job);

        let unknown = failures.keys().copied().chain(is_base_unknown.then_some(None)).collect();
        let files = found
            .files
            .into_iter()
            .map(|((one, other), files)| ((ids[one], other.map(|at| ids[at])), files))
            .filter(|((id, other), _)| other.is_some() || field.members[id].target.is_none());
        self.record_field(field, files.collect(), unknown).await?;
        match failures.pop_first() {
            Some((Some(id), why)) => Err(GitFailure::Passing(format!("{}: {why}", field.members[&id].name))),
            Some((None, why)) => Err(why),
            None if field.members.len() > SESSIONS_MAX => {
                Err(GitFailure::Passing(format!("only {SESSIONS_MAX} of its sessions are compared")))
            }
            None => Ok(()),
        }
    }

    /// What is on record about the `unknown` stays, so that a passing failure does not announce it again.
    async fn record_field(
        &self,
        field: &Field,
        files: BTreeMap<(Uuid, Option<Uuid>), Vec<String>>,
        unknown: BTreeSet<Option<Uuid>>,
    ) -> Result<(), GitFailure> {
        for &id in field.members.keys() {
            let mut kept =
                self.raft.read(|state| state.session(id).map(|row| row.overlaps.clone())).unwrap_or_default();
            kept.retain(|old| {
                (unknown.contains(&Some(id)) || unknown.contains(&old.other))
                    && old.other.is_none_or(|other| field.members.contains_key(&other))
            });
            let found =
                files.range((id, None)..=(id, Some(Uuid::max()))).map(|((_, other), files)| Overlap {
                    other: *other,
                    files: files
                        .iter()
                        .take(FILES_MAX)
                        .map(|path| {
                            path[..path.floor_char_boundary(PATH_BYTES_MAX)].replace(char::is_control, "?")
                        })
                        .collect(),
                    more_files: files.len().saturating_sub(FILES_MAX).try_into().unwrap_or(u32::MAX),
                });
            let all: BTreeMap<_, _> =
                kept.into_iter().chain(found).map(|overlap| (overlap.other, overlap)).collect();
            self.record_overlaps(id, all.into_values().take(OVERLAPS_MAX).collect()).await?;
        }
        Ok(())
    }

    async fn record_overlaps(&self, session: Uuid, overlaps: Vec<Overlap>) -> Result<(), GitFailure> {
        if self
            .raft
            .read(|state| state.session(session).is_none_or(|row| row.deleted || row.overlaps == overlaps))
        {
            return Ok(());
        }
        let proposed =
            self.propose(Actor::System, Command::RecordOverlaps(RecordOverlaps { session, overlaps })).await;
        proposed.map_err(|error| GitFailure::Passing(error.to_string()))
    }
}

impl Member {
    fn of(state: &State, session: &SessionRecord) -> Self {
        let base_branch = state.forge(&session.project).map(|forge| forge.base_branch(state));
        Self {
            name: session.name.to_string(),
            checkpoint: session.summary.checkpoint.clone(),
            place: (session.resume_point.map(|point| point.host), session.summary.tree.clone()),
            works_in_place: session
                .spec
                .session
                .as_ref()
                .is_some_and(|spec| spec.workspace == Workspace::Path),
            task: session.attempt().map_or(session.id, |attempt| attempt.task),
            builds_on: builds_on(state, session),
            target: session.pull_base(state).filter(|name| Some(*name) != base_branch).map(String::from),
            base: session.base().map(String::from),
            began_at: session.created_at,
            finished_at: None,
        }
    }

    /// Whether a person may have pulled and merged the work of `other` into what this began with.
    fn may_contain(&self, other: &Self) -> bool {
        other.finished_at.is_some_and(|at| at < self.began_at)
            && (self.base.is_none() || self.base != other.base)
    }

    fn is_at(&self, trail: &Trail) -> bool {
        trail.newest.as_ref().is_some_and(|newest| newest.commit == self.checkpoint)
    }
}

/// Each pair of sessions, with the one under which the store has what both have inherited.
fn pair(ids: &[Uuid], field: &Field, trails: &BTreeMap<Uuid, Trail>) -> Vec<(Uuid, Pairing)> {
    let to_pairing = |sides: [usize; 2]| {
        let [one, other] = sides.map(|at| ids[at]);
        let (left, right) = (&field.members[&one], &field.members[&other]);
        // Two checkpoints of one directory differ only in their times.
        if left.place == right.place && (left.works_in_place || right.works_in_place) {
            return None;
        }
        // Of the attempts at a task only one counts, so their work is never merged. Neither is that for different branches.
        if left.task == right.task || left.target != right.target {
            return None;
        }
        if left.may_contain(right) || right.may_contain(left) {
            return None;
        }
        for (earlier, later) in [(one, right), (other, left)] {
            let Some(handed) = later.builds_on.get(&field.members[&earlier].task) else { continue };
            if handed.session != earlier {
                return None;
            }
            if let inherited @ Some(_) = trails[&earlier].end_of_run(&handed.checkpoint) {
                return Some((earlier, Pairing { sides, inherited }));
            }
        }
        let shared = [(one, other), (other, one)]
            .map(|(own, its)| Some((own, trails[&own].shared_with(&trails[&its])?)));
        let (owner, inherited) = shared.into_iter().flatten().max_by_key(|(_, (rank, _))| *rank).unzip();
        Some((
            owner.unwrap_or(one),
            Pairing { sides, inherited: inherited.map(|(_, checkpoint)| checkpoint) },
        ))
    };
    (0..ids.len())
        .flat_map(|right| (0..right).map(move |left| [left, right]))
        .filter_map(to_pairing)
        .collect()
}
