//! Tests the replicated state of leases together with the store and its database.

use std::sync::Arc;

use ferrite_lease::{LeaseTtl, Lessor};
use ferrite_mvcc::LeaseAttachments;
use ferrite_mvcc::schema::Bucket;
use ferrite_mvcc::{Backend, MemFile};

fn backend() -> Backend {
    Backend::new(Arc::new(MemFile::default()))
}

fn stored(backend: &Backend) -> Vec<i64> {
    let mut ids = Vec::new();
    backend
        .view()
        .scan(Bucket::Lease, &[], None, &mut |key, _| {
            ids.push(i64::from_be_bytes(key.try_into().unwrap()));
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
    ids
}

#[test]
fn a_lease_view_follows_changes_and_survives_a_restore() {
    let backend = backend();
    let mut lessor = Lessor::load(&backend, 2).unwrap();
    let view = lessor.view();
    lessor.grant(7, 60, &backend);
    lessor.attach(7, b"b"[..].into());
    lessor.attach(7, b"a"[..].into());
    assert_eq!(view.keys(7).unwrap(), [Arc::from(*b"a"), Arc::from(*b"b")]);
    assert_eq!(view.ids(), [7]);
    lessor.checkpoint(7, 20, true, &backend);
    assert_eq!(view.ttl(7).map(LeaseTtl::remaining_ttl_seconds), Some(20));
    lessor.checkpoint(7, 0, true, &backend);
    assert_eq!(view.ttl(7).map(LeaseTtl::remaining_ttl_seconds), Some(60));

    let mut other = Lessor::load(&backend, 100).unwrap();
    other.grant(8, 5, &backend);
    other.attach(8, b"c"[..].into());
    lessor.replace(other);
    assert_eq!(view.ids(), [7, 8]);
    assert_eq!(
        view.ttl(7).unwrap().ttl_seconds,
        100,
        "raised to the minimum"
    );
    assert_eq!(
        (view.keys(8), view.keys(7)),
        (Some(vec![Arc::from(*b"c")]), Some(Vec::new()))
    );
    lessor.remove(8, &backend);
    assert_eq!(view.keys(8), None);
    assert_eq!(stored(&backend), [7]);
}

#[test]
fn a_key_is_attached_to_one_existing_lease() {
    let backend = backend();
    let mut lessor = Lessor::default();
    lessor.grant(1, 10, &backend);
    lessor.grant(2, 10, &backend);
    lessor.attach(1, b"k"[..].into());
    lessor.detach(1, Arc::from(*b"k"));
    lessor.attach(2, b"k"[..].into());
    assert_eq!(lessor.keys(1).unwrap().len(), 0);
    assert_eq!(lessor.keys(2).unwrap(), [Arc::from(*b"k")]);
    lessor.remove(1, &backend);
    assert_eq!(lessor.keys(2).unwrap(), [Arc::from(*b"k")]);
    lessor.attach(1, b"late"[..].into());
    assert_eq!((lessor.keys(1), lessor.exists(1)), (None, false));
}
