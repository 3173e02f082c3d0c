//! Databases with pages of 16 and 64 KiB, which etcd creates on Apple's processors and on some kernels for arm64.

use std::ops::ControlFlow;
use std::path::Path;

use ferrite_bolt::{Db, Options};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, Workload, calls};

/// Replaces a database by one with the same contents and another page size.
fn convert(file: &Path, page_size: usize) -> Result<(), Box<dyn std::error::Error>> {
    let copy = file.with_extension("converted");
    let options = Options {
        page_size: Some(page_size),
        ..Options::default()
    };
    let (old, new) = (
        Db::open(file, Options::default())?,
        Db::open(&copy, options)?,
    );
    let (from, mut to) = (old.begin_read()?, new.begin_write()?);
    for name in from.buckets()? {
        let mut bucket = to.create_bucket_if_missing(&name)?;
        from.bucket(&name)?
            .ok_or("a listed bucket")?
            .scan(&[], None, &mut |key, value| {
                bucket.put(key, value).expect("a pair is copied");
                ControlFlow::Continue(())
            })?;
    }
    to.commit()?;
    Ok(std::fs::rename(copy, file)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_three_page_sizes_have_the_same_data() {
    let cluster = Cluster::builder().members(3).start().await;
    let load = Workload::new()
        .writers(2)
        .value_bytes(20_000)
        .start(&cluster);
    load.wait_for(50).await;
    let sizes = [(cluster.member(1), 16 << 10), (cluster.member(2), 64 << 10)];
    for (member, page_size) in sizes {
        member.terminate().await;
        convert(&member.data_dir().join("member/snap/db"), page_size)
            .expect("the database is converted");
        cluster.start_all().await;
        load.wait_for(50).await;
        let client = cluster.client(member.index());
        calls::defragment(&client).await;
        load.wait_for(50).await;
        member.kill9();
        member.start();
        member.ready(WAIT_TIMEOUT).await;
    }
    load.stop().await.check(&cluster).await;
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
    for (member, page_size) in sizes {
        member.terminate().await;
        let database = Db::open(member.data_dir().join("member/snap/db"), Options::default())
            .expect("a database");
        assert_eq!(database.page_size(), page_size);
        assert!(database.check().expect("it is read").is_empty());
    }
}
