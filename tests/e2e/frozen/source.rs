//! Starts a cluster from the files of a release.

use super::archive::{self, BACKUP, DEFINITIONS, DIRECTORIES, MESSAGES};
use super::contents::{SAMPLES, SHOP};
use crate::access::start_with_auth;
use crate::harness::{Cluster, run_with_variables};
use anyhow::{Result, ensure};
use quorate_storage::STORE_DIR;
use std::path::Path;

/// The files from which a cluster gets its contents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Directories,
    /// The nodes must rebuild their rows from the snapshots and the log.
    DirectoriesWithoutStore,
    Backup,
    /// The definitions file, and the messages of `quorate export`.
    Exports,
}

impl Source {
    pub async fn open(self, release: &Path) -> Result<Cluster> {
        let cluster = start_with_auth(DIRECTORIES.len(), |directory| {
            archive::unpack(release, directory)?;
            self.remove_other_data(directory)?;
            Ok(Vec::new())
        })
        .await?;

        match self {
            Self::Directories => check_data_is_kept(&cluster, false)?,
            Self::DirectoriesWithoutStore => check_data_is_kept(&cluster, true)?,
            Self::Backup => run_with_file(&cluster, &["restore", "--keep-users", "--file"], BACKUP).await?,
            Self::Exports => {
                run_with_file(&cluster, &["definitions", "import"], DEFINITIONS).await?;

                let import = ["import", SAMPLES, "--vhost", SHOP, "--producer=import", "--file"];
                run_with_file(&cluster, &import, MESSAGES).await?;
            }
        }
        Ok(cluster)
    }

    fn remove_other_data(self, directory: &Path) -> Result<()> {
        for node in DIRECTORIES.map(|name| directory.join(name)) {
            match self {
                Self::Directories => {}
                Self::DirectoriesWithoutStore => std::fs::remove_dir_all(node.join(STORE_DIR))?,
                Self::Backup | Self::Exports => std::fs::remove_dir_all(node)?,
            }
        }
        Ok(())
    }
}

/// Runs a command as `admin`. Its last argument is the path of a file in the cluster's directory.
pub async fn run_with_file(cluster: &Cluster, arguments: &[&str], file: &str) -> Result<()> {
    let path = cluster.directory()?.join(file).display().to_string();
    let password_file = cluster.directory()?.join("admin.txt").display().to_string();
    let variables = [
        ("QUORATE_NODES".to_owned(), cluster.addresses().join(",")),
        ("QUORATE_USER".to_owned(), "admin".to_owned()),
        ("QUORATE_PASSWORD_FILE".to_owned(), password_file),
    ];

    let output = run_with_variables(&variables, &[arguments, &[&path]].concat()).await?;
    ensure!(output.code == Some(0), "`quorate {}`: {output:?}", arguments.join(" "));
    Ok(())
}

/// A node that cannot read its row store or its log replaces it. Clients would not notice that.
fn check_data_is_kept(cluster: &Cluster, lacks_store: bool) -> Result<()> {
    for node in &cluster.nodes {
        let has_rebuilt_store = node.log().contains("rebuilding it");
        ensure!(
            has_rebuilt_store == lacks_store,
            "node {} has rebuilt its store: {has_rebuilt_store}",
            node.id
        );
        ensure!(!node.directory.join("aside-1").exists(), "node {} has moved its data aside", node.id);
    }
    Ok(())
}
