//! Writes metrics in Prometheus's formats, with the encoders of the `prometheus` library.
//!
//! The library's own counters are not used: all threads that serve clients would write to the same cache lines.

use ferrite_metrics::exposition::{Sample, Value};
use ferrite_metrics::{Kind, MetricFamilies};
use prometheus::proto::{self, MetricType};
use prometheus::{Encoder, ProtobufEncoder, TextEncoder};

/// The bucket bounds that the library writes differently from etcd, each in both forms. A bound is the value of the label `le`, so
/// Prometheus 2 would store another form as another time series.
const LARGE_BOUNDS: [(&str, &str); 4] = [
    ("{le=\"1048576\"}", "{le=\"1.048576e+06\"}"),
    ("{le=\"2097152\"}", "{le=\"2.097152e+06\"}"),
    ("{le=\"4194304\"}", "{le=\"4.194304e+06\"}"),
    ("{le=\"8388608\"}", "{le=\"8.388608e+06\"}"),
];

/// Returns the text format, version 0.0.4.
pub fn text(page: MetricFamilies) -> prometheus::Result<String> {
    let mut text = TextEncoder.encode_to_string(&families(page))?;
    for (library, etcd) in LARGE_BOUNDS {
        // Unlike `str::replace`, this uses the processor's vector instructions and makes no copy.
        let places = Vec::from_iter(memchr::memmem::find_iter(text.as_bytes(), library));
        for start in places.into_iter().rev() {
            text.replace_range(start..start + library.len(), etcd);
        }
    }
    Ok(text)
}

/// Returns the protobuf format: one message with a length prefix for each family.
pub fn protobuf(page: MetricFamilies) -> prometheus::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    ProtobufEncoder.encode(&families(page), &mut bytes)?;
    Ok(bytes)
}

fn families(page: MetricFamilies) -> Vec<proto::MetricFamily> {
    let families = page.into_sorted().map(|(family, samples)| {
        let kind = match family.kind {
            Kind::Counter => MetricType::COUNTER,
            Kind::Gauge => MetricType::GAUGE,
            Kind::Histogram => MetricType::HISTOGRAM,
            Kind::Summary => MetricType::SUMMARY,
        };
        let metrics = samples.into_iter().map(|it| metric(family.kind, it));
        proto::MetricFamily {
            name: Some(family.name.to_owned()),
            help: Some(family.help.to_owned()),
            type_: Some(kind.into()),
            metric: metrics.collect(),
            ..Default::default()
        }
    });
    families.collect()
}

fn metric(kind: Kind, sample: Sample) -> proto::Metric {
    let label = |(name, value): (&str, String)| proto::LabelPair {
        name: Some(name.to_owned()),
        value: Some(value),
        ..Default::default()
    };
    let bucket = |(bound, count)| proto::Bucket {
        upper_bound: Some(bound),
        cumulative_count: Some(count),
        ..Default::default()
    };
    let quantile = |(quantile, value)| proto::Quantile {
        quantile: Some(quantile),
        value: Some(value),
        ..Default::default()
    };
    let mut metric = proto::Metric::from_label(sample.labels.into_iter().map(label).collect());
    match sample.value {
        Value::Number(number) if kind == Kind::Counter => {
            metric.counter.mut_or_insert_default().set_value(number);
        }
        Value::Number(number) => metric.gauge.mut_or_insert_default().set_value(number),
        Value::Histogram(seen) => metric.set_histogram(proto::Histogram {
            bucket: seen.buckets.into_iter().map(bucket).collect(),
            sample_sum: Some(seen.sum),
            sample_count: Some(seen.count),
            ..Default::default()
        }),
        Value::Summary(quantiles, sum, count) => metric.set_summary(proto::Summary {
            quantile: quantiles.into_iter().map(quantile).collect(),
            sample_sum: Some(sum),
            sample_count: Some(count),
            ..Default::default()
        }),
    }
    metric
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ferrite_metrics::{Family, Histogram, Metrics};

    use super::*;

    fn family(name: &'static str, kind: Kind) -> Family {
        let help = "Help.";
        Family { name, help, kind }
    }

    #[test]
    fn families_are_sorted_by_name_and_samples_by_labels() {
        let mut page = MetricFamilies::new();
        let histogram = Histogram::seconds(1_000, 2);
        histogram.observe(Duration::from_micros(1_500));
        let took = family("took_seconds", Kind::Histogram);
        page.histogram(&took, &[("b", "x".into())], &histogram);
        page.summary(&family("pauses", Kind::Summary), &[(0.5, 2.0)], 3.0, 4);
        page.number(&family("quota", Kind::Gauge), &[], -1.0);
        let calls = family("calls", Kind::Counter);
        page.number(&calls, &[("z", "1".into()), ("a", "1\"\\\n".into())], 7.0);
        page.number(&calls, &[("z", "2".into()), ("a", "1".into())], 1e6);
        let expected = r#"# HELP calls Help.
# TYPE calls counter
calls{a="1",z="2"} 1000000
calls{a="1\"\\\n",z="1"} 7
# HELP pauses Help.
# TYPE pauses summary
pauses{quantile="0.5"} 2
pauses_sum 3
pauses_count 4
# HELP quota Help.
# TYPE quota gauge
quota -1
# HELP took_seconds Help.
# TYPE took_seconds histogram
took_seconds_bucket{b="x",le="0.001"} 0
took_seconds_bucket{b="x",le="0.002"} 1
took_seconds_bucket{b="x",le="+Inf"} 1
took_seconds_sum{b="x"} 0.0015
took_seconds_count{b="x"} 1
"#;
        assert_eq!(text(page).expect("text"), expected);
    }

    /// Go writes an exponent from a million up, and below a ten-thousandth.
    #[test]
    fn bucket_bounds_are_written_as_in_etcd() {
        let mut page = MetricFamilies::new();
        Metrics::default().gather(&mut page);
        let text = text(page).expect("text");
        assert!(text.contains("lease_ttl_total_bucket{le=\"8.388608e+06\"} 0\n"));
        for rest in text.split("le=\"").skip(1) {
            let (bound, _) = rest.split_once('"').expect("a label");
            let is_plain = (1e-4..1e6).contains(&bound.parse::<f64>().expect(bound));
            assert_eq!(is_plain, !bound.contains('+'), "{bound}");
        }
    }
}
