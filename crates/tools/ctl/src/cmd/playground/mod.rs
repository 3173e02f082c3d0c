//! `playground`: runs a cluster of three members on this machine until the user ends it.
//!
//! One loop owns the members ([`members`]) and acts on keys, signals and the members' answers ([`status`]). On a
//! terminal it keeps a short status up to date ([`view`], [`terminal`]); elsewhere it prints a line for each event.
//! [`resize`] gives the cluster its orders when the user adds or removes a member.

mod log_view;
mod members;
mod names;
mod ports;
mod program;
mod resize;
mod status;
mod terminal;
mod view;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::program::Invocation;
use ferrite_client::{Status, last_failure};
use tokio::task::JoinSet;

use crate::console;
use crate::exit::{self, Failure};
use crate::key_input::CTRL_C;
use log_view::LogView;
use members::Members;
use names::{NAMES, WITNESS};
use program::Program;
use resize::Change;
use terminal::{Event, Terminal};
use view::View;

/// Time that the members have to exit after SIGTERM, before they are killed.
const STOP_LIMIT: Duration = Duration::from_secs(5);
/// Interval between the checks for exited processes and new log lines.
const TICK: Duration = Duration::from_millis(100);

/// The parsed flags.
#[derive(Debug)]
pub struct Plan {
    program: PathBuf,
    data_dir: Option<PathBuf>,
    base_port: Option<u16>,
    fresh: bool,
    raw: bool,
    witness: bool,
}

/// Parses the flags.
fn plan(values: &ParsedFlags) -> Result<Plan, Failure> {
    let path = |name: &str| match values.text(name) {
        text if text.is_empty() => Ok(None),
        text => std::path::absolute(&text)
            .map(Some)
            .map_err(|error| Failure::args(format!("--{name}: {error}"))),
    };
    let base_port = match values.text("base-port").as_str() {
        "" | "0" => None,
        text => Some(
            text.parse()
                .ok()
                .filter(|port| *port <= ports::BASE_MAX)
                .ok_or_else(|| {
                    Failure::args(format!(
                        "--base-port must be between 1 and {}: six ports from it on are used",
                        ports::BASE_MAX
                    ))
                })?,
        ),
    };
    let program = match path("program")? {
        Some(program) if program.is_file() => program,
        Some(program) => {
            return Err(Failure::args(format!(
                "--program: there is no program {}",
                program.display()
            )));
        }
        None => find_server().ok_or_else(|| {
            Failure::new(
                exit::ERROR,
                "the program etcd is neither beside etcdctl nor in $PATH: name it with --program",
            )
        })?,
    };
    Ok(Plan {
        program,
        data_dir: path("data-dir")?,
        base_port,
        fresh: values.bool("fresh"),
        raw: values.bool("raw"),
        witness: values.bool("witness"),
    })
}

/// Finds the server program: in the directory of this program, where a build or a package puts both, or else in
/// `$PATH`.
fn find_server() -> Option<PathBuf> {
    let beside = std::env::current_exe().ok()?.with_file_name("etcd");
    if beside.is_file() {
        return Some(beside);
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join("etcd"))
        .find(|program| program.is_file())
}

/// A data directory, deleted at the end if it is temporary.
struct DataDir {
    path: PathBuf,
    temporary: bool,
}

impl DataDir {
    fn open(wanted: Option<&Path>) -> std::io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt as _;
        let mut builder = std::fs::DirBuilder::new();
        builder.mode(0o700);
        if let Some(path) = wanted {
            builder.recursive(true).create(path)?;
            return Ok(Self {
                path: path.to_owned(),
                temporary: false,
            });
        }
        let name = format!("etcd-playground-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        // Fails if the directory exists, because it may belong to another user.
        builder.create(&path)?;
        Ok(Self {
            path,
            temporary: true,
        })
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.temporary {
            // Ignore errors: the operating system deletes old temporary files.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// Returns the index of the witness, if there is one. A member with a kept data directory keeps its role.
fn choose_witness(
    is_wanted: bool,
    program: &Program,
    dir: &Path,
) -> Result<Option<usize>, Failure> {
    let name = NAMES[WITNESS];
    let has = |file| dir.join(name).join(file).exists();
    let is_kept = has(members::WITNESS_FILE);
    if !is_wanted && !is_kept {
        return Ok(None);
    }
    if !program.has_witness {
        return Err(Failure::args(
            "a witness needs a server with the command \"etcd witness\"",
        ));
    }
    if !is_kept && has(members::WAL_DIR) {
        return Err(Failure::args(format!(
            "{name} in {} has data: leave out --witness, or add --fresh",
            dir.display()
        )));
    }
    Ok(Some(WITNESS))
}

/// `playground`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let plan = plan(&call.values)?;
    let failed = |what: &str, error: std::io::Error| {
        Failure::new(exit::ERROR, format!("cannot {what}: {error}"))
    };
    let data = DataDir::open(plan.data_dir.as_deref())
        .map_err(|error| failed("create the data directory", error))?;
    if plan.fresh {
        members::delete_data(&data.path).map_err(|error| failed("delete the old data", error))?;
    }
    let first = ports::choose(plan.base_port, &data.path)
        .map_err(|message| Failure::new(exit::ERROR, message))?;
    let ports = ports::of_members(&first, &data.path)
        .map_err(|message| Failure::new(exit::ERROR, message))?;
    let program = Program::inspect(plan.program).await;
    let witness = choose_witness(plan.witness, &program, &data.path)?;
    let mut members = Members::new(program, &data.path, first, &ports, witness)
        .map_err(|error| failed("start the members", error))?;
    let mut terminal = Terminal::open().map_err(|error| failed("use the terminal", error))?;
    let mut playground = Playground {
        view: View::new(&members, &data.path, data.temporary),
        status: Default::default(),
        screen: std::io::stdout().is_terminal(),
        raw: plan.raw,
        log: None,
        note: String::new(),
        kill: false,
        wanted: members.count(),
        change: JoinSet::new(),
    };
    playground.greet();
    for index in 0..members.count() {
        playground.start(&mut members, index);
    }
    let mut answers = status::poll(members.endpoints(), members.witness);
    let mut tick = tokio::time::interval(TICK);
    loop {
        playground.begin_change(&members);
        playground.draw(&members, &mut terminal);
        tokio::select! {
            event = terminal.next() => match event {
                Event::Key(key) if !playground.press(&mut members, &mut terminal, key) => break,
                Event::End => break,
                Event::Key(_) | Event::Redraw => {}
            },
            Some(status) = answers.recv() => playground.status = status,
            Some(Ok(change)) = playground.change.join_next() => {
                playground.finish_change(&mut members, change);
                playground.view = View::new(&members, &data.path, data.temporary);
                answers = status::poll(members.endpoints(), members.witness);
            }
            _ = tick.tick() => playground.notice_ended(&mut members),
        }
    }
    playground.close_log(&mut terminal);
    playground.end(&mut members, &mut terminal).await;
    Ok(())
}

/// The state of the user interface.
struct Playground {
    view: View,
    status: status::Answers,
    /// Whether standard output is a terminal, on which the status is kept up to date.
    screen: bool,
    /// Whether log lines are shown as the members wrote them.
    raw: bool,
    /// The log, while it is open.
    log: Option<LogView>,
    /// The last event.
    note: String,
    /// Whether `k` was pressed last, so that a digit kills a member.
    kill: bool,
    /// The number of members that the user has asked for.
    wanted: usize,
    /// The step towards that number that the cluster works on, if any.
    change: JoinSet<Result<Change, Status>>,
}

impl Playground {
    fn greet(&self) {
        if !self.screen {
            console::line(&self.view.greeting());
        }
    }

    fn say(&mut self, text: String) {
        if !self.screen {
            console::line(&text);
        }
        self.note = text;
    }

    fn draw(&mut self, members: &Members, terminal: &mut Terminal) {
        match &mut self.log {
            Some(log) => log.print_new(),
            None if self.screen => {
                terminal.redraw(&self.view.text(members, &self.status, &self.note));
            }
            None => {}
        }
    }

    /// Handles a key press. Returns `false` if the key ends the playground.
    fn press(&mut self, members: &mut Members, terminal: &mut Terminal, key: u8) -> bool {
        let kill = std::mem::take(&mut self.kill);
        match key {
            b'1'..=b'9' if usize::from(key - b'1') < members.count() => {
                self.toggle(members, usize::from(key - b'1'), kill)
            }
            b'+' | b'-' if !members.program.has_join => {
                self.say("+ and - need a server with the flag --join".to_owned())
            }
            b'+' if self.wanted < NAMES.len() => self.wanted += 1,
            b'-' if self.wanted > 1 => self.wanted -= 1,
            b'+' | b'-' => self.say(format!("a cluster has 1 to {} members", NAMES.len())),
            b'k' | b'K' => {
                self.kill = true;
                self.note = "k: press the number of the member to kill".to_owned();
            }
            b'l' | b'L' if self.log.is_some() => self.close_log(terminal),
            b'l' | b'L' => {
                let mut log = LogView::new(members, self.screen, self.raw);
                if self.screen {
                    terminal.enter_other_screen();
                    log.print_title();
                }
                log.print_last();
                self.log = self.screen.then_some(log);
            }

            b'q' | b'Q' | CTRL_C | terminal::CTRL_D => return false,
            _ => {}
        }
        true
    }

    fn begin_change(&mut self, members: &Members) {
        let count = members.count();
        if !self.change.is_empty() || self.wanted == count {
            return;
        }
        if self.wanted > count {
            self.say(format!("adding {}", members.name(count)));
            self.change.spawn(resize::grow(members));
        } else {
            self.say(format!("removing {}", members.name(count - 1)));
            self.change.spawn(resize::shrink(members));
        }
    }

    fn finish_change(&mut self, members: &mut Members, change: Result<Change, Status>) {
        let count = members.count();
        let done = match change {
            Ok(Change::Admitted) => members
                .add()
                .map(|()| self.start(members, count))
                .map_err(|error| error.to_string()),
            Ok(Change::Left) => {
                let removed = members.remove_last();
                self.say(format!("{} has left", members.name(count - 1)));
                removed.map_err(|error| error.to_string())
            }
            Err(status) => {
                Err(last_failure(&status).unwrap_or_else(|| status.message().to_owned()))
            }
        };
        if let Err(why) = done {
            self.wanted = members.count();
            self.say(format!(
                "cannot change the members: {}",
                super::printable(&why)
            ));
        }
        self.status.truncate(members.count());
        if let Some(log) = &mut self.log {
            log.follow_added(members);
        }
    }

    fn close_log(&mut self, terminal: &mut Terminal) {
        if self.log.take().is_some() {
            terminal.leave_other_screen();
        }
    }

    fn toggle(&mut self, members: &mut Members, index: usize, kill: bool) {
        let name = members.name(index);
        match (members.is_running(index), kill) {
            (true, _) => {
                let signal = if kill { "killing" } else { "stopping" };
                self.say(format!(
                    "{signal} {name}; key {} starts it again",
                    index + 1
                ));
                members.stop(index, kill);
            }
            (false, true) => self.say(format!("{name} does not run")),
            (false, false) => self.start(members, index),
        }
    }

    fn start(&mut self, members: &mut Members, index: usize) {
        let name = members.name(index);
        match members.start(index) {
            Ok(process) => self.say(format!("{name} started, process {process}")),
            Err(error) => self.say(format!("{name} cannot be started: {error}")),
        }
    }

    fn notice_ended(&mut self, members: &mut Members) {
        for (index, how) in members.reap() {
            let name = members.name(index);
            if let Some(status) = self.status.get_mut(index) {
                *status = None;
            }
            self.say(format!(
                "{name} has ended ({how}); key {} starts it",
                index + 1
            ));
        }
    }

    /// Stops all members. Kills them after the time limit, or at another signal or `q`.
    async fn end(&mut self, members: &mut Members, terminal: &mut Terminal) {
        self.say("ending all members; q or Ctrl-C kills them".to_owned());
        members.stop_all();
        let limit = Instant::now() + STOP_LIMIT;
        while members.any_running() && Instant::now() < limit {
            self.draw(members, terminal);
            tokio::select! {
                event = terminal.next() => match event {
                    Event::End | Event::Key(b'q' | b'Q' | CTRL_C) => break,
                    _ => {}
                },
                () = tokio::time::sleep(TICK / 5) => drop(members.reap()),
            }
        }
        members.kill_all();
        self.say("all members have ended".to_owned());
        self.status = Default::default();
        self.draw(members, terminal);
    }
}
