//! Tests that nodes with damaged data keep that data and their cluster ID.

use super::*;
use bytes::Bytes;
use quorate_storage::{SimDisk, SimStore};
use quorate_types::{ClusterId, NodeId};

/// A node of cluster 9 with a few writes in its log. The other nodes are unreachable.
struct TestNode {
    config: Config,
    environment: Environment,
    disk: SimDisk,
    store: SimStore,
    _directory: tempfile::TempDir,
}

impl TestNode {
    async fn new(node: u64, nodes: u64) -> Self {
        let peers = (1..=nodes).map(|n| (NodeId::new(n), "127.0.0.1:1".to_owned())).collect();
        let config = Config { node: NodeId::new(node), peers, ..Config::default() };
        let directory = tempfile::tempdir().unwrap();
        let production = Environment::production(directory.path(), &config).unwrap();
        let (disk, store) = (SimDisk::new(node), SimStore::new(node));
        let environment = Environment { disk: disk.mount(), store: store.mount(), ..production };
        let test_node = Self { config, environment, disk, store, _directory: directory };
        let (mut identity, storage) = test_node.open().await;
        identity.cluster = Some(ClusterId::new(9));
        identity.save(&*test_node.environment.disk).await.unwrap();
        for vote in 0..4 {
            storage.group(GroupId::new(1)).save_vote(vec![vote; 100]).await.unwrap();
        }
        storage.close().await;
        test_node
    }

    async fn open(&self) -> (Identity, Storage) {
        let (identity, opened) = open(&self.config, &self.environment).await.unwrap();
        let Opened::Usable(storage) = opened else { panic!("the node is halted: {:?}", opened.halt()) };

        (identity, storage)
    }

    /// Destroys the first record of the log, and the index that has a copy of it.
    fn damage(&self) {
        let mut paths = self.disk.files().into_iter().map(|(path, ..)| path);
        let segment = paths.find(|path| path.ends_with(".seg")).unwrap();
        self.disk.flip_bit(&segment, 40, 1).unwrap();
        self.disk.delete("log/active.idx");
    }

    fn crash(&mut self) {
        self.disk.crash();
        self.store.crash();
        self.environment.disk = self.disk.mount();
        self.environment.store = self.store.mount();
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_all_damaged_form_no_new_cluster_and_keep_their_data() {
    for nodes in [1, 3] {
        for node in 1..=nodes {
            let mut test_node = TestNode::new(node, nodes).await;
            test_node.crash();
            test_node.damage();
            let files = test_node.environment.disk.list("").await.unwrap();

            let (identity, opened) = open(&test_node.config, &test_node.environment).await.unwrap();
            assert_eq!((identity.cluster, opened.halt()), (Some(ClusterId::new(9)), Some(Halt::Damaged)));
            assert_eq!(test_node.environment.disk.list("").await.unwrap(), files);
        }
    }
}

#[tokio::test]
async fn interrupted_move_is_finished_before_the_storage_is_opened() {
    let mut test_node = TestNode::new(1, 3).await;
    test_node.crash();
    let mut identity = Identity::read(&*test_node.environment.disk).await.unwrap().unwrap();
    identity.incarnation = Incarnation::new(77);
    identity.moving_aside = Some("aside-1".to_owned());
    identity.has_log = false;
    identity.save(&*test_node.environment.disk).await.unwrap();

    let (found, storage) = test_node.open().await;
    assert!(storage.groups().is_empty(), "a new incarnation begins with an empty log");
    assert_eq!((found.incarnation, found.cluster), (Incarnation::new(77), Some(ClusterId::new(9))));
    assert_eq!(found.moving_aside, None);
    assert!(test_node.environment.disk.list("aside-1").await.unwrap().contains(&"log".to_owned()));
}

/// The content of every file.
async fn read_files(disk: &SimDisk) -> Vec<(String, Bytes)> {
    let mut files = Vec::new();
    for (path, len, _) in disk.files() {
        let file = disk.mount().open(&path, false).await.unwrap();
        files.push((path, file.read_at(0, usize::try_from(len).unwrap()).await.unwrap()));
    }
    files
}

/// The format number, the content and its checksum, as in a file of the storage.
fn sealed(format: u8, content: &[u8]) -> Vec<u8> {
    let bytes = [&[format], &u32::try_from(content.len()).unwrap().to_le_bytes()[..], content].concat();

    [&bytes[..], &crc32c::crc32c(&bytes).to_le_bytes()].concat()
}

#[tokio::test(start_paused = true)]
async fn newer_file_is_refused_before_anything_changes() {
    let journal_frame = [&[3, 1, 0, 0, 0], &crc32c::crc32c(b"x").to_le_bytes()[..], b"x"].concat();

    for (path, content) in [
        ("identity", sealed(2, b"{}")),
        ("recovery", sealed(1, br#"{"version": 2, "plan": {}}"#)),
        ("recovery", sealed(2, b"{}")),
        ("halted", sealed(1, br#""Unheard""#)),
        ("addresses", sealed(1, b"[]")),
        ("log/active.idx", sealed(1, &sealed(3, b""))),
        ("journal/1-1-1-1", journal_frame),
    ] {
        let mut test_node = TestNode::new(1, 3).await;
        test_node.crash();
        let disk = &test_node.environment.disk;
        disk.create_dir("journal").await.unwrap();
        let file = disk.open(path, true).await.unwrap();
        file.truncate(0).await.unwrap();
        file.write_at(0, content.into()).await.unwrap();
        let before = read_files(&test_node.disk).await;

        let Err(error) = open(&test_node.config, &test_node.environment).await else {
            panic!("{path} is accepted")
        };

        assert!(
            error.to_string().contains(&format!("a newer version of quorate has written `{path}`")),
            "{error}"
        );
        assert!(read_files(&test_node.disk).await == before, "the refusal of {path} has changed a file");
    }
}
