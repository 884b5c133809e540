use super::*;
use crate::command::{AccountCheck, CreateBearer, RemoveUser, RevokeBearer, SetRoles};
use crate::forge::{ForgeLogin, ForgeRecord, ForgeRules};
use crate::identity::role::UserRole::{Admin, Developer, Operator, Viewer};
use crate::lab::Lab;
use crate::lab::sign_on::account;
use crate::state::query::{Admission, check_admission};
use crate::{Command, DAY_MS};

const BROWSER: u8 = 100;
const COMMAND_LINE: u8 = 101;
const API_TOKEN: u8 = 102;

fn admits(lab: &Lab, key: u8) -> bool {
    lab.state
        .key(&[key; 32])
        .is_some_and(|key| check_admission(&lab.state, &key.spki, &key.identity) == Admission::Admitted)
}

fn admin_with_every_kind_of_key() -> (Lab, Actor) {
    let mut lab = Lab::new();
    let person = lab.sign_in(account("1", "lead", Some(Admin)), BROWSER).unwrap();
    lab.log_in(BROWSER, COMMAND_LINE);
    let roles = Some(Roles::cluster_wide(Developer).into());
    let token = CreateBearer { key: [API_TOKEN; 32], roles, ttl_ms: 0, name: String::new() };
    lab.apply(person.clone(), None, Command::CreateBearer(token)).reply.into_result().unwrap();
    (lab, person)
}

#[test]
fn only_issuer_and_subject_make_a_person_and_everybody_has_stored_roles() {
    let mut lab = Lab::new();
    let viewer = |subject, login| account(subject, login, Some(Viewer));
    let cases = [
        (viewer("1", "First.Last@example.invalid"), "first-last"),
        (viewer("1", "renamed"), "first-last"),
        (viewer("2", "First.Last@example.invalid"), "first-last-2"),
        (
            ProviderAccount { issuer: "https://other.example".into(), ..viewer("1", "first_last") },
            "first-last-3",
        ),
        (viewer("3", "admin"), "admin-2"),
        (viewer("4", "web-bot"), "web-bot-2"),
        (viewer("5", "名前"), "same"),
        (ProviderAccount { email: None, ..viewer("6", "--") }, "person"),
    ];
    for (browser, (account, name)) in (BROWSER..).zip(cases) {
        let person = lab.sign_in(account, browser).unwrap();
        assert_eq!(format!("{person} {}", Roles::of(&lab.state, &person)), format!("user/{name} viewer"));
    }
    assert_eq!(lab.sign_in(account("9", "stranger", None), 200).unwrap_err().code, Code::NotAllowed);
    assert!(lab.state.users().all(|user| user.roles.is_some() && user.name.as_str() != "stranger"));
}

#[test]
fn each_answer_of_the_provider_ends_the_right_keys_and_a_return_revives_no_revoked_one() {
    let found = |subject, role| AccountCheck::Found(account(subject, "lead", role));
    let down = || AccountCheck::Unanswered("down".into());
    for (waited_ms, check, after_check, after_return) in [
        (DAY_MS, found("1", Some(Admin)), [true; 3], [true; 3]),
        (0, found("1", Some(Viewer)), [true, true, false], [true, true, false]),
        (0, found("1", None), [false; 3], [true; 3]),
        (0, found("2", Some(Admin)), [false; 3], [false, false, true]),
        (0, AccountCheck::Refused("gone".into()), [false; 3], [false, false, true]),
        (DAY_MS / 2, down(), [true; 3], [true; 3]),
        (DAY_MS, down(), [false; 3], [true; 3]),
    ] {
        let (mut lab, _) = admin_with_every_kind_of_key();
        let keys = |lab: &Lab| [BROWSER, COMMAND_LINE, API_TOKEN].map(|key| admits(lab, key));
        lab.advance_clock(waited_ms);
        lab.check_account("lead", check.clone());
        assert_eq!(keys(&lab), after_check, "{check:?}");
        let has_role =
            |key| Roles::of(&lab.state, &lab.state.key(&[key; 32]).unwrap().identity).has(Viewer, None);
        assert_eq!([BROWSER, COMMAND_LINE, API_TOKEN].map(has_role), after_check, "{check:?}");
        lab.sign_in(account("1", "lead", Some(Admin)), 110).unwrap();
        assert_eq!(keys(&lab), after_return, "{check:?}");
    }
}

#[test]
fn an_admin_who_returns_as_a_viewer_gets_no_api_token_back() {
    let (mut lab, _) = admin_with_every_kind_of_key();
    lab.check_account("lead", AccountCheck::Refused("gone".into()));
    lab.sign_in(account("1", "lead", Some(Viewer)), 110).unwrap();
    assert!(admits(&lab, 110) && !admits(&lab, API_TOKEN));
}

#[test]
fn a_refusal_from_before_the_newest_sign_in_does_not_count() {
    let (mut lab, _) = admin_with_every_kind_of_key();
    let late = lab.check_command("lead", AccountCheck::Refused("old token".into()));
    lab.sign_in(account("1", "lead", Some(Admin)), 110).unwrap();
    lab.as_node(late).unwrap();
    assert!(admits(&lab, 110));
}

#[test]
fn added_roles_outlast_a_check_but_admit_nobody_by_themselves() {
    let mut lab = Lab::new();
    let person = lab.sign_in(account("1", "lead", Some(Viewer)), BROWSER).unwrap();
    for (added, of_groups, expected) in [
        (Some(Operator), Some(Viewer), "operator"),
        (None, Some(Developer), "developer"),
        (Some(Admin), None, "none"),
    ] {
        let set =
            SetRoles { user: "lead".parse().unwrap(), role: added, projects: vec![], keeps_others: false };
        lab.apply_as_admin(Command::SetRoles(set)).unwrap();
        lab.check_account("lead", AccountCheck::Found(account("1", "lead", of_groups)));
        assert_eq!(Roles::of(&lab.state, &person).to_string(), expected);
    }
}

#[test]
fn the_last_admin_with_a_certificate_of_their_own_stays_and_a_removed_person_stays_out() {
    let (mut lab, _) = admin_with_every_kind_of_key();
    let mut remove =
        |user: &str| lab.apply_as_admin(Command::RemoveUser(RemoveUser { user: user.parse().unwrap() }));
    assert_eq!(remove("admin").unwrap_err().code, Code::LastAdmin);
    remove("lead").unwrap();
    assert_eq!(lab.sign_in(account("1", "lead", Some(Admin)), 110).unwrap_err().code, Code::IdentityRemoved);
}

#[test]
fn a_code_admits_only_the_machine_that_was_shown_and_only_for_who_entered_it() {
    let mut lab = Lab::new();
    let confirmed = Some(LoginDecision::Confirmed);
    let person = lab.sign_in(account("1", "lead", Some(Viewer)), BROWSER).unwrap();
    lab.sign_in(account("2", "other", Some(Viewer)), 110).unwrap();
    lab.decide_login(BROWSER, None).unwrap();
    assert!(lab.decide_login(BROWSER, confirmed).is_err(), "no machine was shown");
    lab.record_command_line(COMMAND_LINE);
    lab.record_command_line(111);
    assert!(lab.decide_login(110, None).is_err() && lab.decide_login(110, confirmed).is_err());
    assert!(!admits(&lab, COMMAND_LINE));
    lab.decide_login(BROWSER, confirmed).unwrap();
    lab.decide_login(BROWSER, confirmed).unwrap();
    assert!(admits(&lab, COMMAND_LINE) && !admits(&lab, 111));
    lab.apply(person, None, Command::RevokeBearer(RevokeBearer { key: [COMMAND_LINE; 32] }));
    assert!(!admits(&lab, COMMAND_LINE));
    lab.advance_clock(RECENT_SIGN_IN_MS);
    assert_eq!(lab.decide_login(BROWSER, None).unwrap_err().code, Code::NotAllowed);
}

#[test]
fn many_sign_ins_lock_nobody_out_and_keep_few_rows() {
    let mut lab = Lab::new();
    let before = lab.state.keys().count();
    for browser in 100..200 {
        lab.advance_clock(1000);
        lab.sign_in(account("1", "lead", Some(Viewer)), browser).unwrap();
    }
    assert_eq!(Vec::from_iter((100..200).filter(|key| admits(&lab, *key))), Vec::from_iter(168..200));
    assert_eq!(lab.state.keys().count(), before + 2 * bearer::DEVICES_MAX);
}

#[test]
fn only_the_providers_own_api_links_a_developer_and_only_while_they_are_one() {
    let (mut lab, _) = admin_with_every_kind_of_key();
    lab.sign_in(account("2", "guest", Some(Viewer)), 110).unwrap();
    let linked = |lab: &Lab, api_url: &str| {
        let secret = SecretBytes::new(Vec::new());
        let login = ForgeLogin {
            kind: "github".into(),
            api_url: api_url.into(),
            repository: "o/web".into(),
            git_url: "https://git.example/o/web.git".into(),
            default_branch: "main".into(),
            name: "bot".into(),
            app_id: String::new(),
            secret_value: secret.clone(),
        };
        let forge = ForgeRecord {
            project: "web".parse().unwrap(),
            login,
            rules: ForgeRules { links: [("by-hand".into(), "lead".into())].into(), ..ForgeRules::default() },
            bot: "web-bot".parse().unwrap(),
            secret_key: secret,
            since: 0,
            cursor: 0,
            problem: String::new(),
            failing_since: Millis(0),
            is_alarm: false,
            pokes: 0,
        };
        Vec::from_iter(forge.with_current_links(&lab.state).rules.links.into_keys()).join(" ")
    };
    for (api_url, logins) in [
        ("https://git.example/api/v1", "by-hand lead"),
        ("https://api.git.example", "by-hand lead"),
        ("https://git.example.org/api/v1", "by-hand"),
        ("https://git.example/o/files/raw/api/v1", "by-hand"),
    ] {
        assert_eq!(linked(&lab, api_url), logins, "{api_url}");
    }
    lab.check_account("lead", AccountCheck::Refused("gone".into()));
    assert_eq!(linked(&lab, "https://git.example/api/v1"), "");
}

#[test]
fn an_expired_sign_in_ends_the_browser_at_once_and_the_rest_after_the_grace_period() {
    for (waited_ms, expected) in [(DAY_MS / 2, [false, true, true]), (DAY_MS, [false; 3])] {
        let (mut lab, _) = admin_with_every_kind_of_key();
        let keys = |lab: &Lab| [BROWSER, COMMAND_LINE, API_TOKEN].map(|key| admits(lab, key));
        lab.advance_clock(waited_ms);
        lab.check_account("lead", AccountCheck::Expired("old".into()));
        assert_eq!(keys(&lab), expected);
        lab.sign_in(account("1", "lead", Some(Admin)), 110).unwrap();
        assert_eq!(keys(&lab), [false, true, true]);
    }
}

#[test]
fn nothing_starts_for_a_suspended_person_or_their_api_token() {
    for (key, role, starts) in
        [(BROWSER, Some(Admin), true), (BROWSER, None, false), (API_TOKEN, None, false)]
    {
        let (mut lab, _) = admin_with_every_kind_of_key();
        lab.create_project("web", 1).unwrap();
        let host = lab.add_connected_host("a", 2);
        let launch = lab.launch_command("web", 1);
        let waiting = launch.ids[0];
        let person = lab.state.key(&[key; 32]).unwrap().identity.clone();
        lab.apply(person, None, Command::Launch(launch)).reply.into_result().unwrap();
        let next = lab.launch("web", 1)[0];
        lab.check_account("lead", AccountCheck::Found(account("1", "lead", role)));

        assert_eq!(lab.assign(waiting, host).is_ok(), starts);
        assert_eq!(lab.state.runner(waiting).unwrap().reason.contains("has lost access"), !starts);
        assert_eq!(lab.assign(next, host).is_ok(), !starts, "the quota is free again");
    }
}
