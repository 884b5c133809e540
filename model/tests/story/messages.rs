//! The part of the fixed history (see `mod.rs`) in which messages wait for a chat, and a move leaves work behind.

use stratavore_model::command::{
    CollectMessages, JoinSession, MoveSession, RecordSessionSummaries, SendMessages, SessionNote,
    WithdrawMessage,
};
use stratavore_model::session::Summary;
use stratavore_model::session::mailbox::{Collection, Part, Piece, Take};
use stratavore_model::{Actor, Command, SessionSpec};

use super::Lab;

pub(super) fn life(lab: &mut Lab) {
    let [host, _] = ["east", "west"].map(|name| {
        let host = super::time::joined(lab, name);
        lab.connect_with_features(host, &["pidns", "program:claude", "messages"]);
        host
    });
    let mut launch = lab.launch_command("seven", 1);
    let spec = SessionSpec {
        chat: true,
        needs: "program:claude".into(),
        run: stratavore_model::RunOrders { message: "first".into(), ..Default::default() },
        ..SessionSpec::default()
    };
    launch.spec.session = Some(Box::new(spec));
    let runner = launch.ids[0];
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    let epoch = lab.assign(runner, host).unwrap();
    let session = lab.state.runner(runner).unwrap().spec.session.as_ref().unwrap().id;
    let node = Actor::Node(lab.state.nodes().find(|node| !node.removed).unwrap().id);
    lab.apply(node, None, Command::JoinSession(JoinSession { session, epoch, after: None }))
        .reply
        .into_result()
        .unwrap();
    let pieces = ["a", "b"]
        .map(|id| Piece { id: id.repeat(12), part: Part::inline(id.into()), ends_line: true })
        .into();
    lab.apply_as_admin(Command::SendMessages(SendMessages { runner, pieces, how: "send".into() })).unwrap();
    let call = Collection { delivered: vec![runner.to_string()], take: Take::Next, ..Collection::default() };
    lab.as_host(
        host,
        Command::CollectMessages(CollectMessages { host, session, epoch, call, is_last: false }),
    )
    .unwrap();
    let presence = |lab: &Lab, is_reachable| {
        let node = lab.state.nodes().find(|node| !node.removed).unwrap().id;
        Command::RecordNodePresence(stratavore_model::command::RecordNodePresence { node, is_reachable })
    };
    for is_reachable in [false, false, true] {
        lab.apply_as_system(presence(lab, is_reachable)).unwrap();
    }
    let action = stratavore_model::command::RecordAction {
        action: "transfer_leader".into(),
        details: "to node 1".into(),
    };
    lab.apply_as_admin(Command::RecordAction(action)).unwrap();
    let withdraw = |id: &str| Command::WithdrawMessage(WithdrawMessage { session, id: id.into() });
    lab.apply_as_admin(withdraw("aaa")).expect_err("the host has taken it");
    lab.apply_as_admin(withdraw("bbb")).unwrap();
    let summary = Summary {
        tree: "/srv".into(),
        problem: "full".into(),
        takes_messages: true,
        missing: "a turn".into(),
        ..Summary::default()
    };
    let notes = vec![SessionNote { session, epoch, summary }];
    lab.as_host(host, Command::RecordSessionSummaries(RecordSessionSummaries { host, notes })).unwrap();
    let to_west =
        |accept_loss| Command::MoveSession(MoveSession { session, host: "west".into(), accept_loss });
    lab.apply_as_admin(to_west(false)).expect_err("only its host has its work");
    lab.apply_as_admin(to_west(true)).unwrap();
}
