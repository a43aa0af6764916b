//! Tests that a node never forgets its cluster: a damaged copy of the identity is restored from the other, and a
//! directory with data but no intact copy is refused.

use super::*;
use quorate_storage::{SimDisk, SimStore, Storage, StorageOptions};

struct Counting(AtomicU64);

impl Entropy for Counting {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

async fn open(disk: &SimDisk) -> Result<Identity, IdentityError> {
    let disk = disk.mount();
    let identity =
        Identity::load(&*disk, NodeId::new(1), &Counting(AtomicU64::new(7)), Millis::new(1)).await?;

    identity.save(&*disk).await?;
    Ok(identity)
}

async fn formed(disk: &SimDisk) -> Identity {
    let mut identity = open(disk).await.unwrap();
    identity.cluster = Some(ClusterId::new(9));
    identity.save(&*disk.mount()).await.unwrap();
    identity
}

#[tokio::test]
async fn one_damaged_copy_is_replaced_by_the_other() {
    for damaged in COPY_PATHS {
        let disk = SimDisk::new(1);
        let before = formed(&disk).await;
        disk.flip_bit(damaged, 40, 3).unwrap();
        let after = open(&disk).await.unwrap();
        assert_eq!((after.cluster, after.incarnation), (before.cluster, before.incarnation), "{damaged}");
        // Opening the identity has rewritten both copies.
        for path in COPY_PATHS {
            assert_eq!(read_copy(&*disk.mount(), path).await.unwrap(), Some(after.clone()), "{path}");
        }
    }
}

#[tokio::test]
async fn directory_with_data_but_no_intact_identity_is_refused() {
    let disk = SimDisk::new(1);
    formed(&disk).await;
    COPY_PATHS.iter().for_each(|path| disk.flip_bit(path, 40, 3).unwrap());
    assert!(matches!(open(&disk).await, Err(IdentityError::Lost { .. })));

    let disk = SimDisk::new(1);
    let storage = Storage::open(disk.mount(), SimStore::new(1).mount(), StorageOptions::default());
    storage.await.unwrap().close().await;
    assert!(matches!(open(&disk).await, Err(IdentityError::Lost { .. })), "there is a log");
}

#[tokio::test]
async fn power_cut_at_any_moment_leaves_an_intact_copy() {
    for operations in 0..16 {
        let disk = SimDisk::new(operations);
        let before = formed(&disk).await;
        let mut next = before.clone();
        next.boot = BootId::new(99);
        disk.cut_power_after(operations);
        let saved = next.save(&*disk.mount()).await.is_ok();
        disk.crash();
        let found = Identity::read(&*disk.mount()).await.unwrap().unwrap();
        assert!(found == next || (!saved && found == before), "{operations}: {found:?}");
    }
}

#[tokio::test]
async fn directory_of_another_version_is_not_reported_as_damage() {
    let newer_machine = format!(r#""version": 5, "machine_version": {}"#, Machine::VERSION + 1);

    for (fields, expected) in [
        (r#""version": 3"#, "a version of quorate before 0.1.0 has written the data directory"),
        (r#""version": 6"#, "a newer version of quorate has written `identity`"),
        (&newer_machine, "the data directory needs version"),
    ] {
        let disk = SimDisk::new(1);
        let content = format!(r#"{{{fields}, "name": "one"}}"#);
        for path in COPY_PATHS {
            file::replace_checked(&*disk.mount(), path, content.as_bytes()).await.unwrap();
        }

        let error = open(&disk).await.unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

/// An identity with every field that release 0.1.0 has.
fn released() -> Identity {
    let record = NodeRecord {
        node: NodeId::new(1),
        incarnation: Incarnation::new(7),
        peer_address: "one:7421".to_owned(),
        client_address: "one:7411".to_owned(),
    };

    Identity {
        boot: BootId::new(1_000),
        cluster: Some(ClusterId::new(9)),
        former_clusters: vec![ClusterId::new(8)],
        first: vec![record.clone()],
        nodes: vec![record],
        removed_nodes: vec![NodeId::new(2)],
        moving_aside: Some("aside-1".to_owned()),
        has_log: true,
        ..Identity::new(NodeId::new(1), &Counting(AtomicU64::new(7)))
    }
}

quorate_fuzz::frozen_format!(
    identity_file,
    write: || serde_json::to_vec_pretty(&released()).unwrap(),
    read: |bytes| assert_eq!(Identity::parse(bytes).unwrap(), released()),
);

fn raised() -> Identity {
    let mut identity = released();

    identity.raise_machine_version(3);
    identity
}

quorate_fuzz::frozen_format!(
    raised_identity_file,
    write: || serde_json::to_vec_pretty(&raised()).unwrap(),
    read: |bytes| assert_eq!(Identity::parse(bytes).unwrap(), raised()),
);

#[test]
fn format_changes_only_with_a_machine_version_that_the_first_release_lacks() {
    let mut identity = released();
    identity.raise_machine_version(2);
    assert_eq!(identity, released());

    let mut identity = raised();
    identity.raise_machine_version(2);
    assert_eq!((identity.version, identity.machine_version()), (5, 3));
}
