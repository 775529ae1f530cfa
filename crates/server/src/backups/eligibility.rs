//! [`Eligibility`]: whether this node may run the backups.
//!
//! The job moves between nodes, so it would scatter an archive over directories that only have the same path. A node may therefore use a
//! directory only if a majority of the members see it: no second directory can have a majority too. With `backup_node`, that one node runs
//! the backups instead.

use std::collections::BTreeSet;

use dstore_backup::exchange_node_markers;
use dstore_client::info::Member;

use super::BackupJob;

/// See the [module](self).
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Eligibility {
    Eligible,
    /// `backup_node` names another member.
    OtherNode,
    /// The settings cannot work on this node. The text tells the operator why.
    Misconfigured(String),
}

impl Eligibility {
    /// Checks this node's eligibility, and writes its marker into a directory that the nodes are meant to share.
    pub(super) fn check(job: &BackupJob, members: &[Member]) -> Eligibility {
        if let Some(name) = &job.config.node {
            return Eligibility::by_name(name, &job.node_id, members);
        } else if job.place.is_bucket() {
            return Eligibility::Eligible;
        }
        match exchange_node_markers(&job.place, &job.cluster_id, &job.node_id) {
            Ok(sharing) => Eligibility::by_markers(&job.config.to, &sharing, members),
            Err(error) => Eligibility::Misconfigured(error.to_string()),
        }
    }

    fn by_name(name: &str, own_id: &str, members: &[Member]) -> Eligibility {
        match members.iter().find(|member| member.node == name || (member.peer == name && !name.is_empty())) {
            Some(member) if member.node == own_id => Eligibility::Eligible,
            Some(_) => Eligibility::OtherNode,
            None => Eligibility::Misconfigured(format!(
                "backup_node is `{name}`, and no member has this peer address or id"
            )),
        }
    }

    fn by_markers(directory: &str, sharing: &BTreeSet<String>, members: &[Member]) -> Eligibility {
        let staying = Vec::from_iter(members.iter().filter(|member| !member.leaving));
        let count = staying.iter().filter(|member| sharing.contains(&member.node)).count();
        if 2 * count > staying.len() {
            return Eligibility::Eligible;
        }
        Eligibility::Misconfigured(format!(
            "the directory is not shared: use a bucket or a network file system, or name one node in backup_node. \
             Only {count} of {} nodes see the same {directory}",
            staying.len()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: &str) -> Vec<Member> {
        let member = |id: char| Member {
            node: id.to_string(),
            peer: format!("{id}:7379"),
            client: String::new(),
            part: String::new(),
            snapshot: false,
            leaving: false,
        };
        ids.chars().map(member).collect()
    }

    #[test]
    fn a_directory_needs_the_markers_of_a_majority_of_the_present_members() {
        for (markers, ids, expected) in
            [("a", "a", true), ("a", "ab", false), ("ab", "abc", true), ("ab", "abcd", false), ("axy", "abc", false)]
        {
            let found = Eligibility::by_markers("/b", &markers.chars().map(String::from).collect(), &members(ids));
            assert_eq!(found == Eligibility::Eligible, expected, "{markers} of {ids}: {found:?}");
        }
    }

    #[test]
    fn a_node_is_named_by_its_id_or_peer_address() {
        let check = |name| Eligibility::by_name(name, "a", &members("ab"));
        assert_eq!(
            ["a", "a:7379", "b"].map(check),
            [Eligibility::Eligible, Eligibility::Eligible, Eligibility::OtherNode]
        );
        assert!(matches!(check("c"), Eligibility::Misconfigured(_)));
    }
}
