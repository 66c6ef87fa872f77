//! Users and owners as this node knows them, and the claim of a new stack by its first user.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Mutex, watch};
use wharfie_access::directory::Directory;
use wharfie_access::{Action, Caller, Denied, Object, Owners, Ownership, Principal, Role, confine};
use wharfie_api::access::Revoked;
use wharfie_cluster::{Key, Replica};
use wharfie_core::model::labels::PROJECT;
use wharfie_core::secrets::Kind;
use wharfie_spawn::try_join_all;

use super::Context;
use super::audit::AuditLog;
use crate::error::AgentError;
use crate::kinds::{ACCESS, DEPLOYMENT, KEPT_VARIABLES, REPOSITORY, STACK};
use crate::nodes::REPLICATION_TIMEOUT;

/// The most that exists under the name of a stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameUse {
    /// A stack, a repository, previews, variables, a deploy token, secrets or containers.
    Stack,
    /// The volumes of a stack that is down.
    Volumes,
    /// The history of a stack that is down.
    History,
}

/// Longest wait for a revocation to reach the nodes that are up. Its command fails if one has not confirmed it.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Users, owners and the audit trail.
pub(crate) struct Access {
    /// The objects of the store, parsed.
    pub(crate) directory: watch::Sender<Arc<Directory>>,
    /// The audit trail of this node.
    pub(crate) log: Arc<AuditLog>,
    /// Files that users may mount.
    pub(crate) prepared: super::prepared::PreparedPaths,
    /// The objects as last read from the store, by name.
    stored: parking_lot::Mutex<BTreeMap<String, Value>>,
    /// Held from the read of an object to its write.
    writing: Mutex<()>,
    /// Whether the stored objects are those of a cluster that has removed this node.
    is_void: AtomicBool,
}

impl Access {
    pub(super) fn new(log: AuditLog) -> Self {
        Self {
            directory: watch::Sender::default(),
            log: Arc::new(log),
            prepared: super::prepared::PreparedPaths::default(),
            stored: parking_lot::Mutex::default(),
            writing: Mutex::default(),
            is_void: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_void(&self) -> bool {
        self.is_void.load(Ordering::SeqCst)
    }

    /// Sets whether the stored users are void. Nobody logs in then, even if the disk refuses to delete them.
    pub(crate) fn set_void(&self, is_void: bool) {
        let _reading = self.stored.lock();
        self.is_void.store(is_void, Ordering::SeqCst);
        if is_void {
            self.directory.send_replace(Arc::default());
        }
    }

    /// Parses the objects again. Changes that the disk has refused apply too, even if the store cannot be read any more.
    pub(super) fn reread(&self, replica: &Replica) -> Result<(), wharfie_cluster::Error> {
        // Held until the end, so that an older state never replaces a newer one.
        let mut stored = self.stored.lock();
        // Before the store is read, so that a change that is stored in between is not missed.
        let unstored = replica.unstored();
        let result = ACCESS
            .all(replica)
            .map(|objects| *stored = objects.into_iter().collect());
        let mut objects = stored.clone();
        for record in unstored
            .into_iter()
            .filter(|record| record.kind == ACCESS.name)
        {
            match record.value {
                Some(value) => objects.insert(record.name, value),
                None => objects.remove(&record.name),
            };
        }
        if self.is_void() {
            objects.clear();
        }
        let read = Directory::read(&Vec::from_iter(objects));
        self.directory.send_if_modified(|current| {
            let differs = **current != read;
            *current = Arc::new(read);
            differs
        });
        result
    }

    /// Users, credentials, sockets and owners.
    pub(crate) fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.directory.borrow())
    }

    /// The stored objects whose names begin with a text, by the rest of their names.
    pub(super) fn objects(&self, prefix: &str) -> Vec<(String, Value)> {
        let stored = self.stored.lock();
        let each = stored.range(prefix.to_owned()..);
        each.map_while(|(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value.clone())))
            .collect()
    }

    /// The owners of stacks.
    pub(crate) fn owners(&self) -> Arc<Owners> {
        Arc::clone(&self.directory.borrow().owners)
    }

    /// Adds an entry to the audit trail. `action` and `object` must have no content of the request.
    pub(crate) fn audit(&self, caller: &Caller, action: &str, object: &str, status: u16) {
        self.log.add(
            (&caller.principal.name, &caller.source),
            action,
            object,
            status,
        );
    }
}

/// Objects of the kind [`ACCESS`] to write, by name. One without a value is deleted.
pub(crate) type AccessChanges = Vec<(String, Option<Value>)>;

impl Context {
    /// Writes the changes that `decide` returns, and waits until the other nodes have them.
    pub(crate) async fn change_access(
        &self,
        note: &'static str,
        decide: impl FnOnce(&Directory) -> Result<AccessChanges, AgentError>,
    ) -> Result<(), AgentError> {
        self.write_access(note, decide, REPLICATION_TIMEOUT)
            .await
            .map(drop)
    }

    /// The same, and returns the nodes that have not confirmed the changes.
    pub(crate) async fn change_access_confirmed(
        &self,
        note: &'static str,
        decide: impl FnOnce(&Directory) -> Result<AccessChanges, AgentError>,
    ) -> Result<Revoked, AgentError> {
        self.write_access(note, decide, CONFIRMATION_TIMEOUT).await
    }

    async fn write_access(
        &self,
        note: &'static str,
        decide: impl FnOnce(&Directory) -> Result<AccessChanges, AgentError>,
        timeout: Duration,
    ) -> Result<Revoked, AgentError> {
        let writing = self.access.writing.lock().await;
        let changes = decide(&self.access.directory())?.into_iter();
        let puts = changes.map(|(name, value)| (ACCESS.key(name), value));
        let records = self.put_all(puts.collect(), note).await?;
        self.access.reread(&self.replica)?;
        drop(writing);
        // Routes depend on the owners of their stacks.
        self.notify.ingress.notify_one();
        let confirmed = self
            .nodes
            .replicate(records, self.nodes.count_up().0, timeout)
            .await;
        let others = self.nodes.remaining().into_iter().filter(|node| !node.me);
        let unconfirmed = others.filter(|node| !confirmed.contains(&node.id));
        Ok(Revoked {
            unconfirmed: unconfirmed.map(|node| node.name.into()).collect(),
        })
    }

    /// Whether only admins can change a stack. Only such a stack may use the node's logins to registries.
    pub(crate) fn is_of_admins(&self, stack: &str) -> bool {
        let directory = self.access.directory();
        let owner = directory.ownership(stack).owner;
        owner.is_empty()
            || directory
                .principal(&owner)
                .is_some_and(|user| user.is_admin())
    }

    /// Checks that a principal may change a stack. Whoever changes a container with access to its host is root there, so
    /// such a stack is for admins, whoever owns it.
    pub(crate) fn may_change_stack(&self, who: &Principal, stack: &str) -> Result<(), Denied> {
        self.access
            .owners()
            .check(who, Action::Change, Object::Stack(stack))?;
        let stored = if who.is_admin() {
            None
        } else {
            self.cache.stack(stack)
        };
        match stored.and_then(|entry| confine::host_access(&entry.stack.project)) {
            Some(finding) => Err(Denied::Forbidden(format!(
                "only admins may change stack {stack}: {finding}"
            ))),
            None => Ok(()),
        }
    }

    /// The same, but an operator may also take a name that nobody has used. Returns whether it is such a name.
    pub(crate) async fn may_create_in_stack(
        &self,
        who: &Principal,
        stack: &str,
    ) -> Result<bool, Denied> {
        let may_claim = who.role == Role::Operator && who.stacks.is_none();
        match self.may_change_stack(who, stack) {
            Ok(()) => Ok(false),
            Err(_) if may_claim && !self.access.owners().0.contains_key(stack) => {
                match self.use_of_name(stack).await {
                    Ok(None) => Ok(true),
                    Ok(Some(_)) => Err(Denied::Forbidden(format!(
                        "the name {stack} is or was in use, and does not belong to {}: an admin can hand it over with `wharfie owner set`",
                        who.name
                    ))),
                    Err(failure) => Err(Denied::Forbidden(format!(
                        "cannot check whether the name {stack} is free: {}",
                        failure.text()
                    ))),
                }
            }
            Err(denied) => Err(denied),
        }
    }

    /// Checks that a principal may create something in a stack, and makes an operator the owner of an unused name.
    pub(crate) async fn claim_stack(&self, who: &Principal, stack: &str) -> Result<(), Denied> {
        if !self.may_create_in_stack(who, stack).await? {
            return Ok(());
        }
        let claim = |directory: &Directory| {
            let ownership = Ownership {
                owner: who.name.clone(),
                public: false,
            };
            if directory.owners.0.contains_key(stack) || directory.parts.contains_key(stack) {
                return Ok(Vec::new());
            }
            Ok(vec![Directory::with_owner(stack, ownership)])
        };
        let claimed = self.change_access("claim", claim).await;
        claimed.map_err(|failure| Denied::Forbidden(failure.text()))?;
        // Another user may have been faster.
        self.may_change_stack(who, stack)
    }

    /// What a stack of this name has left that its next owner would get.
    pub(crate) async fn use_of_name(&self, stack: &str) -> Result<Option<NameUse>, AgentError> {
        if !confine::is_plain_name(stack) || stack.contains('.') {
            return Err(AgentError::invalid("it is not the name of a stack"));
        }
        let prefix = format!("{stack}/");
        let is_secret =
            |key: &Key| Kind::named(&key.kind).is_some() && key.name.starts_with(&prefix);
        let mut reports = self
            .nodes
            .remaining()
            .into_iter()
            .filter_map(|node| self.nodes.report_of(&node));
        let directory = self.access.directory();
        let record = self.replica.get(STACK.name, stack)?;
        if record.as_ref().is_some_and(|record| record.value.is_some())
            || directory
                .parts
                .iter()
                .any(|(part, whole)| part == stack || whole == stack)
            || self.cache.objects.of(&REPOSITORY).contains_key(stack)
            || self.cache.objects.of(&KEPT_VARIABLES).contains_key(stack)
            || directory
                .credentials
                .values()
                .any(|token| token.deploys.contains(stack))
            || self.cache.objects.of(&DEPLOYMENT).contains_key(stack)
            || self.replica.keys().iter().any(is_secret)
            || reports.any(|report| report.containers.iter().any(|c| c.project == stack))
        {
            return Ok(Some(NameUse::Stack));
        }
        if self
            .volume_stacks()
            .await?
            .iter()
            .any(|(_, of)| of == stack)
        {
            return Ok(Some(NameUse::Volumes));
        }
        Ok(record.map(|_| NameUse::History))
    }

    /// The volumes of all nodes: name, and the stack or an empty text. Of nodes that are down, only those of stacks are
    /// known.
    pub(crate) async fn volume_stacks(&self) -> Result<Vec<(String, String)>, AgentError> {
        let nodes = self.nodes.remaining();
        let lists = nodes
            .iter()
            .filter(|n| n.me || n.may_answer())
            .map(|node| async {
                let engine = self.engine_on(node).await?;
                Ok::<_, AgentError>(engine.volume_details("").await?)
            });
        let stack_of =
            |labels: &BTreeMap<String, String>| labels.get(PROJECT).cloned().unwrap_or_default();
        let listed = try_join_all(lists).await?.into_iter().flatten();
        let mut all: Vec<_> = listed.map(|v| (v.name, stack_of(&v.labels))).collect();
        let placed = self.cache.volumes();
        all.extend(
            placed
                .iter()
                .map(|(name, place)| (name.clone(), place.stack.clone())),
        );
        Ok(all)
    }
}
