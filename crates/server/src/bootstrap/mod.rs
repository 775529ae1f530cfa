//! How a cluster is bootstrapped, and how a node rejoins its own after a restart.
//!
//! At its first start a node creates an id and polls the other nodes of `--peers` until all have answered. Then the
//! first of the list creates the cluster's id and the plan, and the others copy it. There is no start signal: a node is
//! a member once it has seen that *all* founders have the plan.
//!
//! ```text
//! (empty) --draw an id--> [new] --all have answered, or one has the plan--> [planned] --all hold it--> [member]
//! ```
//!
//! Each arrow is a synced write of `IDENTITY` before any other node learns of it. So a crash at any point resumes from
//! there, and these invariants hold:
//! * an id in a plan is always stored on its node's disk;
//! * if one node is a member, every founder has the plan on its disk. So a node without a plan that meets a member was
//!   not there when that cluster was bootstrapped: its disk is new, and it must not bootstrap another cluster in place of the
//!   lost one.
//!
//! If all founders have lost their disks, only the members that joined later know of the cluster, see [`callers`].
//!
//! Nodes that are not members use the peer protocol as members of cluster 0. A member refuses them like nodes of any
//! other cluster. Its refusal, sent only after the secret was proved, contains its cluster's id. The refused node may
//! ask again with that id, to tell the user whose place is taken.
//!
//! A member needs none of this: it knows its cluster and the last addresses of its peers. `--peers` may give new
//! addresses for them, and `--peer-listen` for this node.
//!
//! An existing cluster adds nodes one by one, see [`joining`]. A removed node is no longer a member:
//!
//! ```text
//! (empty) --draw an id--> [new] --a member took it in--> [joined]      [member], [joined] --the cluster says so--> [removed]
//! ```
//!
//! `dstore debug recover` turns a member into the only founder of another cluster. In between, no node starts on the directory:
//!
//! ```text
//! [member], [joined] --before its data changes--> [recovering] --with new ids for node and cluster--> [member]
//! ```
//!
//! `dstore restore` fills an empty directory and makes it the only founder of a new cluster:
//!
//! ```text
//! (empty) --before anything is written--> [restoring] --when everything is there--> [member]
//! ```
//!
//! If either prepares several nodes, only the first becomes a member. The others are *expected*: they join, and only that cluster.
//!
//! A node whose disk went back in time joins again with a new id, see [`outdated`].
//!
//! The pods of a StatefulSet agree on their plan in another way, see `docs/internals/kubernetes.md`.
//!
//! [`agreement`] decides; [`meeting`] answers and [`asker`] polls over sockets; [`wire`] defines the messages.

mod agreement;
mod asker;
mod bootstrapped;
mod callers;
mod joining;
mod meeting;
mod outdated;
mod place;
mod report;
mod wire;

use std::path::Path;

use anyhow::{Context, bail};
use dstore_config::data_dir::DataDir;
use dstore_config::identity::{Identity, Membership, Plan, plan_alone};
use dstore_config::{ClusterConfig, PeerAddress};
use dstore_driver::Fatal;
use dstore_rpc::{ClusterId, NodeId};

pub use self::bootstrapped::Bootstrapped;
use self::bootstrapped::members;
pub use self::callers::check_no_member_calls;
pub use self::joining::join;
use self::outdated::Outdated;
pub use self::outdated::{CannotRejoin, note_lost, note_rollback, set_aside_if_lost};
pub use self::place::listen_at_name;
use self::place::{Place, own_address, own_place, read_secrets};
pub use self::report::Report;
pub use self::wire::Founders;

/// Makes the node of `dir` a member of the cluster given by `config`, or finds that it already is one. Waits without
/// limit for the other founders, or for a member that accepts it.
///
/// # Errors
///
/// The settings and the directories of this node or its peers contradict each other; the cluster refuses the node; or
/// it was removed, then the error is a [`Fatal`].
pub fn establish_membership(dir: DataDir, config: &ClusterConfig) -> anyhow::Result<(DataDir, Bootstrapped)> {
    if let Some((outdated, cluster)) = Outdated::read(&dir)? {
        return outdated.rejoin(dir, cluster, config);
    }
    let membership = dir.identity().map(|identity| identity.membership.clone());
    match membership {
        Some(Membership::Member(plan)) => rejoin(dir, plan, config),
        Some(Membership::Joined(contacts)) => joining::start_joined(dir, contacts, config),
        Some(Membership::Removed(cluster)) => Err(Fatal::Removed { cluster }.into()),
        Some(Membership::Recovering(_)) => bail!(
            "`dstore debug recover` was interrupted on data directory {}: run it again, to the end",
            dir.path().display()
        ),
        Some(Membership::Restoring) => bail!(
            "`dstore restore` was interrupted on data directory {}: run it again, to the end",
            dir.path().display()
        ),
        Some(Membership::Expected(cluster)) if config.join.is_empty() => bail!(
            "data directory {} has only some ranges of cluster {cluster}: start it with --join and the address of the first node",
            dir.path().display()
        ),
        Some(Membership::Expected(cluster)) => join(dir, config, Some(cluster)),
        Some(Membership::New) | None if !config.join.is_empty() => join(dir, config, None),
        None if config.peers.is_empty() => bootstrap_alone(dir, config),
        _ if config.peers.is_empty() => bail!(
            "data directory {} belongs to a cluster that is still to be founded, or to be joined: start it with --peers or \
             --join as before, or remove it",
            dir.path().display()
        ),
        _ => bootstrap_together(dir, config),
    }
}

/// Whether [`establish_membership`] would try to found a cluster that is not planned yet.
pub fn would_found(dir: &DataDir, config: &ClusterConfig) -> bool {
    config.join.is_empty() && dir.identity().is_none_or(|identity| matches!(identity.membership, Membership::New))
}

/// Stores that the node of `dir` was removed from its cluster.
///
/// # Errors
///
/// The write failed.
pub fn note_removed(dir: &mut DataDir, cluster: ClusterId) -> anyhow::Result<()> {
    let node = dir.identity().map(|identity| identity.node).context("a member has an identity")?;
    Ok(dir.set_identity(Identity { node, membership: Membership::Removed(cluster) })?)
}

/// Bootstraps a single-node cluster. Other nodes can join it if it has an address for them.
fn bootstrap_alone(mut dir: DataDir, config: &ClusterConfig) -> anyhow::Result<(DataDir, Bootstrapped)> {
    let place = Place::of(config.peer_listen.as_ref(), "", config)?;
    let (node, plan) = plan_alone(&place.address)?;
    dir.set_identity(Identity { node, membership: Membership::Member(plan.clone()) })?;
    let bootstrapped =
        Bootstrapped { founders: members(&plan, node, &plan), ..Bootstrapped::new(&dir, node, &plan, place)? };
    Ok((dir, bootstrapped))
}

fn bootstrap_together(mut dir: DataDir, config: &ClusterConfig) -> anyhow::Result<(DataDir, Bootstrapped)> {
    let secrets = read_secrets(config)?;
    let own = own_place(&config.peers, config.peer_listen.as_ref())?;
    let listen = own_address(&config.peers[own], config)?;
    let node = dir.node_or_new()?;
    if let Some(Identity { membership: Membership::Planned(plan), .. }) = dir.identity() {
        check_plan(plan, node, own, config, dir.path())?;
    }
    let (dir, plan) =
        meeting::meet(dir, meeting::Meeting { peers: config.peers.clone(), own, listen, secrets: secrets.clone() })?;
    tracing::info!("founded cluster {} with {} nodes", plan.cluster, plan.founders.len());
    let place = Place { address: plan.address_of(node).to_owned(), listen: Some(listen), secrets };
    let bootstrapped =
        Bootstrapped { founders: members(&plan, node, &plan), ..Bootstrapped::new(&dir, node, &plan, place)? };
    Ok((dir, bootstrapped))
}

/// Checks that an interrupted bootstrap continues with the same settings.
fn check_plan(plan: &Plan, node: NodeId, own: usize, config: &ClusterConfig, dir: &Path) -> anyhow::Result<()> {
    let planned: Vec<&str> = plan.founders.iter().map(|founder| &*founder.address).collect();
    let given: Vec<String> = config.peers.iter().map(PeerAddress::to_string).collect();
    if planned != given || plan.place_of(node) != Some(own) {
        bail!(
            "the cluster of {} is being founded with peers {}, this node being {}: start it with the same, or remove the \
             data directories of all of them and begin anew",
            dir.display(),
            planned.join(","),
            plan.place_of(node).and_then(|place| planned.get(place)).unwrap_or(&"none of them")
        );
    }
    Ok(())
}

/// Restarts a founder.
fn rejoin(mut dir: DataDir, plan: Plan, config: &ClusterConfig) -> anyhow::Result<(DataDir, Bootstrapped)> {
    let node = dir.identity().map(|identity| identity.node).context("a member has an identity")?;
    let own = plan.place_of(node).context("a member is among the founders")?;
    let mut now = plan.clone();
    if !config.peers.is_empty() {
        if config.peers.len() != plan.founders.len() {
            bail!(
                "peers names {} nodes, but the node in {} is a founder of a cluster of {}: settings do not change \
                 who is a member",
                config.peers.len(),
                dir.path().display(),
                plan.founders.len()
            );
        }
        if let Some(listen) = config.peer_listen.as_ref().filter(|listen| **listen != config.peers[own]) {
            bail!(
                "peer_listen is {listen}, but the node in {} is number {} of the cluster's founders, which peers says is at \
                 {}: leave peers out, a member does not need them",
                dir.path().display(),
                own + 1,
                config.peers[own]
            );
        }
        for (founder, peer) in now.founders.iter_mut().zip(&config.peers) {
            founder.address = peer.to_string();
        }
    }
    let place = Place::of(config.peer_listen.as_ref(), &now.founders[own].address, config)?;
    now.founders[own].address.clone_from(&place.address);
    let mut kept = plan.clone();
    kept.founders[own].address.clone_from(&place.address);
    // `--peers` overrides the stored addresses only while it is given.
    if kept != plan && config.peers.is_empty() {
        dir.set_identity(Identity { node, membership: Membership::Member(kept) })?;
    }
    let bootstrapped =
        Bootstrapped { founders: members(&now, node, &plan), ..Bootstrapped::new(&dir, node, &now, place)? };
    Ok((dir, bootstrapped))
}

#[cfg(test)]
mod tests {
    use dstore_config::Settings;
    use dstore_config::identity::Founder;
    use dstore_node::Member;

    use super::*;

    fn config(text: &str) -> ClusterConfig {
        let settings: Settings = toml::from_str(&format!("data_dir = \"x\"\n{text}")).unwrap();
        settings.resolve().unwrap().cluster
    }

    fn write_secret(path: &Path, text: &str) {
        std::fs::write(path, text).unwrap();
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    }

    fn reopened(bootstrapped: &(DataDir, Bootstrapped)) -> std::path::PathBuf {
        bootstrapped.0.path().to_path_buf()
    }

    #[test]
    fn a_node_alone_bootstraps_its_cluster_once() {
        let scratch = tempfile::tempdir().unwrap();
        let first = establish_membership(DataDir::open(scratch.path()).unwrap(), &config("")).unwrap();
        let identity = first.1.identity;
        let alone = |address: &str| [Member { node: identity.node, peer_address: address.to_owned(), moved: true }];
        assert_eq!(first.1.founders, alone(""));
        assert_eq!(first.1.peer_listen, None);
        let path = reopened(&first);
        drop(first);
        let (_dir, again) = establish_membership(DataDir::open(&path).unwrap(), &config("")).unwrap();
        assert_eq!((again.identity.cluster, again.identity.node), (identity.cluster, identity.node));
        assert_eq!([identity, again.identity].map(|start| dstore_node::start_count(start.incarnation.0)), [1, 2]);
        drop(_dir);

        // The cluster can grow now: from now on others can join, and the node does not start without the secret any more.
        let elsewhere = tempfile::tempdir().unwrap();
        let file = elsewhere.path().join("secret");
        write_secret(&file, "0123456789abcdef");
        let text = format!("peer_listen = \"127.0.0.1:7101\"\ncluster_secret_file = {:?}", file.display().to_string());
        let (held, open) = establish_membership(DataDir::open(&path).unwrap(), &config(&text)).unwrap();
        drop(held);
        assert_eq!(
            (&*open.peer_address, open.peer_listen),
            ("127.0.0.1:7101", Some("127.0.0.1:7101".parse().unwrap()))
        );
        assert_eq!(open.founders, alone("127.0.0.1:7101"));
        let error = establish_membership(DataDir::open(&path).unwrap(), &config("")).unwrap_err().to_string();
        assert!(error.contains("--cluster-secret-file"), "{error}");
        let (_, later) =
            establish_membership(DataDir::open(&path).unwrap(), &config(text.split_once('\n').unwrap().1)).unwrap();
        assert_eq!((later.peer_address, later.identity.cluster), (open.peer_address, identity.cluster));
    }

    #[test]
    fn a_removed_node_does_not_start_again() {
        let scratch = tempfile::tempdir().unwrap();
        let mut dir = member_of_two(scratch.path());
        note_removed(&mut dir, ClusterId(5)).unwrap();
        drop(dir);
        let error = establish_membership(DataDir::open(scratch.path()).unwrap(), &config("")).unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Fatal::Removed { cluster: ClusterId(5) })), "{error}");
        assert!(error.to_string().contains("new data directory"), "{error}");
    }

    /// The directory of a member of a two-node cluster.
    fn member_of_two(path: &Path) -> DataDir {
        let founder = |node, address: &str| Founder { node: NodeId(node), address: address.to_owned() };
        let founders = vec![founder(1, "127.0.0.1:7101"), founder(2, "127.0.0.1:7102")];
        let plan = Plan { cluster: ClusterId(5), founders };
        let mut dir = DataDir::open(path).unwrap();
        dir.set_identity(Identity { node: NodeId(2), membership: Membership::Member(plan) }).unwrap();
        dir
    }

    #[test]
    fn a_member_takes_new_addresses_for_the_same_members() {
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("secret");
        write_secret(&file, "  0123456789abcdef\n");
        let secret = format!("cluster_secret_file = {:?}", file.display().to_string());
        let dir = scratch.path().join("data");
        let refused = |text: &str, why: &str| {
            let error = format!("{:#}", establish_membership(member_of_two(&dir), &config(text)).unwrap_err());
            assert!(error.contains(why) && !error.contains('\n'), "{error}");
        };

        let (held, as_bootstrapped) = establish_membership(member_of_two(&dir), &config(&secret)).unwrap();
        drop(held);
        let at = |node, address: &str, moved| Member { node: NodeId(node), peer_address: address.to_owned(), moved };
        assert_eq!(as_bootstrapped.founders[0], at(1, "127.0.0.1:7101", false));
        assert_eq!(as_bootstrapped.peer_listen, Some("127.0.0.1:7102".parse().unwrap()));

        let moved = format!("{secret}\npeers = [\"127.0.0.1:7201\", \"127.0.0.1:7202\"]");
        let (held, now) = establish_membership(member_of_two(&dir), &config(&moved)).unwrap();
        drop(held);
        assert_eq!(now.founders, [at(1, "127.0.0.1:7201", true), at(2, "127.0.0.1:7202", true)]);
        assert_eq!(now.identity.cluster, ClusterId(5));

        // Only this node has moved: it tells the others and finds them at their old addresses.
        let elsewhere = format!("{secret}\npeer_listen = \"127.0.0.1:7302\"");
        for text in [&elsewhere, &secret] {
            let dir = if text == &elsewhere { member_of_two(&dir) } else { DataDir::open(&dir).unwrap() };
            let (_held, now) = establish_membership(dir, &config(text)).unwrap();
            assert_eq!(now.founders, [at(1, "127.0.0.1:7101", false), at(2, "127.0.0.1:7302", true)]);
            assert_eq!(
                (&*now.peer_address, now.peer_listen),
                ("127.0.0.1:7302", Some("127.0.0.1:7302".parse().unwrap()))
            );
        }

        refused(&format!("{moved}\npeer_listen = \"127.0.0.1:7201\""), "number 2 of the cluster's founders");
        refused(&format!("{secret}\npeers = [\"127.0.0.1:7201\"]"), "a founder of a cluster of 2");
        refused("", "--cluster-secret-file");
        write_secret(&file, "too short\n");
        refused(&secret, "/dev/urandom");
        std::fs::remove_file(&file).unwrap();
        refused(&secret, "cannot read the cluster secret");
    }

    #[test]
    fn a_bootstrap_goes_on_as_it_was_begun() {
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("secret");
        write_secret(&file, "0123456789abcdef");
        let dir = scratch.path().join("data");
        let plan = match member_of_two(&dir).identity().unwrap().membership.clone() {
            Membership::Member(plan) => plan,
            _ => unreachable!("it was made a member"),
        };
        let begun = |membership| {
            let mut dir = DataDir::open(&dir).unwrap();
            dir.set_identity(Identity { node: NodeId(2), membership }).unwrap();
            dir
        };
        let secret = format!("cluster_secret_file = {:?}", file.display().to_string());
        for membership in [Membership::New, Membership::Planned(plan.clone())] {
            let error = establish_membership(begun(membership), &config("")).unwrap_err().to_string();
            assert!(error.contains("--peers or --join"), "{error}");
        }
        for (peers, own) in [(["127.0.0.1:7101", "127.0.0.1:7103"], 1), (["127.0.0.1:7101", "127.0.0.1:7102"], 0)] {
            let text = format!("{secret}\npeers = {peers:?}\npeer_listen = {:?}", peers[own]);
            let error =
                establish_membership(begun(Membership::Planned(plan.clone())), &config(&text)).unwrap_err().to_string();
            assert!(error.contains("127.0.0.1:7101,127.0.0.1:7102, this node being 127.0.0.1:7102"), "{error}");
        }
    }
}
