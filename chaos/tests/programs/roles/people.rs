//! What people with different roles see, and what happens when they lose them.

use stratavore_chaos::api;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ran::run;
use stratavore_proto::v1;
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;

use super::{by, person, project_with_session, words};

#[test]
fn a_developer_sees_and_ends_only_what_belongs_to_their_project() {
    let farm = LocalFarm::start();
    let [_, hidden] = ["web", "payroll"].map(|name| project_with_session(&farm, name));
    let context = person(&farm, "dev", "--as Developer --project web");
    person(&farm, "clerk", "--project payroll");
    for line in [
        "projects",
        "quotas",
        "runners --all",
        "sessions",
        "events --no-follow",
        "history",
        "audit list",
        "users",
    ] {
        let ran = by(&farm, "dev", &format!("{line} -o json")).ok();
        assert!(ran.stdout.contains("web") && !ran.stdout.contains("payroll"), "{ran}");
    }
    let watch = farm.terminal_of(&farm.cli_command_as(&context, &["watch"]), 24, 100);
    watch.shows("web-1");
    by(&farm, "clerk", "launch payroll -- cat").ok();
    std::fs::write(farm.work().join("file"), "text").unwrap();
    by(&farm, "dev", "launch web --from . -- cat").ok();
    watch.shows("web-2");
    assert!(!watch.grid().to_string().contains("payroll"));
    by(&farm, "dev", "sessions show web-1").ok();
    for line in ["kill payroll-1", "kill --project payroll", "logs payroll-1", "fork payroll-1", "new mine"] {
        by(&farm, "dev", line).refused(4, &["yours: developer in web"]);
    }
    let refused = api::runtime().block_on(async {
        let origin = Some(v1::SessionOrigin { scope: hidden, ..Default::default() });
        let spec = Some(v1::RunnerSpec {
            session: Some(v1::SessionSpec { origin, ..Default::default() }),
            ..Default::default()
        });
        let fork = v1::LaunchRunnersRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            project: "web".into(),
            spec,
            ..Default::default()
        };
        RunnerServiceClient::new(api::connect(&context).await.unwrap())
            .launch_runners(fork)
            .await
            .unwrap_err()
    });
    assert_eq!(
        refused.code(),
        tonic::Code::PermissionDenied,
        "forking another project's session must be denied"
    );
    assert_eq!(by(&farm, "dev", "kill all -o json").ok().items("RunnerList").len(), 2);
    assert_eq!(farm.cli(&words("runners payroll -o json")).ok().items("RunnerList").len(), 2);
    assert!(farm.cli(&words("audit list --actor dev")).ok().stdout.contains("refused"));
}

#[test]
fn only_the_launcher_sees_the_values_of_environment_variables() {
    let farm = LocalFarm::start();
    farm.project("web");
    let runner = farm.running("web", &["-e", "KEY=hunter2"], &["cat"]);
    for (role, shown) in [("viewer", 0), ("developer", 0), ("launcher", 4)] {
        let (context, runner) = (
            if role == "launcher" {
                farm.admin_context()
            } else {
                person(&farm, role, &format!("--as {role}"))
            },
            runner.clone(),
        );
        let answers = api::runtime().block_on(async {
            let mut client = RunnerServiceClient::new(api::connect(&context).await.unwrap());
            let answers = (
                client.list_runners(v1::ListRunnersRequest::default()).await.unwrap(),
                client.get_runner(v1::GetRunnerRequest { runner: runner.clone(), read: None }).await.unwrap(),
                client.explain_runner(v1::ExplainRunnerRequest { runner }).await.unwrap(),
                client
                    .watch_runners(v1::WatchRunnersRequest::default())
                    .await
                    .unwrap()
                    .into_inner()
                    .message()
                    .await
                    .unwrap(),
            );
            format!("{answers:?}")
        });
        assert_eq!(answers.matches("hunter2").count(), shown, "{answers}");
    }
}

#[test]
fn a_demoted_or_removed_user_loses_the_terminal_on_any_node_and_the_runner_stays() {
    let farm = Plan::default().nodes(3).start();
    farm.project("web");
    for (node, name, change) in
        [(1, "demoted", "users set demoted --as viewer"), (2, "removed", "users remove user/removed")]
    {
        let context = person(&farm, name, "");
        by(&farm, name, &format!("launch web --name {name} -- cat")).ok();
        let attach =
            farm.cli_command_as(&context, &["--cluster", &farm.nodes[node].endpoint(), "attach", name]);
        let mut terminal = farm.terminal_of(&attach, 24, 100);
        terminal.receives("attached to");
        farm.cli(&words(change)).ok();
        assert_eq!(terminal.wait().code(), Some(4), "{}", terminal.grid());
        farm.cli(&["send", name, "--steal", "still here"]).ok();
    }
    by(&farm, "demoted", "runners").ok();
    by(&farm, "removed", "runners").refused(4, &["removed"]);
}

#[test]
fn the_last_admin_cannot_be_removed_and_no_old_token_or_recreated_project_restores_rights() {
    let farm = LocalFarm::start();
    farm.project("web");
    for line in ["users remove admin", "users set admin --as admin --project web"] {
        farm.cli(&words(line)).refused(5, &["last admin"]);
    }
    farm.cli(&words("token create --role host --as viewer")).refused(2, &["only people"]);
    farm.cli(&words("token create --role user --project wbe")).refused(3, &["no project wbe"]);
    person(&farm, "second", "--as admin");
    by(&farm, "second", "token create --role user").ok().says(&["developer in every project"]);
    farm.cli(&words("users set second --as admin --project web")).ok();
    for line in ["users set second --as admin --keep", "users set admin --as viewer --project web"] {
        by(&farm, "second", line).refused(4, &["admin for the whole cluster"]);
    }
    farm.cli(&words("token create --role user --project web")).ok();
    farm.cli(&words("projects remove web")).ok();
    farm.project("web");
    by(&farm, "second", "runners web").refused(4, &["yours: none"]);
    assert_eq!(farm.cli(&words("token list")).ok().stdout.matches("revoked").count(), 2);
}

#[test]
fn a_schedule_fires_with_the_current_rights_of_its_creator() {
    let farm = LocalFarm::start();
    farm.project("web");
    let context = person(&farm, "lead", "--as admin --project web");
    for line in ["launch web --priority 1", "launch web --priority 1 --at 1h", "projects set web --weight 9"]
    {
        by(&farm, "lead", line).refused(4, &["operator for the whole cluster"]);
    }
    run(&mut farm.cli_command_as(&context, &["launch", "web", "--cron", "* * * * * *", "--", "true"])).ok();
    assert!(farm.cli_until_ok(&words("describe web-1")).stdout.contains("by user/lead"));
    farm.cli(&words("users set lead --as viewer")).ok();
    eventually_true("the schedule's launches to be denied", SOON, || {
        farm.cli(&["schedules"]).stdout.contains("not_allowed")
    });
    farm.cli(&words("users remove lead")).ok().says(&["their schedule", "in web is removed"]);
    assert!(farm.cli(&words("schedules -o json")).ok().items("ScheduleList").is_empty());
}

#[test]
fn only_its_first_writer_adds_to_an_import_and_no_developer_reads_it_before_it_has_a_project() {
    use v1::session_service_client::SessionServiceClient;
    use v1::store_request::Verb;

    let farm = LocalFarm::start();
    project_with_session(&farm, "web");
    let context = person(&farm, "dev", "--as developer --project web");
    farm.project("api");
    let other = person(&farm, "other", "--as developer --project api");
    let key = v1::StoreKey { scope: uuid::Uuid::new_v4().to_string(), epoch: 0, file: "notes".into() };
    let request = |verb| v1::StoreRequest { key: Some(key.clone()), verb: Some(verb), ..Default::default() };
    api::runtime().block_on(async {
        let mut client = SessionServiceClient::new(api::connect(&context).await.unwrap());
        client.use_store(request(Verb::Append("text".into()))).await.unwrap();
        let mut other = SessionServiceClient::new(api::connect(&other).await.unwrap());
        for (file, offset) in [("notes", 4), ("journal", 0)] {
            let key = Some(v1::StoreKey { file: file.into(), ..key.clone() });
            let more = v1::StoreRequest { key, offset, ..request(Verb::Append("more".into())) };
            let refused = other.use_store(more.clone()).await.unwrap_err();
            assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
            client.use_store(more).await.unwrap();
        }
        for verb in [Verb::List(true), Verb::Read(4)] {
            let refused = client.use_store(request(verb)).await.unwrap_err();
            assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
        }
    });
}
