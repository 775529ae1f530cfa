//! The start of a pod: from whatever its volume holds to a member of the StatefulSet's cluster.

use std::time::Duration;

use anyhow::{Context, bail};
use dstore_config::data_dir::{DataDir, DataDirError, ZONE, write_beside};
use dstore_config::identity::{Founder, Identity, Membership, Plan};
use dstore_config::{ClusterConfig, PodConfig, random};
use dstore_node::is_label;
use dstore_rpc::{ClusterId, NodeId};

use super::api::{Api, ApiError};
use super::record::{Newcomer, Record, Step};
use crate::bootstrap::{self, Bootstrapped, Report};

const ASK_AGAIN: Duration = Duration::from_millis(500);

/// A joining pod asks at most so many others.
const CONTACTS_MAX: usize = 100;

/// The longest value of a label. A Kubernetes node may have a longer name.
const LABEL_BYTES_MAX: usize = 63;

pub(super) fn become_member(
    api: &Api,
    pod: &PodConfig,
    mut dir: DataDir,
    config: &ClusterConfig,
    check_founding: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<(DataDir, Bootstrapped)> {
    bootstrap::set_aside_if_lost(&mut dir)?;
    match dir.identity().map(|identity| identity.membership.clone()) {
        Some(Membership::Member(Plan { cluster, .. }) | Membership::Joined(Plan { cluster, .. })) => {
            match confirm(api, cluster) {
                Err(error) if error.is::<ApiError>() => tracing::warn!("starting as a member all the same: {error}"),
                other => other?,
            }
            return bootstrap::establish_membership(dir, config);
        }
        Some(Membership::Expected(cluster)) => return join(api, pod, dir, config, cluster),
        Some(Membership::Planned(_) | Membership::Recovering(_) | Membership::Restoring) => {
            return bootstrap::establish_membership(dir, config);
        }
        Some(Membership::Removed(cluster)) => {
            tracing::info!("this volume's node has left cluster {cluster}: deleting its data, to join as a new node");
            dir.delete_data()?;
            dir.draw_node()?;
        }
        Some(Membership::New) | None => {}
    }
    let node = dir.node_or_new()?;
    let mut report = Report::new("waiting to start");
    loop {
        match advance(api, pod, node, config.voters_max, check_founding) {
            Ok(Step::Write(_)) => continue,
            Ok(Step::Wait(why)) => report.say(why),
            Err(error) => report.say(format!("{error:#}")),
            Ok(Step::Bootstrap(cluster, nodes)) => {
                tracing::info!("founded cluster {cluster} with {} nodes", nodes.len());
                let founder = |(ordinal, node)| Founder { node, address: pod.address(ordinal).to_string() };
                let plan = Plan { cluster, founders: nodes.into_iter().enumerate().map(founder).collect() };
                DataDir::fence(dir.path(), dstore_node::LEVEL_MAX)?;
                dir.set_identity(Identity { node, membership: Membership::Member(plan) })?;
                return bootstrap::establish_membership(dir, config);
            }
            Ok(Step::Join(cluster)) => {
                // The cluster may have taken in the id of an interrupted start, and removed it since.
                dir.draw_node()?;
                return join(api, pod, dir, config, cluster);
            }
        }
        std::thread::sleep(ASK_AGAIN);
    }
}

/// Reads the record, and tries the write that is due. The pod acts only on what it has read. Each write is a step towards a new cluster,
/// so `check_founding` must allow it.
fn advance(
    api: &Api,
    pod: &PodConfig,
    node: NodeId,
    founders_max: usize,
    check_founding: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<Step> {
    let ((record, revision), replicas) = (api.record()?, api.replicas()?);
    let fresh = ClusterId(random::nonzero_u128()?);
    let newcomer = Newcomer { ordinal: pod.ordinal(), node, replicas, founders_max, fresh };
    let step = record.step(&newcomer).with_context(|| damaged(api))?;
    if let Step::Write(new) = &step {
        check_founding()?;
        api.replace(revision, new)?;
    }
    Ok(step)
}

fn damaged(api: &Api) -> String {
    format!("the ConfigMap {} is damaged", api.record_name())
}

fn join(
    api: &Api,
    pod: &PodConfig,
    dir: DataDir,
    config: &ClusterConfig,
    cluster: ClusterId,
) -> anyhow::Result<(DataDir, Bootstrapped)> {
    let name = api.record_name();
    tracing::info!(
        "joining cluster {cluster}. If all its volumes are gone and you want an empty cluster, delete the ConfigMap {name}, \
         then the pods. With backup_to, also give it a new place"
    );
    // Pods beyond `replicas` are members until they have drained.
    let count = api.replicas().unwrap_or(0).saturating_add(config.voters_max).clamp(2, CONTACTS_MAX);
    let join = (0..count).filter(|ordinal| *ordinal != pod.ordinal()).map(|ordinal| pod.address(ordinal)).collect();
    bootstrap::join(dir, &ClusterConfig { join, ..config.clone() }, Some(cluster))
}

/// Checks a member's cluster against the record, and writes it there if the record was lost.
pub(super) fn confirm(api: &Api, ours: ClusterId) -> anyhow::Result<()> {
    loop {
        let (record, revision) = api.record()?;
        match record.cluster().with_context(|| damaged(api))? {
            Some(theirs) if theirs == ours => return Ok(()),
            Some(theirs) => bail!(
                "this volume belongs to cluster {ours}, but the ConfigMap {} names cluster {theirs}: delete the one that is \
                 outdated",
                api.record_name()
            ),
            None => _ = api.replace(revision, &Record::of(ours))?,
        }
    }
}

/// The place of a pod on this Kubernetes node. The volume keeps the zone, for starts at which Kubernetes does not answer.
pub(super) fn place(api: &Api, machine: &str, dir: &DataDir) -> anyhow::Result<Vec<String>> {
    let before = std::fs::read_to_string(dir.path().join(ZONE)).ok();
    let mut report = Report::new("waiting for this pod's zone");
    let zone = loop {
        match (api.zone(machine), &before) {
            (Ok(zone), _) => break zone.unwrap_or_default(),
            (Err(_), Some(before)) => break before.clone(),
            (Err(error), None) => report.say(error.to_string()),
        }
        std::thread::sleep(ASK_AGAIN);
    };
    if before.as_ref() != Some(&zone) {
        write_beside(dir.path(), ZONE, &zone)
            .map_err(|error| DataDirError::Io { path: dir.path().join(ZONE), error })?;
    }
    let label = |name: &str, value: &str| {
        let label = format!("{name}={}", value.get(..LABEL_BYTES_MAX).unwrap_or(value));
        if is_label(&label) { label } else { format!("{name}=unknown") }
    };
    Ok(vec![label("zone", &zone), label("host", machine)])
}
