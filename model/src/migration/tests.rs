use super::*;
use crate::command::{Finalize, SetNodeAddress};
use crate::lab::{Lab, founded_by};
use crate::{Code, Command, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Rejected, SessionSpec};

const MIGRATE: Command = Command::Migrate(Migrate { version: NEWEST_CLUSTER_VERSION });

fn announce(lab: &mut Lab, max_version: u32) -> Result<Reply, Rejected> {
    let (addresses, version) = (NodeAddresses::default(), String::new());
    lab.as_node(Command::SetNodeAddress(SetNodeAddress { node: NodeId(1), addresses, version, max_version }))
}

#[test]
fn p22_a_migration_raises_only_a_version_that_is_too_old_and_then_refuses_older_programs() {
    for version in 5..=NEWEST_CLUSTER_VERSION {
        let mut lab = founded_by(version, version);
        let is_too_old = version < OLDEST_CLUSTER_VERSION;
        assert_eq!(is_needed(&lab.state), is_too_old);
        assert_eq!(lab.apply_as_admin(MIGRATE).unwrap_err().code, Code::NotAllowed);
        lab.apply_as_system(MIGRATE).unwrap();
        lab.apply_as_system(MIGRATE).unwrap();
        let expected = if is_too_old { NEWEST_CLUSTER_VERSION } else { version };
        assert_eq!(lab.state.cluster().unwrap().version, expected);
        let refusal = announce(&mut lab, version).err().map(|rejected| rejected.code);
        assert_eq!(refusal, is_too_old.then_some(Code::VersionTooOld));
    }
}

#[test]
fn p22_a_launch_inherits_the_features_of_its_project_only_until_the_upgrade_is_finalized() {
    let mut lab = founded_by(OLDEST_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION);
    lab.create_project("web", 5).unwrap();
    let project = lab.state.project(&"web".parse().unwrap()).unwrap().clone();
    let inherits = |lab: &mut Lab, number| {
        let mut launch = lab.launch_command("web", 1);
        let session = SessionSpec { id: uuid::Uuid::from_u128(number), ..*SessionSpec::for_plain_command() };
        launch.spec.session = Some(session.into());
        let runner = launch.ids[0];
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        lab.state.runner(runner).unwrap().spec.session.as_ref().unwrap().old_needs.services
    };
    let marked = Row::from(crate::ProjectRecord { needs_services: true, ..project });
    let rows = lab.state.rows().filter(|row| row.key() != marked.key());
    lab.state = State::from_rows(rows.chain([marked.clone()]));
    assert!(inherits(&mut lab, 1));
    lab.apply_as_admin(Command::Finalize(Finalize { version: NEWEST_CLUSTER_VERSION })).unwrap();
    assert!(!inherits(&mut lab, 2));
}
