//! Locks and elections through the real server. The same calls to etcd must give the same results.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ferrite_client::pb::{
    self, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, RangeRequest, ResponseHeader,
};
use ferrite_client::{Client, Code, Config, Status, Streaming};
use ferrite_proto::mvccpb::KeyValue;
use ferrite_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use ferrite_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use ferrite_testkit::calls::{self, grant, revoke};
use ferrite_testkit::{Cluster, ServerKind, WAIT_TIMEOUT, eventually};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// Returns a client whose calls have no time limit.
fn client_without_timeout(cluster: &Cluster, member: usize) -> Client {
    let mut config = Config::new([cluster.member(member).endpoint()]);
    config.call_timeout = None;
    Client::new(config).unwrap()
}

/// Returns the keys below a name with their values and leases, ordered by creation.
async fn contenders(client: &Client, name: &str) -> Vec<KeyValue> {
    contenders_now(client, name).await.unwrap()
}

async fn contenders_now(client: &Client, name: &str) -> Result<Vec<KeyValue>, Status> {
    let request = RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        sort_order: pb::range_request::SortOrder::Ascend as i32,
        sort_target: pb::range_request::SortTarget::Create as i32,
        ..Default::default()
    };
    Ok(client.kv().range(request).await?.into_inner().kvs)
}

async fn until_contenders(client: &Client, name: &str, count: usize) {
    eventually("so many contend", WAIT_TIMEOUT, async || {
        let found = contenders_now(client, name).await.ok()?;
        (found.len() == count).then_some(())
    })
    .await;
}

async fn lock(client: &Client, name: &str, lease: i64) -> Result<LockResponse, Status> {
    let request = LockRequest {
        name: name.to_owned().into(),
        lease,
    };
    let locked = tokio::time::timeout(WAIT_TIMEOUT, async { client.lock().lock(request).await });
    Ok(locked.await.expect("the lock in time")?.into_inner())
}

fn lock_later(client: &Client, name: &'static str, lease: i64) -> Waiting<LockResponse> {
    let client = client.clone();
    tokio::spawn(async move { lock(&client, name, lease).await })
}

async fn unlock(client: &Client, key: &[u8]) -> Result<ResponseHeader, Status> {
    let request = UnlockRequest {
        key: key.to_vec().into(),
    };
    let unlocked = client.lock().unlock(request).await?.into_inner();
    Ok(unlocked.header.unwrap())
}

async fn campaign(
    client: &Client,
    name: &str,
    lease: i64,
    value: &str,
) -> Result<CampaignResponse, Status> {
    let request = CampaignRequest {
        name: name.to_owned().into(),
        lease,
        value: value.to_owned().into(),
    };
    let elected = tokio::time::timeout(WAIT_TIMEOUT, async {
        client.election().campaign(request).await
    });
    Ok(elected.await.expect("the election in time")?.into_inner())
}

type Waiting<T> = JoinHandle<Result<T, Status>>;

fn campaign_later(
    client: &Client,
    name: &'static str,
    lease: i64,
    value: &'static str,
) -> Waiting<CampaignResponse> {
    let client = client.clone();
    tokio::spawn(async move { campaign(&client, name, lease, value).await })
}

async fn proclaim(
    client: &Client,
    leader: Option<LeaderKey>,
    value: &str,
) -> Result<ResponseHeader, Status> {
    let request = ProclaimRequest {
        leader,
        value: value.to_owned().into(),
    };
    let answer = client.election().proclaim(request).await?.into_inner();
    Ok(answer.header.unwrap())
}

async fn resign(client: &Client, leader: Option<LeaderKey>) -> Result<ResponseHeader, Status> {
    let request = ResignRequest { leader };
    let answer = client.election().resign(request).await?.into_inner();
    Ok(answer.header.unwrap())
}

async fn leader(client: &Client, name: &str) -> Result<LeaderResponse, Status> {
    let request = LeaderRequest {
        name: name.to_owned().into(),
    };
    Ok(client.election().leader(request).await?.into_inner())
}

async fn observe(client: &Client, name: &str) -> Streaming<LeaderResponse> {
    let request = LeaderRequest {
        name: name.to_owned().into(),
    };
    // A server may send nothing, not even headers, before there is a leader.
    let opened = tokio::time::timeout(WAIT_TIMEOUT, async {
        client.election().observe(request).await
    });
    opened
        .await
        .expect("the stream in time")
        .unwrap()
        .into_inner()
}

async fn observed(stream: &mut Streaming<LeaderResponse>) -> LeaderResponse {
    tokio::time::timeout(WAIT_TIMEOUT, stream.message())
        .await
        .expect("a leader in time")
        .unwrap()
        .expect("the stream goes on")
}

/// The responses, without the values that differ between clusters.
struct Transcript(Vec<String>);

impl Transcript {
    fn header(header: &mut ResponseHeader) {
        assert_ne!(
            (header.cluster_id, header.member_id, header.raft_term),
            (0, 0, 0)
        );
        (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
    }

    fn add(&mut self, what: &str, answer: impl std::fmt::Debug) {
        self.0.push(format!("{what}: {answer:?}"));
    }

    fn locked(&mut self, what: &str, answer: Result<LockResponse, Status>) -> Vec<u8> {
        let mut answer = answer.unwrap();
        Self::header(answer.header.as_mut().unwrap());
        let key = answer.key.to_vec();
        self.add(what, answer);
        key
    }

    fn elected(&mut self, what: &str, answer: Result<CampaignResponse, Status>) -> LeaderKey {
        let mut answer = answer.unwrap();
        Self::header(answer.header.as_mut().unwrap());
        let key = answer.leader.clone().unwrap();
        self.add(what, answer);
        key
    }

    fn led(&mut self, what: &str, mut answer: LeaderResponse) {
        Self::header(answer.header.as_mut().unwrap());
        self.add(what, answer);
    }

    fn done(&mut self, what: &str, answer: Result<ResponseHeader, Status>) {
        match answer {
            Ok(mut header) => {
                Self::header(&mut header);
                self.add(what, header);
            }
            Err(status) => self.failed(what, &status),
        }
    }

    fn failed(&mut self, what: &str, status: &Status) {
        self.add(what, (status.code(), status.message()));
    }
}

async fn locks(kind: ServerKind) -> Vec<String> {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = client_without_timeout(&cluster, 0);
    let mut transcript = Transcript(Vec::new());
    for id in [0x0abc_def0, 0x1111, 0x2222, 0x3333, -5] {
        grant(&client, id, 600).await;
    }
    let first = transcript.locked("free", lock(&client, "n", 0x0abc_def0).await);
    transcript.locked("again", lock(&client, "n", 0x0abc_def0).await);
    let status = lock(&client, "n", 0x9999).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unknown, "etcdserver: requested lease not found")
    );
    transcript.failed("no such lease", &status);

    let second = lock_later(&client, "n", 0x1111);
    until_contenders(&client, "n", 2).await;
    let third = lock_later(&client, "n", 0x2222);
    until_contenders(&client, "n", 3).await;
    assert!(!second.is_finished() && !third.is_finished());
    transcript.done("unlock", unlock(&client, &first).await);
    let second = transcript.locked("its turn", second.await.unwrap());
    assert!(!third.is_finished());
    // The third client loses its lease while it waits. It gets the error when the lock would have been granted to
    // it.
    revoke(&client, 0x2222).await;
    transcript.done("unlock", unlock(&client, &second).await);
    transcript.failed("expired", &third.await.unwrap().unwrap_err());
    transcript.done("nothing there", unlock(&client, b"n/77").await);
    transcript.done("no key", unlock(&client, b"").await);

    // When a waiting client disconnects, its key is deleted, so that the next one does not wait for it.
    let holder = transcript.locked("free again", lock(&client, "n", 0x0abc_def0).await);
    let gone = lock_later(&client, "n", 0x1111);
    until_contenders(&client, "n", 2).await;
    let after = lock_later(&client, "n", 0x3333);
    until_contenders(&client, "n", 3).await;
    gone.abort();
    until_contenders(&client, "n", 2).await;
    transcript.done("unlock", unlock(&client, &holder).await);
    transcript.locked("past who went away", after.await.unwrap());

    transcript.locked("a name of nothing", lock(&client, "", 0x1111).await);
    transcript.locked("a negative lease", lock(&client, "m", -5).await);
    transcript.locked("a name inside", lock(&client, "n/x", 0x1111).await);

    // If the request names no lease, the server creates one.
    let own = lock(&client, "own", 0).await.unwrap();
    let pair = contenders(&client, "own").await.remove(0);
    assert_eq!(own.key, format!("own/{:x}", pair.lease));
    let request = LeaseTimeToLiveRequest {
        id: pair.lease,
        keys: true,
    };
    let lease = client.lease().lease_time_to_live(request).await.unwrap();
    let lease = lease.into_inner();
    assert!((50..=60).contains(&lease.ttl), "{}", lease.ttl);
    transcript.add("granted", lease.granted_ttl);
    transcript.0
}

async fn elections(kind: ServerKind) -> Vec<String> {
    let cluster = Cluster::builder().kinds(&[kind]).start().await;
    let client = client_without_timeout(&cluster, 0);
    let mut transcript = Transcript(Vec::new());
    for id in [0xa, 0xb, 0xc, 0xd] {
        grant(&client, id, 600).await;
    }
    transcript.failed("nobody", &leader(&client, "e").await.unwrap_err());
    transcript.failed(
        "no such lease",
        &campaign(&client, "e", 0x9999, "x").await.unwrap_err(),
    );
    transcript.done("no leader given", proclaim(&client, None, "x").await);
    transcript.done("no leader given", resign(&client, None).await);

    let first = transcript.elected("free", campaign(&client, "e", 0xa, "one").await);
    transcript.led("led", leader(&client, "e").await.unwrap());
    transcript.elected("again", campaign(&client, "e", 0xa, "one").await);
    transcript.elected("another value", campaign(&client, "e", 0xa, "two").await);
    transcript.led("led", leader(&client, "e").await.unwrap());

    let mut watched = observe(&client, "e").await;
    transcript.led("observed", observed(&mut watched).await);
    transcript.done(
        "proclaim",
        proclaim(&client, Some(first.clone()), "three").await,
    );
    transcript.led("observed", observed(&mut watched).await);
    let other = |leader: &LeaderKey| LeaderKey {
        rev: leader.rev + 1,
        ..leader.clone()
    };
    let stranger = LeaderKey {
        key: "e/77".into(),
        ..first.clone()
    };
    for (what, key) in [
        ("another revision", other(&first)),
        ("another key", stranger),
    ] {
        transcript.done(what, proclaim(&client, Some(key.clone()), "x").await);
        transcript.done(what, resign(&client, Some(key)).await);
    }
    transcript.done(
        "no key",
        proclaim(&client, Some(LeaderKey::default()), "x").await,
    );
    transcript.add("none deleted", contenders(&client, "e").await);

    let second = campaign_later(&client, "e", 0xb, "second");
    until_contenders(&client, "e", 2).await;
    let third = campaign_later(&client, "e", 0xc, "third");
    until_contenders(&client, "e", 3).await;
    // The third candidate changes its value while it waits.
    let third_again = campaign_later(&client, "e", 0xc, "3rd");
    eventually("the new value", WAIT_TIMEOUT, async || {
        (contenders(&client, "e").await[2].value == "3rd").then_some(())
    })
    .await;
    assert!(!second.is_finished() && !third.is_finished());
    transcript.done("resign", resign(&client, Some(first.clone())).await);
    transcript.elected("its turn", second.await.unwrap());
    transcript.led("observed", observed(&mut watched).await);
    transcript.done("gone", proclaim(&client, Some(first.clone()), "x").await);
    transcript.done("gone", resign(&client, Some(first)).await);
    // The leader's lease is revoked.
    revoke(&client, 0xb).await;
    transcript.elected("its turn", third.await.unwrap());
    let third = transcript.elected("its turn", third_again.await.unwrap());
    transcript.led("observed", observed(&mut watched).await);
    transcript.done("resign", resign(&client, Some(third)).await);
    transcript.failed("nobody", &leader(&client, "e").await.unwrap_err());
    // The observer waits until the election has a leader again.
    transcript.elected("free", campaign(&client, "e", 0xd, "fourth").await);
    transcript.led("observed", observed(&mut watched).await);

    // When a candidate disconnects, its key is deleted.
    let gone = campaign_later(&client, "e", 0xa, "gone");
    until_contenders(&client, "e", 2).await;
    gone.abort();
    until_contenders(&client, "e", 1).await;
    transcript.add("left", contenders(&client, "e").await);
    transcript.0
}

#[tokio::test]
async fn lock_calls_give_the_expected_results() {
    locks(ServerKind::Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn locks_behave_as_in_etcd() {
    let ferrite = locks(ServerKind::Ferrite).await;
    assert_eq!(ferrite, locks(ServerKind::Etcd).await);
}

#[tokio::test]
async fn election_calls_give_the_expected_results() {
    elections(ServerKind::Ferrite).await;
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn elections_behave_as_in_etcd() {
    let ferrite = elections(ServerKind::Ferrite).await;
    assert_eq!(ferrite, elections(ServerKind::Etcd).await);
}

#[tokio::test]
async fn a_campaign_without_its_lease_deletes_a_key_that_was_put_for_it() {
    let cluster = Cluster::builder().start().await;
    let client = client_without_timeout(&cluster, 0);
    calls::put(&client, "e/a", "by hand").await;
    let status = campaign(&client, "e", 0xa, "other").await.unwrap_err();
    assert_eq!(status.message(), "etcdserver: requested lease not found");
    assert_eq!(contenders(&client, "e").await, []);
}

#[tokio::test]
async fn an_election_without_a_leader_is_observed_from_its_first_leader_on() {
    let cluster = Cluster::builder().start().await;
    let client = client_without_timeout(&cluster, 0);
    grant(&client, 0xa, 600).await;
    let mut watched = observe(&client, "e").await;
    campaign(&client, "e", 0xa, "first").await.unwrap();
    let first = observed(&mut watched).await;
    let kv = first.kv.unwrap();
    assert_eq!((&kv.key[..], &kv.value[..]), (&b"e/a"[..], &b"first"[..]));
    assert_eq!(first.header.unwrap().revision, kv.mod_revision);
}

#[tokio::test]
async fn a_candidate_whose_lease_ends_while_it_waits_is_not_elected() {
    let cluster = Cluster::builder().start().await;
    let client = client_without_timeout(&cluster, 0);
    grant(&client, 0xa, 600).await;
    grant(&client, 0xb, 600).await;
    let first = campaign(&client, "e", 0xa, "first").await.unwrap();
    let second = campaign_later(&client, "e", 0xb, "second");
    until_contenders(&client, "e", 2).await;
    revoke(&client, 0xb).await;
    resign(&client, first.leader).await.unwrap();
    let refusal = second.await.unwrap().unwrap_err();
    assert_eq!(refusal.message(), "election: not leader");
}

/// Renews a lease until `stop` is set.
fn keep_alive(client: &Client, id: i64, stop: Arc<AtomicBool>) -> JoinHandle<()> {
    let client = client.clone();
    tokio::spawn(async move {
        let (requests, receiver) = mpsc::unbounded_channel();
        requests.send(LeaseKeepAliveRequest { id }).unwrap();
        let receiver = tokio_stream::wrappers::UnboundedReceiverStream::new(receiver);
        let mut answers = client
            .lease()
            .lease_keep_alive(receiver)
            .await
            .unwrap()
            .into_inner();
        while !stop.load(Ordering::Relaxed) {
            let answer = answers.message().await.unwrap().unwrap();
            assert!(answer.ttl > 0, "the lease of a waiting client is alive");
            tokio::time::sleep(Duration::from_millis(300)).await;
            requests.send(LeaseKeepAliveRequest { id }).unwrap();
        }
    })
}

/// Fifty clients request the same lock through three members. They get it in the order of their requests, even if a
/// holder's lease expires or a member is killed.
#[tokio::test]
async fn fifty_contenders_get_the_lock_in_order() {
    const CONTENDERS: usize = 50;
    // These holders let their lease expire before the member is killed, because no lease can be renewed without a
    // leader.
    const DYING: [usize; 2] = [7, 20];
    const KILL_AT: usize = 30;
    // The timeout is long enough that a busy machine does not cause an election.
    let cluster = Cluster::builder()
        .members(3)
        .election_ms(2_500)
        .start()
        .await;
    cluster.move_leader(2).await;
    let holders = Arc::new(AtomicUsize::new(0));
    let (turns, mut taken) = mpsc::unbounded_channel();
    let asking = client_without_timeout(&cluster, 0);
    for n in 0..CONTENDERS {
        // No client uses the member that will be killed.
        let client = client_without_timeout(&cluster, n % 2);
        let dies = DYING.contains(&n);
        let lease = grant(&client, 0, if dies { 5 } else { 600 }).await;
        let stop = Arc::new(AtomicBool::new(false));
        let alive = dies.then(|| keep_alive(&client, lease, Arc::clone(&stop)));
        let (holders, turns) = (Arc::clone(&holders), turns.clone());
        tokio::spawn(async move {
            let request = LockRequest {
                name: "fair".into(),
                lease,
            };
            let locked = client.lock().lock(request).await.unwrap().into_inner();
            assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "one holds it");
            tokio::time::sleep(Duration::from_millis(5)).await;
            holders.fetch_sub(1, Ordering::SeqCst);
            turns.send(n).unwrap();
            match alive {
                Some(alive) => {
                    stop.store(true, Ordering::Relaxed);
                    alive.await.unwrap();
                }
                None => {
                    // The unlock fails while there is no leader, so it is retried.
                    eventually("the lock is given back", WAIT_TIMEOUT * 2, async || {
                        unlock(&client, &locked.key).await.ok()
                    })
                    .await;
                }
            }
        });
        // Wait for each key, so that the order of the keys is the order of the clients.
        if n == 0 {
            assert_eq!(taken.recv().await, Some(0));
            // This client holds the lock until all others have requested it.
            let holder = grant(&asking, 0xfff, 600).await;
            lock(&asking, "fair", holder).await.unwrap();
        }
        let others = if n == 0 { 1 } else { n + 1 };
        until_contenders(&asking, "fair", others).await;
    }
    unlock(&asking, b"fair/fff").await.unwrap();
    for n in 1..CONTENDERS {
        let turn = tokio::time::timeout(WAIT_TIMEOUT * 3, taken.recv()).await;
        assert_eq!(turn.expect("the next turn in time"), Some(n));
        if n == KILL_AT {
            // Kill the leader. The waiting clients keep waiting during the election.
            cluster.member(2).kill9();
        }
    }
    until_contenders(&asking, "fair", 0).await;
}
