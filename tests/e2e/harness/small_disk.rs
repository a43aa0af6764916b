//! A small file system that a test can fill up.

use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A tmpfs that is mounted over a directory and unmounted on drop.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs of `mib` MiB over `directory`.
    pub fn mount(directory: &Path, mib: u32) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let size = format!("size={mib}m");
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "quorate-e2e"]).arg(directory))?;
        Ok(Self(directory.to_owned()))
    }

    fn filler_path(&self) -> PathBuf {
        self.0.join("filling")
    }

    /// Uses up all free space with a filler file.
    pub fn fill(&self) -> Result<()> {
        let mut filler = File::create(self.filler_path())?;
        // Write ever smaller chunks, down to a single byte.
        for size in [1 << 20, 1 << 12, 1] {
            let chunk = vec![b'x'; size];
            loop {
                match filler.write_all(&chunk) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Deletes the filler file.
    pub fn free_space(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.filler_path())?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount succeeds even while files are open, and completes when the last one is closed.
        let _ = run(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().context("running mount")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
