//! Exports metrics under their deprecated names and labels in addition to the current ones.

use std::fmt::Write;

/// The former names of a program's metrics and labels.
#[derive(Clone, Copy, Debug)]
pub struct MetricAliases {
    /// Pairs of a metric's name and its former name. The alias is a copy with the same labels.
    pub names: &'static [(&'static str, &'static str)],
    /// Triples of a metric's name, a label and its former name. Each series gets both labels, so
    /// that a sum over the metric counts nothing twice.
    pub labels: &'static [(&'static str, &'static str, &'static str)],
}

impl MetricAliases {
    /// Returns a page in [Prometheus's text format](crate::exposition) with the aliases added.
    pub fn add_to(&self, page: &str) -> String {
        let (mut text, mut copies) = (String::with_capacity(page.len()), String::new());
        let (mut renamed, mut relabelled) = (None, None);
        for line in page.lines() {
            let mut line = line.to_owned();
            if let Some(help) = line.strip_prefix("# HELP ") {
                let family = help.split(' ').next().unwrap_or_default();
                renamed = self.names.iter().find(|(name, _)| *name == family);
                relabelled = self.labels.iter().find(|(name, ..)| *name == family);
                if let Some((name, former)) = renamed {
                    let _ = writeln!(copies, "# HELP {former} Deprecated: use {name}.");
                }
            } else {
                if let Some((_, label, former)) = relabelled {
                    copy_label(&mut line, label, former);
                }
                if let Some((name, former)) = renamed {
                    let _ = writeln!(copies, "{}", line.replacen(name, former, 1));
                }
            }
            let _ = writeln!(text, "{line}");
        }
        text + &copies
    }
}

/// Adds the label `former` with the value of `label` to a sample. That value contains no quote.
fn copy_label(sample: &mut String, label: &str, former: &str) {
    let value = ['{', ','].iter().find_map(|before| {
        let (_, rest) = sample.split_once(&format!("{before}{label}=\""))?;
        rest.split_once('"').map(|(value, _)| value.to_owned())
    });
    if let Some((value, end)) = value.zip(sample.rfind('}')) {
        sample.insert_str(end, &format!(",{former}=\"{value}\""));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_copied_and_labels_share_a_series() {
        let aliases = MetricAliases {
            names: &[("wait_duration", "wait"), ("absent", "gone")],
            labels: &[("calls_total", "result", "outcome")],
        };
        let page = r#"# HELP wait_duration Waits.
# TYPE wait_duration histogram
wait_duration_sum{kind="wait_duration"} 2
wait_duration_bucket{le="+Inf",kind="a"} 1
# HELP wait_duration_limit Another metric.
# TYPE wait_duration_limit gauge
wait_duration_limit{result="ok"} 5
# HELP calls_total Calls.
# TYPE calls_total counter
calls_total{last_result="error",result="ok"} 3
"#;
        let copies = r#"# HELP wait Deprecated: use wait_duration.
# TYPE wait histogram
wait_sum{kind="wait_duration"} 2
wait_bucket{le="+Inf",kind="a"} 1
"#;
        let relabelled = page.replace(r#""ok"} 3"#, r#""ok",outcome="ok"} 3"#);
        assert_eq!(aliases.add_to(page), relabelled + copies);
    }
}
