//! Sample values for the tests that encode a record and decode it again: a project, its quotas, and the settings from its
//! `.stratavore.yaml` file. The field values are arbitrary.

use stratavore_model::command::{CreateProject, SetResourceQuotas};
use stratavore_model::repository::ProjectRepository;
use stratavore_model::{Command, Millis, ProjectFile, ProjectRecord, Quotas, Row};

pub(super) fn project_file() -> Box<ProjectFile> {
    Box::new(ProjectFile {
        quotas: Quotas { runners: 1, cpu_milli: 2, memory_bytes: 3 },
        tokens_per_day: 4,
        description: "d".into(),
        model: "m".into(),
        max_tokens: 5,
    })
}

fn repository() -> Box<ProjectRepository> {
    Box::new(ProjectRepository { url: "u".into(), branch: "b".into(), keep_warm: 2, is_approved: true })
}

pub(super) fn create_project() -> Command {
    Command::CreateProject(CreateProject {
        name: "p".parse().unwrap(),
        path: "/p".into(),
        command: vec!["c".into()],
        max_runners: 3,
        agent: String::new(),
        max_memory_bytes: 4,
        time_zone: "z".into(),
        repository: Some(repository()),
    })
}

pub(super) fn set_resource_quotas() -> Command {
    Command::SetResourceQuotas(SetResourceQuotas {
        project: Some("p".parse().unwrap()),
        runners: None,
        cpu_milli: Some(0),
        memory_bytes: Some(1),
        configured: Some("c".into()),
    })
}

pub(super) fn project_row() -> Row {
    Row::from(ProjectRecord {
        name: "p".parse().unwrap(),
        path: "/p".into(),
        command: vec!["c".into()],
        max_runners: 1,
        created_at: Millis(2),
        names_given: 3,
        tells_overlaps: true,
        gathers_evidence: true,
        unsandboxed_tasks: true,
        setup: Some(super::setup::project_setup()),
        needs_test_reports: true,
        needs_check_port: true,
        needs_services: true,
        reviewer: Some("reviewer".into()),
        agent: String::new(),
        weight: 4,
        isolation: stratavore_model::Isolation::User,
        sandbox: Some(Box::default()),
        served_at: Millis(5),
        max_cpu_milli: 6,
        max_memory_bytes: 7,
        time_zone: "z".into(),
        file: Some(project_file()),
        repository: Some(repository()),
    })
}
