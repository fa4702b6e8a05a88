//! A headless Chromium, driven by `chromedriver`.

use super::access;
use super::ports::TestPort;
use super::process::{TestDaemon, command, is_alive};
use super::sandbox::Sandbox;
use super::wait::{DEADLINE, eventually};
use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::path::Path;

/// The rules of accessibility, which `make setup` installs.
const AXE: &str = "/opt/pgtandem-test/clients/node/node_modules/axe-core/axe.min.js";
/// It resolves no names, and accepts the monitor's own authority.
const OPTIONS: [&str; 9] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--ignore-certificate-errors",
    "--hide-scrollbars",
];

/// The key, for [`TestBrowser::press`].
pub const TAB: &str = "\u{e004}";
/// The same.
pub const ENTER: &str = "\u{e007}";

/// Dropping it ends its processes.
#[derive(Debug)]
pub struct TestBrowser {
    client: reqwest::Client,
    url: String,
    driver: TestDaemon,
    _port: TestPort,
}

impl Drop for TestBrowser {
    fn drop(&mut self) {
        if let Err(error) = self.driver.kill_group() {
            eprintln!("cannot end chromedriver: {error:#}");
        }
    }
}

impl TestBrowser {
    /// Starts a browser that shows this page.
    pub async fn open(sandbox: &Sandbox, page: &str) -> Result<Self> {
        let (port, dir) = (TestPort::take()?, sandbox.root().join("browser"));
        std::fs::create_dir(&dir)?;
        let mut driver = command(Path::new("chromedriver"));
        driver
            .arg(format!("--port={}", port.number()))
            .current_dir(&dir)
            .env("HOME", &dir)
            .env("TMPDIR", &dir);
        let driver = TestDaemon::start("chromedriver", driver, &dir.join("driver.txt"))?;
        let (client, url) = (
            access::client()?.timeout(DEADLINE).build()?,
            format!("http://127.0.0.1:{}", port.number()),
        );
        let status = async || {
            Ok(client.get(format!("{url}/status")).send().await.map_err(|it| it.to_string()))
        };
        eventually("chromedriver", DEADLINE, status).await?;
        let mut options = OPTIONS.to_vec();
        options.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let wanted = json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": { "args": options } } } });
        let mut browser = Self { client, url, driver, _port: port };
        let session = browser.post("session", wanted).await?;
        let id = session.get("sessionId").and_then(Value::as_str).context("no session")?;
        browser.url = format!("{}/session/{id}", browser.url);
        browser.post("url", json!({ "url": page })).await?;
        Ok(browser)
    }

    /// Ends the browser, and removes its profile.
    pub async fn close(self) -> Result<()> {
        self.client.delete(&self.url).send().await?;
        let driver = self.driver.pid()?;
        drop(self);
        ensure!(!is_alive(driver), "chromedriver is still running");
        Ok(())
    }

    /// The value of a JavaScript expression.
    pub async fn evaluate(&self, expression: &str) -> Result<Value> {
        self.post("execute/sync", json!({ "script": format!("return {expression}"), "args": [] }))
            .await
    }

    /// The text of all visible elements that match.
    pub async fn text(&self, selector: &str) -> Result<String> {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let text = self
            .evaluate(&format!(
                "{all}.filter(it => it.checkVisibility()).map(it => it.innerText).join()"
            ))
            .await?;
        Ok(serde_json::from_value(text)?)
    }

    /// Waits until that contains `wanted`.
    pub async fn shows(&self, selector: &str, wanted: &str) -> Result<()> {
        eventually(&format!("'{wanted}' in {selector}"), DEADLINE, async || {
            let text = self.text(selector).await.unwrap_or_default();
            Ok(if text.contains(wanted) { Ok(()) } else { Err(text) })
        })
        .await
    }

    /// Presses one key after the other.
    pub async fn press(&self, keys: &str) -> Result<()> {
        let stroke = |key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        let strokes: Vec<_> = keys.chars().flat_map(stroke).collect();
        self.post(
            "actions",
            json!({ "actions": [{ "type": "key", "id": "keys", "actions": strokes }] }),
        )
        .await
        .map(drop)
    }

    /// Moves to an element with the tab key, and presses enter.
    pub async fn choose(&self, selector: &str) -> Result<()> {
        let has_focus = format!("document.activeElement.matches({})", json!(selector));
        self.evaluate("document.querySelector('header a').focus()").await?;
        eventually(&format!("the focus on {selector}"), DEADLINE, async || {
            if self.evaluate(&has_focus).await? == true {
                return Ok(Ok(()));
            }
            self.press(TAB).await.map(|()| Err(String::new()))
        })
        .await?;
        self.press(ENTER).await
    }

    /// Checks the page at this size and in this color scheme for accessibility and width, and saves a screenshot.
    pub async fn inspect(
        &self,
        (width, height): (u32, u32),
        scheme: &str,
        file: &Path,
    ) -> Result<()> {
        let tool = async |name: &str, params: Value| {
            self.post("goog/cdp/execute", json!({ "cmd": name, "params": params })).await
        };
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        tool("Emulation.setDeviceMetricsOverride", size).await?;
        tool(
            "Emulation.setEmulatedMedia",
            json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
        )
        .await?;
        self.evaluate("(document.activeElement.blur(), scrollTo(0, 0))").await?;
        let picture = tool("Page.captureScreenshot", json!({})).await?;
        std::fs::write(
            file,
            STANDARD.decode(picture.get("data").and_then(Value::as_str).context("no picture")?)?,
        )?;
        tool("Runtime.evaluate", json!({ "expression": std::fs::read_to_string(AXE)? })).await?;
        let found = self
            .evaluate("axe.run().then(it => it.violations.map(it => it.id + it.nodes[0].html))")
            .await?;
        ensure!(found == json!([]), "{}: {found}", file.display());
        ensure!(
            self.evaluate("document.documentElement.scrollWidth").await? == width,
            "{} is too wide",
            file.display()
        );
        Ok(())
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value> {
        let answer = self.client.post(format!("{}/{path}", self.url)).json(&body).send().await?;
        let (status, answer) = (answer.status(), answer.json::<Value>().await?);
        ensure!(status.is_success(), "{path}: {answer}");
        answer.get("value").cloned().context("no value")
    }
}
