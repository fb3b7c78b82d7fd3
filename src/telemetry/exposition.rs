//! Writes metrics in the Prometheus text exposition format.

use std::fmt::{Display, Write as _};

/// A builder for the response to a Prometheus scrape.
#[derive(Default)]
pub struct Exposition {
    text: String,
}

/// A metric family: samples that share a name and differ in their labels.
pub(crate) struct Family<'a> {
    text: &'a mut String,
    name: &'static str,
}

/// A family of histograms that share their bounds.
pub(crate) struct Histogram<'a> {
    family: Family<'a>,
    bounds: &'a [f64],
}

/// The label names and values of a sample.
pub(crate) type Labels<'a> = &'a [(&'a str, &'a dyn Display)];

impl Exposition {
    /// Starts a counter. Its name ends in `_total` or `_count`.
    pub(crate) fn counter(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, "counter", help)
    }

    /// Starts a gauge.
    pub(crate) fn gauge(&mut self, name: &'static str, help: &str) -> Family<'_> {
        self.family(name, "gauge", help)
    }

    /// Starts a histogram of durations, whose buckets have these ascending upper bounds. Its name ends in
    /// `_duration_seconds`.
    pub(crate) fn histogram<'a>(&'a mut self, name: &'static str, help: &str, bounds: &'a [f64]) -> Histogram<'a> {
        Histogram { family: self.family(name, "histogram", help), bounds }
    }

    pub(crate) fn into_text(self) -> String {
        self.text
    }

    fn family(&mut self, name: &'static str, kind: &str, help: &str) -> Family<'_> {
        write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n").expect("writing to a String cannot fail");
        Family { text: &mut self.text, name }
    }
}

impl Family<'_> {
    /// Writes the single sample of a metric without labels.
    pub fn value(&mut self, value: impl Display) {
        self.sample(&[], value);
    }

    pub fn sample(&mut self, labels: Labels<'_>, value: impl Display) {
        self.write_line("", labels, value);
    }

    fn write_line(&mut self, suffix: &str, labels: Labels<'_>, value: impl Display) {
        self.text.push_str(self.name);
        self.text.push_str(suffix);
        for (index, (name, label)) in labels.iter().enumerate() {
            let before = if index == 0 { '{' } else { ',' };
            write!(self.text, "{before}{name}=\"{}\"", escape(label)).expect("writing to a String cannot fail");
        }
        let after = if labels.is_empty() { "" } else { "}" };
        writeln!(self.text, "{after} {value}").expect("writing to a String cannot fail");
    }
}

impl Histogram<'_> {
    /// Writes one histogram. `counts` has the observations in each bucket, and then those above the last bound.
    pub fn sample(&mut self, labels: Labels<'_>, counts: &[u64], sum: f64) {
        // In Prometheus, each bucket includes all lower ones.
        let mut total: u64 = 0;
        for (index, count) in counts.iter().enumerate() {
            total += count;
            let bound = self.bounds.get(index).map_or_else(|| "+Inf".to_owned(), f64::to_string);
            let mut bucket_labels: Vec<(&str, &dyn Display)> = labels.to_vec();
            bucket_labels.push(("le", &bound));
            self.family.write_line("_bucket", &bucket_labels, total);
        }
        self.family.write_line("_sum", labels, sum);
        self.family.write_line("_count", labels, total);
    }
}

fn escape(label: &dyn Display) -> String {
    label.to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buckets_of_a_histogram_are_cumulative() {
        let mut exposition = Exposition::default();
        exposition.histogram("t", "Time.", &[0.5, 1.0]).sample(&[("dir", &"a")], &[2, 0, 1], 3.25);
        let expected = [
            "# HELP t Time.",
            "# TYPE t histogram",
            r#"t_bucket{dir="a",le="0.5"} 2"#,
            r#"t_bucket{dir="a",le="1"} 2"#,
            r#"t_bucket{dir="a",le="+Inf"} 3"#,
            r#"t_sum{dir="a"} 3.25"#,
            r#"t_count{dir="a"} 3"#,
        ];
        assert_eq!(exposition.into_text().lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn samples_follow_their_header_and_labels_are_escaped() {
        let mut exposition = Exposition::default();
        exposition.gauge("up", "Whether it is up.").value(1);
        let mut bytes = exposition.counter("bytes_total", "Bytes.");
        bytes.sample(&[("topic", &"a"), ("partition", &3)], 17);
        bytes.sample(&[("topic", &"say \"hi\"")], 0.5);
        assert_eq!(
            exposition.into_text(),
            "# HELP up Whether it is up.\n# TYPE up gauge\nup 1\n# HELP bytes_total Bytes.\n\
             # TYPE bytes_total counter\nbytes_total{topic=\"a\",partition=\"3\"} 17\n\
             bytes_total{topic=\"say \\\"hi\\\"\"} 0.5\n"
        );
    }
}
