//! Some columns of the table over the number of nodes.

use crate::{COLUMNS, ScaleRow};
use anyhow::Result;
use plotters::prelude::*;
use std::path::Path;

const DRAWN: [&str; 4] = ["cores", "kB a node", "restart, s", "elected p99, s"];

pub fn draw(rows: &[ScaleRow], path: &Path) -> Result<()> {
    let page = SVGBackend::new(path, (1000, 240)).into_drawing_area();
    page.fill(&WHITE)?;
    let most = f64::from(rows.iter().map(|row| row.0).max().unwrap_or(100));
    let columns = COLUMNS.iter().enumerate().filter(|(_, head)| DRAWN.contains(head));
    for ((column, head), area) in columns.zip(page.split_evenly((1, DRAWN.len()))) {
        let points: Vec<_> =
            rows.iter().filter_map(|row| Some((f64::from(row.0), *row.1.get(column)?))).collect();
        let top = points.iter().map(|point| point.1).fold(0.001, f64::max) * 1.1;
        let mut chart = ChartBuilder::on(&area)
            .caption(head, ("sans-serif", 18))
            .margin(12)
            .x_label_area_size(32)
            .y_label_area_size(36)
            .build_cartesian_2d((50.0..most * 2.0).log_scale(), 0.0..top)?;
        chart
            .configure_mesh()
            .disable_mesh()
            .x_labels(4)
            .y_labels(6)
            .x_label_formatter(&|x| format!("{x:.0}"))
            .x_desc("nodes")
            .draw()?;
        chart.draw_series(LineSeries::new(points, BLUE.filled()).point_size(3))?;
    }
    Ok(page.present()?)
}
