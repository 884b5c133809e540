//! `ClusterService`: the cluster's status, backups, membership, leadership, version and clock. The status is available even without a
//! quorum, and is then marked as stale.
//!
//! An `Authorized<P>` argument proves that the caller has the permission `P`. `mutate` proposes a command, waits until it is applied, and
//! builds the response with the given closure.

use std::collections::BTreeMap;

use stratavore_model::command::{Finalize, RemoveNode, SetMaintenance};
use stratavore_model::host::HostRecord;
use stratavore_model::{
    Command, HostId, HostState, Millis, NEWEST_CLUSTER_VERSION, NodeId, NodeRecord, Reply, ShownState, State,
};
use stratavore_proto::v1;
use stratavore_proto::v1::{
    ExportStateRequest, ExportStateResponse, FinalizeRequest, FinalizeResponse, GetStatusRequest,
    GetStatusResponse, HandOverRequest, HandOverResponse, RemoveNodeRequest, RemoveNodeResponse,
    RenewCertificateRequest, RenewCertificateResponse, ResetClockRequest, ResetClockResponse,
    SaveSnapshotRequest, SaveSnapshotResponse, SetMaintenanceRequest, SetMaintenanceResponse,
    TransferLeaderRequest, TransferLeaderResponse,
};
use stratavore_raft::RaftMetrics;

use crate::api::caller::{Administer, AnyUser, Authorized, Maintain, Peer, Read};
use crate::api::error::ApiError;
use crate::api::survey::{self, Survey, self_stop_ms};
use crate::api::{Api, ResponseStream, STATUS_READ_TIMEOUT, clock_reset};
use crate::convert::id;
use crate::health::clock;

impl Api {
    pub(crate) async fn export_state(
        &self,
        _: Authorized<Administer>,
        request: ExportStateRequest,
    ) -> Result<ResponseStream<ExportStateResponse>, ApiError> {
        self.export(request.at).await
    }

    pub(crate) async fn save_snapshot(
        &self,
        who: Authorized<Administer>,
        _: SaveSnapshotRequest,
    ) -> Result<ResponseStream<SaveSnapshotResponse>, ApiError> {
        self.check_not_quarantined()?;
        Ok(self.backup(&who))
    }

    pub(crate) async fn renew_certificate(
        &self,
        who: Authorized<AnyUser>,
        request: RenewCertificateRequest,
    ) -> Result<RenewCertificateResponse, ApiError> {
        self.renew_user(who.actor(), who.spki(), &request.csr_der).await
    }

    pub(crate) async fn get_status(
        &self,
        who: Authorized<Read>,
        request: GetStatusRequest,
    ) -> Result<GetStatusResponse, ApiError> {
        if request.local {
            return Ok(self.status_for_peer());
        }
        let stale_wanted = request.read.is_some_and(|read| read.stale);
        let info_before = self.stale_read_info();
        // `linearize` has a quorum confirm that this node is up to date. `survey` asks every other node for its status.
        let confirmed = tokio::time::timeout(STATUS_READ_TIMEOUT, self.raft.linearize());
        let (confirmed, survey) = tokio::join!(confirmed, self.survey());
        let quorum = matches!(confirmed, Ok(Ok(_)));
        let info = match confirmed {
            Ok(Ok(applied_index)) if !stale_wanted => {
                v1::ReadInfo { applied_index, stale: false, ..info_before }
            }
            _ => self.stale_read_info(),
        };
        let local = self.local_status();
        let (digest_index, digest) = self.raft.digest();
        let since_quorum = self.raft.confirmed().map(|at| at.elapsed());
        let mut response = self.raft.read(|state| GetStatusResponse {
            // Without a quorum no lease is renewed. This is how soon the first runner may then stop itself.
            self_stop_ms: if quorum { None } else { self_stop_ms(state, since_quorum) },
            ..self.cluster_status(state, &local, &survey)
        });
        response.quorum = quorum;
        response.alarms = self.alarms(&local.raft_metrics, quorum, &response.nodes);
        response.digest = data_encoding::HEXLOWER.encode(&digest);
        response.info = Some(v1::ReadInfo { applied_index: digest_index, ..info });
        response.whoami = who.actor().to_string();
        Ok(response)
    }

    pub(crate) async fn remove_node(
        &self,
        who: Authorized<Administer>,
        request: RemoveNodeRequest,
    ) -> Result<RemoveNodeResponse, ApiError> {
        let node = NodeId(request.node);
        self.prepare_removal(node, request.allow_even).await?;
        // Session data is stored on a majority of the nodes. Copy this node's data to the remaining voters first, since it may hold one
        // of only two copies (rule S4 in docs/protocol.md).
        let staying: Vec<u64> =
            self.raft.membership().voters().filter(|voter| *voter != node).map(|voter| voter.0).collect();
        if !staying.is_empty() {
            self.sessions.store.hand_over(&staying).await?;
        }
        let local = self.local_status();
        let respond = |state: &State, reply: &Reply| {
            // A retry with the same request id gets `Done` instead of the node.
            if !matches!(reply, Reply::Node(_) | Reply::Done) {
                return None;
            }
            let to_proto = |record| self.node_status(record, &local, &Survey::default());
            // A node id that was reserved for the restore of a backup has no record.
            let reserved = || v1::Node { id: node.0, ..Default::default() };
            // If a removed node knows the key of the certificate authority (CA), the cluster changes to a new CA.
            let changes_ca = state.cluster().is_some_and(|cluster| cluster.ca_lost_at != 0);
            Some(RemoveNodeResponse {
                node: Some(state.node(node).map_or_else(reserved, to_proto)),
                changes_ca,
            })
        };
        self.mutate(&who, &request.request_id, Ok(Command::RemoveNode(RemoveNode { node })), respond).await
    }

    /// Transfers the leadership. It can be called on any node.
    pub(crate) async fn transfer_leader(
        &self,
        _: Authorized<Administer>,
        request: TransferLeaderRequest,
    ) -> Result<TransferLeaderResponse, ApiError> {
        let leader = self.hand_over_anywhere(request.node).await?;
        Ok(TransferLeaderResponse { leader })
    }

    /// Transfers this node's leadership at the request of another node.
    pub(crate) async fn hand_over(
        &self,
        _: Authorized<Peer>,
        request: HandOverRequest,
    ) -> Result<HandOverResponse, ApiError> {
        let leader = self.hand_over_here(request.node).await?;
        Ok(HandOverResponse { leader })
    }

    /// Raises the cluster version, which turns on the behaviour of newer releases. Version 0 means the newest.
    pub(crate) async fn finalize(
        &self,
        who: Authorized<Administer>,
        FinalizeRequest { request_id, version }: FinalizeRequest,
    ) -> Result<FinalizeResponse, ApiError> {
        let version = if version == 0 { NEWEST_CLUSTER_VERSION } else { version };
        let respond = |state: &State, reply: &Reply| {
            let version = state.cluster().map(|cluster| cluster.version);
            version.filter(|_| *reply == Reply::Done).map(|version| FinalizeResponse { version })
        };
        self.mutate(&who, &request_id, Ok(Command::Finalize(Finalize { version })), respond).await
    }

    /// Announces maintenance, during which runners may keep running for longer without contact with the cluster.
    pub(crate) async fn set_maintenance(
        &self,
        who: Authorized<Maintain>,
        SetMaintenanceRequest { request_id, for_ms }: SetMaintenanceRequest,
    ) -> Result<SetMaintenanceResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            let response = SetMaintenanceResponse { until_unix_ms: maintenance_until(state, state.now()) };
            (*reply == Reply::Done).then_some(response)
        };
        let command = Command::SetMaintenance(SetMaintenance { for_ms });
        self.mutate(&who, &request_id, Ok(command), respond).await
    }

    /// Sets the cluster's time back after a wrong clock has moved it ahead. Entries that were already stamped with the wrong time can
    /// move it ahead again, so the reset is checked and repeated a few times.
    pub(crate) async fn reset_clock(
        &self,
        who: Authorized<Administer>,
        request: ResetClockRequest,
    ) -> Result<ResetClockResponse, ApiError> {
        let request_id = request.request_id;
        let answer = self.lower_clock(&who, &request_id, 0).await?;
        for attempt in 1..=clock_reset::RESETS_MAX {
            tokio::time::sleep(clock_reset::DECIDED_WITHIN).await;
            let is_ahead = self.raft.read(|state| clock_reset::is_ahead(state, self.clock.now()));
            if !is_ahead || self.lower_clock(&who, &request_id, attempt).await.is_err() {
                break;
            }
        }
        Ok(answer)
    }
}

/// Returns when the announced maintenance ends, or 0 if there is none at `now`.
fn maintenance_until(state: &State, now: Millis) -> i64 {
    let maintenance = state.cluster().and_then(|cluster| cluster.maintenance);
    let ongoing = maintenance.filter(|maintenance| now < maintenance.until);
    ongoing.map_or(0, |maintenance| id::millis(maintenance.until))
}

impl Api {
    /// Makes one attempt to reset the cluster's time. `attempt` counts from 0.
    async fn lower_clock(
        &self,
        who: &Authorized<Administer>,
        request_id: &str,
        attempt: u8,
    ) -> Result<ResetClockResponse, ApiError> {
        let parsed_id = id::request_id(request_id)?;
        let (request_id, reset) =
            self.raft.read(|state| clock_reset::reset(state, self.clock.now(), parsed_id, attempt));
        let respond = |state: &State, reply: &Reply| {
            (*reply == Reply::Done).then(|| ResetClockResponse { now_unix_ms: id::millis(state.now()) })
        };
        self.mutate(who, &request_id.to_string(), Ok(reset), respond).await
    }

    /// Returns the status that this node reports to another node: its own details, and the hosts' leases if it is the leader.
    fn status_for_peer(&self) -> GetStatusResponse {
        let local = self.local_status();
        let leads = local.raft_metrics.leader == Some(self.node);
        self.raft.read(|state| GetStatusResponse {
            answered_by: self.node.0,
            nodes: state
                .node(self.node)
                .map(|node| self.node_status(node, &local, &Survey::default()))
                .into_iter()
                .collect(),
            hosts: self
                .current_hosts(state)
                .filter(|_| leads)
                .map(|host| self.host(host, state, None))
                .collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        })
    }

    fn current_hosts<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a HostRecord> + use<'a> {
        state.hosts().filter(|host| host.state != HostState::Removed)
    }

    fn cluster_status(
        &self,
        state: &State,
        local: &survey::LocalStatus,
        survey: &Survey,
    ) -> GetStatusResponse {
        let count = |shown: ShownState| (shown.as_str().to_owned(), state.count(shown));
        let runners_by_state: BTreeMap<String, u32> =
            ShownState::ALL.into_iter().map(count).filter(|(_, n)| *n > 0).collect();
        let nodes = state.nodes().filter(|node| !node.removed);
        GetStatusResponse {
            cluster_id: state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
            incarnation: state.incarnation(),
            answered_by: self.node.0,
            nodes: nodes.map(|node| self.node_status(node, local, survey)).collect(),
            hosts: self
                .current_hosts(state)
                .map(|host| self.host(host, state, survey.lease_ms_left(host.id)))
                .collect(),
            runners_by_state,
            projects: u32::try_from(state.projects().len()).unwrap_or(u32::MAX),
            history: self.history.source().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            maintenance_until_unix_ms: maintenance_until(state, self.time(state)),
            cluster_version: state.cluster().map_or(0, |cluster| cluster.version),
            max_version: NEWEST_CLUSTER_VERSION,
            ..Default::default()
        }
    }

    /// Collects this node's own status. It locks the state, so it must not be called from within another read.
    fn local_status(&self) -> Box<survey::LocalStatus> {
        Box::new(survey::LocalStatus {
            raft_metrics: self.raft.metrics(),
            quarantined: self.quarantine.why().unwrap_or_default(),
            clock_ahead_ms: self.clock.ahead_ms(),
            alarms: [self.history.alarms(), self.sessions.alarms()].concat(),
        })
    }

    fn node_status(&self, node: &NodeRecord, local: &survey::LocalStatus, survey: &Survey) -> v1::Node {
        let own_status = (node.id == self.node).then(|| local.clone());
        survey::node_to_proto(
            node,
            own_status,
            survey.node(node.id),
            local.raft_metrics.leader,
            &self.raft.membership(),
        )
    }
}

impl Api {
    fn alarms(&self, raft_metrics: &RaftMetrics, quorum: bool, nodes: &[v1::Node]) -> Vec<String> {
        let mut alarms = raft_alarms(raft_metrics, quorum);
        alarms.extend(self.quarantine.dispute());
        alarms.extend(nodes.iter().flat_map(node_alarms));
        let full_hosts = self.hub.full_disks();
        alarms.extend(self.raft.read(|state| {
            let name = |id: &HostId| state.host(*id).map(|host| host.name.to_string());
            let alarm = |name| format!("host {name}: its disk is full, new runners wait there");
            let mut found: Vec<_> = full_hosts.iter().filter_map(name).map(alarm).collect();
            found.extend(recovery_alarm(state));
            found.extend(backlog_alarm(state));
            found
        }));
        alarms
    }
}

/// Returns the alarms that follow from a node's report about itself.
fn node_alarms(node: &v1::Node) -> Vec<String> {
    let mut alarms = node.alarms.clone();
    if !node.quarantined.is_empty() {
        alarms.push(format!(
            "node {} is quarantined: {}; it serves nothing until it has taken another node's state",
            node.id, node.quarantined
        ));
    }
    if let Some(ahead) = node.clock_ahead_ms.filter(|ahead| clock::is_off(*ahead)) {
        alarms.push(format!(
            "the clock of node {} is {} the others': set it, and keep it right with NTP",
            node.id,
            clock::describe_offset(ahead)
        ));
    }
    alarms
}

/// Returns an alarm while a restored cluster waits for hosts to report their runners. Until then it does not place older runners, which
/// may still be running there (rule P30).
fn recovery_alarm(state: &State) -> Option<String> {
    let hosts = stratavore_scheduler::describe_awaited_hosts(state)?;
    Some(format!(
        "recovery: runners from before it are not placed until these hosts have reported their runners: {hosts}"
    ))
}

/// Returns an alarm when events that Postgres or RabbitMQ has not received yet are filling the event log (rule P26).
fn backlog_alarm(state: &State) -> Option<String> {
    let backlog = state.backlog();
    let what = match (backlog.is_full(), backlog.holds_back_launches(), backlog.is_alarming()) {
        (true, ..) => "new launches are refused and nothing starts",
        (_, true, _) => "launches are refused",
        (_, _, true) => "launches are refused from 75 % on",
        _ => return None,
    };
    Some(format!(
        "history_backlog: {} % of the event log is filled with events that Postgres or RabbitMQ does not have yet, {what} \
         (`stratavore health` says what they wait for, `stratavore history drop` discards the oldest)",
        backlog.percent()
    ))
}

fn raft_alarms(raft_metrics: &RaftMetrics, quorum: bool) -> Vec<String> {
    let mut alarms = Vec::new();
    if !quorum {
        alarms.push("no quorum: changes wait, and reads may be stale".to_owned());
    }
    if raft_metrics.apply_panics > 0 {
        alarms.push(format!(
            "{} commands hit a bug and were refused; see system.alert in `stratavore events`",
            raft_metrics.apply_panics
        ));
    }
    if !raft_metrics.reserve_present {
        alarms.push("the disk was full: the reserve file is gone, free some space".to_owned());
    }
    alarms
}
