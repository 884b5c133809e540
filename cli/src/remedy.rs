//! Everything that `doctor` can tell a person to do. `up` and the refusals of `run` use the same list.
//!
//! A check takes no other text, and `doctor --remedies` prints the list, so a test runs every command in it. Whatever stands in backticks
//! must therefore work as printed, however Stratavore was installed. Words in capitals stand for a value.

use std::fmt;
use std::ops::Deref;

use serde::Serialize;
use stratavore_adapter::shell;
use stratavore_proto::release;
use stratavore_proto::v1::{Host, Obstacle};

use crate::app::App;

macro_rules! remedies {
    ($($name:ident => $text:expr,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Remedy {
            $($name,)*
        }

        impl Remedy {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            /// [`Remedy::at`] replaces the words in braces.
            fn template(self) -> String {
                match self {
                    $(Self::$name => ToString::to_string(&$text),)*
                }
            }
        }
    };
}

remedies! {
    // This machine.
    InstallDaemons => "to run nodes or host agents on this machine, install stratavored and stratavore-agent beside this program",
    BootWithCgroups => "boot with the kernel parameter systemd.unified_cgroup_hierarchy=1",
    BootWithControllers => "boot with the kernel parameter cgroup_no_v1=all, which gives cgroup v2 the memory and cpu controllers",
    RunAsService => "use cgroup v2, and run the host agent as root or as a systemd service, as docs/guides/install.md describes",
    AllowPidNamespaces => "run the host agent as root, or allow unprivileged user namespaces",
    RaiseOpenFiles => "raise the hard limit to COUNT or more, in /etc/security/limits.conf or with LimitNOFILE= in the unit",
    Linger => "run `loginctl enable-linger`",
    LingerInScope => "run `loginctl enable-linger`, and next time start the cluster with `systemd-run --user --scope stratavore up`",
    Optimise => "for daily use, install a release, or run `make build` in the source tree and use its programs",
    SetClock => "set the clock",

    // The login.
    GetContext => "run `stratavore up`, or log in to a cluster as `stratavore login --help` describes",
    LogInAgain => "let an admin run `stratavore token create --role user`, and add --replace to the command that this prints",
    LogInIfRenewalFails => format!("if the renewal fails, {}", Self::LogInAgain.template()),
    ReachNode => "start that node, or correct the address (run `stratavore context list` to see it)",

    // The cluster.
    StartNodes => "start the missing nodes",
    UpgradeNodes => release::node_upgrade_step(),
    Finalize => "run `stratavore cluster finalize`",
    MendBackups => "correct that on the nodes; the leader tries again by itself",
    RestartLostTasks => "start again what `stratavore sessions` lacks, and continue a found task with `stratavore run --continue NAME`",
    AcceptRestored => "read each one's warnings with `stratavore sessions show NAME`, then run `stratavore sessions accept NAME --warnings`",
    ListChannels => "run `stratavore notify list`, with --all for another user's channel",
    ListAlerts => "run `stratavore events --type system.alert --no-follow`",
    ImportPrices => "run `stratavore prices import URL` or `stratavore prices set --add FILE` to price their future requests",
    ReplaceNode => "start node ID; if its disk is gone, let a new node join and run `stratavore cluster remove ID --accept-loss`",
    AwaitNodes => "wait until the nodes have caught up",
    Prune => "see its alarm; `stratavore cluster prune` frees what no session needs",
    StoreKey => "run `stratavore secrets set SECRET`; for a gateway or your own server, see `stratavore providers set --help`",
    FollowOtherChecks => "do what the checks above say",
    GetSandbox => "`stratavore doctor` says how to get a sandbox",
    TestAgain => "remove the cause, and run `stratavore doctor --sessions`",

    // A host.
    AddHost => "run `stratavore token create --role host`",
    UpgradeHost => release::host_upgrade_step(),
    JoinAgain => "on that machine, repeat the join with a new token (stratavore-agent join --again), as docs/guides/backup.md says",
    RemoveHost => "the cluster removes it in time unless it has unsaved work; `stratavore hosts remove HOST` does so now",
    StartHost => "{start}",
    FreeMemory => "stop a runner on that host, or launch runners with a --memory limit",
    FreeDisk => "find them with `stratavore sessions`, and resume or delete them",
    GetFence => "run the host agent as root or as a systemd service; in a container, use the variant for sandboxes in \
        docs/guides/compose-and-kubernetes.md",
    InstallAgent => "run `{setup} --install AGENT`{there}",
    InstallGitLfs => "if a repository uses Git LFS, run `{setup} --install git-lfs`{there}",
    InstallCli => "install this release{there}, with the program stratavore beside stratavore-agent; {restart}; doctor then names the \
        command that does the rest",

    // A host's isolation.
    SetUp => "run `{setup}`{there}",
    SetUpContainers => "to run containers, run `{setup} --install podman`{there}",
    SetUpFeatures => "if projects use features, run `{setup} --install devcontainer`{there}",
    SetUpDocker => "run `{setup} --docker`{there}",
    OfferDocker => "to offer it, run `{setup} --docker`{there}",
    OfferDockerLocally => "to offer it, run `stratavore up --docker`",
    UpgradeBubblewrap => "install a newer bubblewrap{there}, from its source if the distribution has none; {restart}",
    AllowNamespaces => "set the sysctl user.max_user_namespaces above 0{there}, and kernel.unprivileged_userns_clone to 1 where it \
        exists; if the host agent runs in a container, let that container make user namespaces; {restart}",
    UncoverProc => "remove ProtectKernelTunables, ProtectKernelLogs and ProtectHostname from the host agent's unit and reload it, or \
        start its container without masked paths; {restart}",
    AllowPrivileges => "start the host agent from a shell, unit or container that does not set no_new_privs",
    LoadModules => "run `sudo modprobe -a nft_chain_nat nft_redir`{there}, or find the reason in {log}; {restart}",
    MendSandboxFirst => "do what the other checks say about the sandboxes of these hosts",
    AllowEngineNamespaces => "find the reason in {log}; where AppArmor restricts user namespaces, run `{setup} --install podman`{there}, \
        since podman may make them",
    UseRootlessPodman => "for containers, run the host agent as an ordinary user with podman",
    ReadLog => "find the reason in {log}, and remove it; {restart}",
    ListSandboxPaths => "if sessions need them, list the directories in agent.sandbox_paths; {restart}",
    EnforceAccounts => "to isolate users from each other, set agent.isolation to user on the hosts",
    SetUpAccounts => "to isolate users from each other, set the hosts up for accounts, as docs/concepts/sandbox.md describes",
}

/// What runs a host agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Manager {
    /// The cluster of `stratavore up` on this machine, with the directory of its logs.
    Local(String),
    SystemService,
    UserService,
    #[default]
    Unknown,
}

/// Where a remedy is carried out.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Site {
    pub(crate) manager: Manager,
    /// The path of this program there. `PATH` need not have it, and that of sudo rarely does.
    pub(crate) cli: Option<String>,
}

/// Tells the hosts of this machine's local cluster from others.
#[derive(Debug, Default)]
pub(crate) struct Sites {
    local_hosts: Vec<String>,
    local_logs: String,
}

impl Sites {
    pub(crate) fn of(app: &App) -> Self {
        let is_local = app.target().is_ok_and(|target| target.name == crate::context::LOCAL);
        is_local.then(Self::local).flatten().unwrap_or_default()
    }

    #[cfg(target_os = "linux")]
    fn local() -> Option<Self> {
        let layout = crate::local::Layout::for_current_user().ok()?;
        let record = crate::local::record::LocalClusterRecord::load(&layout).ok()??;
        let local_hosts = record.agents.into_iter().map(|agent| agent.name).collect();
        Some(Self { local_hosts, local_logs: layout.log_dir().display().to_string() })
    }

    #[cfg(not(target_os = "linux"))]
    fn local() -> Option<Self> {
        None
    }

    pub(crate) fn site(&self, host: &Host) -> Site {
        if self.local_hosts.contains(&host.name) {
            return Site { manager: Manager::Local(self.local_logs.clone()), cli: Some("stratavore".into()) };
        }
        let reported = |prefix: &str| host.features.iter().find_map(|feature| feature.strip_prefix(prefix));
        let manager = match reported("service:") {
            Some("system") => Manager::SystemService,
            Some("user") => Manager::UserService,
            _ => Manager::Unknown,
        };
        // A person pastes it, and a backtick would end the command early.
        let is_path = |path: &&str| {
            path.starts_with('/')
                && path.ends_with("/stratavore")
                && !path.contains(|c: char| c.is_control() || "`{".contains(c))
        };
        Site { manager, cli: reported("cli:").filter(is_path).map(shell::quote) }
    }
}

impl Site {
    /// One of each kind, with `cli` as the path of this program.
    pub(crate) fn examples(cli: &str) -> [Self; 4] {
        let other = |manager| Self { manager, cli: Some(shell::quote(cli)) };
        [
            Self { manager: Manager::Local("DIR".into()), cli: Some("stratavore".into()) },
            other(Manager::SystemService),
            other(Manager::UserService),
            Self::default(),
        ]
    }
}

impl Manager {
    /// How to start the host agent, how to restart it, and where its log is. It looks at its machine only when it starts.
    fn phrases(&self) -> [String; 3] {
        let service = |systemctl: &str, journalctl: &str| {
            [
                format!(
                    "check that its machine reaches the nodes, and run `{systemctl} restart stratavore-agent` there"
                ),
                format!(
                    "then run `{systemctl} restart stratavore-agent` there, which leaves the runners running"
                ),
                format!("the host agent's log (`{journalctl} stratavore-agent`)"),
            ]
        };
        match self {
            Self::Local(logs) => [
                "run `stratavore up`".into(),
                "then run `stratavore down` and `stratavore up`".into(),
                format!("the host agent's log in {logs}"),
            ],
            Self::SystemService => service("sudo systemctl", "sudo journalctl --unit"),
            Self::UserService => service("systemctl --user", "journalctl --user-unit"),
            Self::Unknown => [
                "start the host agent on that machine, and check that it reaches the nodes".into(),
                "then restart the host agent".into(),
                "the host agent's log".into(),
            ],
        }
    }
}

impl Remedy {
    pub(crate) fn at(self, site: &Site) -> Advice {
        let is_local = matches!(site.manager, Manager::Local(_));
        let remedy = match self {
            Self::OfferDocker if is_local => Self::OfferDockerLocally,
            _ if site.cli.is_none() && self.template().contains("{setup}") => Self::InstallCli,
            _ => self,
        };
        let [start, restart, log] = site.manager.phrases();
        let text = remedy
            .template()
            .replace("{there}", if is_local { "" } else { " there" })
            .replace("{start}", &start)
            .replace("{restart}", &restart)
            .replace("{setup}", &format!("{} hosts setup", site.cli.as_deref().unwrap_or_default()))
            .replace("{log}", &log);
        Advice(text)
    }

    pub(crate) fn with(self, placeholder: &str, value: impl fmt::Display) -> Advice {
        Advice::from(self).with(placeholder, value)
    }
}

/// A remedy in the words in which it is printed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Advice(String);

impl Advice {
    pub(crate) fn with(self, placeholder: &str, value: impl fmt::Display) -> Self {
        let (words, value) = (self.0.split_inclusive([' ', '`', ';']), value.to_string());
        let fill = |word: &str| match word.strip_prefix(placeholder) {
            Some(end @ ("" | " " | "`" | ";")) => format!("{value}{end}"),
            _ => word.to_owned(),
        };
        Self(words.map(fill).collect())
    }

    /// For a missing login. If a stored key may not go to its endpoint, only the node knows the way out.
    pub(crate) fn for_login(obstacle: &Obstacle) -> Self {
        match &obstacle.secret {
            Some(secret) => Remedy::StoreKey.with("SECRET", secret),
            None => Self(obstacle.next.clone()),
        }
    }
}

impl From<Remedy> for Advice {
    fn from(remedy: Remedy) -> Self {
        remedy.at(&Site::default())
    }
}

impl From<Advice> for String {
    fn from(advice: Advice) -> Self {
        advice.0
    }
}

impl Deref for Advice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(name: &str, features: &[&str]) -> Site {
        let features = features.iter().map(|feature| (*feature).to_owned()).collect();
        let sites = Sites { local_hosts: vec!["agent-1".into()], local_logs: "/logs".into() };
        sites.site(&Host { name: name.into(), features, ..Default::default() })
    }

    #[test]
    fn a_remedy_follows_how_its_host_was_installed() {
        let (local, user) = (site("agent-1", &[]), site("a", &["service:user", "cli:/my bin/stratavore"]));
        for (remedy, site, part) in [
            (Remedy::SetUp, &local, "run `stratavore hosts setup`"),
            (Remedy::SetUp, &user, "run `'/my bin/stratavore' hosts setup` there"),
            (Remedy::SetUp, &site("a", &["service:system"]), "install this release there"),
            (Remedy::SetUp, &site("a", &["cli:/`id`/stratavore"]), "install this release there"),
            (Remedy::SetUp, &site("a", &["cli:/bin/rm"]), "install this release there"),
            (Remedy::OfferDocker, &local, "`stratavore up --docker`"),
            (Remedy::ReadLog, &local, "log in /logs"),
            (Remedy::ReadLog, &user, "`journalctl --user-unit stratavore-agent`"),
        ] {
            assert!(remedy.at(site).contains(part), "{}", remedy.at(site));
        }
    }

    #[test]
    fn every_remedy_is_complete_and_none_sends_a_local_cluster_to_a_service() {
        for (remedy, site) in
            Remedy::ALL.iter().flat_map(|remedy| Site::examples("/a").map(|site| (remedy, site)))
        {
            let text = remedy.at(&site);
            assert!(!text.contains('{') && text.matches('`').count().is_multiple_of(2), "{text}");
            let names_service = text.contains("journalctl") || text.contains("systemctl");
            assert!(!(names_service && matches!(site.manager, Manager::Local(_))), "{text}");
        }
    }

    #[test]
    fn only_whole_words_are_placeholders() {
        let text = Remedy::InstallAgent.at(&site("a", &["cli:/AGENT/stratavore"])).with("AGENT", "codex");
        assert_eq!(&*text, "run `/AGENT/stratavore hosts setup --install codex` there");
        assert_eq!(Remedy::ReplaceNode.with("ID", 7).matches('7').count(), 2);
    }
}
