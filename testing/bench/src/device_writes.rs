//! The bytes that one member of a quiet cluster writes to its device, and the time of its restart after `kill -9`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::time::{Instant, interval};

use crate::client::Client;
use crate::closed_loop::{put_request, value};
use crate::error::{Error, Result};
use crate::servers::{Cluster, Program, temporary_dir};

/// Four puts a second of this size are 0.3 GB a day.
const VALUE_BYTES: usize = 900;
const PUT_INTERVAL: Duration = Duration::from_millis(250);
/// The member has prepared its files after this time.
const SETTLE: Duration = Duration::from_secs(12);
const SECTOR_BYTES: f64 = 512.0;

/// An ext4 file system on a loop device, which is mounted at `disk` in a temporary directory.
struct Device(tempfile::TempDir);

impl Device {
    /// Moves a directory to a new device, and leaves a link in its place.
    fn with(directory: &Path) -> Result<Device> {
        let device = Device(temporary_dir()?);
        device.run(
            "truncate -s 1G image && mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 image && mkdir disk \
             && mount -o loop image disk && mv \"$0\" disk/data && ln -s \"$PWD/disk/data\" \"$0\"",
            directory,
        )?;
        Ok(device)
    }

    fn run(&self, script: &str, path: &Path) -> Result<String> {
        let mut command = Command::new("sh");
        let output = command
            .current_dir(self.0.path())
            .args(["-c", script])
            .arg(path)
            .output();
        let output = output.map_err(Error::io("running a shell"))?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into()),
            false => Err(Error::msg(String::from_utf8_lossy(&output.stderr))),
        }
    }

    fn written_bytes(&self) -> Result<f64> {
        let counters = self.run(
            "sync -f $0 && cat /sys/dev/block/$(mountpoint -d $0)/stat",
            "disk".as_ref(),
        )?;
        let sectors = counters
            .split_whitespace()
            .nth(6)
            .and_then(|it| it.parse::<f64>().ok());
        Ok(
            sectors.ok_or_else(|| Error::msg("the device counts no written sectors"))?
                * SECTOR_BYTES,
        )
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let _never_mounted = self.run("umount -l $0", "disk".as_ref());
    }
}

/// Measures all clusters at once for this time, and returns a Markdown table. `programs` are etcd and Ferrite.
///
/// # Errors
/// A device cannot be mounted, or a cluster does not serve.
pub async fn run(programs: &[Program], long: Duration) -> Result<String> {
    let (mut rows, mut clients) = (Vec::new(), Vec::new());
    // Each program also runs with the default of the other one.
    for (program, other) in programs.iter().zip(["10s", "100ms"]) {
        for setting in [None, Some(other)] {
            let mut program = program.clone();
            (program.arguments).extend(setting.map(|it| format!("--backend-batch-interval={it}")));
            let mut cluster = Cluster::start(&program, 3).await?;
            let leader = cluster.leader().await?;
            let follower = (leader + 1) % 3;
            cluster.kill(follower)?;
            let device = Device::with(&cluster.data_dir(follower))?;
            cluster.start_again(follower).await?;
            clients.push(Client::connect(&cluster.endpoints()[leader]).await?);
            rows.push((cluster, device, follower, setting.unwrap_or("default")));
        }
    }
    write(&mut clients, SETTLE).await?;
    let read = || {
        rows.iter()
            .map(|it| it.1.written_bytes())
            .collect::<Result<Vec<_>>>()
    };
    let before = read()?;
    write(&mut clients, long).await?;
    let bytes = Vec::from_iter(
        read()?
            .iter()
            .zip(before)
            .map(|(after, before)| after - before),
    );
    let mut table = String::from(
        "| server | `--backend-batch-interval` | GB a day | of etcd's | restart after `kill -9`, s |\n|---|---|---:|---:|---:|\n",
    );
    for ((mut cluster, _device, follower, setting), written) in rows.into_iter().zip(&bytes) {
        cluster.kill(follower)?;
        let killed = Instant::now();
        cluster.start_again(follower).await?;
        // Writing to a String cannot fail.
        let _ = writeln!(
            table,
            "| {} | {setting} | {:.1} | {:.2} | {:.2} |",
            cluster.name(),
            written / long.as_secs_f64() * 86_400.0 / 1e9,
            written / bytes[0],
            killed.elapsed().as_secs_f64()
        );
    }
    Ok(table)
}

async fn write(clients: &mut [Client], long: Duration) -> Result<()> {
    let mut turns = interval(PUT_INTERVAL);
    for turn in 0..long.as_millis() / PUT_INTERVAL.as_millis() {
        turns.tick().await;
        for client in &mut *clients {
            let put = put_request(format!("key{}", turn % 40).into(), &value(VALUE_BYTES));
            client.put(put).await.map_err(Error::call("putting"))?;
        }
    }
    Ok(())
}
