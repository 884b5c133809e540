//! The part of the fixed history in which a pool orders two machines. One never comes. The other runs a runner, which is paused.

use stratavore_model::command::{
    AdvanceOrder, Joiner, OrderHost, OrderStep, PauseRunner, RemovePool, SetPool,
};
use stratavore_model::{
    Code, Command, EventKind, HostName, OnDisconnect, RestartPolicy, Role, RunnerState, TokenId,
};

use super::super::lab::Lab;
use super::ends::place;

fn advance(lab: &mut Lab, id: TokenId, step: OrderStep) -> Result<(), Code> {
    let command = AdvanceOrder { problem: "why".into(), ..AdvanceOrder::new(id, step) };
    lab.apply_as_system(Command::AdvanceOrder(command)).map(drop).map_err(|rejected| rejected.code)
}

pub(super) fn life(lab: &mut Lab) {
    let name: HostName = "cloud".parse().unwrap();
    let set = SetPool {
        name: name.clone(),
        command: vec!["/bin/scale".into()],
        webhook: None,
        labels: [("zone".into(), "a".into())].into(),
        removed_labels: Vec::new(),
        min: None,
        max: Some(2),
        slots: Some(2),
        idle_ms: None,
        join_timeout_ms: Some(60_000),
    };
    lab.apply_as_admin(Command::SetPool(Box::new(set))).unwrap();
    let [first, second, third] = [(); 3].map(|()| {
        let token = lab.token_command(Role::Host);
        let order = OrderHost { pool: name.clone(), id: token.id, secret_sha256: token.secret_sha256 };
        lab.apply_as_system(Command::OrderHost(order)).map(|_| token.id)
    });
    let (missing, served) = (first.unwrap(), second.unwrap());
    assert_eq!(third.unwrap_err().code, Code::TooMany);
    for step in [
        OrderStep::NotCreated,
        OrderStep::NotRemoved,
        OrderStep::Removed,
        OrderStep::Stray,
        OrderStep::Removed,
    ] {
        advance(lab, missing, step).unwrap();
    }

    let host = lab.fresh_host_id();
    let redeem = lab
        .redeem_command(served, Joiner::Host { id: host, name: None, labels: Default::default(), slots: 2 });
    lab.apply_as_system(Command::RedeemToken(redeem)).unwrap();
    lab.connect(host, "boot-cloud", 1, vec![]);
    lab.connect_with_features(host, &["pause"]);
    advance(lab, served, OrderStep::Arrived).unwrap();
    advance(lab, served, OrderStep::Stray).unwrap();
    let (runner, epoch) = place(lab, host, OnDisconnect::Keep, RestartPolicy::Never);
    lab.apply_as_admin(Command::PauseRunner(PauseRunner { runner: runner.to_string(), paused: true }))
        .unwrap();
    lab.report(host, vec![lab.build_observation(runner, epoch, 2, RunnerState::Paused)]).unwrap();
    lab.apply_as_admin(Command::RemovePool(RemovePool { name: name.clone(), force: false })).unwrap();
    assert_eq!(advance(lab, served, OrderStep::Retire), Err(Code::HostHasRunners));

    lab.report(host, vec![lab.build_observation(runner, epoch, 3, RunnerState::Terminated)]).unwrap();
    advance(lab, served, OrderStep::Retire).unwrap();
    advance(lab, served, OrderStep::Removed).unwrap();
    assert_eq!((lab.state.pool(&name), lab.events_of(EventKind::PoolFailed)), (None, 4));
}
