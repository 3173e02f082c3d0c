//! Passes the commands of `etcdutl` to the machine, and its replies back. A thread of its own does so, because the disk may hang.

use std::time::Duration;

use ferrite_datadir::command_file::Received;

use crate::Supervisor;

/// Interval between two looks for a command. An operator waits this long at most.
const IDLE: Duration = Duration::from_secs(1);
/// The same while a command stands. A recovery is several commands, and each has several replies.
const ACTIVE: Duration = Duration::from_millis(50);
/// Number of short intervals after the last command.
const ACTIVE_LOOKS: u32 = 20;

/// Starts the thread, which ends with the process.
pub(crate) fn spawn(supervisor: Supervisor) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name("commands".into());
    thread.spawn(move || run(&supervisor)).map(drop)
}

fn run(supervisor: &Supervisor) -> ! {
    let mut active_looks = 0;
    loop {
        let received = Received::read(&supervisor.config().data_dir);
        if received.is_some() {
            active_looks = ACTIVE_LOOKS;
        }
        if active_looks == 0 {
            std::thread::sleep(IDLE);
            continue;
        }
        active_looks -= 1;
        let reply = supervisor.command(received.as_ref().map(|it| it.command.clone()));
        if let Some((received, reply)) = received.zip(reply) {
            // `etcdutl` reports that it gets no reply.
            let _repeated = received.write_reply(&reply);
        }
        std::thread::sleep(ACTIVE);
    }
}
