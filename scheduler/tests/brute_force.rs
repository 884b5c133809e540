//! Every placement and every explanation of random farms, against a model that shares no code with the product: it keeps lists,
//! and tries every host.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use std::cmp::Reverse;
use std::sync::Arc;

use lab::Lab;
use proptest::prelude::*;
use stratavore_model::command::{Assign, LabelHost, NotePrograms, Placement, SetResources, TaintHost};
use stratavore_model::constraints::{Constraints, Group};
use stratavore_model::{Command, Exit, HostId, Reply, RunnerId, RunnerState, invariant};
use stratavore_scheduler::{Explanation, Policy, Preview, View, explain, plan};

/// Of each host of the lab, and of the cluster.
const MEMORY_MIB: u64 = 1024;
const CORES: u64 = 4;
const LICENCES: u64 = 3;

#[derive(Debug, Clone)]
struct Host {
    slots: u64,
    gpus: u64,
    zone: Option<u8>,
    /// Of the program `tool`.
    version: Option<u8>,
    tainted: bool,
    cordoned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Is {
    Zone(u8),
    Tool(u8),
    Group(u8),
}

#[derive(Debug, Clone)]
struct Wish {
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
    /// Conditions that must or must not hold, and that should or should not.
    required: Vec<(Is, bool)>,
    preferred: Vec<(Is, bool)>,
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

fn wish() -> impl Strategy<Value = Wish> {
    let some = |max: u64| prop_oneof![4 => Just(0), 1 => 1..=max];
    let is = || {
        prop_oneof![(0..3_u8).prop_map(Is::Zone), (0..3_u8).prop_map(Is::Tool), (0..2_u8).prop_map(Is::Group)]
    };
    let conditions = |max| prop::collection::vec((is(), any::<bool>()), 0..max);
    let sizes = (0..2_u8, 1..5_usize, some(3), some(5), some(6), some(4), some(2));
    let spread = prop::sample::select(&["", "zone", "host"][..]);
    let rules =
        (prop::option::weighted(0.2, 0..3_u8), any::<bool>(), prop::option::weighted(0.7, 0..2_u8), spread);
    (sizes, rules, conditions(2), conditions(3)).prop_map(
        |(sizes, (zone, tolerates, group, spread), required, preferred)| {
            let (project, count, slots, cores, memory, gpus, licences) = sizes;
            let (slots, memory_mib, spread) =
                (slots + 1, memory * 200, if group.is_some() { spread } else { "" });
            Wish {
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

impl Is {
    fn text(self, project: u8) -> String {
        match self {
            Self::Zone(zone) => format!("zone={zone}"),
            Self::Tool(version) => format!("program:tool>={version}"),
            Self::Group(group) => format!("group:p{project}/g{group}"),
        }
    }
}

/// The model.
#[derive(Debug, Clone)]
struct Farm {
    hosts: Vec<Host>,
    /// The lower one wins a tie.
    ids: Vec<HostId>,
    running: Vec<(RunnerId, usize, Wish)>,
}

impl Farm {
    fn on(&self, at: usize) -> impl Iterator<Item = &Wish> {
        self.running.iter().filter(move |(_, host, _)| *host == at).map(|(.., wish)| wish)
    }

    fn members(&self, at: usize, project: u8, group: u8) -> usize {
        self.on(at).filter(|other| (other.project, other.group) == (project, Some(group))).count()
    }

    fn holds(&self, is: Is, at: usize, wish: &Wish) -> bool {
        match is {
            Is::Zone(zone) => self.hosts[at].zone == Some(zone),
            Is::Tool(version) => self.hosts[at].version >= Some(version),
            Is::Group(group) => self.members(at, wish.project, group) > 0,
        }
    }

    /// Name, all, used, needed.
    fn resources(&self, at: usize, wish: &Wish) -> [(&'static str, u64, u64, u64); 4] {
        let one = |name, all, of: fn(&Wish) -> u64| (name, all, self.on(at).map(of).sum(), of(wish));
        [
            one("slots", self.hosts[at].slots, |wish| wish.slots),
            one("cpu cores", CORES, |wish| wish.cores),
            one("memory", MEMORY_MIB, |wish| wish.memory_mib),
            one("gpu", self.hosts[at].gpus, |wish| wish.gpus),
        ]
    }

    /// The beginnings of what a person should be told, sorted.
    fn objections(&self, at: usize, wish: &Wish) -> Vec<String> {
        let (host, mut said) = (&self.hosts[at], Vec::new());
        said.extend(host.cordoned.then(|| "is cordoned".to_owned()));
        said.extend(
            wish.zone.filter(|zone| host.zone != Some(*zone)).map(|zone| format!("lacks label zone={zone}")),
        );
        said.extend((host.tainted && !wish.tolerates).then(|| "has taint special".to_owned()));
        for (is, wanted) in wish.required.iter().filter(|(is, wanted)| self.holds(*is, at, wish) != *wanted) {
            said.push(format!(
                "fails --{} {}",
                if *wanted { "require" } else { "forbid" },
                is.text(wish.project)
            ));
        }
        for (name, all, used, needed) in
            self.resources(at, wish).into_iter().filter(|(_, all, used, needed)| used + needed > *all)
        {
            said.push(match (name, all - used) {
                _ if all == 0 => format!("has no {name}"),
                ("memory", 0) => "has 0 B of 1 GiB of memory free".into(),
                ("memory", MEMORY_MIB) => "has 1 GiB of 1 GiB of memory free".into(),
                ("memory", free) => format!("has {free} MiB of 1 GiB of memory free"),
                (_, free) => format!("has {free} of {all} {name} free, {needed} needed"),
            });
        }
        if let Some(own) = wish.group {
            let forbids = |other: &Wish| {
                other.project == wish.project && other.required.contains(&(Is::Group(own), false))
            };
            if self.on(at).any(forbids) && !(forbids(wish) && self.holds(Is::Group(own), at, wish)) {
                said.push(format!("has a runner that forbids group p{}/g{own}", wish.project));
            }
        }
        said.sort();
        said
    }

    fn licences_free(&self) -> u64 {
        LICENCES - self.running.iter().map(|(.., wish)| wish.licences).sum::<u64>()
    }

    /// The feasible hosts, best first.
    fn ranking(&self, wish: &Wish, policy: Policy) -> Vec<usize> {
        let mut fitting: Vec<_> =
            (0..self.hosts.len()).filter(|at| self.objections(*at, wish).is_empty()).collect();
        fitting.sort_by_key(|&at| {
            let met =
                wish.preferred.iter().filter(|(is, wanted)| self.holds(*is, at, wish) == *wanted).count();
            let is_near = |other: &usize| match wish.spread {
                "zone" => self.hosts[*other].zone == self.hosts[at].zone,
                spread => spread == "host" && *other == at,
            };
            let near = (0..self.hosts.len()).filter(is_near);
            let crowd: usize = near.map(|other| self.members(other, wish.project, wish.group.unwrap())).sum();
            let shares = self
                .resources(at, wish)
                .map(|(_, all, used, _)| (used * 1_000_000).checked_div(all).unwrap_or(0));
            let full = shares.into_iter().max().unwrap();
            (
                Reverse(met),
                crowd,
                if policy == Policy::Spread { full } else { 1_000_000 - full },
                self.on(at).count(),
                self.ids[at],
            )
        });
        fitting
    }

    /// Does what a step of the advice says.
    fn follow(&mut self, step: &str, at: usize, wish: &mut Wish) {
        let last = step.rsplit([' ', '=']).next().unwrap().trim_end_matches('`');
        let number = || last.trim_end_matches("MiB").replace("1GiB", "1024").parse::<u64>().unwrap();
        match step {
            _ if step.contains("--slots") => wish.slots = number(),
            _ if step.contains("--cpu") => wish.cores = number(),
            _ if step.contains("--memory") => wish.memory_mib = number(),
            _ if step.contains("--resource") => wish.gpus = number(),
            _ if step.starts_with("wait") => {}
            _ if step.contains("hosts uncordon") => self.hosts[at].cordoned = false,
            _ if step.contains("hosts label") => self.hosts[at].zone = last.parse().ok(),
            _ if step.contains("hosts resources") => self.hosts[at].gpus = number(),
            "launch with --tolerate special" => wish.tolerates = true,
            _ if step.starts_with("leave out") => {
                wish.required.retain(|(is, _)| !step.ends_with(&is.text(wish.project)))
            }
            _ if step.starts_with("start a runner of group") => {
                let group = step.split_once("/g").unwrap().1[..1].parse().ok();
                let none = Wish {
                    slots: 0,
                    cores: 0,
                    memory_mib: 0,
                    gpus: 0,
                    licences: 0,
                    group,
                    required: vec![],
                    ..wish.clone()
                };
                self.running.push((RunnerId::from_random([0; 10]), at, none));
            }
            _ => panic!("no such advice is known: {step}"),
        }
    }
}

/// The product and the model side by side.
struct Both {
    lab: Lab,
    farm: Farm,
    wishes: Vec<(RunnerId, Wish)>,
    policy: Policy,
}

impl Both {
    fn new(hosts: Vec<Host>, policy: Policy) -> Self {
        let mut lab = Lab::new();
        lab.checked = false;
        let resources = |host: &str, name: &str, amount| SetResources {
            host: host.into(),
            amounts: [(name.into(), amount)].into(),
        };
        lab.user(Command::SetResources(resources("", "licence", LICENCES))).unwrap();
        let ids: Vec<_> = (0..)
            .zip(&hosts)
            .map(|(at, host)| {
                let name = format!("h{at}");
                let id = lab.host(&name, host.slots.try_into().unwrap());
                let set = host.zone.iter().map(|zone| ("zone".to_owned(), zone.to_string())).collect();
                lab.user(Command::LabelHost(LabelHost { host: name.clone(), set, remove: vec![] })).unwrap();
                let add = host.tainted.then(|| "special".to_owned()).into_iter().collect();
                lab.user(Command::TaintHost(TaintHost { host: name.clone(), add, remove: vec![] })).unwrap();
                lab.user(Command::SetResources(resources(&name, "gpu", host.gpus))).unwrap();
                let features = host
                    .version
                    .iter()
                    .flat_map(|major| ["program:tool".into(), format!("program:tool={major}.7")])
                    .collect();
                lab.as_host(id, Command::NotePrograms(NotePrograms { host: id, features })).unwrap();
                lab.cordon(&name, host.cordoned).unwrap();
                id
            })
            .collect();
        for project in ["p0", "p1"] {
            lab.create_project(project, 1000).unwrap();
        }
        Self { lab, farm: Farm { hosts, ids, running: Vec::new() }, wishes: Vec::new(), policy }
    }

    fn command(&mut self, wish: &Wish) -> Command {
        let mut launch = self.lab.launch_command(&format!("p{}", wish.project), wish.count);
        let conditions = |list: &[(Is, bool)], sign| {
            list.iter()
                .filter(|(_, wanted)| *wanted == sign)
                .map(|(is, _)| is.text(wish.project).parse().unwrap())
                .collect()
        };
        let spec = &mut launch.spec;
        (spec.slots, spec.cpu_milli) =
            (wish.slots.try_into().unwrap(), (wish.cores * 1000).try_into().unwrap());
        spec.memory_bytes = wish.memory_mib << 20;
        spec.labels.extend(wish.zone.map(|zone| ("zone".into(), zone.to_string())));
        spec.constraints = Some(Arc::new(Constraints {
            group: wish.group.map(|group| Group::named(format!("g{group}"))),
            spread: wish.spread.into(),
            resources: [("gpu".into(), wish.gpus), ("licence".into(), wish.licences)].into(),
            tolerations: wish.tolerates.then(|| "special".to_owned()).into_iter().collect(),
            require: conditions(&wish.required, true),
            forbid: conditions(&wish.required, false),
            prefer: conditions(&wish.preferred, true),
            avoid: conditions(&wish.preferred, false),
            ..Constraints::default()
        }));
        Command::Launch(launch)
    }

    fn launch(&mut self, wish: &Wish, command: Command) -> Vec<RunnerId> {
        let requires_itself = wish.group.is_some_and(|own| wish.required.contains(&(Is::Group(own), true)));
        let is_impossible =
            requires_itself || (wish.gpus > 0 && self.farm.hosts.iter().all(|host| host.gpus == 0));
        let launched = self.lab.user(command);
        assert_eq!(launched.is_err(), is_impossible, "{launched:?}");
        let Ok(Reply::Launched { runners, .. }) = launched else { return Vec::new() };
        self.wishes.extend(runners.iter().map(|id| (*id, wish.clone())));
        runners
    }

    fn wish(&self, runner: RunnerId) -> &Wish {
        &self.wishes.iter().find(|(id, _)| *id == runner).unwrap().1
    }

    /// Each runner gets the best host of its moment, and apply agrees.
    fn place(&mut self) {
        loop {
            let assign = plan(&View::of(&self.lab.state).with_policy(self.policy), self.lab.now).assign;
            if assign.is_empty() {
                return;
            }
            for (runner, host) in &assign {
                let wish = self.wish(*runner).clone();
                let best = self.farm.ranking(&wish, self.policy).first().copied().unwrap();
                assert!(
                    self.farm.ids[best] == *host && wish.licences <= self.farm.licences_free(),
                    "{wish:?} belongs on h{best}"
                );
                self.farm.running.push((*runner, best, wish));
            }
            let placements = assign.iter().map(|&(runner, host)| Placement { runner, host }).collect();
            let reply = self.lab.system(Command::Assign(Assign { placements })).unwrap();
            assert!(matches!(&reply, Reply::Assigned { refused, .. } if refused.is_empty()), "{reply:?}");
        }
    }

    fn end_oldest(&mut self) {
        let Some((runner, at, _)) = self.farm.running.first().cloned() else { return };
        self.farm.running.remove(0);
        let epoch = self.lab.state.runner(runner).unwrap().epoch.unwrap();
        let mut ended = self.lab.observed(runner, epoch, 1, RunnerState::Terminated);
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
            .map(|id| self.check(self.wish(id), &explain(&view, id, self.lab.now).unwrap()));
        waiting.filter(|could_start| *could_start).count() > 0
    }

    fn check(&self, wish: &Wish, told: &Explanation) -> bool {
        let place_of = |id| self.farm.ids.iter().position(|known| *known == id).unwrap();
        let ranking = self.farm.ranking(wish, self.policy);
        let feasible: Vec<_> =
            told.hosts.iter().filter(|host| host.feasible).map(|host| place_of(host.host)).collect();
        assert_eq!((feasible, told.hosts.len()), (ranking.clone(), self.farm.ids.len()), "{wish:?} {told:?}");
        for verdict in told.hosts.iter().filter(|host| !host.feasible) {
            let mut reasons: Vec<_> = verdict.reasons.iter().flat_map(|reason| reason.split("; ")).collect();
            reasons.sort_unstable();
            let objections = self.farm.objections(place_of(verdict.host), wish);
            let agree = reasons.len() == objections.len()
                && reasons.iter().zip(&objections).all(|(said, true_)| said.starts_with(true_));
            assert!(agree, "{reasons:?} instead of {objections:?}");
        }
        let free = self.farm.licences_free();
        let summary = match ranking.len() {
            _ if wish.licences > free => {
                format!("no_capacity: the cluster has {free} of {LICENCES} licence free")
            }
            0 => "no_".into(),
            fitting => format!("{fitting} of {} hosts will do", self.farm.ids.len()),
        };
        assert!(told.summary.starts_with(&summary), "{told:?} instead of {summary}");
        assert_eq!(told.advice.is_empty(), !ranking.is_empty(), "{told:?}");
        if let Some((host, steps)) =
            told.advice.strip_prefix("for h").and_then(|advice| advice.split_once(": "))
        {
            let (at, mut farm, mut wish) = (host.parse().unwrap(), self.farm.clone(), wish.clone());
            if steps.split("; ").any(|step| step.starts_with("wait") && !step.contains(", or ")) {
                let sought = |other: &Wish| {
                    other.project == wish.project
                        && other.group.is_some_and(|group| wish.required.contains(&(Is::Group(group), true)))
                };
                // The runners that it needs on the same host stay, judging by their names.
                farm.running.retain(|(_, host, other)| *host != at || sought(other));
                for (.., other) in farm.running.iter_mut().filter(|(_, host, _)| *host == at) {
                    *other = Wish {
                        slots: 0,
                        cores: 0,
                        memory_mib: 0,
                        gpus: 0,
                        required: vec![],
                        ..other.clone()
                    };
                }
            }
            steps.split("; ").for_each(|step| farm.follow(step, at, &mut wish));
            assert_eq!(farm.objections(at, &wish), Vec::<String>::new(), "after {}", told.advice);
        }
        !ranking.is_empty() && wish.licences <= free
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    #[test]
    fn plans_explanations_and_dry_runs_are_what_trying_every_host_gives(
        hosts in prop::collection::vec(host(), 1..7),
        rounds in prop::collection::vec((prop::collection::vec(wish(), 1..5), 0..4), 1..4),
        policy in prop_oneof![3 => Just(Policy::Spread), 1 => Just(Policy::BinPack)],
    ) {
        let mut both = Both::new(hosts, policy);
        for (wishes, ends) in rounds {
            (0..ends).for_each(|_| both.end_oldest());
            let mut preview = Preview::new(both.lab.state.clone(), 1 << 32, both.lab.now);
            let mut runners = Vec::new();
            for wish in &wishes {
                let command = both.command(wish);
                let previewed = preview.ask(&lab::admin(), command.clone()).unwrap_or_default();
                prop_assert_eq!(&previewed, &both.launch(wish, command));
                runners.extend(previewed);
            }
            both.check_explanations();
            both.place();
            prop_assert!(!both.check_explanations(), "somebody waits who fits");
            preview.settle(&runners);
            for runner in runners.into_iter().filter(|_| policy == Policy::Spread) {
                prop_assert_eq!(preview.state.runner(runner).unwrap().host, both.lab.state.runner(runner).unwrap().host);
            }
            prop_assert_eq!(invariant::check(&both.lab.state), vec![]);
        }
    }
}
