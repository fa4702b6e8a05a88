//! Reads `/metrics`.

use super::monitor::ClusterMonitor;
use super::{ClusterNode, access};
use anyhow::Result;

/// The text of one scrape.
#[derive(Debug)]
pub struct ScrapedMetrics(pub String);

impl ScrapedMetrics {
    /// The sum of the samples of a name whose labels contain this text; `None` if there is none.
    pub fn sum(&self, name: &str, labels: &str) -> Option<f64> {
        let value = |line: &str| {
            let (rest, value) =
                line.strip_prefix("pgtandem_")?.strip_prefix(name)?.rsplit_once(' ')?;
            let matches = (rest.is_empty() || rest.starts_with('{')) && rest.contains(labels);
            matches.then(|| value.parse::<f64>().ok())?
        };
        self.0.lines().filter_map(value).reduce(|sum, value| sum + value)
    }

    /// The number of events other than the monitor's start.
    pub fn verdicts(&self) -> f64 {
        let events = |kind| self.sum("events_total", kind).unwrap_or(0.0);
        events("") - events("\"monitor\"")
    }
}

impl ClusterMonitor {
    /// Its metrics.
    pub async fn metrics(&self) -> Result<ScrapedMetrics> {
        let (status, text) = self.get_text("/metrics").await?;
        anyhow::ensure!(status.is_success(), "{status}: {text}");
        Ok(ScrapedMetrics(text))
    }
}

impl ClusterNode {
    /// The metrics of its keeper.
    pub async fn metrics(&self) -> Result<ScrapedMetrics> {
        let request =
            access::client()?.build()?.get(format!("http://{}/metrics", self.rest_address()));
        Ok(ScrapedMetrics(request.send().await?.error_for_status()?.text().await?))
    }
}
