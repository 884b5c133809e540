//! `HostService`: lists hosts, and changes their labels, resources and availability. A host's gateway is the node to which it is
//! connected. A host's lease is the time for which it still counts as present without further contact. Only the leader tracks leases.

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
use crate::api::error::ApiError;
use crate::convert::{command, constraints, host, id};

impl Api {
    /// Converts a host for a response, and adds its connection and lease. A host whose gateway is another node counts as connected
    /// if the state says that it is ready. `lease_ms_left` is the leader's report, for use when this node is not the leader.
    pub(super) fn host(&self, record: &HostRecord, state: &State, lease_ms_left: Option<i64>) -> Host {
        // The lease of a cluster's only host never expires (rule P13 in docs/protocol.md).
        let expires = record.lease.bound != LeaseBound::Unbounded && record.state == HostState::Ready;
        // `silence` is how long the host has not renewed its lease. It is `None` unless this node leads.
        let left = record.host_epoch.and_then(|epoch| self.renewals.silence(record.id, epoch)).map(|age| {
            let left = Duration::from_millis(record.lease.ttl_ms).saturating_sub(age);
            i64::try_from(left.as_millis()).unwrap_or(i64::MAX)
        });
        let is_elsewhere = record.gateway.is_some_and(|gateway| gateway != self.node);
        let connected =
            record.state == HostState::Ready && (is_elsewhere || self.hub.connected(record).is_some());
        host::to_proto(record, state, left.or(lease_ms_left).filter(|_| expires), connected)
    }

    fn host_from_reply(&self, state: &State, reply: &Reply) -> Option<Host> {
        let Reply::Host(id) = reply else { return None };
        state.host(*id).map(|record| self.host(record, state, None))
    }
}

impl Api {
    pub(crate) async fn list_hosts(
        &self,
        _: Authorized<Read>,
        request: ListHostsRequest,
    ) -> Result<ListHostsResponse, ApiError> {
        let (info, leases) = tokio::join!(self.prepare_read(request.read), self.survey_leader());
        let info = info?;
        // `shared` is the use of the resources that belong to the whole cluster and not to one host.
        let (hosts, shared) = self.raft.read(|state| {
            let is_included =
                |record: &&HostRecord| request.include_removed || record.state != HostState::Removed;
            let to_response = |record: &HostRecord| self.host(record, state, leases.lease_ms_left(record.id));
            (state.hosts().filter(is_included).map(to_response).collect(), constraints::shared(state))
        });
        Ok(ListHostsResponse { hosts, shared, info: Some(info) })
    }

    pub(crate) async fn set_host_cordon(
        &self,
        who: Authorized<Maintain>,
        mut request: SetHostCordonRequest,
    ) -> Result<SetHostCordonResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| SetHostCordonResponse { host: Some(host) })
        };
        self.mutate(&who, &request_id, Ok(command::cordon(request)), respond).await
    }

    pub(crate) async fn label_host(
        &self,
        who: Authorized<Maintain>,
        mut request: LabelHostRequest,
    ) -> Result<LabelHostResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| LabelHostResponse { host: Some(host) })
        };
        self.mutate(&who, &request_id, Ok(command::label(request)), respond).await
    }

    pub(crate) async fn taint_host(
        &self,
        who: Authorized<Maintain>,
        TaintHostRequest { request_id, host, add, remove }: TaintHostRequest,
    ) -> Result<TaintHostResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| TaintHostResponse { host: Some(host) })
        };
        self.mutate(&who, &request_id, Ok(Command::TaintHost(TaintHost { host, add, remove })), respond).await
    }

    pub(crate) async fn set_resources(
        &self,
        who: Authorized<Maintain>,
        SetResourcesRequest { request_id, host, amounts }: SetResourcesRequest,
    ) -> Result<SetResourcesResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            Some(SetResourcesResponse {
                host: self.host_from_reply(state, reply),
                shared: constraints::shared(state),
            })
        };
        self.mutate(&who, &request_id, Ok(Command::SetResources(SetResources { host, amounts })), respond)
            .await
    }

    pub(crate) async fn remove_host(
        &self,
        who: Authorized<Administer>,
        mut request: RemoveHostRequest,
    ) -> Result<RemoveHostResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| RemoveHostResponse { host: Some(host) })
        };
        self.mutate(&who, &request_id, Ok(command::remove_host(request)), respond).await
    }

    pub(crate) async fn drain_host(
        &self,
        who: Authorized<Maintain>,
        DrainHostRequest { request_id, host }: DrainHostRequest,
    ) -> Result<DrainHostResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| DrainHostResponse { host: Some(host) })
        };
        self.mutate(&who, &request_id, Ok(Command::DrainHost(DrainHost { host })), respond).await
    }

    pub(crate) async fn declare_host_dead(
        &self,
        who: Authorized<Maintain>,
        DeclareHostDeadRequest { request_id, host, seen }: DeclareHostDeadRequest,
    ) -> Result<DeclareHostDeadResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            self.host_from_reply(state, reply).map(|host| DeclareHostDeadResponse { host: Some(host) })
        };
        // `seen` is the log position of the state that the operator saw. The command fails if the host got runners after that.
        let seen = seen.map(id::epoch_of);
        let command = Command::DeclareHostDead(DeclareHostDead { host, seen });
        self.mutate(&who, &request_id, Ok(command), respond).await
    }
}
