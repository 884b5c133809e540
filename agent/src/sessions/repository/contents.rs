//! Gives a session the submodules and the Git LFS files of the commits that its host has fetched for it.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{
    Anonymous, Error as GitError, LfsOrder, Remote, SharedHistory, Supplier, SupplyRoute,
};
use stratavore_proto::v1::{self, host_call::Call};

use super::Repository;
use crate::egress::git::HostNetwork;
use crate::egress::git::reach::{Access, Allowed, Denial, SandboxNetwork};
use crate::egress::rules::Rules;
use crate::isolation::sandbox::Sandbox;
use crate::link::route::Routes;
use crate::sessions::project_history::{ProjectHistory, QUICK_CHECK};
use crate::sessions::start_log::{Phase, Progress};
use crate::sessions::target::Receiver;
use crate::sessions::work::{Action, Work};
use crate::sessions::{Error, SessionDir, terms};

/// The commits that a run works with.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(in crate::sessions) struct Commits {
    /// What the tree is made from. What it lacks of that is written into it.
    pub(in crate::sessions) own: Option<String>,
    /// Set if `own` was merged into a tree that began at this commit.
    pub(in crate::sessions) merged_onto: Option<String>,
    /// What the run may merge.
    pub(in crate::sessions) incoming: Vec<String>,
}

impl Commits {
    fn all(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.own.iter().chain(&self.incoming).cloned());
        all.sort();
        all.dedup();
        all
    }
}

impl Work {
    /// The commits of the remote that this run merges before its program starts.
    pub(in crate::sessions) fn commits_to_merge(&self) -> Vec<String> {
        let mut commits = Vec::new();
        if let Some(publishing) = &self.publishing {
            commits.extend(publishing.branch_tip.clone().filter(|tip| *tip != publishing.pushed));
            commits.extend(publishing.base_tip.clone());
        }
        if let Some(target) = self.target.as_ref().filter(|_| self.is_update() || self.merged.is_some()) {
            commits.push(target.tip.clone());
        }
        commits
    }
}

/// The repository of the commits, and what the host may use to fetch their contents.
#[derive(Clone)]
pub(in crate::sessions) struct Source {
    pub(in crate::sessions) url: String,
    pub(in crate::sessions) login: v1::GitLogin,
    pub(in crate::sessions) rules: v1::EgressRules,
    /// A guarded session gets only the submodules of this commit (rule G5).
    pub(in crate::sessions) trusted: Option<String>,
}

/// The session that gets the contents.
#[derive(Clone, Copy)]
pub(in crate::sessions) struct Session<'a> {
    pub(in crate::sessions) progress: &'a Progress<'a>,
    pub(in crate::sessions) dir: &'a SessionDir,
    pub(in crate::sessions) project: &'a str,
    pub(in crate::sessions) tree: &'a Path,
    pub(in crate::sessions) sandbox: Option<&'a Sandbox>,
}

impl Receiver<'_> {
    /// Returns a sentence for each thing that was not fetched, or `None` if this host has no copy of one of the commits.
    pub(in crate::sessions) async fn provide_contents(
        self,
        work: &Work,
        commits: Commits,
    ) -> Result<Option<Vec<String>>, Error> {
        let Self { progress, dir, plan } = self;
        if commits.all().is_empty() {
            return Ok(Some(Vec::new()));
        }
        let mut urls = Vec::from_iter(work.publishing.as_ref().map(|publishing| publishing.url.clone()));
        if let Some(Action::Fetch { url, .. }) = &work.action {
            urls.push(url.clone());
        }
        urls.extend(work.merged.as_ref().map(|merged| merged.url.clone()));
        urls.extend(plan.repository.as_ref().map(|repository| repository.url.clone()));
        let (all, trusted) = (commits.all(), work.terms.settings_commit.clone());
        let find = move |history: &ProjectHistory| {
            if urls.iter().any(|url| all.iter().all(|commit| history.mirror(url).is_known_plain(commit))) {
                return Ok(Found::NoContents);
            }
            for url in urls {
                let mirror = history.mirror(&url);
                if all.iter().chain(&trusted).all(|commit| mirror.has_commit(commit)) {
                    for commit in &all {
                        if mirror.has_contents(commit)? {
                            return Ok(Found::Contents { url });
                        }
                    }
                    return Ok(Found::NoContents);
                }
            }
            Ok(Found::NoCopy)
        };
        let url = match progress.sessions.project_history(&plan.project).await.run(find).await? {
            Found::NoCopy => return Ok(None),
            Found::NoContents => return Ok(Some(Vec::new())),
            Found::Contents { url } => url,
        };
        let gateway = progress.gateway;
        let answer = Box::pin(gateway.call_with_retry(Call::EgressRules(true))).await?;
        let rules = answer.egress_rules.unwrap_or_default();
        let login = Box::pin(terms::login(gateway, work.publishing.is_some())).await?;
        let source = Source { url, login, rules, trusted: work.terms.settings_commit.clone() };
        let session = Session {
            progress,
            dir,
            project: &plan.project,
            tree: &plan.start.tree,
            sandbox: plan.sandbox.as_ref(),
        };
        let provided = gateway.cancellation.run_until_cancelled(Box::pin(session.provide(source, commits)));
        provided.await.ok_or(Error::RunnerEnded)?.map(Some)
    }
}

enum Found {
    NoCopy,
    NoContents,
    /// In the host's copy of this repository.
    Contents {
        url: String,
    },
}

impl Session<'_> {
    /// The host's copy of the source must have the commits. Returns a sentence for each thing that was not fetched.
    pub(in crate::sessions) async fn provide(
        self,
        source: Source,
        commits: Commits,
    ) -> Result<Vec<String>, Error> {
        let Self { progress, dir, project, .. } = self;
        let router = self.router(&source)?;
        let config = &progress.sessions.config;
        let network = HostNetwork {
            private_addresses: config.egress_private.clone(),
            routes: Routes::from_setting(&config.http_proxy.0).unwrap_or(Routes::Direct),
        };
        let (all, packs) = (commits.all(), dir.shared_history().packs);
        let fetch = move |history: &ProjectHistory| {
            let route_to = |url: &str| router.route_to(history, url);
            let download = |order: &LfsOrder<'_>| network.download(order);
            let mut supplier = Supplier::new(&packs, QUICK_CHECK, &route_to).with_lfs_client(&download);
            let own = SupplyRoute {
                remote: router.own.clone(),
                mirror: history.mirror(&source.url),
                lfs_refusal: None,
            };
            for commit in &all {
                supplier.supply(&source.url, &own, commit, source.trusted.as_deref())?;
            }
            Ok(supplier.into_unfetched())
        };
        let fetch = async move { progress.sessions.project_history(project).await.run(fetch).await };
        let mut unfetched = progress.time(Phase::Repository, fetch).await?;
        let (dir, tree) = (dir.clone(), self.tree.to_owned());
        let write = move || dir.owner.receive_contents(tree, dir.shared_history(), commits);
        unfetched.extend(progress.time(Phase::Files, progress.sessions.run_tree_job(write)).await?);
        let command = format!("projects set {project} ");
        Ok(unfetched.into_iter().map(|text| text.replace("projects set PROJECT ", &command)).collect())
    }

    fn router(self, source: &Source) -> Result<Router, Error> {
        let sessions = self.progress.sessions;
        let Source { url, login, rules, .. } = source;
        let has_account = self.dir.owner.account().is_some();
        let remote = |url: &str, login: v1::GitLogin| {
            let repository = Repository { url: url.into(), ..Repository::default() };
            sessions.remote(&repository, login, &rules.remotes, has_account)
        };
        let sandbox = self.sandbox.map(|sandbox| SandboxNetwork {
            rules: Rules { network: rules.network.clone(), hosts: rules.hosts.clone(), ..Rules::default() },
            private_addresses: sandbox.private_addresses.clone(),
            routes: Routes::from_setting(&sessions.config.http_proxy.0).unwrap_or(Routes::Direct),
        });
        let allowed = Allowed { own: url.clone(), listed: rules.remotes.clone(), sandbox };
        let mut chosen = Vec::new();
        for url in rules.remotes.iter().chain([url]) {
            if let Ok(Access::Chosen { url, is_on_own_server }) = allowed.judge(url) {
                let login = if is_on_own_server { login.clone() } else { v1::GitLogin::default() };
                chosen.push((url.clone(), remote(&url, login)?));
            }
        }
        Ok(Router { own: remote(url, login.clone())?, chosen, allowed })
    }
}

/// Turns the URLs that a repository names into routes.
struct Router {
    own: Remote,
    /// By the URL that a person has written.
    chosen: Vec<(String, Remote)>,
    allowed: Allowed,
}

impl Router {
    fn route_to(&self, history: &ProjectHistory, url: &str) -> Result<SupplyRoute, String> {
        let how_to_list =
            |url: &str| format!("next: run `stratavore projects set PROJECT --remote {url:.200}`");
        match self.allowed.judge(url) {
            Ok(Access::Chosen { url, .. }) => {
                let (_, remote) =
                    self.chosen.iter().find(|(known, _)| *known == url).ok_or_else(|| how_to_list(&url))?;
                Ok(SupplyRoute { remote: remote.clone(), mirror: history.mirror(&url), lfs_refusal: None })
            }
            Ok(Access::Anonymous { url, limits }) => {
                // A server names the addresses of its objects, which need not be on the sandbox's list.
                let lfs_refusal = (limits != Anonymous::AnyAddress)
                    .then(|| format!("their repository is not one of the project's; {}", how_to_list(&url)));
                let mirror = history.mirror(&url);
                let remote = Remote {
                    url,
                    proxy: self.own.proxy.clone(),
                    anonymous: Some(limits),
                    ..Remote::default()
                };
                Ok(SupplyRoute { remote, mirror, lfs_refusal })
            }
            Err(Denial::NotListed(url)) => {
                Err(format!("its repository is not one of the project's; {}", how_to_list(&url)))
            }
            Err(Denial::NoServer) => {
                Err("a host fetches it only from an HTTP or ssh URL; next: give it such a URL".into())
            }
        }
    }
}

/// A job. Returns a sentence for a submodule that has stayed behind.
pub(in crate::sessions) fn receive_contents(
    tree: PathBuf,
    shared: SharedHistory,
    commits: Commits,
) -> Result<Vec<String>, Error> {
    let mut notes = Vec::new();
    if !commits.incoming.is_empty() || commits.merged_onto.is_some() {
        stratavore_checkpoint::prepare_merge(&tree, &shared, &commits.incoming)?;
    }
    let Some(own) = &commits.own else { return Ok(notes) };
    if let Some(before) = &commits.merged_onto {
        match stratavore_checkpoint::follow_submodules(&tree, before, own) {
            Err(error @ GitError::SubmoduleCannotFollow { .. }) => notes.push(error.to_string()),
            other => other?,
        }
    }
    stratavore_checkpoint::complete_tree(&tree, &shared)?;
    Ok(notes)
}
