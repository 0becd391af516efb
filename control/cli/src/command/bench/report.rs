//! The results of `citius bench` as tables, as JSON and as a plot.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{counted, human_bytes, human_nanos, print_list, table};
use citius_bench::plot::{Axis, Curve, Panel, Plot};
use citius_bench::{Cache, Figures, Row, gains};
use serde_json::json;

const HEADER: [&str; 13] = [
    "workload",
    "interface",
    "cache",
    ">size",
    ">threads",
    ">throughput",
    ">per second",
    ">p50",
    ">p99",
    ">store",
    ">its p50",
    ">its p99",
    ">ratio",
];

pub(super) fn print(global: &GlobalArgs, rows: &[Row]) -> Result<(), CliError> {
    let gains = gains(rows);
    let values = rows.iter().map(|row| {
        let mut value = json!(row);
        value["gain_ends"] = json!(gains.iter().any(|gain| std::ptr::eq(gain.row, row) && !gain.may_go_on));
        value
    });
    let columns = if rows[0].store.is_some() { HEADER.len() } else { HEADER.len() - 4 };
    let advice = gains.iter().map(|gain| {
        let threads = counted(gain.row.concurrency as u64, "thread");
        let verdict = if gain.may_go_on { format!("not found up to {threads}") } else { format!("at {threads}") };
        cells(gain.row).into_iter().take(4).chain([throughput(&gain.row.figures), verdict]).collect()
    });
    Ok(print_list(global, &Vec::from_iter(values), |_| {
        let header = ["workload", "interface", "cache", ">size", ">throughput", "the gain ends"];
        format!("{}\n{}", table(&HEADER[..columns], rows.iter().map(cells)), table(&header, advice))
    })?)
}

fn cells(row: &Row) -> Vec<String> {
    let percentiles = |figures: &Figures| [figures.p50_ns, figures.p99_ns].map(|time| human_nanos(time as f64));
    let cache = match row.cache {
        Some(Cache::Cold) => "cold",
        Some(Cache::Warm) => "warm",
        Some(Cache::Mixed) => "mixed",
        None => "",
    };
    let mut cells = Vec::from([row.workload.name(), row.interface, cache].map(str::to_owned));
    cells.extend([size(row), row.concurrency.to_string(), throughput(&row.figures)]);
    cells.push(format!("{:.0}", row.figures.per_second));
    cells.extend(percentiles(&row.figures));
    if let Some(store) = &row.store {
        cells.push(throughput(store));
        cells.extend(percentiles(store));
        let ratio = row.figures.per_second / store.per_second;
        cells.push(format!("{ratio:.*}x", if ratio < 0.1 { 4 } else { 2 }));
    }
    cells
}

fn size(row: &Row) -> String {
    if row.size == 0 { String::new() } else { human_bytes(row.size) }
}

fn throughput(figures: &Figures) -> String {
    if figures.bytes_per_second > 0.0 {
        format!("{}/s", human_bytes(figures.bytes_per_second as u64))
    } else {
        format!("{:.0}/s", figures.per_second)
    }
}

/// One panel for each workload and size. Both axes are logarithmic.
pub(super) fn plot(rows: &[Row]) -> Plot {
    Plot(rows.chunk_by(|one, other| (one.workload, one.size) == (other.workload, other.size)).map(panel).collect())
}

fn panel(rows: &[Row]) -> Panel {
    let (unit, title) = if rows[0].size == 0 { (1.0, "operations per second") } else { (1e6, "MB per second") };
    let x = |row: &Row| (row.concurrency as f64).log2();
    let curve = |name, is_reference, rows: &[Row], figures: fn(&Row) -> Option<Figures>| {
        let points = rows.iter().filter_map(|row| Some((x(row), (figures(row)?.throughput() / unit).log10())));
        Curve { name, is_reference, points: points.collect() }
    };
    let series: Vec<_> = rows.chunk_by(|one, other| one.concurrency < other.concurrency).collect();
    let name = |row: &Row| format!("{}{}", row.interface, if row.was_freed { ", cold" } else { "" });
    let mut curves =
        Vec::from_iter(series.iter().map(|rows| curve(name(&rows[0]), false, rows, |row| Some(row.figures))));
    curves.extend(rows[0].store.map(|_| curve("under-store".to_owned(), true, series[0], |row| row.store)));
    let heights = || curves.iter().flat_map(|curve| &curve.points).map(|(_, y)| y.floor() as i32);
    let powers = heights().min().unwrap_or(0)..=heights().max().unwrap_or(0) + 1;
    let y_ticks =
        powers.map(|power| (f64::from(power), format!("{:.*}", (-power).max(0) as usize, 10_f64.powi(power))));
    let x_ticks = series[0].iter().map(|row| (x(row), row.concurrency.to_string()));
    Panel {
        title: rows[0].workload.name().to_owned(),
        subtitle: size(&rows[0]),
        x: Axis { title: "threads".to_owned(), ticks: x_ticks.collect() },
        y: Axis { title: title.to_owned(), ticks: y_ticks.collect() },
        curves,
    }
}
