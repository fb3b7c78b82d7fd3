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
        self.text.push_str(self.name);
        for (index, (name, label)) in labels.iter().enumerate() {
            let before = if index == 0 { '{' } else { ',' };
            write!(self.text, "{before}{name}=\"{}\"", escape(label)).expect("writing to a String cannot fail");
        }
        let after = if labels.is_empty() { "" } else { "}" };
        writeln!(self.text, "{after} {value}").expect("writing to a String cannot fail");
    }
}

fn escape(label: &dyn Display) -> String {
    label.to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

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
