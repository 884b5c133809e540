//! Tests of the CPU and memory quotas. `Lab` is an in-memory cluster.

use super::*;
use crate::Command;
use crate::command::SetResourceQuotas;
use crate::id::RunnerId;
use crate::lab::Lab;
use crate::runner::QUOTA_REACHED;

/// A number of slots for a host, or of runners for a project, that no test reaches.
const AMPLE: u32 = 9;

/// Sets the memory quota of a project, or of the whole cluster for `None`. 0 means no quota.
fn set_memory(lab: &mut Lab, project: Option<&str>, mib: u64) {
    let project = project.map(|name| name.parse().unwrap());
    let set = SetResourceQuotas { project, memory_bytes: Some(mib * MIB), ..Default::default() };
    lab.apply_as_admin(Command::SetResourceQuotas(set)).unwrap();
}

/// Launches `count` runners in the project "web", after `change` has adjusted their spec.
fn launch(
    lab: &mut Lab,
    count: usize,
    change: impl FnOnce(&mut RunnerSpec),
) -> Result<Vec<RunnerId>, Rejected> {
    let mut launch = lab.launch_command("web", count);
    change(&mut launch.spec);
    let ids = launch.ids.clone();
    lab.apply_as_admin(Command::Launch(launch)).map(|_| ids)
}

/// A project's settings file with these quotas for runners and memory. 0 means not set.
fn file(runners: u64, mib: u64) -> Option<Box<ProjectFile>> {
    let quotas = Quotas { runners, cpu_milli: 0, memory_bytes: mib * MIB };
    Some(Box::new(ProjectFile { quotas, ..Default::default() }))
}

#[test]
fn a_share_is_an_equal_part_of_the_quota_and_the_project_file_can_only_lower_it() {
    // The amounts are in MiB: the project's quota, the cluster's quota, the project's file, and the expected share.
    for (project, global, project_file, expected) in [
        (0, 0, None, 0),
        (4096, 0, None, 1024),
        (1024, 0, None, 512),
        (100, 0, None, 100),
        (0, 65_536, None, 2048),
        (65_536, 3000, None, 3000),
        (0, 0, file(2, 2048), 1024),
        (4096, 0, file(0, 2048), 512),
        (4096, 0, file(1, 2048), 1024),
        (4096, 0, file(1, 999_999), 1024),
        (0, 65_536, file(1, 999_999), 2048),
    ] {
        let mut lab = Lab::new();
        let max_runners = 4;
        lab.create_project("web", max_runners).unwrap();
        set_memory(&mut lab, Some("web"), project);
        set_memory(&mut lab, None, global);
        let spec = RunnerSpec { file: project_file, ..Default::default() };
        let share = share_for(&lab.state, &lab.project("web").name, &spec);
        assert_eq!(
            share,
            Share { cpu_milli: 0, memory_bytes: expected * MIB },
            "{project} {global} {spec:?}"
        );
    }
}

#[test]
fn a_new_quota_also_applies_to_runners_that_were_already_waiting() {
    let mut lab = Lab::new();
    let host = lab.add_connected_host("a", AMPLE);
    lab.create_project("web", AMPLE).unwrap();
    let runners = lab.launch("web", 3);
    set_memory(&mut lab, None, 4096);
    lab.assign(runners[0], host).unwrap();
    lab.assign(runners[1], host).unwrap();
    assert_eq!(lab.assign(runners[2], host).unwrap_err(), QUOTA_REACHED);
    assert_eq!(lab.state.runner(runners[0]).unwrap().run_details.share.memory_bytes, 2048 * MIB);
    let god = launch(&mut lab, 1, |spec| spec.exemption = "why".into()).unwrap()[0];
    lab.assign(god, host).unwrap();
    // The use of the whole cluster: runners, CPU and memory.
    assert_eq!(lab.state.quota_use(None), [3, 0, u128::from(4096 * MIB)]);
    set_memory(&mut lab, None, 0);
    lab.assign(runners[2], host).unwrap();
}

#[test]
fn oversized_launches_are_refused_and_no_queue_counts_queued_runners() {
    let mut lab = Lab::new();
    lab.add_connected_host("a", AMPLE);
    lab.create_project("web", AMPLE).unwrap();
    set_memory(&mut lab, Some("web"), 100);
    let large = launch(&mut lab, 1, |spec| spec.memory_bytes = 101 * MIB).unwrap_err();
    assert_eq!(large.message, "the quota max-memory of project web is 100 MiB, and this needs 101 MiB");
    let batch = launch(&mut lab, 3, |spec| (spec.memory_bytes, spec.together) = (40 * MIB, true));
    assert_eq!(batch.unwrap_err().code, Code::QuotaReached);
    let runners = launch(&mut lab, 3, |spec| spec.memory_bytes = 40 * MIB).unwrap();
    let reasons: Vec<_> = runners.iter().map(|id| lab.state.runner(*id).unwrap().reason.as_str()).collect();
    assert_eq!(reasons, ["", "", QUOTA_REACHED]);
    let mut no_queue_launch = lab.launch_command("web", 1);
    (no_queue_launch.spec.memory_bytes, no_queue_launch.no_queue) = (40 * MIB, true);
    let refused = lab.apply_as_admin(Command::Launch(no_queue_launch)).unwrap_err();
    assert!(refused.message.contains("80 MiB in use and 40 MiB more needed"), "{refused:?}");
}
