//! Seeded sequences of a user's actions against the record of a change (rule G9). The oracle is a model of the repository, which knows
//! what the checks would say and what git's merge base is.

use proptest::prelude::*;
use serde_json::json;
use stratavore_adapter::Kind;
use stratavore_checkpoint::Checkpoint;
use stratavore_journal::change::{Event, Run, Target, WarningKind};
use stratavore_journal::{Begin, CheckpointReason, CheckpointRecord, Ending, Record, Terms, Totals, Verdict};
use stratavore_proto::CheckStatus;

use super::{Entry, History};

#[derive(Debug, Clone, Copy)]
enum Edit {
    Nothing,
    Write {
        is_broken: bool,
    },
    /// Commits, and points every ref at that commit.
    MoveRefs,
}

#[derive(Debug, Clone, Copy)]
enum Action {
    FollowUp(Edit),
    Chat(Edit),
    Exec(Edit),
    Rewind(usize),
    Fork,
    MoveBase { is_red: bool },
    Update,
    Check,
    LoseHost,
    ChangeChecks,
}

/// The session's files. Main is a line of commits, and `fork_point` is the newest of them that HEAD has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Files {
    fork_point: usize,
    has_own_commit: bool,
    version: u32,
    is_broken: bool,
}

struct World {
    history: History,
    /// All records, with `None` where a journal begins.
    store: Vec<Option<Record>>,
    /// Whether the checks fail on each commit of main.
    main: Vec<bool>,
    files: Files,
    past: Vec<Files>,
    /// The newest commit of main that the change has ever had.
    newest_base: usize,
    checks: u32,
    has_lost_work: bool,
    serial: u32,
}

impl Files {
    fn tree(self) -> String {
        format!("{}-{}", self.fork_point, self.version)
    }

    fn head(self) -> String {
        format!("{}{}", self.fork_point, if self.has_own_commit { "+own" } else { "" })
    }
}

fn merge_base(commits: &[&str]) -> Option<String> {
    let on_main = |commit: &&str| commit.trim_end_matches("+own").parse::<usize>().unwrap();
    Some(on_main(commits.first()?).min(commits[1..].iter().map(on_main).max()?).to_string())
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            history: History::new(Kind::Claude),
            store: Vec::new(),
            main: vec![false],
            files: Files::default(),
            past: Vec::new(),
            newest_base: 0,
            checks: 0,
            has_lost_work: false,
            serial: 0,
        };
        world.begin(true);
        world.record(Record::Terms(Terms { first_commit: Some("0".into()), ..Terms::default() }.into()));
        world.fetch();
        world.work(Edit::Write { is_broken: false });
        world.check_and_end();
        world
    }

    fn record(&mut self, record: Record) {
        self.store.push(Some(record.clone()));
        self.history.apply(record);
    }

    fn begin(&mut self, is_task: bool) {
        self.serial += 1;
        self.store.push(None);
        self.history.begin_journal(self.serial.into());
        self.record(Record::Begin(Begin { runner: self.serial.to_string(), ..Begin::default() }.into()));
        self.record(
            Event::Run(Run { checks: Some(self.checks.to_string()), is_task, ..Run::default() }).into(),
        );
        self.record(Record::Totals(Totals::default()));
    }

    fn fetch(&mut self) {
        let tip = (self.main.len() - 1).to_string();
        self.record(Event::Target(Target { branch: "main".into(), tip, ..Target::default() }).into());
    }

    fn edit(&mut self, edit: Edit) {
        self.serial += 1;
        match edit {
            Edit::Nothing => {}
            Edit::Write { is_broken } => self.files = Files { version: self.serial, is_broken, ..self.files },
            Edit::MoveRefs => self.files.has_own_commit = true,
        }
        let mut checkpoint = Checkpoint { tree: self.files.tree(), ..Checkpoint::default() };
        checkpoint.line.base =
            self.history.base_rule().map(|rule| rule.apply(&[&self.files.head()], merge_base).into());
        let turn = self.history.turns;
        self.record(Record::Checkpoint(
            CheckpointRecord { turn, why: CheckpointReason::Asked, at_ms: 0, checkpoint }.into(),
        ));
        self.past.push(self.files);
    }

    fn work(&mut self, edit: Edit) {
        for role in ["user", "assistant"] {
            self.serial += 1;
            let message = json!({"role": role, "id": self.serial.to_string(), "stop_reason": "end_turn", "content": [{"type": "text", "text": "x"}]});
            let line = json!({"type": role, "sessionId": "c", "message": message}).to_string();
            self.store.extend(self.history.add_line("projects/p/c.jsonl", 0, line).into_iter().map(Some));
        }
        self.edit(edit);
    }

    fn verdict(&self) -> CheckStatus {
        match (self.files.is_broken, self.main[self.files.fork_point], self.main[self.newest_base]) {
            (false, false, _) => CheckStatus::Passed,
            (false, true, true) => CheckStatus::FailsOnBase,
            _ => CheckStatus::Failed,
        }
    }

    fn check_and_end(&mut self) {
        self.record(Record::Verdict(Verdict { state: self.verdict(), ..Verdict::default() }.into()));
        self.end();
    }

    fn end(&mut self) {
        let ending = Ending { code: Some(0), was_asking: false };
        let end = Entry::End { handled: Vec::new(), cut: false, by_itself: true, ending };
        self.history.records_for(end).into_iter().for_each(|record| self.record(record));
        self.history.conclusions().into_iter().for_each(|record| self.record(record));
        self.history.due_summary().into_iter().for_each(|record| self.record(record));
    }

    /// Reads the store as another host does.
    fn replayed(&self) -> History {
        let mut history = History::new(Kind::Claude);
        for (epoch, record) in (1..).zip(&self.store) {
            match record {
                None => history.begin_journal(epoch),
                Some(record) => history.apply(serde_json::from_value(json!(record)).unwrap()),
            }
        }
        history
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::FollowUp(edit) => {
                self.begin(true);
                self.fetch();
                self.work(edit);
                self.check_and_end();
            }
            Action::Chat(edit) => {
                self.begin(false);
                self.work(edit);
                self.end();
            }
            Action::Exec(edit) => self.edit(edit),
            Action::Rewind(choice) => {
                self.files = self.past[choice % self.past.len()];
                self.edit(Edit::Nothing);
            }
            Action::Fork => {
                self.store.retain(|record| {
                    !matches!(
                        record,
                        None | Some(
                            Record::Begin(_) | Record::Verdict(_) | Record::Ending(_) | Record::End { .. }
                        )
                    )
                });
                self.history = self.replayed();
                self.act(Action::Chat(Edit::Nothing));
            }
            Action::MoveBase { is_red } => self.main.push(is_red),
            Action::Update | Action::Check => {
                self.begin(true);
                if matches!(action, Action::Update) {
                    self.fetch();
                    self.newest_base = self.main.len() - 1;
                    self.files.fork_point = self.newest_base;
                }
                self.edit(Edit::Nothing);
                self.check_and_end();
            }
            Action::LoseHost => {
                self.history = self.replayed();
                self.begin(false);
                self.record(Event::Lost("a turn".into()).into());
                self.has_lost_work = true;
                self.end();
            }
            Action::ChangeChecks => {
                self.checks += 1;
                self.act(Action::Chat(Edit::Nothing));
                assert_eq!(self.history.check_status().0, CheckStatus::Outdated);
            }
        }
    }
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let edit = || {
        prop_oneof![
            Just(Edit::Nothing),
            any::<bool>().prop_map(|is_broken| Edit::Write { is_broken }),
            Just(Edit::MoveRefs)
        ]
    };
    let action = prop_oneof![
        edit().prop_map(Action::FollowUp),
        edit().prop_map(Action::Chat),
        edit().prop_map(Action::Exec),
        any::<usize>().prop_map(Action::Rewind),
        Just(Action::Fork),
        any::<bool>().prop_map(|is_red| Action::MoveBase { is_red }),
        Just(Action::Update),
        Just(Action::Check),
        Just(Action::LoseHost),
        Just(Action::ChangeChecks),
    ];
    prop::collection::vec(action, 1..16)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: prop::test_runner::RngSeed::Fixed(92), ..ProptestConfig::default() })]

    #[test]
    fn g9_no_sequence_of_actions_makes_the_summary_contradict_the_repository(actions in actions()) {
        let mut world = World::new();
        for action in actions {
            let before = (world.files, world.history.check_status().0);
            world.act(action);
            let summary = world.history.change_summary().unwrap();
            let status = CheckStatus::parse(&summary.checks);
            let has_checked = matches!(action, Action::FollowUp(_) | Action::Update | Action::Check);
            let is_success = matches!(status, CheckStatus::Passed | CheckStatus::FailsOnBase);
            prop_assert!(status == world.verdict() || !(has_checked || is_success), "{status:?}");
            if before.0 == world.files && !has_checked && !matches!(action, Action::ChangeChecks) {
                prop_assert_eq!(status, before.1, "the result belongs to the files");
            }
            prop_assert_eq!(&summary.base, &Some(world.newest_base.to_string()));
            let expected = [
                world.has_lost_work.then_some(WarningKind::LostWork),
                (world.files.fork_point < world.newest_base).then_some(WarningKind::DetachedBase),
            ];
            let kinds = Vec::from_iter(summary.warnings.iter().map(|warning| warning.kind));
            prop_assert_eq!(kinds, Vec::from_iter(expected.into_iter().flatten()));
            prop_assert!(!summary.has_gap);
        }
        prop_assert_eq!(world.replayed().change_summary(), world.history.change_summary());
    }
}

#[test]
fn the_summary_has_the_same_size_after_a_thousand_turns() {
    let mut world = World::new();
    let mut sizes = Vec::new();
    for turn in 0..1000 {
        world.act(Action::FollowUp(Edit::Write { is_broken: true }));
        if turn % 250 == 0 {
            world.act(Action::LoseHost);
        }
        let summary = json!(world.history.change_summary()).to_string();
        sizes.push(summary.replace(|c: char| c.is_ascii_hexdigit(), "").len());
    }
    assert_eq!(sizes[250], sizes[999], "apart from the digits of its numbers");
}
