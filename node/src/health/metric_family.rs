//! Helpers that build Prometheus metric families from plain values. A family is all samples of one metric name.

use std::time::Duration;

use prometheus::proto::{Bucket, Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use stratavore_raft::{LATENCY_BUCKETS_US, LatencySnapshot};

/// Converts an integer to a sample value. This is exact, since the metrics stay far below 2^53.
#[expect(clippy::cast_precision_loss, reason = "Prometheus samples are always floats")]
pub(crate) fn u64_to_f64(value: u64) -> f64 {
    value as f64
}

/// Converts a flag to the sample value 0 or 1.
pub(crate) fn bool_to_f64(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// Converts a number of items to a sample value.
pub(crate) fn usize_to_f64(value: usize) -> f64 {
    u64_to_f64(u64::try_from(value).unwrap_or(u64::MAX))
}

pub(crate) fn label_pairs(pairs: &[(&str, &str)]) -> Vec<LabelPair> {
    let to_pair = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    pairs.iter().map(to_pair).collect()
}

pub(crate) fn build_family(name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(kind);
    family.set_metric(metrics);
    family
}

/// A gauge with one sample and no labels.
pub(crate) fn single_gauge(name: &str, help: &str, value: f64) -> MetricFamily {
    gauge_family(name, help, [(Vec::new(), value)])
}

pub(crate) fn gauge_family(
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Vec<LabelPair>, f64)>,
) -> MetricFamily {
    let to_metric = |(labels, value)| {
        let mut gauge = Gauge::default();
        gauge.set_value(value);
        let mut metric = Metric::from_label(labels);
        metric.set_gauge(gauge);
        metric
    };
    build_family(name, help, MetricType::GAUGE, samples.into_iter().map(to_metric).collect())
}

pub(crate) fn counter_family(
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Vec<LabelPair>, f64)>,
) -> MetricFamily {
    let to_metric = |(labels, value)| {
        let mut counter = Counter::default();
        counter.set_value(value);
        let mut metric = Metric::from_label(labels);
        metric.set_counter(counter);
        metric
    };
    build_family(name, help, MetricType::COUNTER, samples.into_iter().map(to_metric).collect())
}

/// A histogram of latencies, in seconds.
pub(crate) fn latency_histogram(name: &str, help: &str, snapshot: &LatencySnapshot) -> MetricFamily {
    let to_bucket = |(bound_us, cumulative_count): (&u64, &u64)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(Duration::from_micros(*bound_us).as_secs_f64());
        bucket.set_cumulative_count(*cumulative_count);
        bucket
    };
    let mut histogram = prometheus::proto::Histogram::default();
    histogram.set_sample_count(snapshot.count);
    histogram.set_sample_sum(Duration::from_micros(snapshot.sum_us).as_secs_f64());
    histogram.set_bucket(LATENCY_BUCKETS_US.iter().zip(&snapshot.buckets).map(to_bucket).collect());
    let mut metric = Metric::default();
    metric.set_histogram(histogram);
    build_family(name, help, MetricType::HISTOGRAM, vec![metric])
}
