//! Tests streams, authentication and Unix sockets with a real etcd member.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use ferrite_client::pb::{self, watch_request::RequestUnion};
use ferrite_client::{Client, Config, describe};
use ferrite_launch::{MemberSpec, Process, bootstrap_flags, command, free_ports};
use ferrite_proto::grpc_health_v1::HealthCheckRequest;

struct Member {
    _process: Process,
    _data: tempfile::TempDir,
    endpoint: String,
    unix: String,
}

/// Starts a member of etcd.
fn start() -> Member {
    let dir = std::env::var_os("ETCD_ORACLE_DIR").map(PathBuf::from);
    let dir = dir.expect("this test needs ETCD_ORACLE_DIR, the directory of etcd's programs");
    let data = tempfile::tempdir().unwrap();
    let ports = free_ports(3).unwrap();
    let spec = MemberSpec::loopback("default", ports[0], ports[1]);
    let url = spec.client_url.clone();
    // etcd reads a unix URL's host and port as a file name in its working directory.
    let unix = format!("localhost:{}", ports[2]);
    let child = command(dir.join("etcd"))
        .current_dir(data.path())
        .args(spec.flags(&data.path().join("d")))
        .args(bootstrap_flags([&spec], "streams"))
        .arg(format!("--listen-client-urls={url},unix://{unix}"))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    Member {
        _process: Process(child),
        unix: format!("unix://{}", data.path().join(unix).display()),
        _data: data,
        endpoint: url,
    }
}

fn client(endpoint: &str) -> Client {
    let mut config = Config::new([endpoint]);
    config.call_timeout = Some(Duration::from_secs(30));
    Client::new(config).unwrap()
}

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn watches_leases_and_authentication_work_against_etcd() {
    let member = start();
    let client = client(&member.endpoint);
    // Waits until the member serves.
    client.kv().put(put("a", "1")).await.unwrap();

    // Watches.
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "a".into(),
            ..Default::default()
        })),
    };
    let (requests, receiver) = tokio::sync::mpsc::channel(4);
    requests.send(create).await.unwrap();
    let receiver = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let mut events = client.watch().watch(receiver).await.unwrap().into_inner();
    assert!(events.message().await.unwrap().unwrap().created);
    client.kv().put(put("a", "2")).await.unwrap();
    let response = events.message().await.unwrap().unwrap();
    assert_eq!(&response.events[0].kv.as_ref().unwrap().value[..], b"2");

    // Leases.
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    client.lease().lease_grant(grant).await.unwrap();
    let beats = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
    let mut alive = client
        .lease()
        .lease_keep_alive(beats)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(alive.message().await.unwrap().unwrap().ttl, 60);

    // A database snapshot, which arrives in several messages.
    let mut pieces = client
        .maintenance()
        .snapshot(pb::SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    let mut size = 0;
    while let Some(piece) = pieces.message().await.unwrap() {
        size += piece.blob.len();
    }
    assert_eq!(size % 512, 32);

    // Health checks.
    let check = client.health().check(HealthCheckRequest::default()).await;
    assert_eq!(check.unwrap().into_inner().status, 1);

    // The Unix socket.
    let local = self::client(&member.unix);
    let range = pb::RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let read = local.kv().range(range.clone()).await.unwrap().into_inner();
    assert_eq!(&read.kvs[0].value[..], b"2");

    // Authentication: errors keep etcd's messages, and a token gives access.
    let error = client.authenticate("root", "pw").await.unwrap_err();
    assert_eq!(
        describe(&error),
        "etcdserver: authentication is not enabled"
    );
    let mut auth = client.auth();
    let user = pb::AuthUserAddRequest {
        name: "root".into(),
        password: "pw".into(),
        ..Default::default()
    };
    auth.user_add(user).await.unwrap();
    let role = pb::AuthRoleAddRequest {
        name: "root".into(),
    };
    auth.role_add(role).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let error = client.kv().range(range.clone()).await.unwrap_err();
    assert_eq!(describe(&error), "etcdserver: user name is empty");
    let error = client.authenticate("root", "no").await.unwrap_err();
    assert_eq!(
        describe(&error),
        "etcdserver: authentication failed, invalid user ID or password"
    );
    client.authenticate("root", "pw").await.unwrap();
    client.kv().range(range.clone()).await.unwrap();
    // A client for one endpoint uses the same token.
    let same = client.at(&member.endpoint).unwrap();
    same.kv().range(range).await.unwrap();
}
