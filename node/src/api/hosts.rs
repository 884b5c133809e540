//! The handlers of the gRPC service `HostService`, which lists and manages the hosts.
//!
//! Only the Raft leader tracks how much of each host's lease is left.

use std::time::Duration;

use stratavore_model::command::{DeclareHostDead, DrainHost, SetResources, TaintHost};
use stratavore_model::host::{HostRecord, LeaseBound};
use stratavore_model::{Command, HostState, Reply, State};
use stratavore_proto::v1::{
    DeclareHostDeadRequest, DeclareHostDeadResponse, DrainHostRequest, DrainHostResponse, Host,
    LabelHostRequest, LabelHostResponse, ListHostsRequest, ListHostsResponse, RemoveHostRequest,
    RemoveHostResponse, SetHostCordonRequest, SetHostCordonResponse, SetResourcesRequest,
    SetResourcesResponse, TaintHostRequest, TaintHostResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized, Maintain, Read};
use crate::api::unsaved;
use crate::convert::{command, constraints, host, id};
use crate::error::ApiError;

impl Api {
    /// Converts a host's record to its protobuf message, and adds whether the host is connected and how much of its lease is
    /// left. `leader_lease_ms_left` is the remaining lease as reported by the leader, and is used if this node is not the leader.
    pub(super) fn host_for_response(
        &self,
        record: &HostRecord,
        state: &State,
        leader_lease_ms_left: Option<i64>,
    ) -> Host {
        // A lease is `Unbounded`, and never expires, if the host is the only one in the cluster (rule P13 in docs/internals/protocol.md).
        let can_expire = record.lease.bound != LeaseBound::Unbounded && record.state == HostState::Ready;
        // `silent_for` is the time since the host last renewed its lease, which only the leader knows. `host_epoch` identifies
        // the host's current period in the cluster by the Raft log position at which it began. The period ends when the host is
        // declared dead.
        let local_lease_ms_left = record
            .host_epoch
            .and_then(|epoch| self.renewals.silence_duration(record.id, epoch))
            .map(|silent_for| {
                let remaining = Duration::from_millis(record.lease.ttl_ms).saturating_sub(silent_for);
                i64::try_from(remaining.as_millis()).unwrap_or(i64::MAX)
            });
        // `hub` holds only this node's connections. A host with another gateway counts as connected whenever its record says
        // `Ready`.
        let has_other_gateway = record.gateway.is_some_and(|gateway| gateway != self.node);
        let connected =
            record.state == HostState::Ready && (has_other_gateway || self.hub.get_current(record).is_some());
        host::to_proto(
            record,
            state,
            local_lease_ms_left.or(leader_lease_ms_left).filter(|_| can_expire),
            connected,
        )
    }

    fn host_from_reply(&self, state: &State, reply: &Reply) -> Option<Host> {
        let Reply::Host(id) = reply else { return None };
        state.host(*id).map(|record| self.host_for_response(record, state, None))
    }
}

impl Api {
    pub(crate) async fn list_hosts(
        &self,
        _: Authorized<Read>,
        request: ListHostsRequest,
    ) -> Result<ListHostsResponse, ApiError> {
        // `prepare_read` waits until this node's state is current, unless the request accepts stale data. `survey_leader` asks
        // the leader how much of each lease is left.
        let (read_info, leader_report) = tokio::join!(self.prepare_read(request.read), self.survey_leader());
        let read_info = read_info?;
        // A *shared* resource belongs to the whole cluster, not to one host. `shared` has the total and the used amount of each.
        let (hosts, shared) = self.raft.read(|state| {
            let is_included =
                |record: &&HostRecord| request.include_removed || record.state != HostState::Removed;
            let to_response = |record: &HostRecord| {
                self.host_for_response(record, state, leader_report.lease_ms_left(record.id))
            };
            (
                state.hosts().filter(is_included).map(to_response).collect(),
                constraints::shared_resource_usage_to_proto(state),
            )
        });
        Ok(ListHostsResponse { hosts, shared, info: Some(read_info) })
    }

    /// Cordons or uncordons a host. A cordoned host gets no new runners.
    pub(crate) async fn set_host_cordon(
        &self,
        caller: Authorized<Maintain>,
        mut request: SetHostCordonRequest,
    ) -> Result<SetHostCordonResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| SetHostCordonResponse { host: Some(host) })
        };
        self.propose_and_respond(&caller, &request_id, Ok(command::cordon(request)), respond).await
    }

    pub(crate) async fn label_host(
        &self,
        caller: Authorized<Maintain>,
        mut request: LabelHostRequest,
    ) -> Result<LabelHostResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| LabelHostResponse { host: Some(host) })
        };
        self.propose_and_respond(&caller, &request_id, Ok(command::label(request)), respond).await
    }

    /// Adds and removes taints.
    pub(crate) async fn taint_host(
        &self,
        caller: Authorized<Maintain>,
        TaintHostRequest { request_id, host, add, remove }: TaintHostRequest,
    ) -> Result<TaintHostResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| TaintHostResponse { host: Some(host) })
        };
        self.propose_and_respond(
            &caller,
            &request_id,
            Ok(Command::TaintHost(TaintHost { host, add, remove })),
            respond,
        )
        .await
    }

    /// Sets the amounts of countable resources, such as licences, that a host has. If `host` is empty, this sets the amounts that
    /// belong to the whole cluster, which the response lists in `shared`.
    pub(crate) async fn set_resources(
        &self,
        caller: Authorized<Maintain>,
        SetResourcesRequest { request_id, host, amounts }: SetResourcesRequest,
    ) -> Result<SetResourcesResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            Some(SetResourcesResponse {
                host: self.host_from_reply(state, reply),
                shared: constraints::shared_resource_usage_to_proto(state),
            })
        };
        self.propose_and_respond(
            &caller,
            &request_id,
            Ok(Command::SetResources(SetResources { host, amounts })),
            respond,
        )
        .await
    }

    pub(crate) async fn remove_host(
        &self,
        caller: Authorized<Administer>,
        mut request: RemoveHostRequest,
    ) -> Result<RemoveHostResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| RemoveHostResponse { host: Some(host) })
        };
        self.propose_and_respond(&caller, &request_id, Ok(command::remove_host(request)), respond).await
    }

    /// Cordons a host, and moves its movable runners to other hosts.
    pub(crate) async fn drain_host(
        &self,
        caller: Authorized<Maintain>,
        DrainHostRequest { request_id, host, accept_loss }: DrainHostRequest,
    ) -> Result<DrainHostResponse, ApiError> {
        if !accept_loss {
            let sessions =
                self.raft.read(|state| unsaved::sessions_on(state, &host).map(|row| row.id).collect());
            self.checkpoint_before_leaving(caller.actor(), sessions).await;
        }
        let command = Command::DrainHost(DrainHost { host: host.clone(), accept_loss });
        let respond = |state: &State, reply: &Reply| {
            let unsaved =
                unsaved::sessions_on(state, &host).filter_map(|row| row.unsaved_work(state, None)).collect();
            self.host_from_reply(state, reply).map(|host| DrainHostResponse { host: Some(host), unsaved })
        };
        self.propose_and_respond(&caller, &request_id, Ok(command), respond).await
    }

    pub(crate) async fn declare_host_dead(
        &self,
        caller: Authorized<Maintain>,
        DeclareHostDeadRequest { request_id, host, seen }: DeclareHostDeadRequest,
    ) -> Result<DeclareHostDeadResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| DeclareHostDeadResponse { host: Some(host) })
        };
        // `seen` is the Raft log position at which the operator last read the state. The command fails if runners were placed on
        // the host after that position.
        let seen = seen.map(id::epoch_from_proto);
        let command = Command::DeclareHostDead(DeclareHostDead { host, seen });
        self.propose_and_respond(&caller, &request_id, Ok(command), respond).await
    }
}
