//! Which broken pod must be replaced before a rolling update can go on.
//!
//! A StatefulSet updates its pods from the last to the first, and waits for each. The last one does not stop while another is down.
//! So without help, an update never reaches the broken pod that it would repair.

use serde_json::Value;

/// A StatefulSet whose pods are not all up to date.
#[derive(Debug, PartialEq)]
pub(super) struct Rollout {
    pub(super) replicas: usize,
    revision: String,
    /// Pods below this ordinal are to keep their revision.
    partition: usize,
}

impl Rollout {
    /// None unless the controller is replacing pods, and would create a deleted one with the latest revision.
    pub(super) fn of(set: &Value) -> Option<Rollout> {
        let (metadata, spec, status) = (&set["metadata"], &set["spec"], &set["status"]);
        let replicas = spec["replicas"].as_u64()?;
        let is_current = status["observedGeneration"] == metadata["generation"];
        let is_done = status["updatedReplicas"].as_u64().unwrap_or(0) >= replicas;
        if !is_current || is_done || metadata["deletionTimestamp"].is_string() {
            return None;
        }
        let partition = spec["updateStrategy"]["rollingUpdate"]["partition"].as_u64()? as usize;
        Some(Rollout {
            replicas: replicas as usize,
            revision: status["updateRevision"].as_str()?.to_owned(),
            partition,
        })
    }

    /// The first outdated pod whose process does not run, so that its deletion costs no vote. `pods` are all, by ordinal.
    ///
    /// None while an updated pod fails too. The update may be the fault then, and the outdated pod may recover by itself.
    pub(super) fn broken<'a>(&self, pods: &'a [Value]) -> Option<&'a Value> {
        let is_updated = |pod: &Value| pod["metadata"]["labels"]["controller-revision-hash"] == *self.revision;
        if pods.iter().any(|pod| is_updated(pod) && !works(pod)) {
            return None;
        }
        let is_deleted = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_string();
        pods.iter().skip(self.partition).find(|pod| !is_updated(pod) && !is_deleted(pod) && !runs(pod))
    }
}

/// The status of the node's container. Others may have been injected beside it.
fn container(pod: &Value) -> &Value {
    let mut all = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
    all.find(|container| container["name"] == "dstore").unwrap_or(&Value::Null)
}

fn runs(pod: &Value) -> bool {
    match container(pod) {
        // A running pod whose container has another name is never taken for broken.
        Value::Null => pod["status"]["phase"] != "Pending",
        container => container["state"]["running"].is_object(),
    }
}

/// Without a majority no pod is ready, so a process that has never failed counts too.
fn works(pod: &Value) -> bool {
    runs(pod) && (container(pod)["ready"] == true || container(pod)["restartCount"] == 0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn set(change: fn(&mut Value)) -> Option<Rollout> {
        let mut set = json!({
            "metadata": {"generation": 2},
            "spec": {"replicas": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}},
            "status": {"observedGeneration": 2, "updateRevision": "new"},
        });
        change(&mut set);
        Rollout::of(&set)
    }

    /// The pod that is replaced. Each is given by its revision and its condition.
    fn replaced(partition: usize, pods: [&str; 3]) -> Option<u64> {
        let pod = |(ordinal, text): (usize, &&str)| {
            let (revision, condition) = text.split_once(' ').unwrap();
            let (state, restarts) = match condition {
                "ready" | "restarted" => ("running", 1),
                "unready" => ("running", 0),
                _ => ("waiting", 5),
            };
            let container = json!({"name": "dstore", "state": {state: {}}, "ready": condition == "ready", "restartCount": restarts});
            let sidecar = json!({"name": "a-proxy", "state": {"running": {}}, "ready": true, "restartCount": 0});
            let status = match condition {
                "unscheduled" => json!({"phase": "Pending"}),
                _ => json!({"phase": "Running", "containerStatuses": [sidecar, container]}),
            };
            let deleted = (condition == "deleted").then_some("now");
            let labels = json!({"controller-revision-hash": revision});
            json!({"ordinal": ordinal, "metadata": {"labels": labels, "deletionTimestamp": deleted}, "status": status})
        };
        let pods = Vec::from_iter(pods.iter().enumerate().map(pod));
        Rollout { partition, ..set(|_| {}).unwrap() }.broken(&pods)?["ordinal"].as_u64()
    }

    #[test]
    fn only_an_outdated_pod_that_does_not_run_is_replaced() {
        assert_eq!(replaced(0, ["old crashing", "old ready", "old ready"]), Some(0));
        assert_eq!(replaced(0, ["old ready", "old unscheduled", "new ready"]), Some(1));
        assert_eq!(replaced(0, ["old deleted", "old crashing", "new unready"]), Some(1));
        assert_eq!(replaced(0, ["old unready", "old restarted", "old ready"]), None);
        assert_eq!(replaced(1, ["old crashing", "old ready", "old ready"]), None);
    }

    #[test]
    fn an_update_that_fails_spreads_no_further() {
        for failing in ["new crashing", "new restarted", "new unscheduled"] {
            assert_eq!(replaced(0, ["old crashing", "old ready", failing]), None);
        }
    }

    #[test]
    fn no_pod_is_replaced_unless_the_controller_would_update_it() {
        assert_eq!(set(|set| set["status"]["updatedReplicas"] = json!(3)), None);
        assert_eq!(set(|set| set["metadata"]["generation"] = json!(3)), None);
        assert_eq!(set(|set| set["metadata"]["deletionTimestamp"] = json!("now")), None);
        assert_eq!(set(|set| set["spec"]["updateStrategy"] = json!({"type": "OnDelete"})), None);
    }
}
