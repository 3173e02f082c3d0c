//! What a member of Ferrite tells about its database file in `/metrics`: scrubs and transfers.

use ferrite_diagnosis::page as metrics;

use super::format::ago;
use crate::go_text;

/// The gauges. They are all 0 for a member of etcd.
#[derive(Clone, Debug, Default)]
pub struct Database {
    /// Unix time at which the last scrub ended; 0 if none has.
    scrubbed: u64,
    damaged_files: u64,
    /// Bytes done, and the size; the size is 0 without a transfer.
    sending: (u64, u64),
    receiving: (u64, u64),
}

impl Database {
    /// Reads the gauges from a metrics page.
    pub fn from_page(page: &str) -> Self {
        let gauge = |name| metrics::sum(page, name).unwrap_or(0.0) as u64;
        Database {
            scrubbed: gauge("ferrite_scrub_last_completed_timestamp_seconds"),
            damaged_files: gauge("ferrite_scrub_last_damaged_files"),
            sending: (
                gauge("ferrite_transfer_sent_bytes"),
                gauge("ferrite_transfer_send_size_bytes"),
            ),
            receiving: (
                gauge("ferrite_transfer_received_bytes"),
                gauge("ferrite_transfer_receive_size_bytes"),
            ),
        }
    }

    /// Describes a scrub that found nothing, and the transfers in progress.
    pub fn infos(&self, member: &str, now: u64) -> Vec<String> {
        let mut infos = Vec::new();
        if self.scrubbed > 0 && self.damaged_files == 0 {
            infos.push(format!(
                "{member}: the last scrub, {}, found no damage",
                ago(self.scrubbed, now)
            ));
        }
        for (verb, (done, size)) in [("sends", self.sending), ("receives", self.receiving)] {
            if let Some(percent) = done.min(size).saturating_mul(100).checked_div(size) {
                let (done, size) = (go_text::size(done), go_text::size(size));
                infos.push(format!(
                    "{member} {verb} a database: {done} of {size} ({percent} %)"
                ));
            }
        }
        infos
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_become_lines_only_when_they_say_something() {
        let lines = |page: &str| Database::from_page(page).infos("m", 1_800_010_800);
        let idle = "ferrite_scrub_last_completed_timestamp_seconds 0\n\
                    ferrite_transfer_sent_bytes 900\nferrite_transfer_send_size_bytes 0\n";
        assert_eq!(lines(idle), [""; 0]);
        let scrubbed = "ferrite_scrub_last_completed_timestamp_seconds 1.8e+09\n";
        assert_eq!(
            lines(scrubbed),
            ["m: the last scrub, 3h ago, found no damage"]
        );
        let infos = lines(&format!(
            "{scrubbed}ferrite_scrub_last_damaged_files 2\n\
             ferrite_transfer_received_bytes 5e+07\nferrite_transfer_receive_size_bytes 2e+08\n"
        ));
        assert_eq!(infos, ["m receives a database: 50 MB of 200 MB (25 %)"]);
    }
}
