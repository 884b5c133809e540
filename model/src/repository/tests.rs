use super::*;
use crate::command::{Command, CreateProject, CreateSchedule, FireSchedule, RecordPrograms};
use crate::lab::{Lab, admin, lab_at_cluster_version};
use crate::session::start::environment_feature;
use crate::session::{JournalPosition, Origin};

const URL: &str = "https://example.com/web.git";

/// A cluster whose project `web` has a repository and no directory.
fn cluster() -> Lab {
    cluster_at(7)
}

#[test]
fn an_approval_holds_only_for_the_url_that_the_operator_gave() {
    let mut project = cluster().state.project(&"web".parse().unwrap()).unwrap().clone();
    for (url, is_approved, expected) in [
        (None, true, false),
        (Some(URL), true, true),
        (None, false, true),
        (Some(URL), false, true),
        (Some("https://example.com/other.git"), false, false),
        (Some(URL), false, false),
    ] {
        let change =
            RepositoryChange { url: url.map(Into::into), is_approved, ..RepositoryChange::default() };
        change.apply_to(&mut project).unwrap();
        assert_eq!(project.repository.as_ref().unwrap().is_approved, expected, "{change:?}");
    }
}

fn cluster_at(version: u32) -> Lab {
    let mut lab = lab_at_cluster_version(version);
    let repository = Some(Box::new(ProjectRepository {
        url: URL.into(),
        branch: "main".into(),
        keep_warm: 0,
        is_approved: false,
    }));
    let (path, command, agent, time_zone) = Default::default();
    let name = "web".parse().unwrap();
    let create = CreateProject {
        name,
        path,
        command,
        max_runners: 50,
        agent,
        max_memory_bytes: 0,
        time_zone,
        repository,
    };
    lab.apply_as_admin(Command::CreateProject(create)).unwrap();
    lab
}

fn spec_with(session: SessionSpec) -> RunnerSpec {
    RunnerSpec { session: Some(Box::new(session)), ..RunnerSpec::default() }
}

fn on_branch(branch: &str, mut spec: RunnerSpec) -> RunnerSpec {
    spec.session.get_or_insert_default().repository =
        Some(Box::new(SessionRepository { branch: branch.into(), ..Default::default() }));
    spec
}

fn copy_of(scope: &str) -> SessionSpec {
    let origin = Origin { scope: scope.into(), end: JournalPosition { epoch: 0, offset: 1 }, turn: None };
    SessionSpec { origin: Some(origin), ..Default::default() }
}

fn launch(lab: &mut Lab, project: &str, spec: RunnerSpec) -> Result<SessionSpec, Rejected> {
    let mut launch = lab.launch_command(project, 1);
    let runner = launch.ids[0];
    launch.spec = spec;
    lab.apply_as_admin(Command::Launch(launch))?;
    Ok(lab.state.runner(runner).unwrap().spec.session.as_deref().cloned().unwrap_or_default())
}

#[test]
fn urls_are_those_of_gits_own_transports_without_a_login() {
    let good = "https://h.example/a/b.git http://127.0.0.1:80/a ssh://git@h:22/a git@h:a/b.git h:a git@[::1]:a \
                ssh://[::1]/a git://h/a file:///srv/a /srv/a";
    for url in good.split(' ') {
        assert!(check_url(url).is_ok(), "{url}");
    }
    let bad = " web ../web ./a:b -oX:a ssh://-oX/a git@-h:a h:-a ext::sh fd::3 x::https://h/a ftp://h/a file://a https://h \
               https:///a /a\nb https://u:hunter2/x@h/a u:hunter2@h/a";
    for url in bad.split(' ') {
        assert!(!check_url(url).expect_err(url).message.contains("hunter2"));
    }
    for url in [
        "https://u:hunter2@h/a",
        "https://hunter2@h/a",
        "ssh://u:hunter2@h/a",
        "u:hunter2@h:a",
        "https://h/a?t=hunter2",
    ] {
        let mut lab = cluster();
        let refusal = format!("{:?}", lab.set_repository("web", Some(url), None).unwrap_err());
        assert!(refusal.contains("GIT_TOKEN") && !refusal.contains("hunter2"), "{refusal}");
        assert!(!format!("{:?}", lab.changes).contains("hunter2"));
    }
}

#[test]
fn branch_names_are_gits() {
    for name in ["", "main", "fix/a-1.2", "größe", "a@b"] {
        assert!(check_branch("", name).is_ok(), "{name}");
    }
    for name in ["-a", "a b", "a..b", "a/", "/a", "a/.b", "a.lock", "a.", "a:b", "a*", "a@{1}", "HEAD", "a\n"]
    {
        assert!(check_branch("", name).is_err(), "{name}");
    }
}

#[test]
fn a_project_always_has_a_directory_or_a_repository() {
    let mut lab = cluster();
    assert_eq!(lab.set_repository("web", Some(""), None).unwrap_err().field.as_deref(), Some("path"));
    lab.create_project("dir", 5).unwrap();
    let before = lab.project("dir").clone();
    assert!(lab.set_repository("dir", None, Some("main")).is_err());
    lab.set_repository("dir", Some(URL), Some("main")).unwrap();
    lab.set_repository("dir", Some(""), None).unwrap();
    assert_eq!(*lab.project("dir"), before);
    assert!(launch(&mut lab, "dir", on_branch("fix", RunnerSpec::default())).is_err());
}

#[test]
fn only_a_launch_without_files_of_its_own_starts_from_the_repository() {
    let mut lab = cluster();
    for (spec, branch) in [(RunnerSpec::default(), "main"), (on_branch("fix", RunnerSpec::default()), "fix")]
    {
        let session = launch(&mut lab, "web", spec).unwrap();
        let expected = SessionRepository {
            url: URL.into(),
            branch: branch.into(),
            base_branch: "main".into(),
            is_named: false,
        };
        assert_eq!((*session.repository.unwrap(), session.workspace), (expected, Workspace::Worktree));
    }
    let works_in = |workspace| spec_with(SessionSpec { workspace, ..Default::default() });
    let in_directory = RunnerSpec { workdir: "/srv".into(), ..Default::default() };
    for spec in [in_directory, works_in(Workspace::Scratch), spec_with(copy_of("seed.1"))] {
        assert_eq!(launch(&mut lab, "web", spec.clone()).unwrap().repository, None);
        assert!(launch(&mut lab, "web", on_branch("fix", spec)).unwrap_err().message.contains("--branch"));
    }
    assert!(launch(&mut lab, "web", works_in(Workspace::Path)).is_err());
}

#[test]
fn a_resume_keeps_the_repository_and_no_request_chooses_a_url() {
    let mut lab = cluster();
    let first = launch(&mut lab, "web", RunnerSpec::default()).unwrap();
    let runner = lab.state.session(first.id).unwrap().runner.unwrap();
    lab.kill(&[runner], false).unwrap();
    lab.set_repository("web", Some("/srv/moved.git"), None).unwrap();
    let repository = Some(Box::new(SessionRepository { url: "/other".into(), ..Default::default() }));
    let new = SessionSpec { repository: repository.clone(), ..Default::default() };
    assert!(launch(&mut lab, "web", spec_with(new.clone())).is_err());
    let resume = spec_with(SessionSpec { id: first.id, resumes: true, ..new });
    assert!(launch(&mut lab, "web", on_branch("fix", resume.clone())).is_err());
    assert_eq!(launch(&mut lab, "web", resume).unwrap().repository, first.repository);
    let fork = spec_with(SessionSpec { repository, ..copy_of(&first.id.to_string()) });
    assert_eq!(launch(&mut lab, "web", fork).unwrap().repository, None);
}

#[test]
fn a_schedule_gets_the_project_as_it_is_when_it_fires() {
    let mut lab = cluster();
    let (launch, at, runner) = (lab.launch_command("web", 1), lab.now, lab.fresh_runner_id());
    let create = CreateSchedule {
        tasks: Vec::new(),
        id: "s".into(),
        launch,
        cron: String::new(),
        time_zone: String::new(),
        first_at: at,
    };
    lab.apply_as_admin(Command::CreateSchedule(Box::new(create))).unwrap();
    lab.set_repository("web", None, Some("next")).unwrap();
    let fire = FireSchedule { id: "s".into(), due_at: at, next_at: None, runners: vec![runner], file: None };
    lab.apply_as_system(Command::FireSchedule(fire)).unwrap();
    let session = lab.state.runner(runner).unwrap().spec.session.clone().unwrap();
    assert_eq!(session.repository.unwrap().branch, "next");
}

#[test]
fn only_a_sandbox_with_known_inputs_prefers_environments() {
    let mut lab = cluster();
    let upload = spec_with(SessionSpec { inputs: "i".into(), ..copy_of("seed.1") });
    let sandboxed = |spec: RunnerSpec| RunnerSpec { isolation: crate::Isolation::Sandbox, ..spec };
    for (spec, inputs) in [(RunnerSpec::default(), ""), (upload.clone(), "i")] {
        let expected =
            [String::new(), admin().to_string()].map(|person| environment_feature("web", &person, inputs));
        assert_eq!(launch(&mut lab, "web", sandboxed(spec)).unwrap().environments, expected);
    }
    for spec in [upload, sandboxed(spec_with(copy_of("seed.1")))] {
        assert!(launch(&mut lab, "web", spec).unwrap().environments.is_empty());
    }
}

#[test]
fn the_environments_of_a_host_are_recorded_from_version_7_on() {
    for (version, expected) in [(6, 0), (7, 64)] {
        let mut lab = lab_at_cluster_version(version);
        let host = lab.add_connected_host("a", 1);
        let before = lab.state.host(host).unwrap().features.len();
        for (reported, kept) in [(70, expected), (0, 0)] {
            let features = (0..reported).map(|n| format!("environment:{n}")).collect();
            lab.as_host(host, Command::RecordPrograms(RecordPrograms { host, features })).unwrap();
            assert_eq!(lab.state.host(host).unwrap().features.len(), before + kept);
        }
    }
}

#[test]
fn the_newest_launch_from_the_repository_sets_the_amount_of_the_files_budget() {
    for (version, expected) in [(10, [500, 500, 500]), (11, [500, 100, 900])] {
        let mut lab = cluster_at(version);
        let amounts = [500, 100, 900].map(|tokens_per_day| {
            let mut spec = spec_with(SessionSpec { agent: "claude".into(), ..SessionSpec::default() });
            spec.file = Some(Box::new(crate::ProjectFile { tokens_per_day, ..Default::default() }));
            launch(&mut lab, "web", spec).unwrap();
            crate::spending::budgets(&lab.state, Some("file:web")).next().unwrap().amount
        });
        assert_eq!(amounts, expected, "version {version}");
    }
}
