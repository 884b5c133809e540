//! Tests the text and JSON output for runners.

use super::super::json::tests::to_compact_json;
use super::detail::*;
use super::*;
use crate::view::json::List;

fn running_runner() -> v1::Runner {
    v1::Runner {
        id: "abcdefghjk".to_owned(),
        name: "demo-1".to_owned(),
        project: "demo".to_owned(),
        state: RunnerState::Running.into(),
        epoch: Some(v1::Epoch { incarnation: 1, index: 42 }),
        host: "alpha".to_owned(),
        pid: 4711,
        spec: Some(v1::RunnerSpec {
            command: vec!["bash".to_owned()],
            tty: true,
            slots: 1,
            ..Default::default()
        }),
        created_at_unix_ms: 1_700_000_000_000,
        created_by: "alice".to_owned(),
        started_at_unix_ms: 1_700_000_001_500,
        ..Default::default()
    }
}

#[test]
fn a_running_runner_as_json() {
    assert_eq!(
        to_compact_json(&List::new("RunnerList", vec![RunnerJson::from(&running_runner())])),
        concat!(
            r#"{"apiVersion":"stratavore.v1","kind":"RunnerList","items":[{"id":"abcdefghjk","name":"demo-1","#,
            r#""project":"demo","state":"running","epoch":"1.42","host":"alpha","pid":4711,"command":["bash"],"#,
            r#""on_disconnect":"keep","hold_ms":null,"restart":"never","restarts":0,"restart_attempts":0,"#,
            r#""restart_limit":null,"not_before":null,"created_at":"2023-11-14T22:13:20.000Z","#,
            r#""started_at":"2023-11-14T22:13:21.500Z","ended_at":null,"reason":null,"last_exit":null,"exit":null}]}"#
        )
    );
}

#[test]
fn the_unknown_fields_of_a_pending_runner_are_null() {
    let pending = v1::Runner {
        id: "abcdefghjk".to_owned(),
        name: "demo-1".to_owned(),
        project: "demo".to_owned(),
        state: RunnerState::Pending.into(),
        reason: "quota_reached".to_owned(),
        created_at_unix_ms: 1_700_000_000_000,
        ..Default::default()
    };
    assert_eq!(
        to_compact_json(&RunnerJson::from(&pending)),
        concat!(
            r#"{"id":"abcdefghjk","name":"demo-1","project":"demo","state":"pending","epoch":null,"host":null,"#,
            r#""pid":null,"command":[],"on_disconnect":"keep","hold_ms":null,"restart":"never","restarts":0,"#,
            r#""restart_attempts":0,"restart_limit":null,"not_before":null,"#,
            r#""created_at":"2023-11-14T22:13:20.000Z","started_at":null,"ended_at":null,"#,
            r#""reason":"quota_reached","last_exit":null,"exit":null}"#
        )
    );
}

#[test]
fn an_exit_has_a_code_or_a_signal() {
    let mut ended = running_runner();
    ended.exit = Some(v1::Exit { code: Some(3), reason: "exited".to_owned(), ..Default::default() });
    assert!(
        to_compact_json(&RunnerJson::from(&ended))
            .ends_with(r#""exit":{"code":3,"signal":null,"reason":"exited"}}"#)
    );
    ended.exit = Some(v1::Exit { signal: Some(9), reason: "killed".to_owned(), ..Default::default() });
    assert!(
        to_compact_json(&RunnerJson::from(&ended))
            .ends_with(r#""exit":{"code":null,"signal":9,"reason":"killed"}}"#)
    );
    assert_eq!(exit_text(&ended.exit.unwrap()), "ended by signal 9 (killed)");
}

#[test]
fn a_restart_policy_is_shown_with_the_next_restart() {
    let mut runner = running_runner();
    let exit = v1::Exit { code: Some(7), reason: "exited".to_owned(), ..Default::default() };
    let last_start = v1::LastStart {
        epoch: Some(v1::Epoch { incarnation: 1, index: 9 }),
        host: "alpha".to_owned(),
        exit: Some(exit.clone()),
    };
    runner.state = RunnerState::Pending.into();
    runner.spec.as_mut().unwrap().restart = v1::RestartPolicy::OnFailure.into();
    (runner.restarts, runner.restart_attempts, runner.restart_limit) = (2, 2, 3);
    (runner.not_before_unix_ms, runner.last_start) = (1_700_000_004_000, Some(last_start));
    assert_eq!(reason_column(&runner), "exited with 7; restart 2 of 3 in 0s");
    let json = to_compact_json(&RunnerJson::from(&runner));
    assert!(
            json.contains(
                r#""restart":"on-failure","restarts":2,"restart_attempts":2,"restart_limit":3,"not_before":"2023-11-14T22:13:24.000Z","#
            ),
            "{json}"
        );
    assert!(json.contains(r#""last_exit":{"code":7,"signal":null,"reason":"exited"},"#), "{json}");
    let text = anstream::adapter::strip_str(&format_details(&runner, None)).to_string();
    insta::assert_snapshot!("details_before_a_restart", text);
    runner.state = RunnerState::Failed.into();
    (runner.exit, runner.reason) = (Some(exit), RESTART_LIMIT_REASON.to_owned());
    assert_eq!(reason_column(&runner), "exited with 7 after 3 restarts");
}

#[test]
fn commands_are_shown_as_typed() {
    let mut runner = running_runner();
    runner.spec.as_mut().unwrap().command = ["sh", "-c", "echo 'a b'", ""].map(str::to_owned).to_vec();
    assert_eq!(command_text(&runner), r#"sh -c "echo 'a b'" ''"#);
}

#[test]
fn the_time_until_a_disconnected_runner_stops_is_shown() {
    let mut runner = running_runner();
    let stop = v1::OnDisconnect::Stop.into();
    (runner.on_disconnect, runner.hold_ms) = (stop, 90_000);
    assert!(
        to_compact_json(&RunnerJson::from(&runner)).contains(r#""on_disconnect":"stop","hold_ms":90000,"#)
    );
    let text = |runner: &v1::Runner| anstream::adapter::strip_str(&format_details(runner, None)).to_string();
    insta::assert_snapshot!("details_stop_on_disconnect", text(&runner));
    // The launch asked for `stop`, but `keep` is in force, because the host cannot guarantee the stop (it cannot "fence").
    runner.on_disconnect = v1::OnDisconnect::Keep.into();
    runner.spec.as_mut().unwrap().on_disconnect = stop;
    insta::assert_snapshot!("details_host_cannot_fence", text(&runner));
    assert!(
        to_compact_json(&RunnerJson::from(&runner)).contains(r#""on_disconnect":"keep","hold_ms":null,"#)
    );
}

#[test]
fn details_leave_out_what_is_unknown() {
    let text = anstream::adapter::strip_str(&format_details(&running_runner(), None)).to_string();
    insta::assert_snapshot!("details_running", text);
}

#[test]
fn the_table_shows_why_each_runner_is_in_its_state() {
    // Two and a half hours ago, so that the age stays `2h` on a slow machine.
    let created_at_unix_ms = jiff::Timestamp::now().as_millisecond() - 9_000_000;
    let runner = |name: &str, id: &str, state: RunnerState| v1::Runner {
        name: name.to_owned(),
        id: id.to_owned(),
        state: state.into(),
        created_at_unix_ms,
        ..running_runner()
    };
    let exit = v1::Exit { code: Some(3), reason: "exited".to_owned(), ..Default::default() };
    let runners = [
        runner("demo-1", "abcdefghjk", RunnerState::Running),
        v1::Runner {
            host: String::new(),
            epoch: None,
            pid: 0,
            reason: "quota_reached".to_owned(),
            ..runner("demo-2", "bcdefghjkm", RunnerState::Pending)
        },
        v1::Runner { exit: Some(exit), ..runner("demo-3", "cdefghjkmn", RunnerState::Failed) },
    ];
    let text = |verbose| anstream::adapter::strip_str(&table(&runners, verbose).render(None)).to_string();
    insta::assert_snapshot!("table", text(false));
    insta::assert_snapshot!("table_verbose", text(true));
}
