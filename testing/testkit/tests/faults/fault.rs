//! The faults. Each is a function and a row of [`FAULTS`].
//!
//! A function only begins its fault. The driver lets it last, may add other faults, and ends all with [`Cluster::repair`]. So a
//! function must expect machines without power and a cluster without a leader, or call [`Cluster::recover`] first.
//!
//! A function returns `Ok(false)` if the driver should try again later. A fault with a goal of its own can wait for it with
//! `Cluster::wait_for`, read the times of all calls in `Cluster::recorder`, and return an anomaly.

use std::thread::sleep;
use std::time::{Duration, Instant};

use ferrite_proto::ferritepb::{LeaveRequest, ResizeRequest};
use ferrite_testkit::{calls, pb, requests, run_ferrite};

use crate::cluster::{Cluster, Voter};
use crate::drive::Condition;
use crate::history::Anomaly;
use crate::kind::{ELECTION_MS, Kind, bystander_url};
use crate::net::{self, BYSTANDERS, Link};
use crate::recovery::{self, DataDir, UNLISTED};

/// Whether the fault has happened. If not, the driver tries it again later.
type Happened = Result<bool, Anomaly>;

/// A fault.
pub struct Fault {
    pub name: &'static str,
    /// Whether a kind of cluster can have it.
    pub suits: fn(&Kind) -> bool,
    pub inject: fn(&mut Cluster) -> Happened,
}

macro_rules! faults {
    ($($inject:ident: $suits:ident,)*) => {
        &[$(Fault { name: stringify!($inject), suits: $suits, inject: $inject }),*]
    };
}

/// Every fault, and the kinds that get it.
pub const FAULTS: &[Fault] = faults![
    isolated_member: has_peers,
    unheard_member: has_peers,
    deaf_member: has_peers,
    cut_link: has_peers,
    two_sides: has_peers,
    every_member_alone: has_peers,
    unplugged_machine: any,
    lossy_links: any,
    narrow_link: has_peers,
    late_messages: has_peers,
    pause: any,
    kills: any,
    kill_on_lossy_links: any,
    power_failures: any,
    power_failure_everywhere: any,
    power_failure_after_writeback: any,
    power_failure_after_stall: has_peers,
    full_disk: any,
    failing_disk: any,
    hanging_disk: any,
    slow_disk: any,
    large_entries: is_alone_or_long,
    transfer: has_two_copies,
    transfer_before_late_messages: has_two_copies,
    leave: has_a_spare,
    removal: has_a_spare,
    growth: has_a_spare,
    lost_disk: has_a_spare,
    dead_voter: has_a_spare,
    new_address: has_a_spare,
    updated_address: has_a_spare,
    restore_drill: has_a_spare,
    clones: has_a_spare,
    rehearsed_recovery: has_a_spare,
    second_cluster: has_a_spare,
];

fn any(_: &Kind) -> bool {
    true
}

fn has_peers(kind: &Kind) -> bool {
    kind.members.len() > 1
}

fn has_two_copies(kind: &Kind) -> bool {
    kind.copies() > 1
}

fn is_alone_or_long(kind: &Kind) -> bool {
    kind.is_long || !has_peers(kind)
}

fn has_a_spare(kind: &Kind) -> bool {
    kind.join_size.is_some_and(|size| size < kind.copies())
}

fn cut(cluster: &Cluster, selects: impl Fn(usize, usize) -> bool) -> Happened {
    cluster
        .switch
        .change_peers(selects, |link| link.is_cut = true);
    Ok(true)
}

fn isolated_member(cluster: &mut Cluster) -> Happened {
    let victim = cluster.victim();
    cut(cluster, |from, to| from == victim || to == victim)
}

fn unheard_member(cluster: &mut Cluster) -> Happened {
    let victim = cluster.victim();
    cut(cluster, |from, _| from == victim)
}

fn deaf_member(cluster: &mut Cluster) -> Happened {
    let victim = cluster.victim();
    cut(cluster, |_, to| to == victim)
}

/// One direction between two members, which both reach the others.
fn cut_link(cluster: &mut Cluster) -> Happened {
    let one = cluster.victim();
    let other = cluster.other(one);
    cut(cluster, |from, to| (from, to) == (one, other))
}

fn two_sides(cluster: &mut Cluster) -> Happened {
    let one = cluster.victim();
    let side = [one, cluster.other(one)];
    cut(cluster, |from, to| {
        side.contains(&from) != side.contains(&to)
    })
}

fn every_member_alone(cluster: &mut Cluster) -> Happened {
    cut(cluster, |_, _| true)
}

/// The clients lose the machine too.
fn unplugged_machine(cluster: &mut Cluster) -> Happened {
    let victim = cluster.victim();
    (cluster.switch).change(
        |from, to| from == victim || to == victim,
        |link| link.is_cut = true,
    );
    Ok(true)
}

/// All links are slow, and lose, double and reorder packets.
fn lossy_links(cluster: &mut Cluster) -> Happened {
    let (lost, delay) = (cluster.random.below(80), cluster.time(0, 60));
    let (doubled, jitter) = (10, delay / 2 + Duration::from_millis(5));
    let change = |link: &mut Link| {
        *link = Link {
            lost,
            doubled,
            delay,
            jitter,
            ..*link
        }
    };
    cluster.switch.change(|_, _| true, change);
    Ok(true)
}

/// A link carries less than the clients write.
fn narrow_link(cluster: &mut Cluster) -> Happened {
    let sender = cluster.leader().unwrap_or(0);
    let receiver = cluster.other(sender);
    let selects = |from, to| (from, to) == (sender, receiver);
    cluster
        .switch
        .change_peers(selects, |link| link.rate = Some(25_000));
    Ok(true)
}

/// Single messages are held for several election timeouts, while other connections go on.
fn late_messages(cluster: &mut Cluster) -> Happened {
    let hold = cluster.time(ELECTION_MS, 5 * ELECTION_MS);
    cluster
        .switch
        .change_peers(|_, _| true, |link| (link.held, link.hold) = (10, hold));
    Ok(true)
}

fn pause(cluster: &mut Cluster) -> Happened {
    let victim = cluster.victim();
    Ok(cluster.machines[victim].signal(libc::SIGSTOP))
}

fn kills(cluster: &mut Cluster) -> Happened {
    for victim in cluster.victims() {
        cluster.machines[victim].kill();
    }
    Ok(true)
}

fn kill_on_lossy_links(cluster: &mut Cluster) -> Happened {
    lossy_links(cluster)?;
    let victim = cluster.victim();
    cluster.machines[victim].kill();
    Ok(true)
}

fn power_failures(cluster: &mut Cluster) -> Happened {
    let victims = cluster.victims();
    cut_power_in_a_flush(cluster, &victims)
}

/// Begins while clients write, so that the last acknowledged writes are at stake.
fn power_failure_everywhere(cluster: &mut Cluster) -> Happened {
    cluster.recover()?;
    cut_power_in_a_flush(cluster, &Vec::from_iter(0..cluster.machines.len()))
}

/// Leaves the drives in a consistent state that lacks the last writes, unless the members have synced them.
fn power_failure_after_writeback(cluster: &mut Cluster) -> Happened {
    cluster.recover()?;
    for machine in &mut cluster.machines {
        machine.write_back();
    }
    power_failure_everywhere(cluster)
}

/// The victim loses writes that it has answered and told its watchers of.
fn power_failure_after_stall(cluster: &mut Cluster) -> Happened {
    cluster.recover()?;
    let victim = cluster.victim();
    cluster.machines[victim].set_drive(Condition::Hanging);
    sleep(cluster.time(ELECTION_MS, 4 * ELECTION_MS));
    cluster.cut_power(&[victim]);
    Ok(true)
}

/// A drive's cache is empty most of the time, so the power failure waits a moment for a flush.
fn cut_power_in_a_flush(cluster: &mut Cluster, victims: &[usize]) -> Happened {
    for victim in victims {
        cluster.machines[*victim].set_drive(Condition::Hanging);
    }
    let end = Instant::now() + cluster.time(0, 300);
    while Instant::now() < end
        && !victims
            .iter()
            .all(|at| cluster.machines[*at].waits_for_drive())
    {
        sleep(Duration::from_millis(1));
    }
    cluster.cut_power(victims);
    Ok(true)
}

fn full_disk(cluster: &mut Cluster) -> Happened {
    let victim = cluster.victim();
    Ok(cluster.machines[victim].fill())
}

fn set_drive(cluster: &mut Cluster, condition: Condition) -> Happened {
    let victim = cluster.victim();
    Ok(cluster.machines[victim].set_drive(condition))
}

fn failing_disk(cluster: &mut Cluster) -> Happened {
    set_drive(cluster, Condition::Failing)
}

fn hanging_disk(cluster: &mut Cluster) -> Happened {
    set_drive(cluster, Condition::Hanging)
}

fn slow_disk(cluster: &mut Cluster) -> Happened {
    let flush_time = cluster.time(20, 300);
    set_drive(cluster, Condition::Working(flush_time))
}

/// Fills a segment of the log while the next faults happen. The transactions are refused, so the database stays small.
fn large_entries(cluster: &mut Cluster) -> Happened {
    const VALUE_BYTES: usize = 1 << 19;
    const PATIENCE: Duration = Duration::from_secs(30);
    let (at, kind) = (cluster.voter(None).at, cluster.kind.clone());
    let never = vec![requests::value_equals("missing", "")];
    let request = requests::txn_if(never, vec![requests::put_op("large", vec![1; VALUE_BYTES])]);
    cluster.runtime.spawn(async move {
        let (client, began) = (kind.client(at, PATIENCE / 10), Instant::now());
        let mut bytes = 0;
        while bytes < ferrite_wal::SEGMENT_BYTES && began.elapsed() < PATIENCE {
            match client.kv().txn(request.clone()).await {
                Ok(_) => bytes += VALUE_BYTES as u64,
                Err(_) => tokio::time::sleep(Duration::from_millis(ELECTION_MS)).await,
            }
        }
    });
    Ok(true)
}

fn move_leader(cluster: &Cluster, leader: usize, to: Voter) -> Happened {
    let request = pb::MoveLeaderRequest { target_id: to.id };
    Ok(cluster.ask(leader, async |it| {
        it.maintenance().move_leader(request).await.is_ok()
    }))
}

fn transfer(cluster: &mut Cluster) -> Happened {
    let Some(leader) = cluster.leader() else {
        return Ok(false);
    };
    let successor = cluster.voter(Some(leader));
    move_leader(cluster, leader, successor)
}

/// A follower falls behind, catches up and gets the leadership. What a third member sends to the old leader meanwhile arrives afterwards.
fn transfer_before_late_messages(cluster: &mut Cluster) -> Happened {
    cluster.recover()?;
    let Some(leader) = cluster.leader() else {
        return Ok(false);
    };
    let successor = cluster.voter(Some(leader));
    let election = Duration::from_millis(ELECTION_MS);
    cut(cluster, |from, to| (from, to) == (leader, successor.at))?;
    sleep(election);
    cluster.switch.repair();
    let third = (0..cluster.machines.len()).find(|at| ![leader, successor.at].contains(at));
    let is_late = |from, to| (Some(from), to) == (third, leader);
    cluster
        .switch
        .change_peers(is_late, |link| link.delay = 4 * election);
    sleep(2 * election);
    // On a busy machine, the successor may not have caught up. The other parts of the fault have happened all the same.
    move_leader(cluster, leader, successor)?;
    sleep(2 * election);
    Ok(true)
}

/// Waits for a whole cluster of the usual size, because a second change of the membership could cost the quorum for good.
/// Returns a voter.
pub fn prepare_change(cluster: &mut Cluster) -> Result<Voter, Anomaly> {
    // A spare waits while it sees two clusters.
    cluster.bystanders.clear();
    cluster.recover()?;
    let size = cluster.kind.join_size.expect("a cluster with --join");
    if cluster.size > size {
        resize(cluster, size)?;
        let voter = cluster.voter(None);
        order_leave(cluster, voter)?;
        cluster.recover()?;
    }
    Ok(cluster.voter(None))
}

fn resize(cluster: &mut Cluster, size: usize) -> Happened {
    let (at, voters) = (cluster.voters[0].at, size as u32);
    cluster.size = size;
    cluster.wait_for("the order to resize is accepted", |cluster| {
        cluster.ask(at, async |it| {
            it.lifecycle().resize(ResizeRequest { voters }).await.ok()
        })
    })?;
    Ok(true)
}

/// Repeats an order at another voter until the membership lacks this one.
fn order_until_gone(
    cluster: &mut Cluster,
    voter: Voter,
    order: impl Fn(&Cluster, usize),
) -> Happened {
    let other = cluster.voters.iter().find(|it| it.at != voter.at);
    let other = other.expect("a second voter").at;
    cluster.wait_for("a voter goes", |cluster| {
        order(cluster, other);
        let (members, _) = cluster.members(other)?;
        members.iter().all(|it| it.id != voter.id).then_some(true)
    })
}

fn order_leave(cluster: &mut Cluster, voter: Voter) -> Happened {
    cluster.dismissed.push(voter.id);
    order_until_gone(cluster, voter, |cluster, at| {
        let member = format!("{:x}", voter.id);
        let _ = cluster.ask(at, async |it| {
            it.lifecycle().leave(LeaveRequest { member }).await
        });
    })
}

fn leave(cluster: &mut Cluster) -> Happened {
    let voter = prepare_change(cluster)?;
    order_leave(cluster, voter)
}

fn removal(cluster: &mut Cluster) -> Happened {
    let voter = prepare_change(cluster)?;
    cluster.dismissed.push(voter.id);
    order_until_gone(cluster, voter, |cluster, at| {
        let _ = cluster.ask(at, async |it| calls::try_remove_member(&it, voter.id).await);
    })
}

fn growth(cluster: &mut Cluster) -> Happened {
    prepare_change(cluster)?;
    resize(cluster, cluster.size + 1)
}

fn lost_disk(cluster: &mut Cluster) -> Happened {
    let voter = prepare_change(cluster)?;
    cluster.cut_power(&[voter.at]);
    cluster.machines[voter.at].replace_drive(&mut cluster.random);
    Ok(true)
}

/// A voter stays away until a spare has taken its place.
fn dead_voter(cluster: &mut Cluster) -> Happened {
    let voter = prepare_change(cluster)?;
    cluster.cut_power(&[voter.at]);
    order_until_gone(cluster, voter, |_, _| {})
}

/// A voter returns with its data at an unlisted address, where it is a newcomer.
fn new_address(cluster: &mut Cluster) -> Happened {
    let voter = prepare_change(cluster)?;
    cluster.change_address(voter.at);
    Ok(true)
}

/// A voter gets another address by `member update`, before or after its process ends.
fn updated_address(cluster: &mut Cluster) -> Happened {
    let voter = prepare_change(cluster)?;
    let other = cluster.voter(Some(voter.at)).at;
    let request = pb::MemberUpdateRequest {
        id: voter.id,
        peer_urls: vec![cluster.unused_peer_url(voter.at)],
    };
    if cluster.random.below(2) == 0 {
        cluster.machines[voter.at].kill();
    }
    cluster.wait_for("the address is updated", |cluster| {
        let _ = cluster.ask(other, async |it| {
            it.cluster().member_update(request.clone()).await
        });
        // On a busy machine, the spare may have taken its place.
        let (members, _) = cluster.members(other)?;
        let own = members.iter().find(|it| it.id == voter.id);
        own.is_none_or(|it| it.peer_urls == request.peer_urls)
            .then_some(())
    })?;
    cluster.change_address(voter.at);
    Ok(true)
}

const SERVES: &str = "ready to serve client requests";
const STAGING: &str = "--initial-cluster-token=staging";

fn await_bystanders(cluster: &mut Cluster, text: &str) -> Happened {
    cluster.wait_for(text, |it| it.bystanders.have_logged(text).then_some(true))
}

/// Starts a copy of each voter, and waits until all have read their data.
fn start_copies(cluster: &mut Cluster, flags: &[&str]) -> Happened {
    for (number, voter) in cluster.voters.iter().enumerate() {
        cluster.machines[voter.at].copy_data(&cluster.bystanders.data_dir(number));
        cluster.bystanders.start(&cluster.kind, flags);
    }
    await_bystanders(cluster, UNLISTED)
}

/// Copies of all voters get a token of their own, and are recovered within reach of the cluster. They run until the next change of the membership.
fn restore_drill(cluster: &mut Cluster) -> Happened {
    prepare_change(cluster)?;
    start_copies(cluster, &[STAGING])?;
    let number = cluster.random.below(cluster.voters.len() as u64) as usize;
    let directory = DataDir::at(cluster.bystanders.data_dir(number), None);
    recovery::recover(cluster, &directory)?;
    await_bystanders(cluster, SERVES)?;
    kills(cluster)
}

/// Whether a voter lists a bystander as a member.
fn has_admitted_bystander(cluster: &Cluster) -> bool {
    let host = format!("//{}:", net::address(BYSTANDERS));
    let lists = (cluster.voters.iter()).filter_map(|it| cluster.members(it.at));
    (lists.flat_map(|(members, _)| members)).any(|it| it.peer_urls.concat().contains(&host))
}

/// Copies of all voters run as spares during a rolling restart.
fn clones(cluster: &mut Cluster) -> Happened {
    prepare_change(cluster)?;
    start_copies(cluster, &[])?;
    for voter in cluster.voters.clone() {
        cluster.machines[voter.at].kill();
        sleep(Duration::from_millis(3 * ELECTION_MS));
        cluster.repair()?;
        // A spare rightly takes the place of a voter that keeps failing. The end of two such clones would cost the quorum.
        let is_whole = cluster.wait_for("the voter returns, or a spare enters", |it| {
            (it.serving_voters().map(|_| true))
                .or_else(|| has_admitted_bystander(it).then_some(false))
        })?;
        if !is_whole {
            break;
        }
    }
    cluster.bystanders.clear();
    Ok(true)
}

/// A recovery is rehearsed at an address of `--join`, and all machines restart.
fn rehearsed_recovery(cluster: &mut Cluster) -> Happened {
    let (voter, directory) = (prepare_change(cluster)?, cluster.bystanders.data_dir(0));
    cluster.machines[voter.at].copy_data(&directory);
    let flags = [
        "recover".to_owned(),
        format!("--data-dir={}", directory.display()),
        format!("--initial-advertise-peer-urls={}", bystander_url(0, 2380)),
    ];
    let outcome = run_ferrite("etcdutl", &flags);
    assert_eq!(outcome.code(), Some(0), "{}", outcome.stderr);
    cluster.bystanders.start(&cluster.kind, &[STAGING]);
    await_bystanders(cluster, SERVES)?;
    cluster.machines.iter_mut().for_each(|it| it.kill());
    Ok(true)
}

/// A cluster with another token has the same `--join`, and an empty machine of it starts while a place is free here.
fn second_cluster(cluster: &mut Cluster) -> Happened {
    prepare_change(cluster)?;
    cut(cluster, |from, to| from.max(to) == BYSTANDERS)?;
    cluster
        .bystanders
        .start(&cluster.kind, &[STAGING, "--cluster-size=1"]);
    await_bystanders(cluster, SERVES)?;
    cluster.switch.repair();
    cluster.bystanders.start(&cluster.kind, &[STAGING]);
    resize(cluster, cluster.size + 1)
}
