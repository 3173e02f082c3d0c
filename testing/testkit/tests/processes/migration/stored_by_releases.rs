//! The data directories that releases of Ferrite have stored still open.

use std::path::Path;

use ferrite_testkit::{Cluster, WAIT_TIMEOUT, run};

use crate::{beside_others, get, put};

/// A single member with `--snapshot-count=20` has put `key0` to `key29`, deleted `key0` and changed `key1`. Then it was killed.
#[tokio::test]
async fn the_directory_of_a_killed_member_of_0_3_has_all_writes() {
    let _shared = beside_others().await;
    let archive = xtask::root().join("testing/testkit/tests/fixtures/ferrite-0.3.0.tar.gz");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let arguments: [&Path; 4] = ["-xzf".as_ref(), &archive, "-C".as_ref(), dir.path()];
    assert_eq!(
        run("tar".as_ref(), &arguments, WAIT_TIMEOUT).code(),
        Some(0)
    );

    let builder = Cluster::builder().members(1).data_from(0, dir.path());
    let cluster = builder.start().await;
    let client = cluster.client(0);
    assert_eq!(get(&client, "key0").await, None);
    assert_eq!(get(&client, "key1").await.as_deref(), Some("changed"));
    for number in 2..30 {
        let value = get(&client, &format!("key{number}")).await;
        assert_eq!(value, Some(format!("value{number}")));
    }
    put(&client, "later", "value").await;
}
