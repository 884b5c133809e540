//! Plays the leader and the hosts for a project's setup.

use stratavore_model::command::{AdvanceSetup, PullLaunch};
use stratavore_model::session::report::TaskReport;
use stratavore_model::session::{Mode, Summary, Workspace};
use stratavore_model::setup::{ProjectSetup, SETUP_FEATURE, SetupOrder, SetupReport};
use stratavore_model::workflow::Task;
use stratavore_model::{Command, HostId, Isolation, SessionSpec};

use super::tasks::{FEATURES, task};
use super::{Lab, admin};

/// A coding agent's task in the project `tasks`, whose files have no project file.
pub(crate) fn first_task(name: &str) -> Task {
    let mut first = task(name, &[]);
    first.spec.isolation = Isolation::Sandbox;
    first.spec.session = Some(Box::new(SessionSpec {
        agent: "claude".into(),
        needs: "sessions".into(),
        mode: Some(Mode::Task),
        workspace: Workspace::Worktree,
        uses_setup: true,
        ..SessionSpec::default()
    }));
    first
}

pub(crate) fn report_setup(summary: &mut Summary, report: SetupReport) {
    summary.report = Some(Box::new(TaskReport { setup: Some(report.into()), ..TaskReport::default() }));
}

impl Lab {
    pub(crate) fn connect_for_setups(&mut self, host: HostId) {
        self.connect_with_features(host, &[&FEATURES[..], &[SETUP_FEATURE]].concat());
    }

    pub(crate) fn setup(&self) -> ProjectSetup {
        self.state.setup(&"tasks".parse().unwrap()).cloned().unwrap_or_default()
    }

    /// The leader's answer to the project's wish.
    pub(crate) fn start_setup(&mut self, name: &str) {
        let mut setup = first_task(name);
        setup.spec.session.as_mut().unwrap().setup =
            Some(Box::new(SetupOrder { is_automatic: true, ..SetupOrder::default() }));
        let launch = setup.launch(setup.spec.clone(), &[self.fresh_runner_id()]);
        self.advance_setup(Some(PullLaunch { person: admin(), launch }), None);
    }

    pub(crate) fn advance_setup(&mut self, launch: Option<PullLaunch>, refusal: Option<String>) {
        let (project, wanted_by) = ("tasks".parse().unwrap(), self.setup().wanted_by);
        let step = AdvanceSetup { project, wanted_by, launch, refusal };
        self.apply_as_system(Command::AdvanceSetup(Box::new(step))).unwrap();
    }

    pub(crate) fn prove_setup(&mut self, host: HostId, name: &str, text: &str) {
        self.run_task(host, name, 0);
        let report = SetupReport { text: text.into(), changes_file: true, ..SetupReport::default() };
        self.store_task_with(name, |summary| report_setup(summary, report));
    }
}
