//! The lag of a standby as a curve.

use crate::lags::{GroupLags, SAMPLES};
use maud::{Markup, html};
use shared::ids::NodeId;
use shared::size::format_bytes;

const HEIGHT: u64 = 100;
/// The least value at the top, so that some bytes of lag do not look like a problem.
const SMALLEST_SCALE: u64 = 1 << 20;

/// It has gaps where the lag is unknown.
pub(super) fn curve(lags: &GroupLags, node: NodeId) -> Markup {
    let values = lags
        .iter()
        .map(|sample| sample.iter().find(|(id, _)| *id == node).map(|(_, bytes)| *bytes));
    let Some(peak) = values.clone().flatten().max() else { return html! {} };
    let (mut path, mut is_drawing) = (String::new(), false);
    for (x, value) in (1..=SAMPLES).rev().zip(values) {
        if let Some(bytes) = value {
            let y = HEIGHT - bytes.saturating_mul(HEIGHT) / peak.max(SMALLEST_SCALE);
            path += &if is_drawing { format!("L{} {y}", x - 1) } else { format!("M{x} {y}h-1") };
        }
        is_drawing = value.is_some();
    }
    html! {
        svg.curve viewBox={ "0 -5 " (SAMPLES) " " (HEIGHT + 10) } preserveAspectRatio="none" aria-hidden="true" {
            path d=(path) {}
        }
        small { "replay lag in the last 5 min: at most " (format_bytes(peak)) }
    }
}
