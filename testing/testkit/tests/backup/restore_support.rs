//! Restores members from a backup, and prepares clusters with leases and users.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use ferrite_bolt::{Db, Options};
use ferrite_proto::leasepb::Lease;
use ferrite_testkit::{Client, Cluster, Outcome, ServerKind, pb, requests};
use prost::Message;

use crate::tool::Backup;

/// Name and password of the administrator.
pub const ROOT: (&str, &str) = ("root", "secret");
/// The same as a flag.
pub const AS_ROOT: &str = "--user=root:secret";
/// Makes a login fast in a debug build.
pub const CHEAP_PASSWORDS: &str = "--bcrypt-cost=4";

/// Ferrite and etcd.
pub fn both_kinds() -> [ServerKind; 2] {
    [ServerKind::Ferrite, ServerKind::Etcd]
}

/// Restores the data directory of a member that has not run yet. Returns the flags for the other machines.
pub fn restore_member(backup: &Backup, to: &Cluster, index: usize, flags: &[&str]) -> Vec<String> {
    let member = to.member(index);
    let members = to.members().iter();
    let initial: Vec<String> = members
        .map(|one| format!("{}={}", one.name(), one.peer_url()))
        .collect();
    let own = [
        format!("--data-dir={}", member.data_dir().display()),
        format!("--name={}", member.name()),
        format!("--initial-cluster={}", initial.join(",")),
        format!("--initial-advertise-peer-urls={}", member.peer_url()),
    ];
    let own: Vec<&str> = own.iter().map(String::as_str).collect();
    printed_flags(&backup.ok("restore", &[&own, flags].concat()))
}

/// The flags that `restore` has printed for the other machines.
pub fn printed_flags(output: &str) -> Vec<String> {
    let (_, flags) = output.split_once("pass: ").expect("the flags");
    flags.split_whitespace().map(str::to_owned).collect()
}

/// The pairs of each bucket of a database.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Buckets(pub BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>);

impl Buckets {
    fn of(data_dir: &Path) -> Self {
        let options = Options {
            read_only: true,
            ..Options::default()
        };
        let db = Db::open(data_dir.join("member/snap/db"), options).expect("a database");
        let tx = db.begin_read().expect("a transaction");
        let mut all = Self::default();
        for name in tx.buckets().expect("the buckets") {
            let bucket = tx.bucket(&name).expect("a bucket").expect("it exists");
            let name = String::from_utf8(name).expect("a name");
            let pairs = all.0.entry(name).or_default();
            let scanned = bucket.scan(&[], None, &mut |key, value| {
                pairs.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            });
            scanned.expect("its pairs");
        }
        all
    }

    /// The time to live of each lease.
    pub fn leases(&self) -> BTreeMap<i64, i64> {
        let leases = self.0["lease"].values();
        let leases = leases.map(|value| Lease::decode(&value[..]).expect("a lease"));
        leases.map(|lease| (lease.id, lease.ttl)).collect()
    }

    pub fn is_auth_enabled(&self) -> bool {
        self.0["auth"].get(&b"authEnabled"[..]) == Some(&vec![1])
    }
}

/// Runs `restore` into a temporary directory, for one of two members, so that the result does not depend on the clock. The
/// buckets are empty if it fails.
pub fn try_restore(backup: &Backup, flags: &[&str]) -> (Outcome, Buckets) {
    let dir = tempfile::tempdir().expect("a folder");
    let data_dir = dir.path().join("data");
    let flag = format!("--data-dir={}", data_dir.display());
    let members = "--initial-cluster=default=http://localhost:2380,other=http://localhost:2381";
    let outcome = backup.outcome("restore", &[flags, &[&flag, members]].concat());
    let buckets = (outcome.code() == Some(0)).then(|| Buckets::of(&data_dir));
    (outcome, buckets.unwrap_or_default())
}

/// Returns what a restore with these flags contains.
#[track_caller]
pub fn restored(backup: &Backup, flags: &[&str]) -> Buckets {
    let (outcome, buckets) = try_restore(backup, flags);
    assert_eq!(outcome.code(), Some(0), "{flags:?}: {outcome:?}");
    buckets
}

/// Puts a key with a lease. Returns the revision.
pub async fn attach(client: &Client, key: &str, lease: i64) -> i64 {
    let request = requests::leased_put(key, "", lease);
    let response = client.kv().put(request).await.expect("a put");
    response.into_inner().header.expect("a header").revision
}

/// Adds a user with the password of the administrator, and a role.
pub async fn add_user(client: &Client, name: &str, role: &str) {
    let user = requests::add_user(name, ROOT.1);
    client.auth().user_add(user).await.expect("a user");
    let granted = requests::grant_role(name, role);
    let granted = client.auth().user_grant_role(granted).await;
    granted.expect("its role");
}

/// Enables authentication, and logs in as the administrator.
pub async fn enable_auth(client: &Client) {
    let enabled = client.auth().auth_enable(pb::AuthEnableRequest {}).await;
    enabled.expect("authentication");
    client.login(ROOT.0, ROOT.1).await.expect("a login");
}

/// Text that does not compress much, different for each seed.
pub fn noise(seed: u64, bytes: usize) -> String {
    let mut state = seed * 2 + 1;
    let next = || {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(11);
        char::from(b' ' + ((state >> 33) % 95) as u8)
    };
    std::iter::repeat_with(next).take(bytes).collect()
}
