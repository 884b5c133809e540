//! Injects deliberate bugs (mutants) into the state machine. Each one runs the product's own `apply`, but
//! gives it something other than the committed entry. `MUTANTS.md` describes them.

use stratavore_model::command::{
    CreateToken, FenceHost, HostConnect, Launch, Observation, RedeemToken, SetQuota,
};
use stratavore_model::{
    Changes, Command, Entry, Exit, HostState, KillMechanism, LogPosition, Millis, Outcome, Reply, Row,
    RunnerState, State, TokenId, TokenState,
};
use uuid::Uuid;

use super::super::founding::admin;
use super::{CAN_BE_CHOSEN, Mutant, hosts};

/// How many request ids the `DedupByCount` mutant remembers. It is tiny because a simulation makes few
/// requests.
const REMEMBERED: usize = 2;

/// For how many ms after its first use the `TokenUsedLate` mutant still accepts a token.
const USED_LATE_MS: u64 = 2_000;

/// What differs between the nodes that apply an entry. A correct `apply` uses none of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replica {
    pub(crate) number: usize,
    pub(crate) wall: Millis,
}

/// Applies the entry as the product does, or with the mutant's bug.
pub(crate) fn apply(
    mutant: Option<Mutant>,
    replica: Replica,
    state: &mut State,
    changes: &mut Changes,
    at: LogPosition,
    entry: &Entry,
) -> Outcome {
    let Some(mutant) = mutant.filter(|_| CAN_BE_CHOSEN) else {
        return stratavore_model::apply(state, changes, at, entry);
    };
    let mut entry = entry.clone();
    match mutant {
        Mutant::WallClockInApply => entry.at = replica.wall,
        Mutant::ReportBringsItsTime => entry.at = newest(&entry),
        Mutant::DedupByCount if is_forgotten(state, &entry) => forget_request(&mut entry, at),
        Mutant::LaunchNotIdempotent if matches!(entry.command, Command::Launch(_)) => {
            forget_request(&mut entry, at);
        }
        _ => {}
    }
    if let Some(extra) = hosts::alter(mutant, state, &mut entry) {
        return apply_nth(state, changes, at, &entry, vec![entry.clone(), extra], 0);
    }
    if let Some(outcome) = super::tables::apply(mutant, state, changes, at, &entry) {
        return outcome;
    }
    match (mutant, &mut entry.command) {
        (Mutant::HashOrder, Command::Launch(launch)) => {
            let count = launch.ids.len();
            launch.ids.rotate_left(replica.number % count.max(1));
        }
        (Mutant::AbsenceIsDeath, Command::HostConnect(hello)) => report_absent_as_dead(state, hello),
        (Mutant::OldGeneration, Command::HostConnect(hello)) => {
            let known = state.host(hello.host).map(|host| host.boot_id.clone());
            hello.boot_id = known.filter(|boot| !boot.is_empty()).unwrap_or_else(|| hello.boot_id.clone());
        }
        (Mutant::FenceWithoutEpoch, Command::FenceHost(fence)) => name_present(state, fence),
        (Mutant::QuotaAtProposal, Command::Launch(launch)) if launch.no_queue => {
            launch.no_queue = false;
            if let Some((raised, current)) = quotas_for(state, launch) {
                let project = raised.project.clone();
                let raise = Entry { request_id: None, command: Command::SetQuota(raised), ..entry.clone() };
                let outcome = apply_nth(state, changes, at, &entry, vec![raise, entry.clone()], 1);
                super::tables::overwrite_quota(state, &project, current);
                return outcome;
            }
        }
        (Mutant::TokenUsedLate, Command::RedeemToken(redeem)) => {
            if let Some(fresh) = unused_again(state, redeem) {
                redeem.token = fresh.id;
                let create = Entry { actor: admin(), command: Command::CreateToken(fresh), ..entry.clone() };
                return apply_nth(state, changes, at, &entry, vec![create, entry.clone()], 1);
            }
        }
        _ => {}
    }
    stratavore_model::apply(state, changes, at, &entry)
}

/// Applies several entries in place of one, and returns the answer to the `nth`.
fn apply_nth(
    state: &mut State,
    changes: &mut Changes,
    at: LogPosition,
    original: &Entry,
    replacements: Vec<Entry>,
    nth: usize,
) -> Outcome {
    let batch = Entry { request_id: None, command: Command::Batch(replacements), ..original.clone() };
    let Outcome { reply, events } = stratavore_model::apply(state, changes, at, &batch);
    let reply = match reply {
        Reply::Batch(replies) => replies.into_iter().nth(nth).unwrap_or(Reply::Done),
        other => other,
    };
    Outcome { reply, events }
}

/// Lists every absent runner as dead, regardless of what the sender had seen.
fn report_absent_as_dead(state: &State, hello: &mut HostConnect) {
    let listed = |o: &Observation, runner, epoch| o.runner == runner && o.epoch == epoch;
    for runner in state.runners_on(hello.host) {
        let Some(epoch) = runner.epoch.filter(|_| runner.is_live()) else { continue };
        if !hello.observations.iter().any(|o| listed(o, runner.id, epoch)) {
            hello.observations.push(Observation {
                runner: runner.id,
                epoch,
                rev: runner.rev + 1,
                state: RunnerState::Failed,
                pid: 0,
                exit: Some(Exit { reason: "absent".into(), ..Exit::default() }),
                reason: "absent".into(),
                started_at: None,
                kill_mechanism: KillMechanism::Unknown,
                stops_after_ms: 0,
            });
        }
    }
}

/// Makes a fence name the current epochs instead of the epochs from when the host went silent.
fn name_present(state: &State, fence: &mut FenceHost) {
    let Some(host) = state.host(fence.host).filter(|host| host.state != HostState::Removed) else { return };
    fence.host_epoch = host.host_epoch.or(host.ended_host_epoch).unwrap_or(fence.host_epoch);
    for covered in &mut fence.runners {
        let present = state.runner(covered.runner).and_then(|runner| runner.epoch);
        covered.epoch = present.unwrap_or(covered.epoch);
    }
}

/// The latest timestamp of the entry and, if it is a batch, of its parts.
fn newest(entry: &Entry) -> Millis {
    let Command::Batch(parts) = &entry.command else { return entry.at };
    parts.iter().map(|part| part.at).fold(entry.at, Millis::max)
}

/// Gives the request another id, so that it is not recognised; the timestamp in the id is kept.
fn forget_request(entry: &mut Entry, at: LogPosition) {
    let other = |id: Uuid| Uuid::from_u128(id.as_u128() ^ u128::from(at.index));
    entry.request_id = entry.request_id.map(other);
}

fn is_forgotten(state: &State, entry: &Entry) -> bool {
    let Some(known) = entry.request_id.and_then(|id| state.dedup_row(&entry.actor, id)) else { return false };
    let newer =
        |row: &Row| matches!(row, Row::Dedup(other) if other.retention_start() > known.retention_start());
    state.rows().filter(newer).count() >= REMEMBERED
}

/// The quota that admits the whole launch, and the current quota, if that one does not.
fn quotas_for(state: &State, launch: &Launch) -> Option<(SetQuota, u32)> {
    let current = state.project(&launch.project)?.max_runners;
    let wanted = state.admitted_runner_count(&launch.project) + u32::try_from(launch.ids.len()).unwrap_or(1);
    (wanted > current).then(|| (SetQuota { project: launch.project.clone(), max_runners: wanted }, current))
}

/// If another key has just used the token, returns the command that creates an unused copy of it.
fn unused_again(state: &State, redeem: &RedeemToken) -> Option<CreateToken> {
    let token = state.token(redeem.token)?;
    let TokenState::Used { spki, at, .. } = &token.state else { return None };
    if *spki == redeem.spki || state.now().since(*at) > USED_LATE_MS {
        return None;
    }
    let mut id = [0; TokenId::LENGTH];
    id.iter_mut().zip(redeem.spki).for_each(|(byte, of_key)| *byte = of_key);
    let (role, labels, secret_sha256) = (token.role, token.labels.clone(), token.secret_sha256);
    Some(CreateToken {
        id: TokenId::from_random(id),
        role,
        ttl_ms: 0,
        labels,
        secret_sha256,
        roles: None,
        uses: None,
    })
}
