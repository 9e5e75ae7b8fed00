//! Plots throughput and memory use against a workload parameter.
//!
//! Workloads that differ in exactly one numeric parameter form the points of a curve. That
//! parameter is the value size, the number of nodes, keys or connections, or the pipeline depth.

use std::collections::BTreeMap;

use super::{
    document::{Document, WorkloadDocument},
    plot::{Plot, Scale, Series},
};
use crate::workload::Axis;

/// A plot and its title.
pub(super) struct Curve {
    pub(super) title: String,
    pub(super) plot: Plot,
}

/// Workloads by their position on an axis.
type Places<'a> = BTreeMap<u64, &'a WorkloadDocument>;

/// Returns all curves that have at least two points.
pub(super) fn curves(document: &Document) -> Vec<Curve> {
    let mut groups: BTreeMap<(Axis, &str), Places<'_>> = BTreeMap::new();
    for workload in &document.workloads {
        for along in &workload.along {
            let group = groups.entry((along.axis, &along.besides)).or_default();
            group.insert(along.place, workload);
        }
    }
    groups.retain(|_, places| places.len() > 1);
    let of = |((axis, besides), places): (&(Axis, &str), &Places<'_>)| {
        let title = |what: &str| format!("{what} by {}: {besides}", name(*axis));
        let throughput = Curve {
            title: title("Throughput"),
            plot: throughput(*axis, places, &document.targets),
        };
        let memory = Curve {
            title: title("Memory"),
            plot: memory(*axis, places, &document.targets),
        };
        let has_data = memory.plot.series.iter().any(|it| !it.points.is_empty());
        [Some(throughput), has_data.then_some(memory)]
    };
    groups.iter().flat_map(of).flatten().collect()
}

fn name(axis: Axis) -> &'static str {
    match axis {
        Axis::Size => "size",
        Axis::Nodes => "nodes",
        Axis::Keys => "keys",
        Axis::Connections => "connections",
        Axis::Pipeline => "pipeline",
    }
}

fn label(axis: Axis) -> &'static str {
    match axis {
        Axis::Size => "value size, bytes",
        Axis::Nodes => "nodes",
        Axis::Keys => "keys",
        Axis::Connections => "connections",
        Axis::Pipeline => "pipeline depth",
    }
}

fn throughput(axis: Axis, places: &Places<'_>, targets: &[String]) -> Plot {
    let of_size = axis == Axis::Size;
    let speed = |workload: &WorkloadDocument, target: usize| {
        let total = &workload.totals[target];
        Some(if of_size {
            total.bytes_per_second / 1e9
        } else {
            total.requests_per_second
        })
    };
    Plot {
        x: (label(axis), Scale::Log),
        y: (if of_size { "GB/s" } else { "requests/s" }, Scale::Log),
        series: series(places, targets, speed),
    }
}

/// Plots memory use: storage overhead for the size and node axes, and the server's resident memory
/// for the others.
fn memory(axis: Axis, places: &Places<'_>, targets: &[String]) -> Plot {
    let of_values = matches!(axis, Axis::Size | Axis::Nodes);
    let taken = |workload: &WorkloadDocument, target: usize| {
        let memory = workload.memory.get(target)?;
        if of_values {
            Some(memory.used? as f64 / workload.bytes.max(1) as f64)
        } else {
            Some(memory.resident? as f64 / 1e6)
        }
    };
    let what = if of_values {
        "bytes used per value byte"
    } else {
        "server resident memory, MB"
    };
    Plot {
        x: (label(axis), Scale::Log),
        y: (what, if of_values { Scale::Linear } else { Scale::Log }),
        series: series(places, targets, taken),
    }
}

/// Returns one series per target.
fn series(
    places: &Places<'_>,
    targets: &[String],
    of: impl Fn(&WorkloadDocument, usize) -> Option<f64>,
) -> Vec<Series> {
    let line = |(target, name): (usize, &String)| {
        let point = |(place, workload): (&u64, &&WorkloadDocument)| {
            Some((*place as f64, of(workload, target)?))
        };
        Series {
            name: name.clone(),
            color: target,
            is_dashed: false,
            points: places.iter().filter_map(point).collect(),
        }
    };
    targets.iter().enumerate().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::document::tests::report;

    #[test]
    fn one_varying_parameter_gives_two_curves() {
        let curves = curves(&report());
        let titles = curves.iter().map(|curve| curve.title.as_str());
        let besides = "get 80%, set 20% · 2 connections · 100 keys";
        assert_eq!(
            titles.collect::<Vec<_>>(),
            [
                format!("Throughput by size: {besides}"),
                format!("Memory by size: {besides}"),
            ]
        );
        let [throughput, memory] = &curves[..] else {
            unreachable!()
        };
        let places: Vec<f64> = throughput.plot.series[1]
            .points
            .iter()
            .map(|it| it.0)
            .collect();
        assert_eq!(places, [1024.0, 1048576.0]);
        assert_eq!(memory.plot.series[0].points[0], (1024.0, 10.24));
        assert!(
            memory.plot.series[1].points.is_empty(),
            "the second target reports no memory use"
        );
    }

    #[test]
    fn two_varying_parameters_give_no_curve() {
        let mut document = report();
        for along in &mut document.workloads[0].along {
            along.besides.push_str(" · something else");
        }
        assert!(curves(&document).is_empty());
    }
}
