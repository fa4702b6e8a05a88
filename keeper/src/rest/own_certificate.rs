//! The operator's certificate for the REST interface. Monitors and keepers still get that of the node, so a file that is
//! missing or has expired costs the cluster nothing.

use crate::disk::{disk, disk_in_task};
use crate::notices::NodeNotices;
use crate::options::reach::ReachOptions;
use net::monitor::OperatorCertificate;
use net::server::ServerCertificate;
use std::time::Duration;
use tokio::sync::watch;

const WARNING: &str = "rest-certificate";
const INTERVAL: Duration = Duration::from_mins(1);

/// Both certificates, as they are renewed.
pub fn beside(
    mut of_node: ServerCertificate,
    options: &ReachOptions,
    notices: &NodeNotices,
) -> ServerCertificate {
    if options.rest_certificate().is_none() {
        return of_node;
    }
    let options = options.clone();
    let notices = notices.clone();
    let read = move || load(&options, &notices);
    let both = |own: Option<&OperatorCertificate>, of_node: &ServerCertificate| {
        let of_node = of_node.borrow().clone();
        own.and_then(|own| net::node::server_with(own, of_node.clone()).ok()).or(of_node)
    };
    let mut own = disk(&read);
    let (sender, served) = watch::channel(both(own.as_ref(), &of_node));
    program::tasks::spawn_lasting("rest-certificate", async move {
        loop {
            let read = read.clone();
            let reload = async {
                tokio::time::sleep(INTERVAL).await;
                disk_in_task(read).await
            };
            tokio::select! {
                Ok(()) = of_node.changed() => {}
                newer = reload => own = newer.or(own),
            }
            sender.send_replace(both(own.as_ref(), &of_node));
        }
    });
    served
}

fn load(options: &ReachOptions, notices: &NodeNotices) -> Option<OperatorCertificate> {
    let loaded = options.rest_certificate()?.load();
    match &loaded {
        Ok(_) => notices.clear(WARNING),
        Err(error) => {
            notices
                .warn(WARNING, format!("clients may fail to verify the REST interface: {error}"));
        }
    }
    loaded.ok()
}
