//! Prints simulated rates of the reference cluster beside their physical limits.
//!
//! ```console
//! $ cargo run --profile simulation -p infinicache-sim --example scale
//! ```

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use infinicache_sim::scale::{Measured, Model, Reader, Shape};

/// Measure loads and saves in a simulated cluster. Exits with 1 if a row is below its minimum
#[derive(Parser)]
struct Options {
    /// Rows to measure. Default: all
    rows: Vec<Row>,
    /// Size of the model in GiB, rounded up to files of 4 GiB. A save has 64 times as much, up to 2 TiB
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1300))]
    gib: u16,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Row {
    /// 128 hosts load with the library, and again while one node has a tenth of its speed
    Library,
    /// 128 hosts load with the library's requests for GPUs
    Gpu,
    /// 128 hosts load with S3 clients, 32 ranges at a time
    S3,
    /// 16 hosts load from 14 nodes
    Small,
    /// 1,024 ranks save
    Save,
    /// One host loads from S3, 128 load its pages, and one writes through
    Origin,
    /// The clusters of tests/measure/hosts
    Hosts,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let mut shape = Shape {
        seed: options.seed,
        ..Shape::REFERENCE
    };
    shape.model.files = options.gib.div_ceil(4).into();
    let rows = if options.rows.is_empty() {
        Row::value_variants()
    } else {
        &options.rows
    };
    println!(
        "| simulated work | GB/s | limit | share | minimum | busiest node against the mean | proxies' traffic |"
    );
    println!("|{}", " --- |".repeat(7));
    let missed = rows.iter().filter(|row| !measure(**row, shape)).count();
    ExitCode::from(u8::from(missed > 0))
}

/// Prints the results of `row`, and returns whether they reach their minimums.
fn measure(row: Row, shape: Shape) -> bool {
    let limit = shape.nodes as f64 * shape.node_link;
    let load = |shape: Shape, reader| {
        shape.run(async |cluster| {
            cluster.store().await;
            cluster.load("cache", shape.hosts, reader).await
        })
    };
    match row {
        Row::Library => shape.run(async |cluster| {
            cluster.store().await;
            let healthy = cluster.load("cache", shape.hosts, Reader::Library).await;
            let is_met = report("128 hosts load with the library", &healthy, limit, 0.7);
            cluster.set_node_link(0, shape.node_link / 10.0);
            let slowed = cluster.load("cache", shape.hosts, Reader::Library).await;
            report("the same with one slow node", &slowed, healthy.rate(), 0.85) && is_met
        }),
        Row::Gpu => report(
            "128 hosts load for GPUs",
            &load(shape, Reader::Staged),
            limit,
            0.7,
        ),
        Row::S3 => report(
            "128 hosts load with S3 clients",
            &load(shape, Reader::Ranges(32)),
            limit,
            0.6,
        ),
        Row::Small => {
            let measured = load(
                Shape {
                    nodes: 14,
                    hosts: 16,
                    ..shape
                },
                Reader::Library,
            );
            report(
                "16 hosts load from 14 nodes",
                &measured,
                14.0 * shape.node_link,
                0.8,
            )
        }
        Row::Save => shape.run(async |cluster| {
            let each = Model {
                files: 4 * shape.model.files.min(8),
                file_bytes: 64 << 20,
            };
            report(
                "1,024 ranks save",
                &cluster.save("cache", 8 * shape.hosts, each).await,
                limit * 10.0 / 12.0,
                0.6,
            )
        }),
        Row::Origin => shape.run(async |cluster| {
            report(
                "one host loads from S3",
                &cluster.load("origin", 1, Reader::Library).await,
                shape.host_link,
                0.0,
            );
            let cached = cluster.load("origin", shape.hosts, Reader::Library).await;
            let is_met = report("128 hosts load those pages", &cached, limit, 0.7);
            let each = Model {
                files: 4,
                file_bytes: 64 << 20,
            };
            report(
                "one rank writes through to S3",
                &cluster.save("origin", 1, each).await,
                shape.host_link,
                0.0,
            ) && is_met
        }),
        Row::Hosts => [300.0, 100.0].into_iter().all(|node_mbit: f64| {
            let shape = Shape {
                nodes: 14,
                hosts: 8,
                has_min_nodes: false,
                node_link: node_mbit * 1e6 / 8.0,
                host_link: 300e6 / 8.0,
                model: Model {
                    files: 10,
                    file_bytes: 32 << 20,
                },
                ..shape
            };
            let measured = shape.run(async |cluster| {
                cluster.upload(Some(8 << 20)).await;
                cluster.load("cache", shape.hosts, Reader::Ranges(2)).await
            });
            let used = measured
                .nodes
                .iter()
                .filter(|node| node.sent > 1 << 20)
                .count();
            let limit = (used as f64 * shape.node_link).min(8.0 * shape.host_link);
            report(
                &format!("8 hosts of 300 Mbit/s, {used} nodes of {node_mbit}"),
                &measured,
                limit,
                0.0,
            )
        }),
    }
}

fn report(work: &str, measured: &Measured, limit: f64, minimum: f64) -> bool {
    let share = measured.rate() / limit;
    let digits = if limit < 100e9 { 3 } else { 0 };
    println!(
        "| {work} | {:.digits$} | {:.digits$} | {share:.2} | {minimum} | {:.2} | {:.3} % |",
        measured.rate() / 1e9,
        limit / 1e9,
        measured.imbalance(),
        100.0 * measured.proxy_bytes as f64 / measured.bytes as f64
    );
    share >= minimum
}
