//! The machine of a member: its network namespace, its file system and its process.
//!
//! The file system is the kernel's, on a loop device whose backing file is a [`Drive`]. Only child processes may touch it. A thread of
//! this process that waited for its own drive could not be killed.

use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};

use ferrite_testkit::{Process, Random, launch};

use crate::drive::{Condition, Drive, SECTOR_BYTES, SOUND, Sectors};
use crate::kind::Member;
use crate::namespace::{Namespace, enter, run, shell};
use crate::{fuse, net};

/// Nothing is compacted, because the checker needs every event. The database of the longest run must fit three times.
const DRIVE_BYTES: u64 = 2 << 30;

/// The file system of a machine.
#[derive(Clone, Copy, Debug)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    fn format(self, image: &Path) {
        let sized = File::create(image).and_then(|it| it.set_len(DRIVE_BYTES));
        sized.expect("an image is made");
        match self {
            Self::Ext4 => run(Command::new("mkfs.ext4")
                .args(["-qF", "-m0", "-N1024"])
                .arg(image)),
            Self::Xfs => run(Command::new("mkfs.xfs").arg("-qf").arg(image)),
        }
    }

    /// XFS has failed to replay its log after a power failure that tore its blocks, so its drive writes each block as a whole.
    /// The superblock of ext4 has one checksum over two sectors, and the kernel does not mount a torn one.
    fn sector_bytes(self) -> usize {
        match self {
            Self::Ext4 => 2 * SECTOR_BYTES,
            Self::Xfs => 4096,
        }
    }

    fn mount_options(self) -> &'static str {
        match self {
            Self::Ext4 => "-t ext4 -o loop,errors=remount-ro,noinit_itable",
            // The kernel may not have released the file system of the last boot, which has the same UUID.
            Self::Xfs => "-t xfs -o loop,nouuid",
        }
    }
}

/// What a machine has while it has power.
struct Boot {
    drive: Drive,
    mounts: Namespace,
}

/// A machine. Dropping it ends its process, its mounts and its loop device.
pub struct Machine {
    pub name: String,
    pub member: Member,
    pub file_system: FileSystem,
    /// What its power failures have done.
    pub sectors: Sectors,
    folder: PathBuf,
    arguments: Vec<String>,
    network: Namespace,
    boot: Option<Boot>,
    process: Option<Process>,
    /// Whether the process has met a full or failing disk. It may report the error much later, as for a log segment that it has prepared.
    may_end: bool,
    is_full: bool,
    needs_reboot: bool,
}

impl Machine {
    /// Creates a machine without power, and returns it with its end of the network.
    pub fn new(
        at: usize,
        member: Member,
        file_system: FileSystem,
        root: &Path,
        mut arguments: Vec<String>,
    ) -> (Self, File) {
        let name = format!("m{at}");
        let folder = root.join(&name);
        std::fs::create_dir_all(folder.join("disk")).expect("a directory is made");
        file_system.format(&folder.join("image"));
        arguments.push(format!("--name={name}"));
        arguments.push(format!("--data-dir={}/disk/data", folder.display()));
        let network = Namespace::network();
        let tunnel = net::tunnel(at, Some(&network));
        let machine = Self {
            name,
            member,
            file_system,
            sectors: Sectors::default(),
            folder,
            arguments,
            network,
            boot: None,
            process: None,
            may_end: false,
            is_full: false,
            needs_reboot: false,
        };
        (machine, tunnel)
    }

    fn power_on(&self) -> Boot {
        // `mount` may reuse a loop device whose backing file has the same path, so each boot has its own.
        static BOOTS: AtomicU64 = AtomicU64::new(0);
        let number = BOOTS.fetch_add(1, Ordering::Relaxed);
        let file = self.folder.join(format!("drive.{number}"));
        File::create(&file).expect("a mount point is made");
        let mounts = Namespace::mounts();
        let drive = Drive::power_on(&self.folder.join("image"), |connection| {
            let mount = ["mount", "-cin", "-t", "fuse", "-o", fuse::MOUNT_OPTIONS];
            let mut command = enter(&[&mounts]);
            run(command
                .args(mount)
                .arg("drive")
                .arg(&file)
                .stdin(connection));
        });
        let options = self.file_system.mount_options().split(' ');
        let mut command = enter(&[&mounts]);
        command.args(["mount", "-n"]).args(options);
        run(command.arg(file).arg(self.folder.join("disk")));
        Boot { drive, mounts }
    }

    /// Returns `None` without power, and while the drive fails.
    fn working_boot(&self) -> Option<&Boot> {
        self.boot.as_ref().filter(|_| !self.needs_reboot)
    }

    /// Runs a script in the root of the file system. Returns whether the drive works.
    fn on_disk(&self, script: &str) -> bool {
        let Some(boot) = self.working_boot() else {
            return false;
        };
        boot.drive.set(SOUND);
        let mut command = shell(&[&boot.mounts], &format!("cd \"$0\" && {script}"));
        run(command.arg(self.folder.join("disk")));
        true
    }

    /// Ends all faults of the machine, and starts its process if that does not run.
    pub fn repair(&mut self, random: &mut Random) {
        if self.needs_reboot {
            self.lose_power(random);
        }
        if self.boot.is_none() {
            self.boot = Some(self.power_on());
        }
        self.set_drive(SOUND);
        if std::mem::take(&mut self.is_full) {
            // Without the sync, the next power failure can bring the files back.
            self.on_disk("rm -f ballast* && sync .");
        }
        self.signal(launch::SIGCONT);
        if self.process.is_none() {
            self.start();
        }
    }

    fn start(&mut self) {
        let boot = self.boot.as_ref().expect("the machine has power");
        let mut command = enter(&[&self.network, &boot.mounts]);
        command.arg(self.member.program.server());
        command.args(self.member.program.is_witness().then_some("witness"));
        launch::log_to(&mut command, &self.folder.join("log")).expect("a log is made");
        launch::kill_with_parent(&mut command);
        let process = command.args(&self.arguments).spawn();
        self.process = Some(Process(process.expect("the member starts")));
        self.may_end = false;
    }

    /// Notes whether the process has ended. Returns its status if no fault explains that.
    pub fn unexplained_end(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.try_wait().expect("a child")?;
        self.process = None;
        (!self.may_end || status.signal() == Some(libc::SIGSEGV)).then_some(status)
    }

    /// Sends a signal to the process. Returns whether there is one.
    pub fn signal(&self, signal: i32) -> bool {
        (self.process.as_ref()).is_some_and(|it| it.signal(signal).is_ok())
    }

    /// Kills the process. The kernel keeps what it has written.
    pub fn kill(&mut self) {
        self.signal(launch::SIGKILL);
        // A process cannot end while it waits for a flush.
        self.set_drive(SOUND);
        self.process = None;
    }

    /// Changes how the drive responds, and returns whether that was possible. A drive that fails does so until the next boot.
    pub fn set_drive(&mut self, condition: Condition) -> bool {
        let Some(boot) = self.working_boot() else {
            return false;
        };
        boot.drive.set(condition);
        self.needs_reboot = condition == Condition::Failing;
        self.may_end |= self.needs_reboot;
        true
    }

    /// Whether the machine waits for a hanging drive.
    pub fn waits_for_drive(&self) -> bool {
        (self.boot.as_ref()).is_some_and(|it| it.drive.holds_a_flush())
    }

    /// Stops the drive. The caller has unplugged the machine, and calls [`Machine::lose_power`] next.
    pub fn stop_drive(&mut self, random: &mut Random) {
        if let Some(boot) = &self.boot {
            boot.drive
                .lose_power(self.file_system.sector_bytes(), random, &mut self.sectors);
        }
    }

    /// Loses the process, the kernel's cache and a part of the drive's cache.
    pub fn lose_power(&mut self, random: &mut Random) {
        self.stop_drive(random);
        self.kill();
        (self.boot, self.needs_reboot) = (None, false);
    }

    /// Leaves no free space in the file system, and returns whether that was possible. The large pieces are reserved and not written.
    pub fn fill(&mut self) -> bool {
        (self.is_full, self.may_end) = (true, true);
        self.on_disk(
            "n=0; for size in 256M 16M 1M 64K 4K; do \
               while n=$((n + 1)); fallocate -l $size ballast.$n; do :; done; \
             done; cat /dev/zero >> ballast.1; true",
        )
    }

    /// Kills the process, and lets the kernel write its cache to the drive.
    pub fn write_back(&mut self) {
        self.kill();
        self.on_disk("sync --file-system .");
    }

    /// Copies the data directory as a snapshot of the volume would.
    pub fn copy_data(&self, to: &Path) {
        self.signal(libc::SIGSTOP);
        self.on_disk(&format!("cp -aT --sparse=always data '{}'", to.display()));
        self.signal(launch::SIGCONT);
    }

    /// The peer URL in its flags.
    pub fn peer_url(&self) -> &str {
        let mut arguments = self.arguments.iter();
        let url = arguments.find_map(|it| it.strip_prefix("--listen-peer-urls="));
        url.expect("a peer URL")
    }

    /// Kills the process. The next one has this peer URL.
    pub fn set_peer_url(&mut self, url: &str) {
        self.kill();
        let [old, new] = [self.peer_url(), url].map(|it| format!("-peer-urls={it}"));
        for argument in &mut self.arguments {
            *argument = argument.replace(&old, &new);
        }
    }

    /// The data directory, and the mounts in which it is visible. The machine must have power.
    pub fn data_dir(&self) -> (PathBuf, &Namespace) {
        let boot = self.boot.as_ref().expect("the machine has power");
        (self.folder.join("disk/data"), &boot.mounts)
    }

    /// Replaces the drive by an empty one.
    pub fn replace_drive(&mut self, random: &mut Random) {
        self.lose_power(random);
        self.file_system.format(&self.folder.join("image"));
    }

    /// The ID of the process.
    pub fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(|it| it.id())
    }

    /// The size of the data directory, in KiB.
    pub fn data_kib(&self) -> Option<u64> {
        let mut command = enter(&[&self.working_boot()?.mounts]);
        let output = command
            .args(["du", "-sk"])
            .arg(self.folder.join("disk/data"))
            .output()
            .ok()?;
        String::from_utf8_lossy(&output.stdout)
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    }

    /// Whether a process has found that its data differs from that of another member. A repair may have hidden that since.
    pub fn has_differed(&self) -> bool {
        self.times_logged(ferrite_testkit::DATA_DIFFERS) > 0
    }

    /// How often its processes have logged this text.
    pub fn times_logged(&self, text: &str) -> usize {
        launch::read_log(&self.folder.join("log"))
            .matches(text)
            .count()
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        let log = launch::read_log(&self.folder.join("log"));
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (program, file_system) = (self.member.program, self.file_system);
        write!(out, "{} ({program:?} on {file_system:?})", self.name)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}
