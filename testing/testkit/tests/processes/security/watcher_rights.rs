//! A watcher gets no event that its user may no longer read.

use ferrite_client::Client;
use ferrite_proto::authpb::permission::Type;
use ferrite_proto::v3electionpb::LeaderRequest;
use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{Cluster, pb, requests};
use tonic::{Code, Streaming};

use super::auth::{
    add_role, add_user, change_password, enable, grant_role, login, permit, revoke_role,
};
use crate::proxies::grpc_proxy::Proxy;
use crate::{beside_others, put};

async fn watch(client: &Client, key: &str) -> Streaming<pb::WatchResponse> {
    let requests = tokio_stream::once(requests::watch(key, 0));
    let mut responses = client
        .watch()
        .watch(requests)
        .await
        .expect("a stream")
        .into_inner();
    let created = responses
        .message()
        .await
        .expect("no error")
        .expect("a response");
    assert!(created.created && !created.canceled);
    responses
}

async fn next_event(stream: &mut Streaming<pb::WatchResponse>) -> Result<usize, Code> {
    let response = stream.message().await.map_err(|it| it.code())?;
    Ok(response.expect("a response").events.len())
}

#[tokio::test]
async fn a_watcher_ends_with_the_rights_of_its_user() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .extra_args(&["--bcrypt-cost=4"])
        .start()
        .await;
    let anybody = cluster.client(0);
    let mut anonymous = watch(&anybody, "k").await;
    add_role(&anybody, "reader").await.expect("a role");
    permit(&anybody, "reader", Type::Read, "k", "")
        .await
        .expect("a permission");
    for (user, role) in [
        ("root", "root"),
        ("kept", "reader"),
        ("demoted", "reader"),
        ("deleted", "reader"),
    ] {
        add_user(&anybody, user, "word").await.expect("a user");
        grant_role(&anybody, user, role).await.expect("a grant");
    }
    enable(&anybody).await.expect("authentication");
    let root = login(&cluster, 0, "root", "word").await;
    let mut streams = Vec::new();
    for user in ["kept", "demoted", "deleted"] {
        let client = login(&cluster, 0, user, "word").await;
        streams.push((watch(&client, "k").await, client));
    }
    put(&root, "k", "1").await;
    assert_eq!(next_event(&mut anonymous).await, Err(Code::Unavailable));
    for (stream, _) in &mut streams {
        assert_eq!(next_event(stream).await, Ok(1));
    }

    // This ends the user's token, and none of its rights.
    change_password(&root, "kept", "other")
        .await
        .expect("a password");
    revoke_role(&root, "demoted", "reader")
        .await
        .expect("a revocation");
    let deletion = pb::AuthUserDeleteRequest {
        name: "deleted".into(),
    };
    root.auth().user_delete(deletion).await.expect("a deletion");
    put(&root, "k", "2").await;
    let expected = [Ok(1), Err(Code::Unavailable), Err(Code::Unavailable)];
    for ((stream, _), expected) in streams.iter_mut().zip(expected) {
        assert_eq!(next_event(stream).await, expected);
    }
}

#[tokio::test]
async fn a_deleted_user_gets_nothing_from_a_proxy_or_an_election() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .extra_args(&["--bcrypt-cost=4"])
        .start()
        .await;
    let anybody = cluster.client(0);
    for user in ["root", "deleted"] {
        add_user(&anybody, user, "word").await.expect("a user");
        grant_role(&anybody, user, "root").await.expect("a grant");
    }
    put(&anybody, "e/1", "first").await;
    enable(&anybody).await.expect("authentication");
    let directory = tempfile::tempdir().expect("a directory");
    let proxy = Proxy::start(Ferrite, &directory, &[cluster.member(0).endpoint()], &[]).await;
    let (root, deleted) = (proxy.client(), proxy.client());
    root.login("root", "word").await.expect("a login");
    deleted.login("deleted", "word").await.expect("a login");
    let (mut kept, mut ended) = (watch(&root, "e/1").await, watch(&deleted, "e/1").await);
    let observer = login(&cluster, 0, "deleted", "word").await;
    let request = LeaderRequest { name: "e".into() };
    let observed = observer.election().observe(request).await;
    let mut observed = observed.expect("a stream").into_inner();
    assert!(observed.message().await.expect("no error").is_some());

    let deletion = pb::AuthUserDeleteRequest {
        name: "deleted".into(),
    };
    root.auth().user_delete(deletion).await.expect("a deletion");
    put(&root, "e/1", "second").await;
    assert_eq!(next_event(&mut kept).await, Ok(1));
    assert_ne!(next_event(&mut ended).await, Ok(1));
    assert!(!matches!(observed.message().await, Ok(Some(_))));
}
