//! [`Sentinel`]: turns changes of the cluster into the events that a Redis Sentinel publishes.
//!
//! Some clients ask for the primary once, and then stay with it until `+switch-master` names another. Others also follow the replicas.

use std::collections::VecDeque;

/// The usual name of a primary in Sentinel.
pub(crate) const PRIMARY: &str = "mymaster";

/// A node answers to any name of a primary, and publishes each event under those asked last. This bounds the messages of one event.
const NAMES_MAX: usize = 32;
/// A longer name is not remembered.
const NAME_BYTES_MAX: usize = 256;

const SWITCH: &str = "+switch-master";

/// A node, as this one sees it.
#[derive(Clone, Debug)]
pub(crate) struct Instance {
    pub(crate) node: u64,
    /// For clients of the first port, and for those of a port with TLS beside it.
    pub(crate) addresses: [String; 2],
    pub(crate) is_up: bool,
    pub(crate) is_primary: bool,
}

/// A message for subscribers.
#[derive(Debug)]
pub(crate) struct Event {
    channel: &'static str,
    name: String,
    /// The former primary, or the replica that has changed.
    subject: Instance,
    primary: Instance,
}

impl Event {
    pub(crate) fn channel(&self) -> &'static str {
        self.channel
    }

    /// The text, in Sentinel's format. `place` gives the host and the port of a node.
    pub(crate) fn payload(&self, place: impl Fn(&Instance) -> Option<(String, u16)>) -> Option<String> {
        let ((host, port), (primary_host, primary_port)) = (place(&self.subject)?, place(&self.primary)?);
        let name = &self.name;
        Some(match self.channel {
            SWITCH => format!("{name} {host} {port} {primary_host} {primary_port}"),
            _ => format!("slave {host}:{port} {host} {port} @ {name} {primary_host} {primary_port}"),
        })
    }
}

/// What the clients of this node believe about the cluster.
#[derive(Debug, Default)]
pub(crate) struct Sentinel {
    /// The names that clients have asked for, the latest last.
    names: VecDeque<String>,
    /// The nodes when a primary was last known.
    known: Vec<Instance>,
    /// The node that clients were sent to since then, for lack of a primary.
    stand_in: Option<u64>,
}

impl Sentinel {
    /// A client was told the primary of this name: the appointed one, or else `stand_in`.
    pub(crate) fn note_answer(&mut self, name: &str, stand_in: Option<u64>) {
        self.stand_in = self.stand_in.or(stand_in);
        // Subscribers split messages at spaces, and would take a part of such a name for an address.
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_whitespace) {
            return;
        }
        self.names.retain(|known| known != name);
        if self.names.len() == NAMES_MAX {
            self.names.pop_front();
        }
        self.names.push_back(name.to_owned());
    }

    /// Takes in the nodes as they are now. Returns what has changed, once a primary is known.
    pub(crate) fn observe(&mut self, now: Vec<Instance>) -> Vec<Event> {
        let mut events = Vec::new();
        let Some(primary) = now.iter().find(|instance| instance.is_primary && instance.is_up) else { return events };
        let mut tell = |channel, subject: &Instance| {
            // Events about replicas are left out until a client asks: they would only disturb subscribers of all channels.
            let usual = (channel == SWITCH && !self.names.iter().any(|name| name == PRIMARY)).then_some(PRIMARY);
            for name in usual.into_iter().chain(self.names.iter().map(String::as_str)) {
                let (name, subject, primary) = (name.to_owned(), subject.clone(), primary.clone());
                events.push(Event { channel, name, subject, primary });
            }
        };
        let stand_in = now.iter().filter(|instance| Some(instance.node) == self.stand_in);
        let mut believed = self.known.iter().filter(|instance| instance.is_primary).chain(stand_in);
        if let Some(former) =
            believed.find(|former| former.node != primary.node || former.addresses != primary.addresses)
        {
            tell(SWITCH, former);
        }
        for replica in now.iter().filter(|instance| !instance.is_primary) {
            let before = self.known.iter().find(|known| known.node == replica.node);
            if before.is_none_or(|before| before.is_primary || before.addresses != replica.addresses) {
                tell("+slave", replica);
            }
            if before.is_none_or(|before| before.is_up) != replica.is_up {
                tell(if replica.is_up { "-sdown" } else { "+sdown" }, replica);
            }
        }
        let is_removed = |known: &&Instance| known.is_up && now.iter().all(|instance| instance.node != known.node);
        self.known.iter().filter(is_removed).for_each(|removed| tell("+sdown", removed));
        (self.known, self.stand_in) = (now, None);
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages for nodes 1, 2 and so on, each of which is the primary (`L`), a replica (`f`) or is down (`-`).
    fn observe(sentinel: &mut Sentinel, nodes: &str) -> Vec<String> {
        let instance = |(state, node)| Instance {
            node,
            addresses: Default::default(),
            is_up: state != '-',
            is_primary: state == 'L',
        };
        let events = sentinel.observe(nodes.chars().zip(1..).map(instance).collect());
        let place = |instance: &Instance| Some((format!("n{}", instance.node), 1));
        events.iter().map(|event| format!("{} {}", event.channel, event.payload(place).unwrap())).collect()
    }

    #[test]
    fn a_new_primary_is_told_once_and_a_returning_one_not_at_all() {
        let sentinel = &mut Sentinel::default();
        assert!(["Lff", "fff", "Lff", "-ff"].iter().all(|nodes| observe(sentinel, nodes).is_empty()));
        assert_eq!(observe(sentinel, "-fL"), ["+switch-master mymaster n1 1 n3 1"]);
        assert!(observe(sentinel, "-fL").is_empty());
    }

    #[test]
    fn a_client_that_asked_during_an_election_is_sent_on_to_the_primary() {
        let sentinel = &mut Sentinel::default();
        observe(sentinel, "Lff");
        sentinel.note_answer("shop", Some(2));
        assert_eq!(observe(sentinel, "Lff"), ["+switch-master mymaster n2 1 n1 1", "+switch-master shop n2 1 n1 1"]);
    }

    #[test]
    fn replicas_come_fail_return_and_leave() {
        let sentinel = &mut Sentinel::default();
        observe(sentinel, "Lf");
        sentinel.note_answer(PRIMARY, None);
        for (nodes, channel) in [("Lff", "+slave"), ("Lf-", "+sdown"), ("Lff", "-sdown"), ("Lf", "+sdown")] {
            assert_eq!(observe(sentinel, nodes), [format!("{channel} slave n3:1 n3 1 @ mymaster n1 1")]);
        }
    }

    #[test]
    fn names_are_bounded_and_are_one_word() {
        let mut sentinel = Sentinel::default();
        let wrong = ["mymaster a 1 b 2".to_owned(), "x".repeat(NAME_BYTES_MAX + 1)];
        (0..100).map(|n| n.to_string()).chain(wrong).for_each(|name| sentinel.note_answer(&name, None));
        assert_eq!((sentinel.names.len(), sentinel.names.back().unwrap().as_str()), (NAMES_MAX, "99"));
    }
}
