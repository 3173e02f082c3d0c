//! `top`: shows the members of a cluster and refreshes the view: leader, throughput, sizes, and problems in words. On
//! a terminal it draws a screen; otherwise, or with `--once`, it prints.
//!
//! [`sample`] queries the members, [`view`] and [`load`] format the samples, [`screen`] controls the terminal. This module
//! changes nothing in the cluster.

mod database;
mod format;
mod load;
mod outside;
mod sample;
mod screen;
mod view;
mod witnesses;

use std::io::IsTerminal;
use std::time::Duration;

use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::program::Invocation;
use ferrite_client::ferritepb::LoadRequest;
use ferrite_client::ferritepb::load_request::Window;
use load::{LISTS, List};
use sample::{Sample, Sampler};
use screen::{Key, Screen};

/// Minimum refresh interval. Shorter ones would mostly measure the load of `top` itself.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Most rows of a list, and the number that each member is asked for, so that sums over members are nearly complete.
const ROWS_MAX: u32 = 100;

/// The parsed flags.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    interval: Duration,
    once: bool,
    cluster: bool,
    rows: usize,
    window: Window,
}

impl Plan {
    fn load_request(self) -> Option<LoadRequest> {
        (self.rows > 0).then_some(LoadRequest {
            window: self.window.into(),
            limit: ROWS_MAX,
        })
    }
}

/// Parses the flags.
fn plan(values: &ParsedFlags) -> Result<Plan, Failure> {
    let interval = values.duration("interval");
    if interval < INTERVAL_MIN {
        return Err(Failure::args("--interval must be 100ms at least"));
    }
    let rows = values.uint("rows");
    if rows > u64::from(ROWS_MAX) {
        return Err(Failure::args(format!("--rows must be {ROWS_MAX} at most")));
    }
    let window = match &values.text("window")[..] {
        "minute" => Window::Minute,
        "hour" => Window::Hour,
        _ => return Err(Failure::args("--window must be minute or hour")),
    };
    Ok(Plan {
        rows: rows as usize,
        window,
        interval,
        once: values.bool("once"),
        cluster: values.bool("cluster"),
    })
}

/// `top`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let plan = plan(&call.values)?;
    let session = &Session::open(call)?;
    let json = session.printer.wants_json()?;
    let mut looker = Sampler::new(session, plan.cluster)?;
    looker.load = plan.load_request();
    if plan.once || json || !std::io::stdout().is_terminal() {
        return print(&mut looker, plan, json).await;
    }
    live(&mut looker, plan).await
}

/// Prints the members' state after each interval, or only once with `--once`. The rates are computed from two
/// successive samples.
async fn print(looker: &mut Sampler<'_>, plan: Plan, json: bool) -> Result<(), Failure> {
    let mut before = looker.sample().await?;
    loop {
        tokio::time::sleep(plan.interval).await;
        let now = looker.sample().await?;
        let text = if json {
            view::json(&before, &now, plan.rows)
        } else {
            view::text(&before, &now, None) + &load_text(&now, &LISTS, plan.rows)
        };
        console::out(text.as_bytes());
        if plan.once {
            if now.answering() == 0 {
                return Err(Failure::new(exit::ERROR, "no member answers"));
            }
            return Ok(());
        }
        if !json {
            console::out(b"\n");
        }
        before = now;
    }
}

fn load_text(sample: &Sample, lists: &[List], rows: usize) -> String {
    let text = |all| load::text(&all, lists, rows, sample.unix_time);
    sample.load(rows).map(text).unwrap_or_default()
}

/// Formats a page that fits the screen. A single list gets all free lines.
fn page(before: &Sample, now: &Sample, lists: &[List], rows: usize) -> String {
    let (height, width) = Screen::page_size();
    let members = view::text(before, now, Some(width));
    // Each list has a header and one line above it, and an empty line precedes the first.
    let free = height.saturating_sub(members.lines().count() + 1);
    let fitting = (free / lists.len()).saturating_sub(2).max(1);
    members
        + &load_text(
            now,
            lists,
            if lists.len() == 1 {
                fitting
            } else {
                fitting.min(rows)
            },
        )
}

async fn live(looker: &mut Sampler<'_>, mut plan: Plan) -> Result<(), Failure> {
    let mut now = looker.sample().await?;
    let mut screen = Screen::new()
        .map_err(|e| Failure::new(exit::ERROR, format!("cannot use this terminal: {e}")))?;
    let mut before = now.clone();
    let mut lists: &[List] = &LISTS;
    loop {
        screen.draw(&page(&before, &now, lists, plan.rows), plan.interval);
        looker.load = plan.load_request();
        let next = async {
            tokio::time::sleep(plan.interval).await;
            looker.sample().await
        };
        tokio::select! {
            key = screen.key() => match key {
                Key::Quit => return Ok(()),
                Key::Other(b'a') => lists = &LISTS,
                Key::Other(b'c') => lists = &[List::Clients],
                Key::Other(b'p') => lists = &[List::Prefixes],
                Key::Other(b'k') => lists = &[List::Keys],
                Key::Other(b's') => lists = &[List::Slowest],
                Key::Other(b'w') if plan.window == Window::Hour => plan.window = Window::Minute,
                Key::Other(b'w') => plan.window = Window::Hour,
                Key::Other(_) | Key::Resize => {}
            },
            next = next => before = std::mem::replace(&mut now, next?),
        }
    }
}
