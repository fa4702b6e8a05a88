//! A host's link with a delay or a low rate. Not each kernel has netem, so its packets pass through `wirefilter`:
//!
//! ```text
//! host -- portN [sideN] nearN == wirefilter == farN [br0]
//! ```

use super::{NetworkHost, TestNetwork};
use crate::harness::marks;
use anyhow::{Context as _, Result, ensure};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

/// Inserts the wire, and removes it when its input ends. Both programs read commands from that input too.
const WIRE: &str = r#"set -e
n=$1 plug=$2/plug
exec 3<&0
await() { timeout 10 sh -c "until $1; do sleep 0.01; done"; }
trap 'set +e; ip link set port$n master br0; kill $hub $wire 2>/dev/null; for l in side near far; do ip link del $l$n; done' EXIT
ip link add side$n up type bridge
for end in near far; do
  ip tuntap add $end$n mode tap
  [ "$4" = 0 ] || tc qdisc add dev $end$n root tbf rate "$4kbit" burst 4k latency 50ms
done
ip link set near$n master side$n up
ip link set far$n master br0 up
vde_switch --hub --tap near$n --sock "$plug" <&3 >/dev/null 2>&1 & hub=$!
await "test -e $plug/ctl"
wirefilter --delay "$3" -v "$plug:tap://far$n" <&3 >/dev/null 2>&1 & wire=$!
await "bridge link show dev far$n | grep -q forwarding && bridge link show dev near$n | grep -q forwarding"
ip link set port$n master side$n
echo ready
cat >/dev/null
"#;

/// The properties of a link, in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireQuality {
    /// Half of what a round trip gains.
    pub delay_ms: u32,
    /// Kilobits a second, with a queue of 50 ms.
    pub rate_kbit: Option<u32>,
}

/// The link is as before when this is dropped.
#[derive(Debug)]
pub struct SlowWire {
    holder: Child,
    _sockets: tempfile::TempDir,
}

impl TestNetwork {
    /// Slows down everything that a running host sends and receives.
    pub fn slow_link(&self, host: &NetworkHost, quality: WireQuality) -> Result<SlowWire> {
        let ([.., number], sockets) = (host.address().octets(), tempfile::tempdir()?);
        let mut command = Command::new("nsenter");
        command.args([
            "--target",
            &self.space.holder().to_string(),
            "--net",
            "--",
            "sh",
            "-c",
            WIRE,
            "sh",
        ]);
        command.arg(number.to_string()).arg(sockets.path());
        command.args([quality.delay_ms, quality.rate_kbit.unwrap_or(0)].map(|it| it.to_string()));
        let mut holder =
            marks::fault(|| command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn())?;
        let output = BufReader::new(holder.stdout.take().context("no output")?);
        let wire = SlowWire { holder, _sockets: sockets };
        ensure!(
            output.lines().next().is_some(),
            "no wire: `make setup` installs wirefilter and vde_switch"
        );
        Ok(wire)
    }
}

impl Drop for SlowWire {
    fn drop(&mut self) {
        // This closes its input first.
        drop(self.holder.wait());
    }
}
