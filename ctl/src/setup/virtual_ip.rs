//! The checks before a keeper gets a virtual IP. A wrong one would take the traffic of another machine.

use super::cluster_file::{ClusterOptions, OptionTable};
use super::{host_files, refused};
use crate::addresses;
use crate::failure::CommandFailure;
use program::interfaces;
use shared::virtual_ip::VirtualIp;

/// `before` is the keeper's file that is being replaced. Returns what the operator should know.
pub async fn check(
    options: &ClusterOptions,
    host: &str,
    before: &str,
) -> Result<Option<String>, CommandFailure> {
    let former =
        host_files::value_in(before, "virtual-ip").and_then(|text| text.parse::<VirtualIp>().ok());
    let wanted = options.virtual_ip;
    if former.map(|ip| ip.address) == wanted.map(|ip| ip.address) {
        return Ok(None);
    }
    let is_member = host_files::value_in(before, "name").is_some();
    if let Some(ip) = wanted {
        check_new(options, host, ip).await.map_err(|why| {
            refused(
                "virtual_ip",
                format!(
                    "nothing was changed, since this host cannot have the virtual IP {ip}: {why}"
                ),
            )
        })?;
    }
    let Some(former) = former else {
        let listened = postgres::layout::setting(&options.data_dir_on(host), "listen_addresses");
        let address = wanted.map_or_default(|ip| ip.address.to_string());
        let any = if wanted.is_some_and(|ip| ip.address.is_ipv6()) { "::" } else { "0.0.0.0" };
        let is_limited = listened.is_some_and(|list| {
            !list.split(',').any(|one| ["*", any, &address].contains(&one.trim()))
        });
        if options.adopt && is_limited {
            return Ok(Some("warning: PostgreSQL may not listen at the virtual IP: unless that is for a pooler, add `listen-addresses = \"*\"` to [keeper], and run `pgtandem restart --all`".to_owned()));
        }
        let note = "`pgtandem check` says whether PostgreSQL needs a restart for the virtual IP";
        return Ok(is_member.then(|| note.to_owned()));
    };
    let left = interfaces::addresses()
        .unwrap_or_default()
        .into_iter()
        .find(|own| own.address == former.address);
    Ok(left.map(|own| {
        format!("{0} stays on this host, and no longer moves: once no application uses it, run `ip address delete {0}/{1} dev {2}`", own.address, own.prefix, own.device)
    }))
}

async fn check_new(options: &ClusterOptions, host: &str, ip: VirtualIp) -> Result<(), String> {
    for other in options.all_hosts() {
        if addresses::resolve(other).await.contains(&ip.address) {
            return Err(format!("it is the address of {other}; choose a free one"));
        }
    }
    let given = options
        .table_on(OptionTable::Keeper, host)
        .get("virtual-ip-device")
        .map(|values| values.concat());
    let all = interfaces::addresses()?;
    let device = interfaces::device_for(&all, ip.address, given.as_deref())?;
    interfaces::check_announcements(ip.address)?;
    let dir = options.data_dir_on(host);
    let is_primary = dir.major().is_some() && !dir.is_standby();
    if !is_primary && all.iter().any(|own| own.address == ip.address) {
        return Err(format!(
            "it has it already, and is not the primary; choose a free one, or if it is left from an earlier virtual-ip, run `ip address flush to {}`",
            ip.address
        ));
    }
    // In another network than that of the members, a data host cannot be told from a stranger.
    let own = addresses::resolve(host).await;
    if !all.iter().any(|near| near.device == device && own.contains(&near.address)) {
        return Ok(());
    }
    let Some(holder) = interfaces::other_holder(ip.address, &device) else { return Ok(()) };
    if is_primary {
        return Err(format!("the machine {holder} has it; choose a free one"));
    }
    // The primary may have taken it. Each other data host refuses by itself.
    for (_, other) in options.members() {
        for address in addresses::resolve(other).await {
            let found = interfaces::other_holder(address, &device);
            if found.is_some_and(|found| found.eq_ignore_ascii_case(&holder)) {
                return Ok(());
            }
        }
    }
    Err(format!("the machine {holder} has it, which is no data host; choose a free one"))
}
