//! The environment of a member: its own network and mount namespaces, held by a process that ends with this one,
//! and its own disk, which can be filled and made to fail.
//!
//! The disk is a real file system on a loop device over a sparse file. That file lies on a tmpfs with little space.
//! When the tmpfs is full, the device reports an error for writes to blocks that it does not hold yet, and the file
//! system passes the error to the caller of write or fsync.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The nominal size of a member's disk.
const DISK_MIB: u64 = 512;
/// The size of the tmpfs under the disk.
const UNDER_MIB: u64 = 480;

/// A member's environment. Its namespaces, mounts and loop device disappear when it is dropped, or when this
/// process dies.
pub struct Place {
    holder: Child,
    /// The path of the disk in the member's namespace.
    pub disk: PathBuf,
    under: PathBuf,
}

fn checked(mut command: Command) -> Result<String, String> {
    let shown = format!("{command:?}");
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{shown}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let words = String::from_utf8_lossy(&output.stderr);
    Err(format!("{shown}: {}: {words}", output.status))
}

impl Place {
    /// Creates an environment with the directories `root/disk` and `root/under`.
    ///
    /// # Errors
    /// If this machine does not allow that.
    pub fn new(root: &Path) -> Result<Self, String> {
        let (disk, under) = (root.join("disk"), root.join("under"));
        for folder in [&disk, &under] {
            std::fs::create_dir_all(folder).map_err(|error| error.to_string())?;
        }
        // This process keeps the namespaces alive. It waits for the end of its input, which comes when the test
        // process ends.
        let holder = Command::new("unshare")
            .args(["--net", "--mount", "--propagation", "private", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| format!("unshare: {error}"))?;
        let place = Place {
            holder,
            disk,
            under,
        };
        place.wait()?;
        place.run("ip", &["link", "set", "lo", "up"])?;
        let (disk, under) = (place.disk.display(), place.under.display());
        place.shell(&format!(
            "mount -t tmpfs -o size={UNDER_MIB}m under {under} && \
             truncate -s {DISK_MIB}M {under}/image && \
             mkfs.ext4 -q -F -m 0 -E lazy_itable_init=1,nodiscard {under}/image && \
             mount -o loop,discard,errors=remount-ro {under}/image {disk}"
        ))?;
        Ok(place)
    }

    /// Waits until the namespaces exist, which is when the holding process has become `cat`.
    fn wait(&self) -> Result<(), String> {
        let comm = format!("/proc/{}/comm", self.holder.id());
        for _ in 0..1_000 {
            match std::fs::read_to_string(&comm) {
                Ok(name) if name.trim() == "cat" => return Ok(()),
                Ok(_) => std::thread::sleep(std::time::Duration::from_millis(5)),
                Err(error) => return Err(format!("no namespaces: {error}")),
            }
        }
        Err("no namespaces: unshare does not get there".into())
    }

    /// The ID of the process that holds the namespaces.
    pub fn id(&self) -> u32 {
        self.holder.id()
    }

    /// A command that will run in these namespaces.
    pub fn command(&self, program: &str) -> Command {
        let mut command = ferrite_testkit::launch::command("nsenter");
        let id = self.holder.id().to_string();
        command.args(["--target", &id, "--net", "--mount", program]);
        command
    }

    /// Runs a command in these namespaces.
    ///
    /// # Errors
    /// The output of a failed command.
    pub fn run(&self, program: &str, arguments: &[&str]) -> Result<String, String> {
        let mut command = self.command(program);
        command.args(arguments);
        checked(command)
    }

    fn shell(&self, script: &str) -> Result<String, String> {
        self.run("sh", &["-c", script])
    }

    /// Moves the tunnel with this name into the namespace and gives it an address.
    ///
    /// # Errors
    /// The output of `ip`.
    pub fn link(&self, tunnel: &str, address: &str) -> Result<(), String> {
        let mut command = Command::new("ip");
        command.args(["link", "set", tunnel, "netns", &self.id().to_string()]);
        checked(command)?;
        link(
            |arguments| self.run("ip", arguments).map(|_| ()),
            tunnel,
            address,
        )
    }

    /// The path of a file on the disk, as seen from this process.
    pub fn seen(&self, path: &Path) -> PathBuf {
        let inside = path.strip_prefix("/").unwrap_or(path);
        PathBuf::from(format!("/proc/{}/root", self.holder.id())).join(inside)
    }

    /// Fills the disk completely. The space is reserved and not written, so the device holds no more blocks than
    /// before.
    pub fn fill(&self) {
        let disk = self.disk.display();
        let _full = self.shell(&format!(
            "fallocate -l $(df --output=avail -B1 {disk} | tail -1) {disk}/ballast"
        ));
        let path = self.seen(&self.disk.join("ballast.rest"));
        if let Ok(mut file) = std::fs::File::create(path) {
            // The loop reserves ever smaller pieces, until even one byte does not fit.
            for size in [1 << 16, 4096, 1] {
                let piece = vec![1; size];
                while file.write_all(&piece).is_ok() {}
            }
        }
    }

    /// Frees the reserved space.
    pub fn empty(&self) {
        for name in ["ballast", "ballast.rest"] {
            let _gone = std::fs::remove_file(self.seen(&self.disk.join(name)));
        }
    }

    /// From now on the device fails writes to blocks that it does not hold yet.
    pub fn fail(&self) {
        let path = self.seen(&self.under.join("ballast"));
        if let Ok(mut file) = std::fs::File::create(path) {
            for size in [1 << 20, 4096] {
                let piece = vec![1; size];
                while file.write_all(&piece).is_ok() {}
            }
        }
    }

    /// Creates a new device over the old contents, like a reboot. The disk must not be in use.
    ///
    /// # Errors
    /// The error of the failed command.
    pub fn repair(&self) -> Result<(), String> {
        let _gone = std::fs::remove_file(self.seen(&self.under.join("ballast")));
        let (disk, under) = (self.disk.display(), self.under.display());
        // e2fsck returns 1 and 2 after it has repaired something.
        self.shell(&format!(
            "umount {disk}; e2fsck -p {under}/image >/dev/null; test $? -lt 4 && \
             mount -o loop,discard,errors=remount-ro {under}/image {disk}"
        ))
        .map(|_| ())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // The namespaces end with their last process, and the mounts and loop devices with them.
        let _killed = self.holder.kill();
        let _waited = self.holder.wait();
    }
}

/// Gives a tunnel its address and sets it up.
///
/// # Errors
/// The output of `ip`.
pub fn link(
    run: impl Fn(&[&str]) -> Result<(), String>,
    tunnel: &str,
    address: &str,
) -> Result<(), String> {
    run(&["addr", "add", address, "dev", tunnel])?;
    run(&["link", "set", tunnel, "up"])
}

/// Like [`Place::run`], in the namespaces of this process.
///
/// # Errors
/// The output of a failed command.
pub fn here(program: &str, arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new(program);
    command.args(arguments);
    checked(command).map(|_| ())
}
