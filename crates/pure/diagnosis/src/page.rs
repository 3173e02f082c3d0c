//! Reads values from a page of metrics in Prometheus' text format.

/// Returns the samples of a metric: its labels as on the page (empty if there are none) and its value.
pub fn lines<'a>(page: &'a str, metric: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    page.lines().filter_map(move |line| {
        let rest = line.strip_prefix(metric)?;
        let (labels, value) = match rest.strip_prefix('{') {
            Some(labelled) => labelled.rsplit_once('}')?,
            None if rest.starts_with(' ') => ("", rest),
            None => return None,
        };
        Some((labels, value.trim().parse().ok()?))
    })
}

/// Returns the value of one of the labels that [`lines`] returns, without its escapes.
pub fn label(mut labels: &str, name: &str) -> Option<String> {
    loop {
        let (found, rest) = labels.split_once("=\"")?;
        let (mut value, mut chars) = (String::new(), rest.chars());
        loop {
            match chars.next()? {
                '"' => break,
                '\\' => value.push(chars.next().map(|c| if c == 'n' { '\n' } else { c })?),
                c => value.push(c),
            }
        }
        if found.trim_start_matches(',') == name {
            return Some(value);
        }
        labels = chars.as_str();
    }
}

/// Returns the sum of all samples of a metric, or `None` if there are none.
pub fn sum(page: &str, metric: &str) -> Option<f64> {
    lines(page, metric)
        .map(|(_, value)| value)
        .reduce(|a, b| a + b)
}

/// Returns the sum of the histograms with this name: ascending upper bounds and their cumulative counts.
pub fn histogram(page: &str, metric: &str) -> Vec<(f64, f64)> {
    let name = format!("{metric}_bucket");
    let mut buckets: Vec<(f64, f64)> = lines(page, &name)
        .filter_map(|(labels, count)| {
            let bound = labels.split("le=\"").nth(1)?.split('"').next()?;
            let bound = match bound {
                "+Inf" => f64::INFINITY,
                bound => bound.parse().ok()?,
            };
            Some((bound, count))
        })
        .collect();
    buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    buckets.dedup_by(|next, first| {
        let is_same = next.0.total_cmp(&first.0).is_eq();
        first.1 += if is_same { next.1 } else { 0.0 };
        is_same
    });
    buckets
}

/// Returns the upper bound of the bucket that contains the quantile `part` of the observations between two samples,
/// or `None` without observations.
pub fn quantile(before: &[(f64, f64)], now: &[(f64, f64)], part: f64) -> Option<f64> {
    let since = |at: usize| {
        let earlier = before.get(at).map_or(0.0, |(_, count)| *count);
        now.get(at).map_or(0.0, |(_, count)| count - earlier)
    };
    let total = since(now.len().checked_sub(1)?);
    if total <= 0.0 {
        return None;
    }
    let at = (0..now.len()).find(|at| since(*at) >= total * part)?;
    // The last bucket has no finite bound, so use the bound before it.
    let bound = |at: usize| now.get(at).map(|(bound, _)| *bound);
    bound(at)
        .filter(|b| b.is_finite())
        .or_else(|| bound(at.checked_sub(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# HELP requests so many\nrequests_total{code=\"OK\"} 3\n\
        requests_total{code=\"NotFound\"} 4\nrequests_total_more 9\nplain 2.5e+07\n\
        fsync_bucket{le=\"0.001\"} 90\nfsync_bucket{le=\"0.002\"} 99\nfsync_bucket{le=\"+Inf\"} 100\n";

    #[test]
    fn sums_and_quantiles_are_read_from_a_metrics_page() {
        assert_eq!(sum(PAGE, "requests_total"), Some(7.0));
        assert_eq!(sum(PAGE, "plain"), Some(2.5e7));
        assert_eq!(sum(PAGE, "request"), None);
        let now = histogram(PAGE, "fsync");
        assert_eq!(now, [(0.001, 90.0), (0.002, 99.0), (f64::INFINITY, 100.0)]);
        assert_eq!(quantile(&[], &now, 0.99), Some(0.002));
        assert_eq!(quantile(&[], &now, 0.5), Some(0.001));
        assert_eq!(quantile(&[], &now, 1.0), Some(0.002));
        assert_eq!(quantile(&now, &now, 0.99), None);
        assert_eq!(quantile(&[], &[], 0.99), None);
    }
}
