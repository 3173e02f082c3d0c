//! A client that writes through the Service of a release without TLS and users.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ferrite_testkit::{Client, ClientConfig, requests};

use super::namespace::Namespace;
use crate::kubernetes::text;
use crate::node::LIMIT;

/// The time between two writes.
const PERIOD: Duration = Duration::from_millis(20);
/// After this time without a response, the writer connects again.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes new keys until it is dropped.
pub struct Writer<'a> {
    namespace: &'a Namespace,
    /// Each acknowledged key, with the time of its response.
    acknowledged: Receiver<(String, Instant)>,
    writes: Vec<(String, Instant)>,
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl<'a> Writer<'a> {
    /// Returns after the first acknowledged write.
    pub fn start(namespace: &'a Namespace) -> Self {
        let address = format!(
            "{}:2379",
            text(&namespace.get("service/etcd")["spec"]["clusterIP"])
        );
        let ((stop, stopped), (sender, acknowledged)) = (channel(), channel());
        let thread = namespace
            .node
            .spawn(move || write(&address, &sender, &stopped));
        let mut writer = Self {
            namespace,
            acknowledged,
            writes: Vec::new(),
            stop,
            thread,
        };
        writer.wait_for_write();
        writer
    }

    fn wait_for_write(&mut self) {
        self.writes.extend(self.acknowledged.try_iter());
        let next = self.acknowledged.recv_timeout(LIMIT);
        self.writes.push(next.expect("the Service accepts a write"));
    }

    /// Stops after one more write, and asserts that every voter has every acknowledged key. Returns the longest pause.
    #[track_caller]
    pub fn verify(mut self) -> Duration {
        self.wait_for_write();
        drop(self.stop);
        self.thread.join().expect("the writer does not panic");
        let voters = self.namespace.voters();
        assert!(!voters.is_empty());
        for pod in voters.keys() {
            let stored = self
                .namespace
                .until(pod, "etcdctl get writer/ --prefix --keys-only");
            let stored: BTreeSet<&str> = stored.lines().collect();
            let keys = self.writes.iter().map(|(key, _)| key.as_str());
            let lost: Vec<&str> = keys.filter(|key| !stored.contains(key)).collect();
            assert!(
                lost.is_empty(),
                "{pod} lacks {} keys, first {}",
                lost.len(),
                lost[0]
            );
        }
        let pauses = self.writes.windows(2).map(|pair| pair[1].1 - pair[0].1);
        let longest = pauses.max().expect("two writes");
        eprintln!("{} writes, longest pause {longest:.1?}", self.writes.len());
        longest
    }
}

#[tokio::main(flavor = "current_thread")]
async fn write(address: &str, acknowledged: &Sender<(String, Instant)>, stopped: &Receiver<()>) {
    let mut config = ClientConfig::new([address]);
    config.call_timeout = Some(CALL_TIMEOUT);
    let connect = || Client::new(config.clone()).expect("an address");
    let mut client = connect();
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        // With the time in it, a key also differs from those of an earlier writer.
        let key = format!(
            "writer/{}",
            std::time::UNIX_EPOCH.elapsed().expect("a time").as_micros()
        );
        let request = requests::put(&key, "");
        match client.kv().put(request).await {
            Ok(_) => drop(acknowledged.send((key, Instant::now()))),
            Err(_) => client = connect(),
        }
        tokio::time::sleep(PERIOD).await;
    }
}
