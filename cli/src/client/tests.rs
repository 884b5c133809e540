//! Tests the client's retries and error handling against a fake node, over a real TLS connection.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use stratavore_certs::tls::KeyStatus;
use stratavore_proto::v1;
use stratavore_proto::v1::token_service_server::{TokenService, TokenServiceServer};
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt};

use super::Client;
use super::testing::{CuttableProxy, Pki, node};
use crate::errors::Exit;

/// How the fake node handles one request to revoke a token. Each test lists one action for each request, in order.
enum NodeAction {
    Answer,
    Unavailable,
    /// The node receives the request, but the connection is cut before the reply.
    CutConnection,
    /// The node refuses the request because the time in its request id (a UUIDv7) is too old.
    RequestIdExpired,
}

struct FakeTokenService {
    /// The TCP proxy between the client and this service, which can cut their connection.
    proxy: CuttableProxy,
    actions: Vec<NodeAction>,
    /// The id of every request to revoke a token, in order of arrival.
    request_ids: Arc<Mutex<Vec<String>>>,
}

#[tonic::async_trait]
impl TokenService for FakeTokenService {
    async fn create_token(
        &self,
        _: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn list_tokens(
        &self,
        _: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        Ok(Response::new(v1::ListTokensResponse::default()))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenResponse>, Status> {
        let attempt = {
            let mut request_ids = self.request_ids.lock().unwrap();
            request_ids.push(request.into_inner().request_id);
            request_ids.len() - 1
        };
        match self.actions.get(attempt) {
            Some(NodeAction::Unavailable) => Err(Status::unavailable("no leader")),
            Some(NodeAction::CutConnection) => {
                self.proxy.cut();
                std::future::pending().await
            }
            Some(NodeAction::RequestIdExpired) => {
                let metadata = [(stratavore_proto::CLUSTER_TIME.to_owned(), "1700000000000".to_owned())];
                let details = ErrorDetails::with_error_info("request_id_expired", "stratavore", metadata);
                Err(Status::with_error_details(tonic::Code::FailedPrecondition, "late", details))
            }
            Some(NodeAction::Answer) | None => Ok(Response::new(v1::RevokeTokenResponse::default())),
        }
    }
}

struct Fixture {
    /// The certificates of the fake cluster.
    pki: Pki,
    proxy: CuttableProxy,
    request_ids: Arc<Mutex<Vec<String>>>,
}

/// Starts a fake node behind a proxy. `key_status` is what the node decides about the client's key in the TLS handshake.
async fn fixture(key_status: KeyStatus, actions: Vec<NodeAction>) -> Fixture {
    let pki = Pki::new();
    let request_ids = Arc::default();
    let (proxy, listener) = CuttableProxy::new().await;
    let service = FakeTokenService { proxy: proxy.clone(), actions, request_ids: Arc::clone(&request_ids) };
    let address = node(&pki, key_status, Routes::new(TokenServiceServer::new(service))).await;
    proxy.forward_to(listener, address);
    Fixture { pki, proxy, request_ids }
}

/// A client with the default timeout and without debug output.
fn client_of(pki: &Pki, endpoints: Vec<String>) -> Client {
    let (timeout, debug) = (None, false);
    Client::new(pki.dialer(endpoints), timeout, debug)
}

/// Returns an address on which nothing listens.
async fn dead_endpoint() -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().to_string()
}

async fn revoke(client: &Client) -> crate::errors::Result<v1::RevokeTokenResponse> {
    client
        .mutate("revoke a token", None, async |channel, request_id| {
            super::tokens(channel)
                .revoke_token(v1::RevokeTokenRequest { request_id, token_id: "t".to_owned() })
                .await
        })
        .await
}

async fn list(client: &Client) -> crate::errors::Result<v1::ListTokensResponse> {
    client
        .read("list the tokens", async |channel| {
            super::tokens(channel).list_tokens(v1::ListTokensRequest {}).await
        })
        .await
}

#[tokio::test]
async fn a_change_is_repeated_with_the_same_request_id() {
    let fixture = fixture(
        KeyStatus::Admit,
        vec![NodeAction::Unavailable, NodeAction::CutConnection, NodeAction::Answer],
    )
    .await;
    let client = client_of(&fixture.pki, vec![fixture.proxy.endpoint.clone()]);
    revoke(&client).await.unwrap();
    let request_ids = fixture.request_ids.lock().unwrap().clone();
    assert_eq!(request_ids.len(), 3);
    assert!(uuid::Uuid::parse_str(&request_ids[0]).is_ok());
    assert!(request_ids.iter().all(|id| *id == request_ids[0]), "{request_ids:?}");
}

#[tokio::test]
async fn a_request_refused_for_clock_skew_is_repeated_with_the_clusters_time() {
    let fixture = fixture(
        KeyStatus::Admit,
        vec![
            NodeAction::RequestIdExpired,
            NodeAction::Answer,
            NodeAction::CutConnection,
            NodeAction::RequestIdExpired,
        ],
    )
    .await;
    let client = client_of(&fixture.pki, vec![fixture.proxy.endpoint.clone()]);
    revoke(&client).await.unwrap();
    let request_ids: Vec<_> =
        fixture.request_ids.lock().unwrap().iter().map(|id| uuid::Uuid::parse_str(id).unwrap()).collect();
    assert_eq!(request_ids.len(), 2);
    // The top 48 bits of a UUIDv7 are its time in milliseconds.
    assert_eq!(request_ids[1].as_u128() >> 80, 1_700_000_000_000);
    // A request that may have taken effect is not sent again under a new id.
    assert_eq!(revoke(&client).await.unwrap_err().exit_status(), Exit::Conflict);
    let request_ids = fixture.request_ids.lock().unwrap().clone();
    assert_eq!((request_ids.len(), &request_ids[2]), (4, &request_ids[3]));
}

#[tokio::test]
async fn an_id_that_the_caller_chose_is_never_replaced() {
    let fixture = fixture(KeyStatus::Admit, vec![NodeAction::RequestIdExpired]).await;
    let client = client_of(&fixture.pki, vec![fixture.proxy.endpoint.clone()]);
    let chosen = uuid::Uuid::now_v7();
    let revoke = client.mutate("revoke a token", Some(chosen), async |channel, request_id| {
        super::tokens(channel)
            .revoke_token(v1::RevokeTokenRequest { request_id, token_id: "t".to_owned() })
            .await
    });
    assert_eq!(revoke.await.unwrap_err().exit_status(), Exit::Conflict);
    assert_eq!(*fixture.request_ids.lock().unwrap(), [chosen.to_string()]);
}

#[tokio::test]
async fn another_change_has_another_request_id() {
    let fixture = fixture(KeyStatus::Admit, vec![]).await;
    let client = client_of(&fixture.pki, vec![fixture.proxy.endpoint.clone()]);
    revoke(&client).await.unwrap();
    revoke(&client).await.unwrap();
    let request_ids = fixture.request_ids.lock().unwrap().clone();
    assert_ne!(request_ids[0], request_ids[1]);
}

#[tokio::test]
async fn without_quorum_a_change_times_out() {
    let actions = std::iter::repeat_with(|| NodeAction::Unavailable).take(1000).collect();
    let fixture = fixture(KeyStatus::Admit, actions).await;
    let (timeout, debug) = (Some(Duration::from_millis(300)), false);
    let client = Client::new(fixture.pki.dialer(vec![fixture.proxy.endpoint.clone()]), timeout, debug);
    let failure = revoke(&client).await.unwrap_err();
    assert_eq!(failure.exit_status(), Exit::Timeout);
    assert!(fixture.request_ids.lock().unwrap().len() > 1);
}

#[tokio::test]
async fn a_call_is_unreachable_only_if_every_endpoint_fails() {
    let fixture = fixture(KeyStatus::Admit, vec![]).await;
    let (dead, live) = (dead_endpoint().await, fixture.proxy.endpoint.clone());
    let client = client_of(&fixture.pki, vec![dead.clone(), live]);
    list(&client).await.unwrap();
    let client = client_of(&fixture.pki, vec![dead.clone()]);
    let failure = list(&client).await.unwrap_err();
    assert_eq!(failure.exit_status(), Exit::Unreachable);
    assert!(failure.render().contains(&dead), "{}", failure.render());
}

#[tokio::test]
async fn a_silent_endpoint_does_not_hold_up_the_others() {
    let fixture = fixture(KeyStatus::Admit, vec![]).await;
    // The kernel accepts connections to this listener, but nothing ever answers on them.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoints = [silent.local_addr().unwrap().to_string(), fixture.proxy.endpoint.clone()];
    let time_call = async |endpoints: &[String]| {
        let client = client_of(&fixture.pki, endpoints.to_vec());
        let begin = std::time::Instant::now();
        list(&client).await.unwrap();
        begin.elapsed()
    };
    // The client must not wait out the 4 s timeout of an attempt. Compare with a call that lacks the silent endpoint, and try
    // several times, because a busy machine can delay any single measurement.
    for _ in 0..5 {
        if time_call(&endpoints).await < time_call(&endpoints[1..]).await + Duration::from_secs(3) {
            return;
        }
    }
    panic!("the silent endpoint delayed the call in every attempt");
}

#[tokio::test]
async fn a_removed_key_and_a_foreign_cluster_are_permission_failures() {
    let removed = fixture(KeyStatus::Revoked, vec![]).await;
    let client = client_of(&removed.pki, vec![removed.proxy.endpoint.clone()]);
    let failure = list(&client).await.unwrap_err();
    assert_eq!(failure.exit_status(), Exit::Permission, "{}", failure.render());
    assert!(failure.render().contains("removed"), "{}", failure.render());
    let foreign = client_of(&Pki::new(), vec![removed.proxy.endpoint.clone()]);
    assert_eq!(list(&foreign).await.unwrap_err().exit_status(), Exit::Permission);
}
