//! Sample rows of the replicated state, for the test that encodes rows to protobuf and decodes them again: a user with roles, and
//! a schedule created by that user. The values are arbitrary.

use std::sync::Arc;

use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::identity::sign_on::{
    CommandLine, LoginDecision, PendingLogin, ProviderAccount, SignOn,
};
use stratavore_model::{self as model, Actor, Millis, Row};

pub(super) fn rows() -> [Row; 2] {
    let roles =
        Roles { global: Some(UserRole::Viewer), projects: [("p".parse().unwrap(), UserRole::Admin)].into() };
    let user = model::UserRecord {
        name: "u".parse().unwrap(),
        created_at: Millis(1),
        removed: true,
        sign_on: Some(Arc::new(sign_on(&roles))),
        suspension: Some("why".into()),
        roles: Some(Arc::new(roles)),
        // How many times the user has lost permissions.
        demotions: 2,
    };
    let schedule = model::runner::schedule::ScheduleRecord {
        id: "s".into(),
        project: "p".parse().unwrap(),
        count: 2,
        name: Some("n".parse().unwrap()),
        spec: super::runner_spec(),
        no_queue: true,
        created_by: Actor::User(user.name.clone()),
        cron: "0 3 * * *".into(),
        time_zone: "UTC".into(),
        next_at: Some(Millis(3)),
        runners: vec![super::runner_id()],
        // The reason why the schedule's last launch was skipped.
        skipped: "why".into(),
        tasks: vec![model::workflow::Task {
            project: "p".parse().unwrap(),
            name: Some("n".parse().unwrap()),
            count: 1,
            no_queue: true,
            spec: super::runner_spec(),
            after: vec!["a".into()],
            rivals: vec![super::runner_spec()],
            rule: model::workflow::ChoiceRule::Manual,
        }],
    };
    [Row::User(user), schedule.into()]
}

fn sign_on(roles: &Roles) -> SignOn {
    let command_line = CommandLine { spki: [7; 32], name: "n".into() };
    SignOn {
        account: ProviderAccount {
            issuer: "i".into(),
            subject: "s".into(),
            login: Some("l".into()),
            email: Some("e".into()),
            roles: roles.clone(),
        },
        added_roles: Roles::cluster_wide(UserRole::Operator),
        secret_token: Some(model::SecretBytes::new(vec![1])),
        confirmed_at: Millis(4),
        revision: 5,
        command_lines: vec![command_line.clone()],
        pending_login: Some(PendingLogin {
            code: "c".into(),
            expires_at: Millis(6),
            command_line: Some(command_line),
            decision: Some(LoginDecision::Refused),
        }),
    }
}
