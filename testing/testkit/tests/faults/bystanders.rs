//! A machine whose processes do not belong to the cluster: copies of its disks, a rehearsed recovery, or a second cluster.

use std::fs::File;
use std::path::{Path, PathBuf};

use ferrite_testkit::{Process, ServerKind, launch};

use crate::kind::{Kind, bystander_url};
use crate::namespace::{Namespace, enter};
use crate::net;

/// The machine. Its processes have numbers, and `--join` leads to the first.
pub struct Bystanders {
    folder: PathBuf,
    network: Namespace,
    processes: Vec<Process>,
}

impl Bystanders {
    /// Creates the machine, and returns it with its end of the network.
    pub fn new(root: &Path) -> (Self, File) {
        let (folder, network) = (root.join("bystanders"), Namespace::network());
        std::fs::create_dir(&folder).expect("a directory is made");
        let tunnel = net::tunnel(net::BYSTANDERS, Some(&network));
        (
            Self {
                folder,
                network,
                processes: Vec::new(),
            },
            tunnel,
        )
    }

    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.folder.join(number.to_string())
    }

    /// Starts the next process with the flags of the members, and these.
    pub fn start(&mut self, kind: &Kind, flags: &[&str]) {
        let (number, mut command) = (self.processes.len(), enter(&[&self.network]));
        let [client, peer] = [2379, 2380].map(|port| bystander_url(number, port));
        command
            .arg(ServerKind::Ferrite.server())
            .args(kind.arguments(0))
            .args([
                format!("--name=bystander{number}"),
                format!("--data-dir={}", self.data_dir(number).display()),
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
            ]);
        launch::log_to(&mut command, &self.data_dir(number).with_extension("log"))
            .expect("a log is made");
        launch::kill_with_parent(&mut command);
        self.processes.push(Process(
            command.args(flags).spawn().expect("the bystander starts"),
        ));
    }

    /// Whether all processes have logged this text.
    pub fn have_logged(&self, text: &str) -> bool {
        (0..self.processes.len())
            .all(|it| launch::read_log(&self.data_dir(it).with_extension("log")).contains(text))
    }

    /// Ends all processes, and deletes their files.
    pub fn clear(&mut self) {
        self.processes.clear();
        std::fs::remove_dir_all(&self.folder)
            .and_then(|()| std::fs::create_dir(&self.folder))
            .expect("an empty directory");
    }
}
