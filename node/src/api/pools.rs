//! `PoolService`: lists, sets and removes pools. Also the alarms about machines that cost money without doing work.

use stratavore_model::command::RemovePool;
use stratavore_model::identity::role::UserRole;
use stratavore_model::pool::{HostUse, host_uses};
use stratavore_model::{Code, Command, HostName, Millis, Rejected, State};
use stratavore_proto::v1::{
    ListPoolsRequest, ListPoolsResponse, RemovePoolRequest, RemovePoolResponse, SetPoolRequest,
    SetPoolResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized, Read};
use crate::convert::{id, pool};
use crate::error::ApiError;
use crate::notify;

pub(super) fn alarms(state: &State, now: Millis) -> Vec<String> {
    let failing = state.pools().filter(|pool| pool.trouble.count > 0 && !pool.is_closing);
    let mut alarms: Vec<_> = failing
        .map(|pool| {
            format!(
                "pool {}: its last order was given up: {}; see `stratavore pools`",
                pool.name, pool.trouble.problem
            )
        })
        .collect();
    alarms.extend(state.pools().filter_map(|pool| stratavore_scheduler::pools::describe_unfit(pool, now)));
    let uses = host_uses(state, state.orders().filter_map(|order| order.arrived_host(state)), now);
    for order in state.orders() {
        let (pool, id) = (&order.pool, order.id);
        if order.trouble.count > 0 {
            alarms.push(format!(
                "pool {pool}: the machine of order {id} is not removed: {}; see `stratavore pools orders`",
                order.trouble.problem
            ));
        }
        if order.has_twin {
            alarms.push(format!("pool {pool}: a second machine was made for order {id}, and cannot join; remove it at the provider, then run `stratavore pools set {pool}`"));
        }
        if let Some(host) = order.arrived_host(state)
            && let Some(HostUse::Stuck(why)) = uses.get(&host.id)
        {
            let name = &host.name;
            alarms.push(format!("pool {pool}: host {name} stays, because {why}; to give it up, run `stratavore hosts remove {name} --force`"));
        }
    }
    alarms
}

impl Api {
    pub(crate) async fn list_pools(
        &self,
        caller: Authorized<Read>,
        _: ListPoolsRequest,
    ) -> Result<ListPoolsResponse, ApiError> {
        self.prepare_read(None).await?;
        let pools = self.raft.read(|state| {
            let (now, is_admin) = (self.current_time(state), caller.roles(state).has(UserRole::Admin, None));
            state.pools().map(|row| pool::to_proto(row, state, now, is_admin)).collect()
        });
        Ok(ListPoolsResponse { pools })
    }

    pub(crate) async fn set_pool(
        &self,
        caller: Authorized<Administer>,
        mut request: SetPoolRequest,
    ) -> Result<SetPoolResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        if !request.webhook_url.is_empty() {
            notify::check_private_webhook(&request.webhook_url, &request.webhook_secret)?;
        }
        let command = pool::set_pool(request)?;
        // A pool runs a command on the nodes and is handed join tokens, long after a leaked token or a lost phone was revoked.
        if self
            .raft
            .read(|state| state.key(&caller.credential_hash()).is_some_and(|key| key.bearer.is_some()))
        {
            let next = "use `stratavore pools set` on a machine where you are logged in";
            return Err(
                Rejected::new(Code::NotAllowed, "an API token or a device cannot set a pool", next).into()
            );
        }
        let name = command.name.clone();
        let respond =
            |state: &State, _: &_| Some(SetPoolResponse { pool: self.pool_for_admin(state, &name) });
        self.propose_and_respond(&caller, &request_id, Ok(Command::SetPool(Box::new(command))), respond).await
    }

    pub(crate) async fn remove_pool(
        &self,
        caller: Authorized<Administer>,
        RemovePoolRequest { request_id, name, force }: RemovePoolRequest,
    ) -> Result<RemovePoolResponse, ApiError> {
        let name = id::parse("name", &name)?;
        self.prepare_read(None).await?;
        let orders = self
            .raft
            .read(|state| self.pool_for_admin(state, &name))
            .map(|pool| pool.orders)
            .unwrap_or_default();
        let command = Command::RemovePool(RemovePool { name, force });
        self.propose_and_respond(&caller, &request_id, Ok(command), |_, _| {
            Some(RemovePoolResponse { orders })
        })
        .await
    }

    fn pool_for_admin(&self, state: &State, name: &HostName) -> Option<stratavore_proto::v1::Pool> {
        let is_for_admin = true;
        state.pool(name).map(|row| pool::to_proto(row, state, self.current_time(state), is_for_admin))
    }
}
