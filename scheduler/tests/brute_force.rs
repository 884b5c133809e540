//! Compares every placement and explanation in random clusters with a reference implementation. The reference ([`Farm`]) shares no code
//! with the scheduler: it keeps plain lists and tries every host. `Lab` is the `model` crate's test fixture, a state to which commands
//! are applied.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use std::cmp::Reverse;
use std::sync::Arc;

use lab::Lab;
use proptest::prelude::*;
use stratavore_model::command::{Assign, LabelHost, Placement, RecordPrograms, SetResources, TaintHost};
use stratavore_model::constraints::{Constraints, Group};
use stratavore_model::state::invariant;
use stratavore_model::{Command, Exit, HostId, Reply, RunnerId, RunnerState};
use stratavore_scheduler::{Explanation, Policy, Preview, View, explain, plan};

/// The memory and cores of each host that `Lab` creates, and the licences that the whole cluster shares.
const MEMORY_MIB: u64 = 1024;
const CORES: u64 = 4;
const LICENCES: u64 = 3;

#[derive(Debug, Clone)]
struct Host {
    slots: u64,
    gpus: u64,
    zone: Option<u8>,
    /// The major version of the program `tool` on this host, if it is installed.
    version: Option<u8>,
    tainted: bool,
    cordoned: bool,
}

/// A condition on a host, which a launch can require, forbid, prefer or avoid.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Rule {
    Zone(u8),
    Tool(u8),
    Group(u8),
}

#[derive(Debug, Clone)]
struct Request {
    project: u8,
    count: usize,
    slots: u64,
    cores: u64,
    memory_mib: u64,
    gpus: u64,
    licences: u64,
    zone: Option<u8>,
    tolerates: bool,
    group: Option<u8>,
    spread: &'static str,
    /// Conditions, each with whether it must hold (true) or must not hold (false).
    required: Vec<(Rule, bool)>,
    preferred: Vec<(Rule, bool)>,
}

fn host() -> impl Strategy<Value = Host> {
    let (often, seldom) = (|max: u8| prop::option::weighted(0.8, 0..max), || prop::bool::weighted(0.15));
    (1..9_u64, 0..4_u64, often(3), often(3), seldom(), seldom()).prop_map(
        |(slots, gpus, zone, version, tainted, cordoned)| Host {
            slots,
            gpus,
            zone,
            version,
            tainted,
            cordoned,
        },
    )
}

fn request() -> impl Strategy<Value = Request> {
    let mostly_zero = |max: u64| prop_oneof![4 => Just(0), 1 => 1..=max];
    let rule = || {
        prop_oneof![
            (0..3_u8).prop_map(Rule::Zone),
            (0..3_u8).prop_map(Rule::Tool),
            (0..2_u8).prop_map(Rule::Group)
        ]
    };
    let conditions = |max| prop::collection::vec((rule(), any::<bool>()), 0..max);
    let sizes =
        (0..2_u8, 1..5_usize, mostly_zero(3), mostly_zero(5), mostly_zero(6), mostly_zero(4), mostly_zero(2));
    let spread = prop::sample::select(&["", "zone", "host"][..]);
    let rules =
        (prop::option::weighted(0.2, 0..3_u8), any::<bool>(), prop::option::weighted(0.7, 0..2_u8), spread);
    (sizes, rules, conditions(2), conditions(3)).prop_map(
        |(sizes, (zone, tolerates, group, spread), required, preferred)| {
            let (project, count, slots, cores, memory, gpus, licences) = sizes;
            let (slots, memory_mib, spread) =
                (slots + 1, memory * 200, if group.is_some() { spread } else { "" });
            Request {
                project,
                count,
                slots,
                cores,
                memory_mib,
                gpus,
                licences,
                zone,
                tolerates,
                group,
                spread,
                required,
                preferred,
            }
        },
    )
}

impl Rule {
    fn text(self, project: u8) -> String {
        match self {
            Self::Zone(zone) => format!("zone={zone}"),
            Self::Tool(version) => format!("program:tool>={version}"),
            Self::Group(group) => format!("group:p{project}/g{group}"),
        }
    }
}

/// The reference implementation.
#[derive(Debug, Clone)]
struct Farm {
    hosts: Vec<Host>,
    /// The id of each host. The lower id wins a tie.
    ids: Vec<HostId>,
    running: Vec<(RunnerId, usize, Request)>,
}

impl Farm {
    fn on(&self, at: usize) -> impl Iterator<Item = &Request> {
        self.running.iter().filter(move |(_, host, _)| *host == at).map(|(.., request)| request)
    }

    fn members(&self, at: usize, project: u8, group: u8) -> usize {
        self.on(at).filter(|other| (other.project, other.group) == (project, Some(group))).count()
    }

    fn holds(&self, rule: Rule, at: usize, request: &Request) -> bool {
        match rule {
            Rule::Zone(zone) => self.hosts[at].zone == Some(zone),
            Rule::Tool(version) => self.hosts[at].version >= Some(version),
            Rule::Group(group) => self.members(at, request.project, group) > 0,
        }
    }

    /// For each resource: its name, the host's total, the amount in use, and the amount that the launch needs.
    fn resources(&self, at: usize, request: &Request) -> [(&'static str, u64, u64, u64); 4] {
        let row = |name, total, amount: fn(&Request) -> u64| {
            (name, total, self.on(at).map(amount).sum(), amount(request))
        };
        [
            row("slots", self.hosts[at].slots, |request| request.slots),
            row("cpu cores", CORES, |request| request.cores),
            row("memory", MEMORY_MIB, |request| request.memory_mib),
            row("gpu", self.hosts[at].gpus, |request| request.gpus),
        ]
    }

    /// The reasons why the host does not fit, sorted. Each is a prefix of the text that the scheduler should give.
    fn misfits(&self, at: usize, request: &Request) -> Vec<String> {
        let (host, mut texts) = (&self.hosts[at], Vec::new());
        texts.extend(host.cordoned.then(|| "is cordoned".to_owned()));
        texts.extend(
            request
                .zone
                .filter(|zone| host.zone != Some(*zone))
                .map(|zone| format!("lacks label zone={zone}")),
        );
        texts.extend((host.tainted && !request.tolerates).then(|| "has taint special".to_owned()));
        for (rule, wanted) in
            request.required.iter().filter(|(rule, wanted)| self.holds(*rule, at, request) != *wanted)
        {
            texts.push(format!(
                "fails --{} {}",
                if *wanted { "require" } else { "forbid" },
                rule.text(request.project)
            ));
        }
        for (name, all, used, needed) in
            self.resources(at, request).into_iter().filter(|(_, all, used, needed)| used + needed > *all)
        {
            texts.push(match (name, all - used) {
                _ if all == 0 => format!("has no {name}"),
                ("memory", 0) => "has 0 B of 1 GiB of memory free".into(),
                ("memory", MEMORY_MIB) => "has 1 GiB of 1 GiB of memory free".into(),
                ("memory", free) => format!("has {free} MiB of 1 GiB of memory free"),
                (_, free) => format!("has {free} of {all} {name} free, {needed} needed"),
            });
        }
        if let Some(own) = request.group {
            let forbids = |other: &Request| {
                other.project == request.project && other.required.contains(&(Rule::Group(own), false))
            };
            if self.on(at).any(forbids) && !(forbids(request) && self.holds(Rule::Group(own), at, request)) {
                texts.push(format!("has a runner that forbids group p{}/g{own}", request.project));
            }
        }
        texts.sort();
        texts
    }

    fn licences_free(&self) -> u64 {
        LICENCES - self.running.iter().map(|(.., request)| request.licences).sum::<u64>()
    }

    /// The feasible hosts, best first.
    fn ranking(&self, request: &Request, policy: Policy) -> Vec<usize> {
        let mut fitting: Vec<_> =
            (0..self.hosts.len()).filter(|at| self.misfits(*at, request).is_empty()).collect();
        fitting.sort_by_key(|&at| {
            let met = request
                .preferred
                .iter()
                .filter(|(rule, wanted)| self.holds(*rule, at, request) == *wanted)
                .count();
            let is_near = |other: &usize| match request.spread {
                "zone" => self.hosts[*other].zone == self.hosts[at].zone,
                spread => spread == "host" && *other == at,
            };
            let near = (0..self.hosts.len()).filter(is_near);
            let members_nearby: usize =
                near.map(|other| self.members(other, request.project, request.group.unwrap())).sum();
            let shares = self
                .resources(at, request)
                .map(|(_, all, used, _)| (used * 1_000_000).checked_div(all).unwrap_or(0));
            let used = shares.into_iter().max().unwrap();
            (
                Reverse(met),
                members_nearby,
                if policy == Policy::Spread { used } else { 1_000_000 - used },
                self.on(at).count(),
                self.ids[at],
            )
        });
        fitting
    }

    /// Carries out one step of the scheduler's advice.
    fn follow(&mut self, step: &str, at: usize, request: &mut Request) {
        let last = step.rsplit([' ', '=']).next().unwrap().trim_end_matches('`');
        let number = || last.trim_end_matches("MiB").replace("1GiB", "1024").parse::<u64>().unwrap();
        match step {
            _ if step.contains("--slots") => request.slots = number(),
            _ if step.contains("--cpu") => request.cores = number(),
            _ if step.contains("--memory") => request.memory_mib = number(),
            _ if step.contains("--resource") => request.gpus = number(),
            _ if step.starts_with("wait") => {}
            _ if step.contains("hosts uncordon") => self.hosts[at].cordoned = false,
            _ if step.contains("hosts label") => self.hosts[at].zone = last.parse().ok(),
            _ if step.contains("hosts resources") => self.hosts[at].gpus = number(),
            "launch with --tolerate special" => request.tolerates = true,
            _ if step.starts_with("leave out") => {
                request.required.retain(|(rule, _)| !step.ends_with(&rule.text(request.project)))
            }
            _ if step.starts_with("start a runner of group") => {
                let group = step.split_once("/g").unwrap().1[..1].parse().ok();
                let member = Request {
                    slots: 0,
                    cores: 0,
                    memory_mib: 0,
                    gpus: 0,
                    licences: 0,
                    group,
                    required: vec![],
                    ..request.clone()
                };
                self.running.push((RunnerId::from_random([0; 10]), at, member));
            }
            _ => panic!("unknown advice: {step}"),
        }
    }
}

/// The real state and the reference, which get the same operations.
struct Comparison {
    lab: Lab,
    farm: Farm,
    requests: Vec<(RunnerId, Request)>,
    policy: Policy,
}

impl Comparison {
    fn new(hosts: Vec<Host>, policy: Policy) -> Self {
        let mut lab = Lab::new();
        lab.checks_invariants = false;
        let resources = |host: &str, name: &str, amount| SetResources {
            host: host.into(),
            amounts: [(name.into(), amount)].into(),
        };
        lab.apply_as_admin(Command::SetResources(resources("", "licence", LICENCES))).unwrap();
        let ids: Vec<_> = (0..)
            .zip(&hosts)
            .map(|(at, host)| {
                let name = format!("h{at}");
                let id = lab.add_connected_host(&name, host.slots.try_into().unwrap());
                let set = host.zone.iter().map(|zone| ("zone".to_owned(), zone.to_string())).collect();
                lab.apply_as_admin(Command::LabelHost(LabelHost { host: name.clone(), set, remove: vec![] }))
                    .unwrap();
                let add = host.tainted.then(|| "special".to_owned()).into_iter().collect();
                lab.apply_as_admin(Command::TaintHost(TaintHost { host: name.clone(), add, remove: vec![] }))
                    .unwrap();
                lab.apply_as_admin(Command::SetResources(resources(&name, "gpu", host.gpus))).unwrap();
                let features = host
                    .version
                    .iter()
                    .flat_map(|major| ["program:tool".into(), format!("program:tool={major}.7")])
                    .collect();
                lab.as_host(id, Command::RecordPrograms(RecordPrograms { host: id, features })).unwrap();
                lab.cordon(&name, host.cordoned).unwrap();
                id
            })
            .collect();
        for project in ["p0", "p1"] {
            lab.create_project(project, 1000).unwrap();
        }
        Self { lab, farm: Farm { hosts, ids, running: Vec::new() }, requests: Vec::new(), policy }
    }

    fn command(&mut self, request: &Request) -> Command {
        let mut launch = self.lab.launch_command(&format!("p{}", request.project), request.count);
        let conditions = |list: &[(Rule, bool)], must_hold| {
            list.iter()
                .filter(|(_, wanted)| *wanted == must_hold)
                .map(|(rule, _)| rule.text(request.project).parse().unwrap())
                .collect()
        };
        let spec = &mut launch.spec;
        (spec.slots, spec.cpu_milli) =
            (request.slots.try_into().unwrap(), (request.cores * 1000).try_into().unwrap());
        spec.memory_bytes = request.memory_mib << 20;
        spec.labels.extend(request.zone.map(|zone| ("zone".into(), zone.to_string())));
        spec.constraints = Some(Arc::new(Constraints {
            group: request.group.map(|group| Group::named(format!("g{group}"))),
            spread: request.spread.into(),
            resources: [("gpu".into(), request.gpus), ("licence".into(), request.licences)].into(),
            tolerations: request.tolerates.then(|| "special".to_owned()).into_iter().collect(),
            require: conditions(&request.required, true),
            forbid: conditions(&request.required, false),
            prefer: conditions(&request.preferred, true),
            avoid: conditions(&request.preferred, false),
            ..Constraints::default()
        }));
        Command::Launch(launch)
    }

    fn launch(&mut self, request: &Request, command: Command) -> Vec<RunnerId> {
        let requires_itself =
            request.group.is_some_and(|own| request.required.contains(&(Rule::Group(own), true)));
        let is_impossible =
            requires_itself || (request.gpus > 0 && self.farm.hosts.iter().all(|host| host.gpus == 0));
        let launched = self.lab.apply_as_admin(command);
        assert_eq!(launched.is_err(), is_impossible, "{launched:?}");
        let Ok(Reply::Launched { runners, .. }) = launched else { return Vec::new() };
        self.requests.extend(runners.iter().map(|id| (*id, request.clone())));
        runners
    }

    fn request(&self, runner: RunnerId) -> &Request {
        &self.requests.iter().find(|(id, _)| *id == runner).unwrap().1
    }

    /// Places runners until no more fit. Checks that each gets the host that the reference ranks best, and that no placement is refused.
    fn place(&mut self) {
        loop {
            let assign = plan(&View::of(&self.lab.state).with_policy(self.policy), self.lab.now).assign;
            if assign.is_empty() {
                return;
            }
            for (runner, host) in &assign {
                let request = self.request(*runner).clone();
                let best = self.farm.ranking(&request, self.policy).first().copied().unwrap();
                assert!(
                    self.farm.ids[best] == *host && request.licences <= self.farm.licences_free(),
                    "{request:?} belongs on h{best}"
                );
                self.farm.running.push((*runner, best, request));
            }
            let placements = assign.iter().map(|&(runner, host)| Placement { runner, host }).collect();
            let reply =
                self.lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })).unwrap();
            assert!(matches!(&reply, Reply::Assigned { refused, .. } if refused.is_empty()), "{reply:?}");
        }
    }

    fn end_oldest(&mut self) {
        let Some((runner, at, _)) = self.farm.running.first().cloned() else { return };
        self.farm.running.remove(0);
        let epoch = self.lab.state.runner(runner).unwrap().epoch.unwrap();
        let mut ended = self.lab.build_observation(runner, epoch, 1, RunnerState::Terminated);
        ended.exit = Some(Exit { code: Some(0), ..Exit::default() });
        self.lab.report(self.farm.ids[at], vec![ended]).unwrap();
    }

    /// Checks the explanation of every waiting runner; returns whether one of them could start.
    fn check_explanations(&self) -> bool {
        let view = View::of(&self.lab.state).with_policy(self.policy);
        let waiting = self
            .lab
            .state
            .queue()
            .map(|id| self.check(self.request(id), &explain(&view, id, self.lab.now).unwrap()));
        waiting.filter(|could_start| *could_start).count() > 0
    }

    fn check(&self, request: &Request, actual: &Explanation) -> bool {
        let index_of = |id| self.farm.ids.iter().position(|known| *known == id).unwrap();
        let ranking = self.farm.ranking(request, self.policy);
        let feasible: Vec<_> =
            actual.hosts.iter().filter(|host| host.feasible).map(|host| index_of(host.host)).collect();
        assert_eq!(
            (feasible, actual.hosts.len()),
            (ranking.clone(), self.farm.ids.len()),
            "{request:?} {actual:?}"
        );
        for verdict in actual.hosts.iter().filter(|host| !host.feasible) {
            let mut reasons: Vec<_> = verdict.reasons.iter().flat_map(|reason| reason.split("; ")).collect();
            reasons.sort_unstable();
            let misfits = self.farm.misfits(index_of(verdict.host), request);
            let agree = reasons.len() == misfits.len()
                && reasons.iter().zip(&misfits).all(|(text, prefix)| text.starts_with(prefix));
            assert!(agree, "{reasons:?} instead of {misfits:?}");
        }
        let free = self.farm.licences_free();
        let summary = match ranking.len() {
            _ if request.licences > free => {
                format!("no_capacity: the cluster has {free} of {LICENCES} licence free")
            }
            0 => "no_".into(),
            fitting => format!("{fitting} of {} hosts can run it", self.farm.ids.len()),
        };
        assert!(actual.summary.starts_with(&summary), "{actual:?} instead of {summary}");
        assert_eq!(actual.advice.is_empty(), !ranking.is_empty(), "{actual:?}");
        if let Some((host, steps)) =
            actual.advice.strip_prefix("for h").and_then(|advice| advice.split_once(": "))
        {
            let (at, mut farm, mut request) = (host.parse().unwrap(), self.farm.clone(), request.clone());
            if steps.split("; ").any(|step| step.starts_with("wait") && !step.contains(", or ")) {
                let is_required = |other: &Request| {
                    other.project == request.project
                        && other
                            .group
                            .is_some_and(|group| request.required.contains(&(Rule::Group(group), true)))
                };
                // Simulate waiting: the host's runners end. Those of a required group stay, but no longer use resources.
                farm.running.retain(|(_, host, other)| *host != at || is_required(other));
                for (.., other) in farm.running.iter_mut().filter(|(_, host, _)| *host == at) {
                    *other = Request {
                        slots: 0,
                        cores: 0,
                        memory_mib: 0,
                        gpus: 0,
                        required: vec![],
                        ..other.clone()
                    };
                }
            }
            steps.split("; ").for_each(|step| farm.follow(step, at, &mut request));
            assert_eq!(farm.misfits(at, &request), Vec::<String>::new(), "after {}", actual.advice);
        }
        !ranking.is_empty() && request.licences <= free
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    #[test]
    fn plans_explanations_and_dry_runs_match_the_brute_force_reference(
        hosts in prop::collection::vec(host(), 1..7),
        rounds in prop::collection::vec((prop::collection::vec(request(), 1..5), 0..4), 1..4),
        policy in prop_oneof![3 => Just(Policy::Spread), 1 => Just(Policy::BinPack)],
    ) {
        let mut comparison = Comparison::new(hosts, policy);
        for (requests, ends) in rounds {
            (0..ends).for_each(|_| comparison.end_oldest());
            let mut preview = Preview::new(comparison.lab.state.clone(), 1 << 32, comparison.lab.now);
            let mut runners = Vec::new();
            for request in &requests {
                let command = comparison.command(request);
                let previewed = preview.apply_as(&lab::admin(), command.clone()).unwrap_or_default();
                prop_assert_eq!(&previewed, &comparison.launch(request, command));
                runners.extend(previewed);
            }
            comparison.check_explanations();
            comparison.place();
            prop_assert!(!comparison.check_explanations(), "a runner that fits was not placed");
            preview.place_runners(&runners);
            for runner in runners.into_iter().filter(|_| policy == Policy::Spread) {
                prop_assert_eq!(preview.state.runner(runner).unwrap().host, comparison.lab.state.runner(runner).unwrap().host);
            }
            prop_assert_eq!(invariant::check(&comparison.lab.state), vec![]);
        }
    }
}
