//! Injects faults.

use ferrite_lifecycle::history::has_published;

use crate::member::{EarlierDisk, Unfinished};
use crate::plan::Fault;
use crate::world::{Event, MEMBERS_MAX, World};

/// The message of a failed read.
const READ_FAILURE: &str = "injected failure to read";

impl World {
    pub(crate) fn fault(&mut self) {
        if self.faults_ended_at.is_some() {
            return;
        }
        let next = self.rng.range(1_000, self.plan.fault_every_us * 2);
        self.after(next, Event::Fault);
        let members = self.members.len();
        let member_index = self.rng.below(members);
        let running = self.members[member_index].running.is_some();
        match self.plan.fault(&mut self.rng) {
            Fault::Kill if running => self.crash_as(member_index, false),
            Fault::PowerCut if running => self.crash_as(member_index, true),
            Fault::CrashAtEffect if running => {
                let effects = self.rng.range(1, 60);
                self.members[member_index].armed.effects = Some(effects);
                self.stats.count("crashes at an effect, armed");
            }
            Fault::CrashAtWrite if running => {
                let operations = self.rng.range(0, 60);
                self.members[member_index].disk.fail_after(Some(operations));
                self.members[member_index].armed.writes = true;
                self.stats.count("I/O errors armed");
            }
            Fault::Blackout => {
                self.stats.count("blackouts");
                for member_index in 0..members {
                    if self.members[member_index].running.is_some() {
                        self.crash_as(member_index, true);
                    }
                }
            }
            Fault::Partition => self.partition(),
            Fault::OneWay if members > 1 => {
                self.stats.count("one-way cuts");
                let other = (member_index + 1 + self.rng.below(members - 1)) % members;
                self.cut[member_index][other] = true;
                // A firewall that rejects connections cannot be distinguished from a process that has ended.
                if self.rng.per_mille(500) {
                    let after = self.delay();
                    self.after(
                        after,
                        Event::Stopped {
                            of: member_index,
                            at: other,
                            mistaken: true,
                        },
                    );
                }
            }
            Fault::Partial if members > 1 => {
                self.stats.count("partial partitions");
                for one in 0..members {
                    for other in 0..one {
                        if self.rng.per_mille(350) {
                            self.cut[one][other] = true;
                            self.cut[other][one] = true;
                        }
                    }
                }
            }
            Fault::SlowLink if members > 1 => {
                self.stats.count("slow links");
                let other = (member_index + 1 + self.rng.below(members - 1)) % members;
                self.slow[member_index][other] = self.rng.range(5, 60);
            }
            Fault::Reject if members > 1 => self.reject(member_index),
            Fault::Heal => self.heal(),
            Fault::Pause if running => {
                self.stats.count("pauses");
                self.members[member_index].paused_until =
                    self.now + self.rng.range(100_000, 4_000_000);
                self.renew_during_pause(member_index);
            }
            Fault::ClockJump if running && self.plan.drift > 0 => {
                self.stats.count("clocks that leapt");
                let (now, us) = (self.now, self.rng.range(50_000, 4_000_000));
                self.members[member_index].clock.leap(now, us);
            }
            Fault::FullDisk if running => {
                self.stats.count("full disks");
                let room = self.rng.range(0, 40_000);
                self.members[member_index].disk.set_free_bytes(Some(room));
                self.members[member_index].full = true;
                let lasts = self.rng.range(300_000, 4_000_000);
                self.after(lasts, Event::DiskSpaceFreed(member_index));
            }
            Fault::BadReads if running => {
                self.stats.count("read errors armed");
                self.fail_reads(member_index, 300);
            }
            Fault::FlipLog if running => self.flip_in_log(member_index),
            Fault::FlipDatabase if running => self.flip_in_database(member_index),
            Fault::LoseDisk if running => self.lose_disk(member_index),
            Fault::GoBack => self.members[member_index].goes_back = true,
            _ => {}
        }
    }

    /// Cuts a member off for a part of a stalled commit, so that it may receive a database while changes are buffered.
    pub(crate) fn isolate_during_commit(&mut self, member_index: usize, commit_us: u64) {
        if commit_us > 1_000_000 && self.rng.per_mille(500) {
            self.after(200_000, Event::Isolate(member_index, true));
            self.after(800_000, Event::Isolate(member_index, false));
        }
    }

    pub(crate) fn isolate(&mut self, member_index: usize, is_cut: bool) {
        for other in (0..self.members.len()).filter(|other| *other != member_index) {
            let is_rejected =
                self.rejected[member_index][other] && self.rejected[other][member_index];
            let is_cut = (is_cut && self.faults_ended_at.is_none()) || is_rejected;
            (self.cut[member_index][other], self.cut[other][member_index]) = (is_cut, is_cut);
        }
    }

    /// Restores all links.
    pub(crate) fn heal(&mut self) {
        self.cut = Default::default();
        self.rejected = Default::default();
        self.slow = [[1; MEMBERS_MAX]; MEMBERS_MAX];
    }

    /// Makes a few reads of a member's disk fail, after up to `after_max` successful ones.
    pub(crate) fn fail_reads(&mut self, member_index: usize, after_max: u64) {
        let (after, fail) = (self.rng.range(0, after_max), self.rng.range(1, 4));
        self.members[member_index]
            .disk
            .fail_reads(Some((after, fail)));
        self.members[member_index].armed.reads = true;
    }

    /// Whether the error is an injected read failure. Such an error must be reported as it is, and not as a missing
    /// or damaged file. After a flipped bit, an error that names damage counts too.
    pub(crate) fn is_read_failure(&self, member_index: usize, reason: &str) -> bool {
        let member = &self.members[member_index];
        (member.armed.reads && reason.contains(READ_FAILURE))
            || (member.flipped && reason.contains("database damaged at page"))
    }

    /// Splits the network into two parts.
    fn partition(&mut self) {
        self.stats.count("partitions");
        let members = self.members.len();
        let mut side: Vec<bool> = (0..members).map(|_| self.rng.per_mille(400)).collect();
        let one = self.rng.below(members);
        side[one] = true;
        for from in 0..members {
            for to in 0..members {
                self.cut[from][to] |= side[from] != side[to];
            }
        }
    }

    /// Copies the disk, and restores the copy when the log has grown, as with the snapshot of a volume.
    ///
    /// A cluster cannot survive if the only two members with an entry lose it. So the copy is restored only when
    /// every voter has the whole log, and only if the member has not voted since the copy.
    pub(crate) fn go_back(&mut self, member_index: usize) {
        let member = &self.members[member_index];
        let Some(running) = member.running.as_ref().filter(|_| member.goes_back) else {
            return;
        };
        if self.faults_ended_at.is_some() || !self.may_lose_a_disk(member_index) {
            return;
        }
        let status = running.stages.raft.core().basic_status();
        let promised = (status.hard_state.term, status.hard_state.vote);
        let earlier = member.copy.as_ref();
        let Some(earlier) = earlier.filter(|earlier| earlier.promised == promised) else {
            // The copy must contain the last vote.
            if matches!(running.log, Unfinished::Idle) && running.log_in.is_empty() {
                let earlier = EarlierDisk {
                    volume: member.disk.volume_copy(),
                    promised,
                    last_index: status.last_index,
                };
                self.members[member_index].copy = Some(earlier);
            }
            return;
        };
        if status.last_index > earlier.last_index
            && self.all_voters_are_level()
            && let Some(earlier) = self.members[member_index].copy.take()
        {
            self.crash_as(member_index, true);
            let member = &mut self.members[member_index];
            member.disk.restore(&earlier.volume);
            (member.goes_back, member.went_back) = (false, true);
            self.stats.count("disks that went back in time");
        }
    }

    /// Whether the leader knows that every voter has its whole log.
    pub(crate) fn all_voters_are_level(&self) -> bool {
        let leader = self
            .leader()
            .and_then(|member_index| self.members[member_index].running.as_ref());
        leader.is_some_and(|running| {
            let core = running.stages.raft.core();
            let term = core.term();
            let last = core.last_index();
            core.progress().all(|(id, progress)| {
                let running = self
                    .index_of(id)
                    .and_then(|member_index| self.members[member_index].running.as_ref());
                let follows =
                    running.is_some_and(|running| running.stages.raft.core().term() == term);
                progress.matched == last && follows
            })
        })
    }

    /// Whether the other members have a quorum without this member, and no other member is about to leave.
    pub(crate) fn may_lose_a_disk(&self, member_index: usize) -> bool {
        let voters = self.model.members().values().filter(|learner| !**learner);
        let lost = self.members.iter().any(|member| {
            member.suspect_since.is_some()
                || member.flipped_in_log
                || member.is_rejoining
                || member.went_back
                || (member.retired && self.model.members().contains_key(&member.id))
        });
        // A known limit: an ID counts as used once the others know it as published.
        let id = self.members[member_index].id;
        let is_known = self
            .members
            .iter()
            .filter_map(|it| it.running.as_ref())
            .all(|it| it.cluster().member(id).is_some_and(has_published));
        // A voter counts in the quorum of a member only once that member has applied its promotion.
        let mut running = self.members.iter().filter_map(|it| it.running.as_ref());
        is_known
            && running.all(|it| it.cluster().voters().count() >= 3)
            && self.members.iter().all(|member| member.run > 0)
            && !self.plan.reconfigures
            && voters.count() >= 3
            && !lost
            && !self.members[member_index].armed.writes
    }
}
