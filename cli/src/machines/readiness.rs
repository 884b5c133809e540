//! The last steps of an installation: the members get their tools, and each host runs a test session.

use futures::{StreamExt, stream};
use stratavore_proto::v1::{GetStatusResponse, HostState};

use super::report::{self, Outcome};
use super::tools::{self, InstallArg, Tools};
use super::{PARALLEL, Role, machine};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::term::prompt::ask_yes_no;
use crate::test_session::{self, Tested, Verdict};

struct Member<'a> {
    role: Role,
    outcome: &'a mut Outcome,
    wanted: Vec<String>,
    /// `None` until it was asked with `wanted`.
    tools: Option<Result<Tools>>,
}

pub(super) async fn complete(app: &App, argument: &InstallArg, outcomes: &mut [Outcome]) -> Result<()> {
    let mut members = Vec::new();
    for outcome in outcomes {
        if let Some(role) = [Role::Node, Role::Host].into_iter().find(|role| outcome.ready(*role).is_some()) {
            members.push(Member { role, outcome, wanted: argument.install.clone(), tools: None });
        }
    }
    survey_all(&mut members).await;
    if argument.install.is_empty() && !app.globals.no_input && crate::term::is_interactive() {
        offer(&mut members)?;
        survey_all(&mut members).await;
    }
    members.iter_mut().for_each(Member::report_tools);
    if members.iter().any(|member| member.role == Role::Host) {
        test_session::remove_abandoned(app).await;
    }
    stream::iter(&mut members).for_each_concurrent(PARALLEL, |member| member.test(app)).await;
    Ok(())
}

async fn survey_all(members: &mut [Member<'_>]) {
    // One role after the other, because a machine with both has only one package manager.
    for role in [Role::Node, Role::Host] {
        let due = members.iter_mut().filter(|member| member.role == role && member.tools.is_none());
        stream::iter(due).for_each_concurrent(PARALLEL, Member::survey).await;
    }
}

/// Asks once for all machines.
fn offer(members: &mut [Member<'_>]) -> Result<()> {
    let mut offers = Vec::new();
    for member in members {
        let lacking: Vec<String> = member.tools.iter().flatten().flat_map(Tools::lacking).collect();
        if let Some((_, machine)) = member.outcome.ready(member.role).filter(|_| !lacking.is_empty()) {
            report::progress(
                machine.name(),
                &format!("the {} lacks {}", member.role.word(), lacking.join(", ")),
            );
            offers.push((member, lacking));
        }
    }
    if !offers.is_empty() && ask_yes_no("Install these, with each machine's package manager and npm? [y/N] ")?
    {
        for (member, lacking) in offers {
            member.wanted = lacking;
            member.tools = None;
        }
    }
    Ok(())
}

impl Member<'_> {
    async fn survey(&mut self) {
        let Some((_, machine)) = self.outcome.ready(self.role) else { return };
        if !self.wanted.is_empty() {
            report::progress(machine.name(), "installing the tools that it lacks");
        }
        self.tools = Some(tools::survey(machine, self.role, &self.wanted).await);
    }

    fn report_tools(&mut self) {
        let Some(survey) = &self.tools else { return };
        tools::notes(survey).into_iter().for_each(|note| self.outcome.note(note));
        if survey.as_ref().is_ok_and(|tools| !tools.installed.is_empty()) {
            self.outcome.mark_changed();
        }
        let failure = survey.as_ref().map_or_else(|failure| Some(failure.clone()), Tools::failure);
        if let Some(failure) = failure.filter(|_| !self.wanted.is_empty()) {
            self.outcome.add_failure(self.role, &failure);
        }
    }

    async fn test(&mut self, app: &App) {
        let Some((name, machine)) = self.outcome.ready(Role::Host) else { return };
        report::progress(machine.name(), "running a test session");
        let look = |status: &GetStatusResponse| {
            let mut connected = status
                .hosts
                .iter()
                .filter(|host| host.state() == HostState::Ready && !host.gateway.is_empty());
            let host =
                connected.find(|host| host.name == name).ok_or("its agent is not connected to a node")?;
            let mut agents = self.tools.iter().flatten().flat_map(|tools| &tools.agents);
            match agents.find(|agent| !test_session::coding_agents(host).contains(&agent.as_str())) {
                Some(agent) => Err(format!("its agent does not report {agent}")),
                None => Ok(host.clone()),
            }
        };
        let tested = match machine::await_status(app, look).await {
            Ok(host) => Box::pin(test_session::run(app, &host)).await,
            Err(cause) => Tested::failed(cause),
        };
        self.outcome.session = Some(tested.verdict);
        match tested.verdict {
            Verdict::Works => {}
            // Scripts that install the tools afterwards rely on exit code 0, so only asking for them makes this an error.
            Verdict::Fails if !self.wanted.is_empty() => {
                let failure = Failure::new(Exit::Generic, "it has joined, but sessions do not work there");
                self.outcome.add_failure(Role::Host, &failure.cause(&tested.detail).advise(tested.next()));
            }
            _ => self.outcome.note(format!("warning: {}; {}", tested.detail, tested.next())),
        }
    }
}
