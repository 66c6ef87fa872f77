//! The kinds of objects in the replicated store. Each is declared once, here: limits of the history, backups, what a
//! removed node keeps, and the loops that a change wakes all follow from this table.

mod kind;
mod objects;

use serde_json::{Map, Value};
use wharfie_cluster::{PeerId, Record, Replica};
use wharfie_compose::model::Variables;
use wharfie_core::boot::files::{self, ClusterFile};
use wharfie_core::data::verification::Verification;
use wharfie_core::data::{BackupState, Term};
use wharfie_core::director::{self, Address, Director, RecordSet};
use wharfie_core::git::{Deployment, PollFindings, Repository};
use wharfie_core::ingress::public_dns::{FoundAddresses, PublicName};
use wharfie_core::ingress::sleep::{self, Sleep};
use wharfie_core::jobs::{self, Ledger};
use wharfie_core::model::assignment::{self, Assignment};
use wharfie_core::model::condition::Condition;
use wharfie_core::network::{self, Network, Slice, Vip, slice_of_name, vip_of_name};
use wharfie_core::notifications::{Alert, Receiver};
use wharfie_core::secrets::Kind;
use wharfie_core::stack::rollout::Rollout;
use wharfie_core::updates::{KeptImages, UpdateState};
use wharfie_core::{Stack, ingress};

use Backup::{All, Nothing, Only, Unlisted};
use Cache::{Networks, Snapshot, Uncached, Whole};
use History::{Configured, Versions};
use OnConflict::{Ignore, Warn, WarnUnless};
use Owner::{Cluster, ClusterUntilJoin, Node, NodeIn};
pub(crate) use kind::{
    AnyObjects, Backup, Cache, ObjectKind, Objects, OnConflict, Owner, Put, Reread, Wakes,
};
use kind::{History, KindRules};
pub(crate) use objects::{
    DesiredNode, MoreKeys, RecoveryPublic, RequestNote, SecretObject, VolumePlace,
};

/// Declares a constant for each kind, and [`KINDS`].
macro_rules! kinds {
    ($(
        $(#[$doc:meta])* $constant:ident: $value:ty = $name:expr,
        { history: $history:expr, backup: $backup:expr, owner: $owner:expr, conflict: $conflict:expr, cache: $cache:expr, wakes: $wakes:expr };
    )*) => {
        $(
            $(#[$doc])*
            pub(crate) const $constant: ObjectKind<$value, { matches!($cache, Snapshot) }> = ObjectKind::new($name);
        )*

        /// The rules of all kinds, in the order of a backup.
        pub(crate) static KINDS: &[KindRules] = &[$(KindRules {
            name: $constant.name,
            history: $history,
            backup: $backup,
            owner: $owner,
            conflict: $conflict,
            cache: $cache,
            reread: if matches!($cache, Snapshot) { Some(kind::reread::<$value>) } else { None },
            wakes: $wakes,
        }),*];
    };
}

kinds! {
    /// Secrets that are not part of a stack.
    SECRET: SecretObject = Kind::Secret.word(),
        { history: Versions(10), backup: All, owner: Node, conflict: Warn, cache: Uncached, wakes: |_| Wakes::Secrets };
    /// Configs that are not part of a stack.
    CONFIG: SecretObject = Kind::Config.word(),
        { history: Versions(10), backup: All, owner: Node, conflict: Warn, cache: Uncached, wakes: |_| Wakes::Secrets };
    /// Keys for nodes that came to read a content later, by the content's key. Agents add a missing one again.
    SECRET_KEY: MoreKeys = "secret-key",
        { history: Versions(1), backup: Unlisted, owner: Node, conflict: Ignore, cache: Uncached, wakes: |_| Wakes::Secrets };
    /// The public part of the recovery key.
    RECOVERY_KEY: RecoveryPublic = "recovery-key",
        { history: Versions(1), backup: Unlisted, owner: Node, conflict: Warn, cache: Uncached, wakes: |_| Wakes::Nobody };
    /// Templates of DockerMod's requests.
    TEMPLATE: Map<String, Value> = "template",
        { history: Configured, backup: All, owner: Node, conflict: Warn, cache: Uncached, wakes: |_| Wakes::Nobody };
    /// Users, credentials, sockets and owners. The start of an object's name says which it is.
    ACCESS: Value = wharfie_access::directory::ACCESS,
        { history: Versions(1), backup: All, owner: ClusterUntilJoin, conflict: Warn, cache: Whole, wakes: |_| Wakes::Nobody };
    /// The proxy's settings, added routes, ambassadors and claims to host names. The name says which it is.
    INGRESS: Value = ingress::INGRESS,
        { history: Versions(1), backup: All, owner: Node, conflict: Warn, cache: Snapshot, wakes: placements_unless_claim };
    /// The settings of LAN addresses and of the DNS zone.
    DIRECTOR: Director = director::DIRECTOR,
        { history: Versions(1), backup: All, owner: Cluster, conflict: Warn, cache: Whole, wakes: |_| Wakes::AllPlacements };
    /// DNS records that users added.
    RECORD: RecordSet = director::RECORD,
        { history: Versions(1), backup: All, owner: Cluster, conflict: Warn, cache: Whole, wakes: |_| Wakes::AllPlacements };
    /// Networks that span nodes.
    NETWORK: Network = network::NETWORK,
        { history: Versions(1), backup: Only(is_of_no_stack), owner: Cluster, conflict: Ignore, cache: Networks, wakes: |name| Wakes::Network(name.to_owned()) };
    /// The runs of each job.
    LEDGER: Ledger = jobs::LEDGER,
        { history: Versions(1), backup: All, owner: Node, conflict: Ignore, cache: Uncached, wakes: |name| Wakes::Job(name.to_owned()) };
    /// The desired state of each stack.
    STACK: Stack = "stack",
        { history: Configured, backup: All, owner: NodeIn("home"), conflict: WarnUnless(is_same_stack), cache: Uncached, wakes: |name| Wakes::Stack(name.to_owned()) };
    /// The variables from `wharfie env set`, by stack. They count while it is not deployed.
    KEPT_VARIABLES: Variables = "kept-variables",
        { history: Versions(1), backup: All, owner: Cluster, conflict: Warn, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// Followed repositories, by the name of their stack.
    REPOSITORY: Repository = "git", {
        history: Versions(1), backup: All, owner: Cluster, conflict: Warn, cache: Snapshot,
        wakes: |_| Wakes::Nobody
    };
    /// Receivers of notifications.
    RECEIVER: Receiver = "receiver",
        { history: Versions(1), backup: All, owner: Node, conflict: Warn, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// Conditions that cannot be observed again, by a name that their source chooses.
    CONDITION: Condition = "condition",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// What the receivers know of each condition, by its key.
    ALERT: Alert = "alert",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// The queue in which 0.3.0 keeps the events for hooks. A migration empties it.
    PENDING_EVENT: serde_json::Value = "pending-event",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// The last deployment of a commit, by stack.
    DEPLOYMENT: Deployment = "git-deployment", {
        history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot,
        wakes: |_| Wakes::Nobody
    };
    /// Problems that polls have found, by repository.
    POLL: PollFindings = "git-poll", {
        history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot,
        wakes: |_| Wakes::Nobody
    };
    /// The state of a service's image updates, by `stack/service`.
    UPDATE: UpdateState = "image-update", {
        history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot,
        wakes: |_| Wakes::Nobody
    };
    /// The updated images of services that are down, by stack.
    KEPT_IMAGES: KeptImages = "kept-images",
        { history: Versions(1), backup: Nothing, owner: Node, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// The desired state of each node, by its id.
    NODE: DesiredNode = "node",
        { history: Configured, backup: Nothing, owner: ClusterUntilJoin, conflict: Warn, cache: Snapshot, wakes: |_| Wakes::AllPlacements };
    /// Which node has a local volume.
    VOLUME: VolumePlace = "volume",
        { history: Versions(1), backup: Nothing, owner: NodeIn("node"), conflict: Warn, cache: Snapshot, wakes: |name| Wakes::UsersOf(name.to_owned()) };
    /// Which node is the primary of a data set with standby copies, by `lineage/epoch`.
    TERM: Term = "term",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Warn, cache: Snapshot, wakes: |_| Wakes::AllPlacements };
    /// The backups of a data set so far, by `stack/volume`.
    BACKUP_STATE: BackupState = "volume-backup",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// The verifications of those backups, by `stack/volume`.
    VERIFICATION: Verification = "volume-verification",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// The nodes of a service's tasks, by `stack/service`.
    ASSIGNMENT: Assignment = assignment::ASSIGNMENT,
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Uncached, wakes: |name| Wakes::Stack(stack_of(name).to_owned()) };
    /// The progress of a service's update, by `stack/service`.
    ROLLOUT: Rollout = assignment::ROLLOUT,
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Uncached, wakes: |name| Wakes::Stack(stack_of(name).to_owned()) };
    /// The parts of a network's subnet that nodes have claimed.
    SLICE: Slice = network::SLICE,
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Networks, wakes: network_of_slice };
    /// The address of a service on a network.
    VIP: Vip = network::VIP,
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Networks, wakes: users_of_vip };
    /// LAN addresses, by their owner.
    ADDRESS: Address = director::ADDRESS,
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Whole, wakes: |_| Wakes::AllPlacements };
    /// The stack file that each stack was last deployed from.
    STACK_FILE: ClusterFile = files::STACK_FILE,
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Uncached, wakes: |_| Wakes::Nobody };
    /// Services that sleep or wake up, by `stack/service`.
    SLEEP: Sleep = sleep::SLEEP,
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |name| Wakes::Placement(stack_of(name).to_owned()) };
    /// The mark of the cluster's public DNS records. A restored copy of the cluster must not have it.
    DNS_MARK: String = "dns-mark",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// The public addresses that each node has found, by its id.
    PUBLIC_ADDRESSES: FoundAddresses = "public-addresses",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// The state of each public host name at its DNS provider.
    PUBLIC_NAME: PublicName = "public-name",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Snapshot, wakes: |_| Wakes::Nobody };
    /// Notes of `Idempotency-Key` headers, by a digest of user and key.
    REQUEST_KEY: RequestNote = "request-key",
        { history: Versions(1), backup: Nothing, owner: Cluster, conflict: Ignore, cache: Uncached, wakes: |_| Wakes::Nobody };
}

/// The rules of a kind that is not in the table: a newer version wrote it, or it is the cluster's own.
static UNKNOWN: KindRules = KindRules {
    name: "",
    history: Configured,
    backup: Nothing,
    owner: Node,
    conflict: Warn,
    cache: Uncached,
    reread: None,
    wakes: |_| Wakes::Nobody,
};

fn is_same_stack(a: &Value, b: &Value) -> bool {
    let [a, b] = [a, b].map(|value| serde_json::from_value::<Stack>(value.clone()).ok());
    a.zip(b).is_some_and(|(a, b)| a.is_equivalent(&b))
}

/// The rules of the kind with a name.
pub(crate) fn rules_of(kind: &str) -> &'static KindRules {
    let declared = KINDS.iter().find(|rules| rules.name == kind);
    declared.unwrap_or(&UNKNOWN)
}

/// The kind of the objects of secrets, or of configs.
pub(crate) fn of_secrets(kind: Kind) -> ObjectKind<SecretObject> {
    match kind {
        Kind::Secret => SECRET,
        Kind::Config => CONFIG,
    }
}

/// Tells the store how many versions to keep of each kind. `configured` is the setting `history`.
pub(crate) fn limit_history(replica: &Replica, configured: usize) {
    replica.set_default_history(configured);
    for rules in KINDS {
        if let Versions(limit) = rules.history {
            replica.set_history(rules.name, limit);
        }
    }
}

/// Whether a node that was removed from its cluster brings an object into the next one.
pub(crate) fn belongs_to(node: PeerId, record: &Record) -> bool {
    match rules_of(&record.kind).owner {
        Node => true,
        NodeIn(field) => {
            let named = record.value.as_ref().and_then(|v| v[field].as_str());
            named.is_none_or(|id| id.is_empty() || id == node.to_string())
        }
        Cluster | ClusterUntilJoin => false,
    }
}

/// The stack in a name of the form `stack/service`.
pub(crate) fn stack_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(stack, _)| stack)
}

/// Whether `wharfie network create` made a network. Those of stacks are created again with their stacks.
fn is_of_no_stack(network: &Value) -> bool {
    network["stack"].as_str().is_none_or(str::is_empty)
}

fn network_of_slice(name: &str) -> Wakes {
    slice_of_name(name).map_or(Wakes::Nobody, |(network, _)| {
        Wakes::Network(network.to_owned())
    })
}

/// Each new route claims its host name. That concerns the proxy, and no task.
fn placements_unless_claim(name: &str) -> Wakes {
    if name.starts_with(ingress::hosts::HOST) {
        Wakes::Nobody
    } else {
        Wakes::AllPlacements
    }
}

fn users_of_vip(name: &str) -> Wakes {
    vip_of_name(name).map_or(Wakes::Nobody, |vip| Wakes::UsersOf(vip.network))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use serde_json::json;
    use wharfie_cluster::Store;

    use super::*;

    fn replica() -> Replica {
        Replica::open(Arc::new(Store::in_memory().unwrap()), PeerId::NONE, 1).unwrap()
    }

    fn names(has: impl Fn(&KindRules) -> bool) -> String {
        let names = KINDS.iter().filter(|rules| has(rules)).map(|r| r.name);
        names.collect::<Vec<_>>().join(" ")
    }

    /// Released versions have written these names to stores and backups.
    #[test]
    fn kinds_keep_their_names_and_their_place_in_backups() {
        assert_eq!(
            names(|rules| !matches!(rules.backup, Nothing)),
            "secret config secret-key recovery-key template access ingress director record network job stack kept-variables git receiver"
        );
        assert_eq!(
            names(|rules| matches!(rules.backup, Nothing)),
            "condition alert pending-event git-deployment git-poll image-update kept-images node volume term volume-backup volume-verification assignment rollout slice vip address stack-file sleep dns-mark public-addresses public-name request-key"
        );
        let distinct: BTreeSet<&str> = KINDS.iter().map(|rules| rules.name).collect();
        assert_eq!(distinct.len(), KINDS.len());
    }

    #[test]
    fn a_claim_to_a_host_name_wakes_no_stack() {
        let wakes = rules_of(INGRESS.name).wakes;
        let claim = format!("{}shop.example", ingress::hosts::HOST);
        assert_eq!(wakes(&claim), Wakes::Nobody);
        assert_eq!(wakes(ingress::SETTINGS), Wakes::AllPlacements);
    }

    #[test]
    fn each_kind_keeps_its_own_number_of_versions() {
        let replica = replica();
        let overwritten = |kind: &str| {
            for n in 0..20 {
                let put = replica.put((kind, "a"), Some(json!(n)), ("test", 1), None);
                put.unwrap();
            }
            replica.history(kind, "a").unwrap().len() - 1
        };
        limit_history(&replica, 4);
        let kinds = [STACK.name, SECRET.name, ACCESS.name, "of-a-newer-version"];
        assert_eq!(kinds.map(overwritten), [4, 10, 1, 4]);
        limit_history(&replica, 7);
        assert_eq!(kinds.map(overwritten), [7, 10, 1, 7]);
    }

    #[test]
    fn a_removed_node_keeps_only_its_own_objects() {
        let replica = replica();
        let me = PeerId::NONE;
        let keeps = |kind: &str, value: Value| {
            let record = replica.put((kind, "a"), Some(value), ("test", 1), None);
            belongs_to(me, &record.unwrap())
        };
        assert!(keeps(STACK.name, json!({"home": me.to_string()})));
        assert!(keeps(STACK.name, json!({})));
        assert!(!keeps(STACK.name, json!({"home": "another"})));
        assert!(!keeps(VOLUME.name, json!({"node": "another"})));
        assert!(!keeps(ACCESS.name, json!({})));
        assert!(!keeps(ASSIGNMENT.name, json!({})));
        assert!(keeps(SECRET.name, json!({})));
        assert!(keeps("of-a-newer-version", json!({})));
    }

    #[test]
    fn objects_that_cannot_be_parsed_are_left_out() {
        let replica = replica();
        let drained = DesiredNode { drained: true };
        let newer = (NODE.key("b"), Some(json!({"drained": "soon"})));
        let puts = vec![NODE.put("a", &drained), newer, NODE.delete("c")];
        replica.put_all(puts, ("test", 1)).unwrap();
        assert_eq!(NODE.get(&replica, "a").unwrap(), Some(drained.clone()));
        assert_eq!(NODE.get(&replica, "b").unwrap(), None);
        assert_eq!(NODE.all(&replica).unwrap(), [("a".to_owned(), drained)]);
    }
}
