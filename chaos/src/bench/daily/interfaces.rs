//! Each daily action in the words of each interface. An action is over when its result is there: a verdict, or a pull request.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::mcp::Mcp;
use stratavore_chaos::rest::{self, Rest};
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_chaos::spawned::Spawned;

pub(super) const CHECK: &str = "test -e .stratavore.yaml";
const POLL_PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Start,
    FollowUp,
    List,
    Inbox,
    Show,
    Diff,
    Check,
    Update,
    Pull,
    Push,
    Publish,
}

impl Action {
    /// In the order in which one task goes through them.
    pub(super) const ALL: [Self; 11] = [
        Self::Start,
        Self::FollowUp,
        Self::List,
        Self::Inbox,
        Self::Show,
        Self::Diff,
        Self::Check,
        Self::Update,
        Self::Pull,
        Self::Push,
        Self::Publish,
    ];

    pub(super) fn name(self) -> String {
        if self == Self::FollowUp { "follow_up".into() } else { format!("{self:?}").to_lowercase() }
    }

    pub(super) const fn is_read(self) -> bool {
        matches!(self, Self::List | Self::Inbox | Self::Show | Self::Diff)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interface {
    /// The baseline, with a branch and a worktree for each task.
    Git,
    Cli,
    Rest,
    Mcp,
    /// The calls of the web UI through `stratavore ui`, without a browser.
    Web,
}

impl Interface {
    pub(super) const ALL: [Self; 5] = [Self::Git, Self::Cli, Self::Rest, Self::Mcp, Self::Web];

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn has(self, action: Action) -> bool {
        use Action::{Diff, FollowUp, Inbox, List, Pull, Push, Show, Start};
        match self {
            Self::Git => action != Inbox,
            Self::Cli => true,
            Self::Rest | Self::Web => !matches!(action, Pull | Push),
            Self::Mcp => matches!(action, Start | FollowUp | List | Show | Diff),
        }
    }
}

/// Each task has a file of its own, so that no two conflict.
fn edit(task: &str) -> String {
    format!("echo edited >>{task}.txt")
}

fn prompt(task: &str) -> String {
    format!("run: {}", edit(task))
}

/// The request of `ContinueTask`, without the task.
fn continuation(action: Action, task: &str) -> Value {
    match action {
        Action::Check => json!({"action": {"check": true}}),
        Action::Update => json!({"action": {"fetch": {}}}),
        _ => json!({"message": prompt(task)}),
    }
}

fn has_ended(session: &Value, runner: &Value) -> bool {
    session["runner"] == *runner && session["live"] == false
}

fn is_open(pull: &Value, task: &str) -> bool {
    pull["session"] == task && pull["number"].as_u64() > Some(0)
}

fn poll(mut is_over: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_over() {
        assert!(began.elapsed() < TIMEOUT, "the action has no result");
        std::thread::sleep(POLL_PAUSE);
    }
}

fn await_diff(client: &Rest, request: &Value, task: &str) {
    poll(|| {
        let diff = client.post("rpc/GetDiff", request).ok();
        assert!(diff["is_pending"] == true || diff.to_string().contains(&format!("{task}.txt")), "{diff}");
        diff["is_pending"] != true
    });
}

pub(super) struct Clients<'a> {
    farm: &'a ForgeFarm,
    rest: Rest,
    mcp: Mcp,
    page: Rest,
    /// How far the page has read the overview.
    cursor: Value,
    _ui: Spawned,
}

impl<'a> Clients<'a> {
    pub(super) fn connect(farm: &'a ForgeFarm) -> Self {
        let (ui, anonymous, link) = rest::ui(farm);
        Self {
            farm,
            rest: Rest::certified(farm, &farm.admin_context(), true),
            mcp: Mcp::start(farm, "web"),
            page: anonymous.admitted(&link),
            cursor: "".into(),
            _ui: ui,
        }
    }

    /// Makes the commit that an update merges, or that a push hands over.
    pub(super) fn prepare(&self, interface: Interface, action: Action, task: &str) {
        let by_hand = "echo by hand >>by-hand.txt; git add by-hand.txt; git commit -qm 'by hand'";
        let script = match (action, interface) {
            (Action::Update, _) => {
                "echo newer >>newer.txt; git add newer.txt; git commit -qm newer; git push -q".into()
            }
            // Plain git updates the files of the repository that it pushes to, as `push` does.
            (Action::Pull, Interface::Git) => format!(
                "git clone -q . ../{task}-clone; git config receive.denyCurrentBranch updateInstead
                cd ../{task}; {by_hand}"
            ),
            (Action::Push, Interface::Git) => format!("cd ../{task}-clone; git switch -q {task}; {by_hand}"),
            (Action::Push, _) => format!("git switch -q stratavore/{task}; {by_hand}; git switch -q main"),
            _ => return,
        };
        self.farm.laptop(&script);
    }

    pub(super) fn perform(&mut self, interface: Interface, action: Action, task: &str) {
        match interface {
            Interface::Git => self.with_git(action, task),
            Interface::Cli => self.with_cli(action, task),
            Interface::Rest => self.with_rest(action, task),
            Interface::Mcp => self.with_mcp(action, task),
            Interface::Web => self.with_page(action, task),
        }
    }

    /// Checks that the action has succeeded, and lets what follows it end before the next one is timed.
    pub(super) fn settle(&mut self, interface: Interface, action: Action, task: &str) {
        if interface == Interface::Web && action == Action::List {
            self.load_whole_list();
        }
        if interface == Interface::Git || action.is_read() {
            return;
        }
        if action == Action::Publish {
            self.farm.await_ready(task);
        }
        let session = self.farm.await_session(task, "closed", |session| session["closed"] == true);
        assert_eq!(session["result"]["outcome"], "succeeded", "{action:?}: {session}");
    }

    fn with_git(&self, action: Action, task: &str) {
        let turn = format!("cd ../{task}; {}; {CHECK}; git add -A; git commit -qm edit", edit(task));
        let script = match action {
            Action::Start => format!("git worktree add -qb {task} ../{task}; {turn}"),
            Action::FollowUp => turn,
            Action::List | Action::Inbox => "git branch -v --sort=-committerdate".into(),
            Action::Show => format!("git log --stat main..{task}"),
            Action::Diff => format!("git diff main...{task}"),
            Action::Check => format!("cd ../{task}; {CHECK}"),
            Action::Update => {
                format!("cd ../{task}; git fetch -q; git merge -q --no-edit origin/main; {CHECK}")
            }
            Action::Pull => format!("cd ../{task}-clone; git fetch -q"),
            Action::Push => format!("cd ../{task}-clone; git push -q; cd ../{task}; {CHECK}"),
            Action::Publish => format!("git push -q origin {task}"),
        };
        let output = self.farm.command("sh".as_ref()).args(["-ec", &script]).output().expect("start a shell");
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn with_cli(&self, action: Action, task: &str) {
        let prompt = prompt(task);
        let words: &[&str] = match action {
            Action::Start => &["run", "--name", task, &prompt],
            Action::FollowUp => &["run", "--continue", task, &prompt],
            // The limit is the default on a terminal.
            Action::List => &["sessions", "--limit", "100"],
            Action::Inbox => &["inbox"],
            Action::Show => &["sessions", "show", task],
            Action::Diff => &["sessions", "diff", task],
            Action::Check => &["sessions", "check", task],
            Action::Update => &["sessions", "update", task],
            Action::Pull => &["pull", task],
            Action::Push => &["push", task],
            Action::Publish => &["pr", task],
        };
        let output = self.farm.cli_command(words).output().expect("start the command line");
        assert!(output.status.success(), "{words:?}: {output:?}");
    }

    fn with_rest(&self, action: Action, task: &str) {
        let rest = &self.rest;
        let show = || rest.get(&format!("sessions/{task}")).ok()["session"].take();
        match action {
            Action::Start => {
                let started =
                    rest.post("projects/web/tasks", &json!({"name": task, "prompt": prompt(task)})).ok();
                poll(|| has_ended(&show(), &started["tasks"][0]["runner"]));
            }
            Action::FollowUp | Action::Check | Action::Update => {
                let started = rest.post(&format!("tasks/{task}/continue"), &continuation(action, task)).ok();
                poll(|| has_ended(&show(), &started["runner"]["id"]));
            }
            Action::List => _ = rest.get("sessions?newest=100").ok(),
            Action::Inbox => _ = rest.get("questions").ok(),
            Action::Show => _ = show(),
            Action::Diff => await_diff(rest, &json!({"session": task}), task),
            Action::Publish => {
                rest.post(&format!("sessions/{task}/publish"), &json!({})).ok();
                poll(|| items(&rest.get("pulls").ok()["pulls"]).any(|pull| is_open(pull, task)));
            }
            Action::Pull | Action::Push => unreachable!("only the command line has a repository"),
        }
    }

    fn with_mcp(&mut self, action: Action, task: &str) {
        let wait = TIMEOUT.as_secs();
        let (tool, arguments) = match action {
            Action::Start => {
                ("start_session", json!({"name": task, "prompt": prompt(task), "wait_seconds": wait}))
            }
            Action::FollowUp => {
                ("ask_session", json!({"session": task, "message": prompt(task), "wait_seconds": wait}))
            }
            Action::List => ("list_sessions", json!({})),
            Action::Show | Action::Diff => {
                ("read_session", json!({"session": task, "diff": action == Action::Diff}))
            }
            _ => unreachable!("MCP has no tool for {action:?}"),
        };
        let result = self.mcp.call("tools/call", &json!({"name": tool, "arguments": arguments}));
        assert!(
            result["isError"] != true && result["structuredContent"]["done"] != false,
            "{tool}: {result}"
        );
    }

    fn with_page(&mut self, action: Action, task: &str) {
        let page = self.page.clone();
        let call = |name: &str, request: Value| page.post(&format!("rpc/{name}"), &request).ok();
        match action {
            Action::Start => {
                let started =
                    call("StartTask", json!({"project": "web", "name": task, "prompt": prompt(task)}));
                self.await_row(|row| has_ended(row, &started["tasks"][0]["runner"]));
            }
            Action::FollowUp | Action::Check | Action::Update => {
                let mut request = continuation(action, task);
                request["task"] = task.into();
                let started = call("ContinueTask", request);
                self.await_row(|row| has_ended(row, &started["runner"]["id"]));
            }
            Action::List => {
                self.cursor = "".into();
                loop {
                    let overview = self.read_overview();
                    if overview["more"] != true || overview["only_done_remain"] == true {
                        break;
                    }
                }
            }
            Action::Inbox => _ = call("ListQuestions", json!({})),
            Action::Show => {
                call("GetSession", json!({"session": task}));
                call("GetConversation", json!({"session": task, "newest": 100, "details": true}));
            }
            Action::Diff => await_diff(&page, &json!({"session": task, "by_file": true}), task),
            Action::Publish => {
                call("PublishSession", json!({"session_id": task}));
                self.await_row(|row| is_open(&row["pull"], task));
            }
            Action::Pull | Action::Push => unreachable!("only the command line has a repository"),
        }
    }

    /// With the older finished tasks, which the page loads after it has shown the list.
    pub(super) fn load_whole_list(&mut self) {
        self.cursor = "".into();
        while self.read_overview()["more"] == true {}
    }

    fn read_overview(&mut self) -> Value {
        let mut overview =
            self.page.post("rpc/GetOverview", &json!({"cursor": self.cursor, "wait_ms": 5000})).ok();
        self.cursor = overview["cursor"].take();
        overview
    }

    fn await_row(&mut self, is_wanted: impl Fn(&Value) -> bool) {
        poll(|| items(&self.read_overview()["rows"]).any(&is_wanted));
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
