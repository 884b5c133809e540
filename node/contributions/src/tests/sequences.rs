//! Seeded sequences of a user's actions against the replicated state and the decisions about a pull request (rule G9). The oracle knows
//! what the checks would say about each tree, and what the user has accepted and dismissed.

mod neighbours;

use std::collections::BTreeSet;

use proptest::prelude::*;
use stratavore_forge::CiState;
use stratavore_model::command::{AcceptTask, JoinSession};
use stratavore_model::session::change::{Change, ChangeAction, CheckStatus, Warning};
use stratavore_model::session::checks::CheckReport;
use stratavore_model::session::status::{Action as Advised, Stage};
use stratavore_model::session::{Mode, Summary, Workspace};
use stratavore_model::{Actor, Command, Exit, HostId, RunnerState, SessionRecord, SessionSpec};

use self::neighbours::Neighbours;
use super::Scene;
use crate::lab::Lab;
use crate::lab::tasks::{FEATURES, task};
use crate::results::Outcome;
use crate::{Activity, Session, Turn};

const NAME: &str = "task";

/// `None` changes no file. Otherwise it says whether the checks fail on the new files.
type Edit = Option<bool>;

#[derive(Debug, Clone, Copy)]
enum Action {
    FollowUp(Edit),
    /// The user kills the chat between turns, so no checks run.
    Chat(Edit),
    Exec(Edit),
    Rewind(usize),
    Check,
    Update(Edit),
    LoseWork,
    Accept,
    Dismiss,
    Publish,
    Neighbour(neighbours::Action),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Files {
    tree: usize,
    base: u32,
    is_broken: bool,
}

struct World {
    lab: Lab,
    host: HostId,
    neighbours: Neighbours,
    pull: Option<Scene>,
    files: Files,
    past: Vec<Files>,
    checked: BTreeSet<usize>,
    /// The files of the last acceptance, if the user knew that their checks fail.
    accepted: Option<Files>,
    /// The files on the forge, and whether their failure was accepted when they got there.
    pushed: Option<(Files, bool)>,
    /// How many commits the branch has. Even a return to earlier files makes a new one.
    commits: u32,
    losses: u32,
    dismissed_losses: u32,
    /// The summary of the last run.
    summary: Summary,
}

impl World {
    fn new(is_broken: bool) -> Self {
        let mut lab = Lab::new();
        lab.create_project("tasks", 50).unwrap();
        let host = lab.add_connected_host("a", 9);
        lab.connect_with_features(host, &[&FEATURES[..], &["changes"]].concat());
        let mut first = task(NAME, &[]);
        let spec = SessionSpec {
            agent: "claude".into(),
            needs: "sessions".into(),
            mode: Some(Mode::Task),
            workspace: Workspace::Worktree,
            ..SessionSpec::default()
        };
        first.spec.session = Some(spec.into());
        lab.launch_tasks(vec![first]).unwrap();
        let mut world = Self {
            neighbours: Neighbours::new(&mut lab),
            lab,
            host,
            pull: None,
            files: Files::default(),
            past: Vec::new(),
            checked: BTreeSet::new(),
            accepted: None,
            pushed: None,
            commits: 0,
            losses: 0,
            dismissed_losses: 0,
            summary: Summary::default(),
        };
        world.edit(Some(is_broken));
        world.check_and_end();
        world
    }

    fn record(&self) -> &SessionRecord {
        self.lab.session_named(NAME)
    }

    fn is_checked(&self) -> bool {
        self.checked.contains(&self.files.tree)
    }

    fn edit(&mut self, edit: Edit) {
        if let Some(is_broken) = edit {
            self.files = Files { tree: self.past.len(), is_broken, ..self.files };
            self.past.push(self.files);
        }
    }

    fn resume(&mut self, chat: bool, action: Option<ChangeAction>) {
        let mut launch = self.lab.launch_command("tasks", 1);
        launch.spec = (*self.record().spec).clone();
        let own = launch.spec.session.as_mut().unwrap();
        own.resumes = true;
        own.chat = chat;
        own.run.action = action.map(Box::new);
        self.lab.apply_as_admin(Command::Launch(launch)).unwrap();
    }

    fn report(&self) -> CheckReport {
        let state = if self.files.is_broken { "failed" } else { "passed" };
        CheckReport { state: state.into(), ..CheckReport::default() }
    }

    /// Reports the newest files, as an honest host does.
    fn store(&mut self) {
        let Files { tree, base, .. } = self.files;
        let loss = Warning { id: self.losses.to_string(), kind: "lost_work".into(), text: "lost".into() };
        let change = Change {
            tree: Some(tree.to_string()),
            base: Some(base.to_string()),
            checks: if self.is_checked() { self.report().state } else { "outdated".into() },
            report: self.is_checked().then_some(self.report()),
            warnings: Vec::from_iter((self.losses > 0).then_some(loss)),
            ..Change::default()
        };
        let summary = Summary {
            checkpoint: format!("{tree}-{base}"),
            change: Some(change.into()),
            report: Some(Box::default()),
            tree: "/tree".into(),
            closed: true,
            files_changed: 1,
            turns: 1,
            ..self.summary.clone()
        };
        self.lab.store_task_with(NAME, |stored| *stored = summary);
    }

    fn check_and_end(&mut self) {
        self.lab.run_task(self.host, NAME, if self.files.is_broken { 10 } else { 0 });
        self.checked.insert(self.files.tree);
        self.summary = Summary { task: true, checks: Some(self.report().into()), ..Summary::default() };
        self.store();
    }

    fn run(&mut self, action: Option<ChangeAction>, edit: Edit) {
        self.resume(false, action);
        self.edit(edit);
        self.check_and_end();
    }

    fn chat(&mut self, edit: Edit) {
        self.resume(true, None);
        let runner = self.lab.runner_of(NAME).id;
        let epoch = self.lab.assign(runner, self.host).unwrap();
        let node = Actor::Node(self.lab.state.nodes().next().unwrap().id);
        let join = JoinSession { session: self.record().id, epoch, after: None };
        self.lab.apply(node, None, Command::JoinSession(join)).reply.into_result().unwrap();
        self.lab.kill(&[runner], false).unwrap();
        let mut ended = self.lab.build_observation(runner, epoch, 2, RunnerState::Terminated);
        ended.exit = Some(Exit { reason: "killed".into(), ..Exit::default() });
        self.lab.report(self.host, vec![ended]).unwrap();
        self.edit(edit);
        self.summary = Summary::default();
        self.store();
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::FollowUp(edit) => self.run(None, edit),
            Action::Chat(edit) => self.chat(edit),
            Action::Exec(edit) => {
                self.edit(edit);
                self.store();
            }
            Action::Rewind(choice) => {
                self.files = self.past[choice % self.past.len()];
                self.store();
            }
            Action::Check => self.run(Some(ChangeAction::Check), None),
            Action::Update(edit) => {
                self.files.base += 1;
                self.run(Some(ChangeAction::Fetch { url: "u".into(), branch: None }), edit);
            }
            Action::LoseWork => {
                self.losses += 1;
                self.run(None, None);
            }
            Action::Accept => {
                let before = self.record().clone();
                self.lab.accept(NAME).unwrap();
                // Accepting a task that has succeeded does nothing, so an earlier acceptance stays.
                if self.files.is_broken || *self.record() != before {
                    self.accepted = Some(self.files).filter(|files| files.is_broken && self.is_checked());
                }
            }
            Action::Dismiss if self.losses > 0 => {
                let warnings = vec![self.losses.to_string()];
                let dismissal = AcceptTask { session: self.record().id, reason: None, warnings };
                self.lab.apply_as_admin(Command::AcceptTask(dismissal)).unwrap();
                self.dismissed_losses = self.losses;
            }
            Action::Dismiss => {}
            Action::Neighbour(action) => self.neighbours.act(&mut self.lab, self.host, action),
            Action::Publish => self.pull.get_or_insert_with(Scene::with_pull_request).row.requests += 1,
        }
        if let Some(mut scene) = self.pull.take() {
            self.publish(&mut scene);
            self.pull = Some(scene);
        }
    }

    /// Plays the leader's loops until they rest.
    fn publish(&mut self, scene: &mut Scene) {
        let turn = Turn { has_checks: true, ..Turn::default() };
        for _ in 0..8 {
            let record = self.lab.session_named(NAME);
            let warnings = record.open_warnings(&self.lab.state);
            let session = Session {
                runner: record.runner,
                activity: Activity::Done,
                has_model: true,
                warnings: warnings.iter().map(|warning| warning.text.clone()).collect(),
                ..Session::default()
            }
            .with_checks_of(record, &self.lab.state);
            scene.facts.session = Some(session.clone());
            let is_due = scene.row.needs_examination(&session);
            if is_due {
                let outcome = if scene.row.needs_check_run(&session, &turn) {
                    Outcome::Unchecked
                } else {
                    self.commits += u32::from(self.pushed.is_none_or(|(files, _)| files != self.files));
                    self.pushed = Some((self.files, self.accepted == Some(self.files)));
                    Outcome::Published(self.commits.to_string())
                };
                scene.row.examined((&session, scene.row.requests), outcome, &turn, 0);
            }
            if let Some(run) = scene.step().run {
                assert!(run.only_checks, "publishing does not call the model");
                self.run(Some(ChangeAction::Check), None);
            } else if !is_due {
                super::ci::report(scene, &[("a", CiState::Passed)], &[], 0);
                return;
            }
        }
        panic!("the pull request never rests: {:?}", scene.row.status);
    }

    fn judge(&self, action: Action) -> Result<(), TestCaseError> {
        let state = &self.lab.state;
        self.neighbours.judge_counts(state)?;
        let record = self.record();
        let is_accepted = self.accepted == Some(self.files);
        let status = match (self.is_checked(), self.files.is_broken) {
            (false, _) => CheckStatus::Outdated,
            (true, false) => CheckStatus::Passed,
            (true, true) => CheckStatus::Failed,
        };
        prop_assert_eq!(record.checks(state).0, status);
        let advice = record.status(state);
        if status == CheckStatus::Failed {
            prop_assert_eq!(record.are_files_accepted(state), is_accepted);
            prop_assert!(is_accepted || advice.stage == Stage::NeedsYou, "{advice:?}");
        }
        if status == CheckStatus::Outdated && advice.stage == Stage::Review {
            prop_assert_eq!(advice.actions.first(), Some(&Advised::Check));
        }
        let has_warning = self.losses > self.dismissed_losses;
        prop_assert_eq!(record.open_warnings(state).len(), usize::from(has_warning));
        prop_assert_eq!(advice.actions.contains(&Advised::Dismiss), has_warning);

        let Some((scene, (pushed, was_accepted))) = self.pull.as_ref().zip(self.pushed) else {
            return Ok(());
        };
        let is_fit = !pushed.is_broken || was_accepted;
        prop_assert_eq!(scene.state() == "ready", is_fit, "{:?}", scene.row.status);
        prop_assert_eq!(scene.row.notes.outbox.is_marked_ready, is_fit);
        prop_assert_eq!(scene.row.notes.report.warnings.len(), usize::from(has_warning));
        if matches!(action, Action::Publish) {
            prop_assert_eq!(pushed, self.files);
        }
        Ok(())
    }
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let action = prop_oneof![
        any::<Edit>().prop_map(Action::FollowUp),
        any::<Edit>().prop_map(Action::Chat),
        any::<Edit>().prop_map(Action::Exec),
        any::<usize>().prop_map(Action::Rewind),
        Just(Action::Check),
        any::<Edit>().prop_map(Action::Update),
        Just(Action::LoseWork),
        Just(Action::Accept),
        Just(Action::Dismiss),
        Just(Action::Publish),
    ];
    let action = prop_oneof![3 => action, 2 => neighbours::action().prop_map(Action::Neighbour)];
    prop::collection::vec(action, 1..20)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: prop::test_runner::RngSeed::Fixed(92), ..ProptestConfig::default() })]

    #[test]
    fn g9_no_sequence_of_actions_makes_failing_files_ready_or_loses_a_warning(is_broken: bool, actions in actions()) {
        let mut world = World::new(is_broken);
        for action in actions {
            world.act(action);
            world.judge(action)?;
        }
    }
}

#[test]
fn killing_a_chat_between_turns_leaves_the_task_ready_for_review() {
    for (edit, first) in [(None, Advised::Diff), (Some(false), Advised::Check)] {
        let mut world = World::new(false);
        world.act(Action::Chat(edit));
        let result = world.record().result(&world.lab.state).unwrap();
        assert_eq!(result.reason.as_deref(), Some("its chat was stopped between turns (killed)"));
        let advice = world.record().status(&world.lab.state);
        assert_eq!((advice.stage, &advice.actions[0]), (Stage::Review, &first));
    }
}
