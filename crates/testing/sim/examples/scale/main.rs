//! Prints simulated rates of the reference cluster beside their physical limits.
//!
//! ```console
//! $ cargo run --profile simulation -p infinicache-sim --example scale
//! ```

mod drains;
mod replay;

use std::{process::ExitCode, time::Duration};

use clap::{Parser, Subcommand, ValueEnum};
use infinicache_sim::scale::{Measured, Model, Reader, Shape};

/// The bytes per second of S3, and of a client whose 32 connections to it never pause.
const S3_RATE: f64 = 20e9;
const CLIENT_RATE: f64 = 32.0 * 80e6;

/// The longest time between two requests of a replica that waits for a step.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Replay loads on nodes that scale to zero. Reads a JSON list of pairs: the start in milliseconds, and the
    /// number of the model
    Replay(replay::Replay),
    /// Drain each host of a cache with 10 TB on disks, or update its nodes
    Drains(drains::Drains),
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
    /// 8 hosts save a step, and then 128 hosts load it for GPUs
    Follow,
    /// 128 hosts load from S3, and then from the cache
    Origin,
    /// A model of 16 times the size is pinned
    Pin,
    /// 1,024 ranks save to a write-back bucket, and the previous checkpoint is deleted
    Flush,
    /// Like flush, with one multipart upload for each rank
    Multipart,
    /// A node of a pool with a save in it dies, once without clients and once during a load
    Repair,
    /// A pin, a cold load and a flush with two proxies and no fronts
    Proxies,
    /// The clusters of benchmarks/loads/hosts
    Hosts,
}

fn main() -> ExitCode {
    let options = Options::parse();
    match options.command {
        Some(Command::Replay(replay)) => {
            if let Err(error) = replay.run(options.seed) {
                eprintln!("invalid trace: {error}");
                return ExitCode::FAILURE;
            }
            return ExitCode::SUCCESS;
        }
        Some(Command::Drains(drains)) => {
            return ExitCode::from(u8::from(!drains.run(options.seed)));
        }
        None => {}
    }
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
            report(
                "1,024 ranks save",
                &cluster
                    .save("cache", 8 * shape.hosts, rank_files(shape))
                    .await,
                limit * 10.0 / 12.0,
                0.6,
            )
        }),
        Row::Follow => follow(shape),
        Row::Origin => shape.run(async |cluster| {
            let cold = cluster.load("origin", shape.hosts, Reader::Library).await;
            let cached = cluster.load("origin", shape.hosts, Reader::Library).await;
            let fetched = cold.origin_bytes as f64 / shape.model.bytes() as f64;
            report("128 hosts load cached pages", &cached, limit, 0.7)
                & report(
                    &format!("the same from S3, which sends {fetched:.3} models"),
                    &cold,
                    cached.rate(),
                    0.7,
                )
                & (fetched <= 1.05)
        }),
        Row::Pin => {
            larger(shape, 16).run(async |cluster| report("pin", &cluster.pin().await, S3_RATE, 0.7))
        }
        Row::Flush => checkpoint(shape, rank_files(shape)),
        Row::Multipart => checkpoint(
            shape,
            Model {
                files: 1,
                file_bytes: rank_files(shape).bytes(),
            },
        ),
        Row::Repair => repair(shape),
        Row::Proxies => without_fronts(shape),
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

/// Returns the files that one rank of the package saves.
fn rank_files(shape: Shape) -> Model {
    Model {
        files: 4 * shape.model.files.min(8),
        file_bytes: 64 << 20,
    }
}

fn larger(mut shape: Shape, factor: usize) -> Shape {
    shape.model.files = (shape.model.files * factor).min(325);
    shape
}

fn checkpoint(shape: Shape, each: Model) -> bool {
    let ranks = 8 * shape.hosts;
    let plain = shape.run(async |cluster| cluster.save("cache", ranks, each).await);
    let (save, flush) = shape.run(async |cluster| cluster.checkpoint(ranks, each).await);
    report(
        &format!(
            "{} files are acknowledged, against a cache bucket",
            ranks * each.files
        ),
        &save,
        plain.rate(),
        0.8,
    ) & report("their flush, with as many deletes", &flush, S3_RATE, 0.7)
}

/// Measures the `Cache` of the guide to weight updates, whose nodes have 4Gi.
fn follow(shape: Shape) -> bool {
    let trainers = 8;
    // The package's shards.
    let each = Model {
        file_bytes: 512 << 20,
        ..shape.model
    };
    let shape = Shape {
        node_capacity: 3556 << 20,
        model: Model {
            files: trainers * each.files,
            ..each
        },
        ..shape
    };
    let (save, load) = shape.run(async |cluster| {
        let save = cluster.save("cache", trainers, each).await;
        let load = cluster.load("cache", shape.hosts, Reader::Staged).await;
        (save, load)
    });
    // The trainers also send the parity.
    let save_limit = trainers as f64 * shape.host_link * 10.0 / 12.0;
    let load_limit = shape.nodes as f64 * shape.node_link;
    let least_seconds = save.bytes as f64 / save_limit + load.bytes as f64 / load_limit;
    let update = Measured {
        elapsed: save.elapsed + POLL_INTERVAL + load.elapsed,
        ..load.clone()
    };
    let work = format!("both, in {:.2?} with the longest wait", update.elapsed);
    report("8 hosts save a step", &save, save_limit, 0.0)
        & report("128 hosts load it", &load, load_limit, 0.0)
        & report(&work, &update, load.bytes as f64 / least_seconds, 0.7)
}

fn repair(shape: Shape) -> bool {
    shape.run(async |cluster| {
        cluster
            .save(
                "cache",
                shape.hosts,
                Model {
                    files: 8 * rank_files(shape).files,
                    ..rank_files(shape)
                },
            )
            .await;
        cluster.store().await;
        let healthy = cluster.load("cache", shape.hosts, Reader::Library).await;
        let idle = cluster.repair(cluster.lose_node(0).await).await;
        let lost = cluster.lose_node(1).await;
        let (busy, load) = tokio::join!(
            cluster.repair(lost),
            cluster.load("cache", shape.hosts, Reader::Library)
        );
        // Each restored byte is computed from ten.
        let limit = shape.nodes as f64 * shape.node_link / 10.0;
        report("repair of one node", &idle, limit, 2e9 / limit)
            & report("the same beside a load", &busy, limit, 0.0)
            & report("that load", &load, healthy.rate(), 0.8)
    })
}

fn without_fronts(shape: Shape) -> bool {
    let shape = Shape {
        has_fronts: false,
        ..larger(shape, 4)
    };
    let each = Model {
        files: 8 * shape.model.files,
        file_bytes: 64 << 20,
    };
    let pin = shape.run(async |cluster| cluster.pin().await);
    let load = shape.run(async |cluster| cluster.load("origin", 1, Reader::Library).await);
    let (_, flush) = shape.run(async |cluster| cluster.checkpoint(8, each).await);
    report("no fronts: pin", &pin, CLIENT_RATE, 1.0)
        & report("no fronts: one host's cold load", &load, CLIENT_RATE, 1.0)
        & report("no fronts: flush", &flush, CLIENT_RATE, 1.0)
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
