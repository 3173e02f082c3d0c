//! The expiry of the certificates that this process uses.

use std::collections::BTreeMap;

use ferrite_metrics::MetricFamilies;
use ferrite_metrics::table::on_scrape;
use ferrite_tls::{Expiry, TlsInfo};
use parking_lot::Mutex;

static IN_USE: Mutex<Vec<Expiry>> = Mutex::new(Vec::new());

/// Reports the expiry of these certificates from now on.
pub fn report_expiry(info: &TlsInfo) {
    IN_USE.lock().push(Expiry::of(info));
}

/// Adds one sample for each file. Both ports may use the same one.
pub(super) fn gather(page: &mut MetricFamilies) {
    let mut earliest = BTreeMap::new();
    for expiry in IN_USE.lock().iter_mut() {
        for (file, end) in expiry.current() {
            let known = earliest.entry(file.clone()).or_insert(*end);
            *known = (*end).min(*known);
        }
    }
    for (file, end) in earliest {
        let labels = [("file", file.into())];
        let seconds = end.as_secs() as f64;
        page.number(&on_scrape::CERTIFICATE_EXPIRY, &labels, seconds);
    }
}
