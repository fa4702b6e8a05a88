//! Gauges that are read at each scrape, in the text format of Prometheus. They are written directly: a registry would
//! hold each of the 200,000 samples of a large monitor several times.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::time::Duration;

/// The media type of the format.
pub const TEXT_FORMAT: &str = "text/plain; version=0.0.4";

/// Samples in any order, grouped by family.
#[derive(Debug)]
pub struct GaugeText {
    prefix: &'static str,
    labels: String,
    families: BTreeMap<&'static str, String>,
}

impl GaugeText {
    /// All names begin with `prefix`.
    pub fn new(prefix: &'static str) -> Self {
        Self { prefix, labels: String::new(), families: BTreeMap::new() }
    }

    /// Sets the first labels of the following samples.
    pub fn set_labels(&mut self, labels: &[(&str, &str)]) {
        self.labels.clear();
        append(&mut self.labels, labels);
    }

    /// Adds a sample.
    pub fn add(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.add_with(name, help, &[], value);
    }

    /// Adds a sample if its value is known.
    pub fn add_known(&mut self, name: &'static str, help: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.add(name, help, value);
        }
    }

    /// Adds a sample with further labels.
    pub fn add_with(
        &mut self,
        name: &'static str,
        help: &str,
        labels: &[(&str, &str)],
        value: impl Display,
    ) {
        let (prefix, mut all) = (self.prefix, self.labels.clone());
        append(&mut all, labels);
        let head = || format!("# HELP {prefix}{name} {help}\n# TYPE {prefix}{name} gauge\n");
        let family = self.families.entry(name).or_insert_with(head);
        let (open, close) = if all.is_empty() { ("", "") } else { ("{", "}") };
        writeln!(family, "{prefix}{name}{open}{all}{close} {value}").unwrap_or_default();
    }

    /// The text of each family.
    pub fn families(self) -> impl Iterator<Item = String> {
        self.families.into_values()
    }
}

/// Milliseconds in the unit of metrics.
pub fn seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).div_duration_f64(Duration::from_secs(1))
}

fn append(text: &mut String, labels: &[(&str, &str)]) {
    for (name, value) in labels {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        text.extend([if text.is_empty() { "" } else { "," }, name, "=\"", &value, "\""]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_and_labels_escaped() {
        let mut text = GaugeText::new("p_");
        text.add("a", "A.", 1);
        text.set_labels(&[("node", "n")]);
        text.add("b", "B.", seconds(1500));
        text.add_with("a", "A.", &[("path", "\"\\\n")], 2);
        let expected = r#"# HELP p_a A.
# TYPE p_a gauge
p_a 1
p_a{node="n",path="\"\\\n"} 2
# HELP p_b B.
# TYPE p_b gauge
p_b{node="n"} 1.5
"#;
        assert_eq!(text.families().collect::<String>(), expected);
    }
}
