//! [`Api`]: the few requests that a pod makes to Kubernetes, with its service account.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use dstore_config::tls::provider::provider;
use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::{Method, Request};
use ureq::tls::{PemItem, TlsConfig, parse_pem};

use super::record::Record;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Time for one request.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Kubernetes stores no object of more than 1.5 MiB.
const ANSWER_BYTES_MAX: u64 = 4 << 20;

/// Why a request has failed. A write may have taken effect nevertheless.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("Kubernetes answers {0}: {1}")]
    Refused(u16, String),
    #[error("Kubernetes does not answer: {0:#}")]
    Away(anyhow::Error),
}

impl ApiError {
    /// Whether the object does not exist.
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, ApiError::Refused(404, _))
    }

    /// Whether the pod's token or its rights do not count. They may have been deleted, or the token may have expired.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, ApiError::Refused(401 | 403, _))
    }
}

/// A ConfigMap as it was read. It can be replaced only while it is unchanged.
pub(super) struct Revision(Value);

/// See the [module](self).
#[derive(Clone)]
pub(super) struct Api {
    agent: Agent,
    url: String,
    namespace: String,
    set: String,
}

impl Api {
    /// The API as a pod of the StatefulSet `set` finds it.
    pub(super) fn open(set: &str) -> anyhow::Result<Api> {
        let variable = |name| std::env::var(name).with_context(|| format!("stateful_set works only in a pod: {name}"));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let url =
            if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") };
        let pem = account_file("ca.crt")?;
        let authorities = parse_pem(pem.as_bytes()).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        });
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider()).root_certs(authorities.into());
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .proxy(None)
            .http_status_as_error(false)
            .max_redirects(0)
            .user_agent(concat!("dstore/", env!("CARGO_PKG_VERSION")))
            .timeout_global(Some(TIMEOUT));
        Ok(Api { agent: config.build().new_agent(), url, namespace: account_file("namespace")?, set: set.to_owned() })
    }

    /// The number of pods that the StatefulSet should have; 0 while it or its namespace is being deleted.
    pub(super) fn replicas(&self) -> Result<usize, ApiError> {
        let namespace = self.get(&format!("/api/v1/namespaces/{}", self.namespace))?;
        let set = self.stateful_set()?;
        if namespace["metadata"]["deletionTimestamp"].is_string() || is_deleted_with_pods(&set["metadata"]) {
            return Ok(0);
        }
        let replicas = set["spec"]["replicas"].as_u64().context("the StatefulSet has no replicas");
        replicas.map(|replicas| replicas as usize).map_err(ApiError::Away)
    }

    pub(super) fn stateful_set(&self) -> Result<Value, ApiError> {
        self.get(&format!("/apis/apps/v1/namespaces/{}/statefulsets/{}", self.namespace, self.set))
    }

    pub(super) fn pod(&self, ordinal: usize) -> Result<Value, ApiError> {
        self.get(&format!("/api/v1/namespaces/{}/pods/{}-{ordinal}", self.namespace, self.set))
    }

    /// Deletes a pod, with its grace period. False if it has changed since it was read.
    pub(super) fn delete_pod(&self, pod: &Value) -> Result<bool, ApiError> {
        let metadata = &pod["metadata"];
        let name = metadata["name"].as_str().context("the pod has no name").map_err(ApiError::Away)?;
        let options =
            json!({"preconditions": {"uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"]}});
        let path = format!("/api/v1/namespaces/{}/pods/{name}", self.namespace);
        match self.call(Method::DELETE, &path, &options.to_string()) {
            Err(ApiError::Refused(404 | 409, _)) => Ok(false),
            other => other.map(|_| true),
        }
    }

    /// The zone of a Kubernetes node, if it has one.
    pub(super) fn zone(&self, machine: &str) -> Result<Option<String>, ApiError> {
        let node = self.get(&format!("/api/v1/nodes/{machine}"))?;
        Ok(node["metadata"]["labels"]["topology.kubernetes.io/zone"].as_str().map(str::to_owned))
    }

    /// The name of the ConfigMap with the record.
    pub(super) fn record_name(&self) -> String {
        format!("{}-cluster", self.set)
    }

    /// Reads the record, and creates an empty one if there is none.
    pub(super) fn record(&self) -> Result<(Record, Revision), ApiError> {
        let object = match self.get(&self.record_path()) {
            // Unlike a POST, a server-side apply can be allowed for one name. It keeps what another pod has written meanwhile.
            Err(ApiError::Refused(404, _)) => {
                let empty = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": self.record_name()}});
                self.call(Method::PATCH, &format!("{}?fieldManager=dstore", self.record_path()), &empty.to_string())?
            }
            other => other?,
        };
        if !object["metadata"]["resourceVersion"].is_string() {
            return Err(ApiError::Away(anyhow::anyhow!("the ConfigMap has no version")));
        }
        let record = serde_json::from_value::<Option<Record>>(object["data"].clone());
        Ok((record.map_err(|error| ApiError::Away(error.into()))?.unwrap_or_default(), Revision(object)))
    }

    /// Compare-and-swap: false if the record has changed since it was read.
    pub(super) fn replace(&self, Revision(mut object): Revision, record: &Record) -> Result<bool, ApiError> {
        object["data"] = json!(record);
        match self.call(Method::PUT, &self.record_path(), &object.to_string()) {
            Err(ApiError::Refused(409, _)) => Ok(false),
            other => other.map(|_| true),
        }
    }

    fn record_path(&self) -> String {
        format!("/api/v1/namespaces/{}/configmaps/{}", self.namespace, self.record_name())
    }

    fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.call(Method::GET, path, "")
    }

    fn call(&self, method: Method, path: &str, body: &str) -> Result<Value, ApiError> {
        match self.exchange(method, path, body).map_err(ApiError::Away)? {
            (200..300, answer) => Ok(answer),
            (code, answer) => Err(ApiError::Refused(code, answer["message"].as_str().unwrap_or_default().to_owned())),
        }
    }

    fn exchange(&self, method: Method, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
        let form = if method == Method::PATCH { "application/apply-patch+yaml" } else { "application/json" };
        let request = Request::builder().method(method).uri(format!("{}{path}", self.url)).header("content-type", form);
        // The kubelet renews the token in its file.
        let request = request.header("authorization", format!("Bearer {}", account_file("token")?));
        let mut answer =
            if body.is_empty() { self.agent.run(request.body(())?) } else { self.agent.run(request.body(body)?) }?;
        let bytes = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec()?;
        Ok((answer.status().as_u16(), serde_json::from_slice(&bytes)?))
    }
}

/// `kubectl delete --cascade=orphan` leaves the pods running.
fn is_deleted_with_pods(metadata: &Value) -> bool {
    let keeps_pods = metadata["finalizers"].as_array().is_some_and(|all| all.contains(&json!("orphan")));
    metadata["deletionTimestamp"].is_string() && !keeps_pods
}

fn account_file(name: &str) -> anyhow::Result<String> {
    let path = Path::new(SERVICE_ACCOUNT).join(name);
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim().to_owned())
}
