//! Defines samples of sessions and secrets. Also tests that the Raft commands about them are unchanged after encoding and
//! decoding. The field values are arbitrary, and their meaning does not matter here.

use model::command::{
    AdoptSession, DeleteSession, DropSessions, InitStore, JoinSession, MoveSession, Preempt,
    RecordMemoryPressure, RecordPrograms, RecordSessionSummaries, SessionNote, SetSecret,
};
use model::repository::SessionRepository;
use model::session::change::{Change, ChangeAction, KeptAcceptance, Warning};
use model::session::check_run::{CheckRun, CheckRunSpec, MergeOrder, Revision, Verdict};
use model::session::result::{Acceptance, Outcome, TaskResult};
use model::session::start::{Phase, Start};
use model::session::{JournalPosition, Origin, ResumePoint, Summary, Workspace};
use model::{Actor, Command, Millis, Row, SecretBytes, SecretRecord, SessionRecord, SessionSpec};
use stratavore_model as model;
use stratavore_model::workflow::{Attempt, ChoiceRule, Handed, Predecessor, Step};
use uuid::Uuid;

use super::{EPOCH, decode_entry, encode_entry, entry_for_command, host_id, runner_id};

const SESSION_ID: Uuid = Uuid::from_u128(7);
/// A position in a session's stored records.
const POINT: JournalPosition = JournalPosition { epoch: 1, offset: 2 };

/// The session settings that are part of the description of a runner.
pub(super) fn session_spec() -> Box<SessionSpec> {
    Box::new(SessionSpec {
        id: SESSION_ID,
        resumes: true,
        agent: "claude".into(),
        chat: true,
        workspace: Workspace::Scratch,
        needs: "sessions".into(),
        home: "home.1".into(),
        origin: Some(Origin { scope: "seed.1".into(), end: POINT, turn: Some(0) }),
        repository: Some(Box::new(SessionRepository {
            url: "u".into(),
            branch: "b".into(),
            base_branch: "m".into(),
            is_named: true,
        })),
        inputs: "i".into(),
        environments: vec!["e".into()],
        checks: Some(Box::new(model::session::checks::Checks {
            commands: vec!["c".into()],
            rounds: Some(0),
        })),
        publishing: Some(Box::default()),
        guarded: true,
        threads: "[]".into(),
        preview: Some(Box::new(model::session::preview::PreviewSpec {
            source: SESSION_ID,
            is_base: true,
            turn: 2,
            checkpoint: "c".into(),
            base_commit: Some("b".into()),
            person: "p".into(),
            secrets: vec!["S".into()],
            source_base: Some("s".into()),
        })),
        profile: "p".into(),
        instructions: "t".into(),
        has_predecessors: true,
        target: Some("t".into()),
        includes_commits: true,
        setup: Some(super::setup::order()),
        uses_setup: true,
        mode: Some(model::session::Mode::Task),
        prompt: Some("p".into()),
        task_if_checked: true,
        cost_limit: Some(5),
        cost_limit_source: model::session::LimitSource::Model,
        sandbox: model::session::SandboxKind::Personal,
        old_needs: model::OldNeeds { test_reports: true, check_port: true, services: true },
        plan: Some(model::session::plan::Plan::Approved("1".into())),
        hold: model::session::Hold::Default,
        run: model::RunOrders {
            message: "go".into(),
            action: Some(
                ChangeAction::Upload { branch: "b".into(), commit: "c".into(), pack: "p".into() }.into(),
            ),
            conversation: model::session::run::Conversation::Fresh,
            cost_limit: model::session::run::LimitOrder::Replace,
            busy_host: model::session::run::BusyHost::DoesNotWait,
            coding_agent: model::session::run::AgentNeed::Optional,
            check_run: Some(Box::new(CheckRunSpec {
                task: SESSION_ID,
                revision: revision(),
                excuses_base: true,
                is_committed: true,
                merge: Some(MergeOrder { id: "i".into(), heads: vec!["h".into()] }),
            })),
        },
    })
}

fn change() -> Box<Change> {
    Box::new(Change {
        tree: Some("t".into()),
        base: Some("b".into()),
        branch: Some("m".into()),
        title: Some("i".into()),
        description: Some("d".into()),
        description_is_cut: true,
        checks: "outdated".into(),
        report: Some(Default::default()),
        warnings: vec![Warning { id: "1".into(), kind: "flaky".into(), text: "w".into() }],
        has_gap: true,
        commands: Some("c".into()),
    })
}

fn revision() -> Revision {
    Revision { checkpoint: "c".into(), tree: "t".into(), base: Some("b".into()) }
}

fn check_run() -> CheckRun {
    let Change { commands, checks, report, warnings, .. } = *change();
    let edited_tests = vec!["tests/a.rs".into()];
    let assessment = Some(Default::default());
    let verdict = Verdict { commands, checks, report, warnings, assessment, edited_tests };
    let runner = model::RunnerId::from_random(Default::default());
    CheckRun { session: SESSION_ID, runner, revision: revision(), verdict: Some(Box::new(verdict)) }
}

fn task_record() -> model::TaskRecord {
    model::TaskRecord {
        kind: model::session::task::Kind::Task,
        earlier_pulls: vec!["p".into()],
        request: Some("q".into()),
        branch: Some("b".into()),
        kept_acceptance: Some(kept_acceptance()),
        lacks_setup: Some("l".into()),
        plan_part: Some(model::workflow::steps::PlanPart { payer: SESSION_ID, has_next: true }),
        kept_stop: Some(Box::new(model::session::result::KeptStop {
            runner: runner_id(),
            reason: "r".into(),
        })),
        dismissed_warnings: vec!["1".into()],
        late_warnings: change().warnings,
        is_archived: true,
        check_runs: vec![check_run()],
        result: Some(Box::new(TaskResult {
            outcome: Outcome::Accepted,
            reason: Some("r".into()),
            epoch: Some(EPOCH),
            checkpoint: Some("c".into()),
            acceptance: Some(kept_acceptance().acceptance),
        })),
    }
}

fn kept_acceptance() -> Box<KeptAcceptance> {
    let acceptance =
        Acceptance { by: Actor::System, at: Millis(5), reason: Some("r".into()), checkpoint: "d".into() };
    Box::new(KeptAcceptance {
        acceptance,
        tree: "t".into(),
        base: Some("b".into()),
        failure: Some("f".into()),
        covers_checks: true,
    })
}

fn preview_report() -> model::session::preview::PreviewReport {
    model::session::preview::PreviewReport {
        port: Some(80),
        host: Some("h".into()),
        failure: Some("f".into()),
        next_step: Some("n".into()),
        servers: vec![model::session::preview::PreviewServer {
            name: Some("api".into()),
            port: 81,
            host: "h".into(),
            status: 200,
        }],
        note: Some("t".into()),
        is_unused: true,
    }
}

fn session_record() -> SessionRecord {
    let phases = vec![Phase { name: "files".into(), ms: 9 }];
    let start = Some(Box::new(Start {
        phases,
        waits_for: "w".into(),
        notes: vec!["n".into()],
        inputs: "i".into(),
        cost_limit: Some(6),
        tools: vec!["Go 1.24.1".into()],
        shortfalls: vec!["no jq".into()],
        has_preview: true,
        preview: Some(preview_report()),
    }));
    let handed = Some(Handed {
        session: SESSION_ID,
        epoch: EPOCH,
        checkpoint: "c".into(),
        accepted_despite: Some("f".into()),
    });
    let attempt = Attempt {
        task: SESSION_ID,
        name: "t".into(),
        rule: ChoiceRule::First,
        publishes: true,
        is_chosen: true,
    };
    let after = vec![Predecessor { id: SESSION_ID, name: "a".into(), handed }];
    SessionRecord {
        step: Some(Box::new(Step { after, skipped_because: "s".into(), attempt: Some(attempt) })),
        has_succeeded: true,
        fences: vec![model::session::losses::Fence { host: host_id(), at: Millis(4) }],
        task: task_record(),
        allowed_hosts: vec!["example.com:443".into()],
        overlaps: vec![model::session::overlap::Overlap {
            other: Some(SESSION_ID),
            files: vec!["f".into()],
            more_files: 1,
        }],
        id: SESSION_ID,
        name: "n".parse().unwrap(),
        project: "p".parse().unwrap(),
        spec: super::runner_spec().into(),
        created_by: Actor::System,
        runner: Some(runner_id()),
        resume_point: Some(ResumePoint { epoch: EPOCH, host: host_id(), after: Some(POINT), at: Millis(1) }),
        requested_host: Some(host_id()),
        summary: Summary {
            turns: 3,
            left_out: vec!["a".into()],
            closed: true,
            start,
            change: Some(change()),
            ..Summary::default()
        },
        created_at: Millis(2),
        active_at: Millis(3),
        losses: vec![Millis(4)],
        deleted: true,
        left_behind: vec!["a".into()],
        former_variables: vec![model::session::variables::FormerVariables {
            person: Actor::System,
            env: vec![("A".into(), "1".into())],
        }],
        loss_accepted_for: Some(EPOCH),
        resumed_by: Some(Actor::System),
    }
}

fn piece() -> model::session::mailbox::Piece {
    let part = model::session::mailbox::Part { text: "t".into(), object: "o".into(), bytes: 3 };
    model::session::mailbox::Piece { id: "m".into(), part, ends_line: false }
}

fn mailbox() -> model::session::mailbox::Mailbox {
    let mut mailbox = model::session::mailbox::Mailbox { session: SESSION_ID, messages: Vec::new() };
    mailbox.add(&Actor::System, Millis(6), piece());
    mailbox
}

/// A session, its mailbox, a secret, a profile and an outcome as rows.
pub(super) fn sample_rows() -> [Row; 5] {
    let (holder, name, description) = ("h".into(), "n".into(), "d".into());
    let (options, set_by, set_at) = (SecretBytes::new(vec![2]), Actor::System, Millis(4));
    let secret_value = SecretBytes::new(vec![1]);
    [
        session_record().into(),
        mailbox().into(),
        model::forge::outcome::OutcomeRecord {
            id: "web/1".into(),
            project: "web".parse().unwrap(),
            profile: None,
            model: Some("m".into()),
            state: model::forge::ContributionState::Merged,
            is_opened: true,
            is_timed: true,
            began_at: Millis(1),
            ready_at: Some(Millis(2)),
            reviewed_at: None,
            measures: Default::default(),
        }
        .into(),
        model::profile::ProfileRecord { holder, name, description, options, set_by, set_at }.into(),
        SecretRecord {
            holder: "h".into(),
            name: "N".into(),
            secret_value,
            set_at: Millis(5),
            is_plain: true,
            is_scoped: true,
            provider: Some(provider()),
        }
        .into(),
    ]
}

fn provider() -> model::identity::secret::ProviderSettings {
    model::identity::secret::ProviderSettings {
        url: "u".into(),
        model: Some("m".into()),
        uses_bearer: true,
        context_window: Some(1),
    }
}

#[test]
fn every_session_command_round_trips() {
    let notes = vec![SessionNote { session: SESSION_ID, epoch: EPOCH, summary: session_record().summary }];
    for command in [
        Command::SetProvider(model::command::SetProvider {
            project: "web".parse().ok(),
            api: "openai".into(),
            settings: Some(provider()),
            key: Some(SecretBytes::new(vec![1])),
        }),
        Command::SetSecret(SetSecret {
            project: None,
            name: "N".into(),
            value: Some(SecretBytes::new(Vec::new())),
            is_plain: true,
        }),
        Command::SendMessages(model::command::SendMessages {
            runner: runner_id(),
            pieces: vec![piece()],
            how: "send".into(),
        }),
        Command::RecordNodePresence(model::command::RecordNodePresence {
            node: model::NodeId(2),
            is_reachable: true,
        }),
        Command::RecordAction(model::command::RecordAction { action: "a".into(), details: "d".into() }),
        Command::WithdrawMessage(model::command::WithdrawMessage { session: SESSION_ID, id: "m".into() }),
        Command::CollectMessages(model::command::CollectMessages {
            host: host_id(),
            session: SESSION_ID,
            epoch: EPOCH,
            call: model::session::mailbox::Collection {
                delivered: vec!["a".into()],
                handled: vec!["b".into()],
                take: model::session::mailbox::Take::All,
                releases: true,
            },
            is_last: true,
        }),
        Command::InitStore(InitStore {}),
        Command::JoinSession(JoinSession { session: SESSION_ID, epoch: EPOCH, after: Some(POINT) }),
        Command::RecordSessionSummaries(RecordSessionSummaries { host: host_id(), notes }),
        Command::RecordPrograms(RecordPrograms { host: host_id(), features: vec!["f".into()] }),
        Command::MoveSession(MoveSession { session: SESSION_ID, host: "h".into(), accept_loss: false }),
        Command::Preempt(Preempt { runner: runner_id(), host: host_id(), victims: vec![runner_id()] }),
        Command::RecordMemoryPressure(RecordMemoryPressure { host: host_id(), memory_pressure: true }),
        Command::DeleteSession(DeleteSession { session: SESSION_ID }),
        Command::DropSessions(DropSessions { deleted: vec![SESSION_ID], long_unused: vec![Uuid::max()] }),
        Command::AdoptSession(Box::new(AdoptSession { session: session_record(), definition: None })),
        Command::AdoptSession(Box::new(AdoptSession {
            session: session_record(),
            definition: Some(Box::new(model::command::RunDefinition {
                end: Some(super::sample_exit()),
                may_continue: true,
                ..Default::default()
            })),
        })),
    ] {
        let entry = entry_for_command(command);
        assert_eq!(decode_entry(encode_entry(&entry)).unwrap(), entry);
    }
}

/// A sample `Parent`, which names the runner that started a session.
pub(super) fn parent() -> Box<model::Parent> {
    Box::new(model::Parent {
        runner: model::RunnerId::from_random([7; 10]),
        sessions: vec![SESSION_ID, Uuid::max()],
    })
}
