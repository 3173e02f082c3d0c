//! One process of the floor. The log is a stream of bytes, and a position in it is the number of bytes before.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{GREETING, HEAD_BYTES};

/// The log is written round a file of this size, whose blocks exist. Such a sync is the cheapest.
const FILE_BYTES: u64 = 16 << 20;
/// Most bytes of one read from a socket.
const READ_BYTES: usize = 1 << 20;

/// The place of a member.
#[derive(Debug, clap::Args)]
pub struct MemberArgs {
    /// The port for clients on the leader, and for the leader on a follower.
    #[arg(long)]
    port: u16,
    /// The file for the log.
    #[arg(long)]
    log: PathBuf,
    /// The ports of the followers, if this member leads.
    #[arg(long, value_delimiter = ',')]
    followers: Vec<u16>,
}

struct Log {
    file: File,
    position: u64,
}

impl Log {
    fn append(&mut self, bytes: &[u8]) -> io::Result<u64> {
        (self.file).write_all_at(bytes, self.position % FILE_BYTES)?;
        self.file.sync_data()?;
        self.position += bytes.len() as u64;
        Ok(self.position)
    }
}

#[derive(Default)]
struct State {
    followers: Vec<TcpStream>,
    /// The end of the log, and the bytes before it that the leader has not written.
    end: u64,
    unwritten: Vec<u8>,
    /// The synced position of the leader, and the highest one of a follower.
    synced: [u64; 2],
    /// Position, request number and client of each write that has no response.
    waiting: VecDeque<(u64, [u8; 8], Arc<TcpStream>)>,
}

#[derive(Default)]
struct Leader {
    state: Mutex<State>,
    has_unwritten: Condvar,
}

impl Leader {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve_client(&self, client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let client = Arc::new(client);
        let mut requests = BufReader::with_capacity(READ_BYTES, &*client);
        loop {
            let (mut number, mut length) = ([0; 8], [0; HEAD_BYTES - 8]);
            requests.read_exact(&mut number)?;
            requests.read_exact(&mut length)?;
            let mut data = vec![0; u64::from_le_bytes(length) as usize];
            requests.read_exact(&mut data)?;
            let mut state = self.state();
            if data.is_empty() {
                (&*client).write_all(&number)?;
                continue;
            }
            for follower in &mut state.followers {
                follower.write_all(&data)?;
            }
            state.end += data.len() as u64;
            state.unwritten.append(&mut data);
            let write = (state.end, number, Arc::clone(&client));
            state.waiting.push_back(write);
            drop(state);
            self.has_unwritten.notify_one();
        }
    }

    fn write_log(&self, mut log: Log) -> io::Result<()> {
        loop {
            let is_idle = |state: &mut State| state.unwritten.is_empty();
            let state = self.has_unwritten.wait_while(self.state(), is_idle);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            let bytes = std::mem::take(&mut state.unwritten);
            drop(state);
            self.record_sync(0, log.append(&bytes)?)?;
        }
    }

    fn read_acknowledgements(&self, mut follower: TcpStream) -> io::Result<()> {
        loop {
            let mut position = [0; 8];
            follower.read_exact(&mut position)?;
            self.record_sync(1, u64::from_le_bytes(position))?;
        }
    }

    /// Answers the writes that the leader and one follower have synced.
    fn record_sync(&self, member: usize, position: u64) -> io::Result<()> {
        let mut state = self.state();
        state.synced[member] = state.synced[member].max(position);
        let committed = state.synced[0].min(state.synced[1]);
        let count = (state.waiting).partition_point(|write| write.0 <= committed);
        for (_, number, client) in state.waiting.drain(..count) {
            (&*client).write_all(&number)?;
        }
        Ok(())
    }
}

/// Runs a member until its process is killed.
///
/// # Errors
/// The port is in use, or the log cannot be written.
pub fn serve(args: &MemberArgs) -> io::Result<()> {
    let mut file = File::create(&args.log)?;
    for _ in 0..FILE_BYTES / 4096 {
        file.write_all(&[0; 4096])?;
    }
    file.sync_all()?;
    let log = Log { file, position: 0 };
    let listener = TcpListener::bind(("127.0.0.1", args.port))?;
    match args.followers.is_empty() {
        true => follow(&listener, log),
        false => lead(&listener, log, &args.followers),
    }
}

fn follow(listener: &TcpListener, mut log: Log) -> io::Result<()> {
    let (mut leader, _) = listener.accept()?;
    leader.set_nodelay(true)?;
    let mut bytes = vec![0; READ_BYTES];
    leader.read_exact(&mut bytes[..GREETING.len()])?;
    leader.write_all(GREETING)?;
    while let length @ 1.. = leader.read(&mut bytes)? {
        leader.write_all(&log.append(&bytes[..length])?.to_le_bytes())?;
    }
    Ok(())
}

fn lead(listener: &TcpListener, log: Log, followers: &[u16]) -> io::Result<()> {
    let leader = &Leader::default();
    std::thread::scope(|scope| {
        for &port in followers {
            let follower = loop {
                match greet(port) {
                    Ok(follower) => break follower,
                    Err(_not_started) => std::thread::sleep(Duration::from_millis(10)),
                }
            };
            leader.state().followers.push(follower.try_clone()?);
            scope.spawn(move || leader.read_acknowledgements(follower));
        }
        scope.spawn(move || leader.write_log(log));
        loop {
            let (client, _) = listener.accept()?;
            scope.spawn(move || leader.serve_client(client));
        }
    })
}

fn greet(port: u16) -> io::Result<TcpStream> {
    let mut follower = TcpStream::connect(("127.0.0.1", port))?;
    follower.set_nodelay(true)?;
    follower.write_all(GREETING)?;
    follower.read_exact(&mut [0; GREETING.len()])?;
    Ok(follower)
}
