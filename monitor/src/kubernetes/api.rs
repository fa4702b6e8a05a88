//! The requests to the API server of Kubernetes, with the service account of this pod.

use fsm::group::GroupRecord;
use program::causes::in_full;
use reqwest::{RequestBuilder, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use shared::ids::Ticket;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Where the kubelet mounts the service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The annotation with the [`SliceAuthor`].
const ANNOTATION: &str = "pgtandem/ticket";

const GONE: &str = "its EndpointSlice was deleted";

/// A request usually takes milliseconds. A longer one is probably on a connection to a lost server.
const SHORTEST_LIMIT: Duration = Duration::from_secs(2);

/// The API server itself ends a request after a minute.
const LONGEST_LIMIT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
pub(crate) struct KubernetesApi {
    http: reqwest::Client,
    /// The URL of the slices of this namespace.
    slices: String,
    /// The same for its Services.
    services: String,
    account: PathBuf,
    /// Separate, since a slow etcd may delay only the writes, and each retry begins with a read.
    read_limit: RequestLimit,
    write_limit: RequestLimit,
}

/// The time limit of a kind of request: twice as long as the last one took, until its answer or its timeout.
#[derive(Clone, Debug)]
struct RequestLimit(watch::Sender<Duration>);

impl RequestLimit {
    fn new() -> Self {
        Self(watch::Sender::new(SHORTEST_LIMIT))
    }

    fn get(&self) -> Duration {
        *self.0.borrow()
    }

    fn follow(&self, taken: Duration) {
        self.0.send_replace(taken.saturating_mul(2).clamp(SHORTEST_LIMIT, LONGEST_LIMIT));
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EndpointSlice {
    metadata: SliceMetadata,
    address_type: String,
    endpoints: Option<Vec<SliceEndpoint>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SliceMetadata {
    resource_version: String,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
struct SliceEndpoint {
    addresses: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct ServiceObject {
    metadata: ServiceMetadata,
    spec: ServiceSpec,
}

#[derive(Debug, Deserialize)]
struct ServiceMetadata {
    uid: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServiceSpec {
    ip_families: Vec<String>,
    ports: Vec<ServicePort>,
}

/// The slice has the port of the pods.
#[derive(Debug, Deserialize, Serialize)]
struct ServicePort {
    name: Option<String>,
    #[serde(rename(deserialize = "targetPort"))]
    port: u16,
}

#[derive(Debug, Deserialize)]
struct ApiRefusal {
    message: String,
}

/// The record on which a write is based. A new cluster in the same place begins with low tickets again.
#[derive(Debug)]
pub(super) struct SliceAuthor {
    cluster: Option<String>,
    ticket: Ticket,
}

impl SliceAuthor {
    pub(super) fn of(record: &GroupRecord) -> Self {
        Self { cluster: record.system_identifier.map(|it| it.to_string()), ticket: record.ticket }
    }
}

impl EndpointSlice {
    /// Whether it has to be changed for these hosts. Monitors without a cluster may only have lost its record.
    pub(super) fn needs(
        &self,
        hosts: &BTreeSet<String>,
        author: &SliceAuthor,
    ) -> Result<bool, String> {
        let is_v6 = self.address_type == "IPv6";
        let fits = |host: &&String| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6() == is_v6);
        if let Some(host) = hosts.iter().find(|host| !fits(host)) {
            let kind = &self.address_type;
            return Err(format!("{host} is no {kind} address: give --host the address of the pod"));
        }
        let present = self.endpoints.iter().flatten().flat_map(|it| &it.addresses);
        Ok(author.cluster.is_some() && present.collect::<BTreeSet<_>>() != hosts.iter().collect())
    }

    /// Whether a later leader may have written it.
    pub(super) fn is_newer_than(&self, author: &SliceAuthor) -> bool {
        let written = self.metadata.annotations.get(ANNOTATION).and_then(|it| it.split_once('/'));
        written.is_some_and(|(cluster, ticket)| {
            Some(cluster) == author.cluster.as_deref()
                && ticket.parse().is_ok_and(|it: u64| it > author.ticket.0)
        })
    }
}

impl KubernetesApi {
    pub(crate) fn of_this_pod() -> Result<Self, String> {
        let variable = |name| std::env::var(name).map_err(|_| format!("{name} is not set"));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?.parse().unwrap_or(443);
        let (server, account) = (shared::host::host_port(&host, port), Path::new(ACCOUNT));
        let (namespace, authority) =
            (of_account(account, "namespace")?, of_account(account, "ca.crt")?);
        let http = net::trust::foreign_client(&authority).map_err(|it| in_full(&it))?;
        let http = http.no_proxy().build().map_err(|it| in_full(&it))?;
        Ok(Self::new(http, &format!("https://{server}"), &namespace, account))
    }

    fn new(http: reqwest::Client, server: &str, namespace: &str, account: &Path) -> Self {
        Self {
            http,
            slices: format!(
                "{server}/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
            ),
            services: format!("{server}/api/v1/namespaces/{namespace}/services"),
            account: account.to_owned(),
            read_limit: RequestLimit::new(),
            write_limit: RequestLimit::new(),
        }
    }

    /// Argo CD applies no slices. One that is created here ends with its Service.
    pub(super) async fn read_or_create(&self, name: &str) -> Result<EndpointSlice, String> {
        let read = |of: &str| self.http.get(format!("{of}/{name}"));
        if let Some(slice) = self.send(read(&self.slices), &self.read_limit).await? {
            return Ok(slice);
        }
        let service = self.send(read(&self.services), &self.read_limit).await?;
        let service: ServiceObject = service.ok_or("it does not exist")?;
        let owner = json!({ "apiVersion": "v1", "kind": "Service", "name": name, "uid": service.metadata.uid });
        let slice = json!({
            "metadata": {
                "name": name,
                "labels": {
                    "kubernetes.io/service-name": name,
                    "endpointslice.kubernetes.io/managed-by": "pgtandem-monitor",
                },
                "ownerReferences": [owner],
            },
            "addressType": service.spec.ip_families.first(),
            "ports": service.spec.ports,
        });
        let request = self.http.post(format!("{}?fieldManager=pgtandem", self.slices)).json(&slice);
        self.send(request, &self.write_limit).await?.ok_or_else(|| GONE.to_owned())
    }

    /// Fails if the slice has changed since it was read.
    pub(super) async fn write(
        &self,
        name: &str,
        read: &EndpointSlice,
        hosts: &BTreeSet<String>,
        author: &SliceAuthor,
    ) -> Result<EndpointSlice, String> {
        let endpoint = |host| json!({ "addresses": [host], "conditions": { "ready": true } });
        let ticket = format!("{}/{}", author.cluster.as_deref().unwrap_or_default(), author.ticket);
        let patch = json!({
            "metadata": {
                "resourceVersion": read.metadata.resource_version,
                "annotations": { ANNOTATION: ticket },
            },
            "endpoints": hosts.iter().map(endpoint).collect::<Vec<_>>(),
        });
        let request = self.http.patch(format!("{}/{name}?fieldManager=pgtandem", self.slices));
        let request = request.header("content-type", "application/merge-patch+json");
        let written = self.send(request.body(patch.to_string()), &self.write_limit).await?;
        written.ok_or_else(|| GONE.to_owned())
    }

    /// `None` if the object does not exist. The kubelet replaces the token regularly, so it is read for each request.
    async fn send<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
        limit: &RequestLimit,
    ) -> Result<Option<T>, String> {
        let request = request.bearer_auth(of_account(&self.account, "token")?);
        let began = Instant::now();
        let failed = |error: reqwest::Error| {
            if error.is_timeout() {
                limit.follow(began.elapsed());
            }
            in_full(&error.without_url())
        };
        let answer = request.timeout(limit.get()).send().await;
        let answer =
            answer.map_err(|error| format!("cannot reach the API server: {}", failed(error)))?;
        let status = answer.status();
        if status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        // A quick refusal does not show how long the work takes.
        if !status.is_success() {
            let refusal = answer.json::<ApiRefusal>().await;
            return Err(refusal.map_or_else(|_| status.to_string(), |it| it.message));
        }
        let object = answer.json().await.map_err(failed)?;
        limit.follow(began.elapsed());
        Ok(Some(object))
    }
}

fn of_account(account: &Path, file: &str) -> Result<String, String> {
    let path = account.join(file);
    let text = std::fs::read_to_string(&path);
    Ok(text.map_err(|error| format!("cannot read {}: {error}", path.display()))?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;

    #[tokio::test]
    async fn a_slow_api_server_is_followed() {
        let answer = async |is_slow: bool| {
            if is_slow {
                tokio::time::sleep(SHORTEST_LIMIT + Duration::from_millis(300)).await;
            }
            axum::Json(json!({ "metadata": { "resourceVersion": "9" }, "addressType": "IPv4" }))
        };
        let routes = axum::Router::new()
            .route("/slow", get(move || answer(true)).patch(move || answer(true)))
            .route("/quick", get(move || answer(false)).patch(move || answer(false)));
        let routes = axum::Router::new()
            .nest("/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices", routes);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, routes).into_future());
        let account = tempfile::tempdir().unwrap();
        std::fs::write(account.path().join("token"), "token").unwrap();
        let http = net::trust::TrustedAuthorities::from_iter(None).web_client().unwrap();
        let http = http.no_proxy().build().unwrap();
        let api = KubernetesApi::new(http, &url, "shop", account.path());

        assert!(api.read_or_create("slow").await.is_err());
        api.read_or_create("slow").await.unwrap();
        let (hosts, author) = (BTreeSet::new(), SliceAuthor { cluster: None, ticket: Ticket(1) });
        let update = async |name: &str| {
            api.write(name, &api.read_or_create("quick").await.unwrap(), &hosts, &author).await
        };
        assert!(update("slow").await.is_err());
        update("slow").await.expect("a quick read does not shorten the limit of writes");
        update("quick").await.unwrap();
        assert_eq!([api.read_limit.get(), api.write_limit.get()], [SHORTEST_LIMIT; 2]);
    }

    fn needs(host: &str, cluster: Option<&str>, ticket: u64) -> Result<bool, String> {
        let slice: EndpointSlice = serde_json::from_value(json!({
            "metadata": { "resourceVersion": "9", "annotations": { ANNOTATION: "7/20" } },
            "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.0.0.1"] }],
        }))
        .unwrap();
        let author = SliceAuthor { cluster: cluster.map(Into::into), ticket: Ticket(ticket) };
        Ok(slice.needs(&[host.to_owned()].into(), &author)? && !slice.is_newer_than(&author))
    }

    #[test]
    fn a_former_leader_undoes_no_change() {
        assert_eq!(needs("10.0.0.2", Some("7"), 19), Ok(false));
        assert_eq!(needs("10.0.0.2", Some("7"), 20), Ok(true));
        assert_eq!(needs("10.0.0.1", Some("7"), 21), Ok(false), "it is right already");
        assert_eq!(needs("10.0.0.2", Some("8"), 1), Ok(true), "a new cluster");
        assert_eq!(needs("10.0.0.2", None, 99), Ok(false), "monitors that have lost their disks");
        assert!(needs("db-0", Some("7"), 21).unwrap_err().contains("--host"));
    }
}
