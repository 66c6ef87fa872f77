//! All routes. A route is for admins unless it says otherwise.
//!
//! ```text
//! /// Summary
//! NAME: Method "/path" [Query] (Body) -> form(Reply) = "action" .rules(…);
//! ```
//!
//! `Type as StandIn` names the schema of a type that has none. The macro `answer` lists the forms, and the
//! rules are methods of [`RouteSpec`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value};
use wharfie_access::Principal;
use wharfie_access::directory::Socket;
use wharfie_compose::model::Variables;
use wharfie_core::Stack;
use wharfie_core::git::PlanOrder;
use wharfie_core::ingress::Route as HttpRoute;
use wharfie_core::ingress::ambassador::Ambassador;
use wharfie_core::ingress::traefik::Setup;
use wharfie_core::model::condition::Condition;
use wharfie_core::model::desired::Definition;
use wharfie_core::model::requirements::Requirement;
use wharfie_core::network::CleanupReport;
use wharfie_core::updates::KeptImages;

#[cfg(test)]
use super::openapi::Schemas;
#[cfg(test)]
use super::round_trips::MessageType;
use super::route::{count_params, not_json};
use super::spec::Need::{
    Change, Connect, Create, Deploy, Login, NodeService, Operator, Secrets, See,
};
use super::{
    Answer, Filter, Lines, Method, Need, NoBody, NoQuery, Object, OnNode, Opaque, Payload, Route,
    RouteSpec, Upgrade, Versioned,
};
use crate::access::*;
use crate::bundles::*;
use crate::conditions::*;
use crate::data::*;
use crate::director::{DirectorSettings, DirectorTable, SetDirector};
use crate::dns::*;
use crate::git::*;
use crate::ingress::{
    AllowHost, CertifiedName, CheckRoutes, ConnectTo, ExplainUrl, ImportedCertificate,
    IngressStatus, LabelNote, RouteFinding, SetIngress,
};
use crate::jobs::*;
use crate::network::*;
use crate::secrets::*;
use crate::*;

/// The first of some types.
macro_rules! first {
    ($first:ty $(, $other:ty)*) => {
        $first
    };
}

/// The body for a form of answers.
macro_rules! answer {
    (json) => {
        Answer::Json
    };
    (list) => {
        Answer::List
    };
    (lines) => {
        Answer::Other("application/x-ndjson")
    };
    (events) => {
        Answer::Other("text/event-stream")
    };
    (text) => {
        Answer::Other("text/plain")
    };
    (accepted) => {
        Answer::Accepted
    };
    (upgrade) => {
        Answer::Upgrade
    };
    (private) => {
        Answer::Json
    };
}

/// The type that a client gets for a form of answers.
macro_rules! reply {
    (json $value:ty) => { $value };
    (list $item:ty) => { Vec<$item> };
    (lines $message:ty) => { Lines<$message> };
    (accepted) => { () };
    (upgrade) => { Upgrade };
    ($other:ident $($item:ty)?) => { Opaque };
}

/// The decoder of that type. A function is compiled in this crate, but a closure in each crate that uses its constant.
macro_rules! decoder {
    (@ $reply:ty, |$json:ident| $read:expr) => {{
        fn decode($json: &[u8]) -> serde_json::Result<$reply> {
            $read
        }
        decode
    }};
    (json $value:ty) => { decoder!(@ $value, |json| serde_json::from_slice(json)) };
    (list $item:ty) => { decoder!(json Vec<$item>) };
    (lines $message:ty) => { decoder!(@ Lines<$message>, |json| serde_json::from_slice(json).map(Lines)) };
    (accepted) => { decoder!(json ()) };
    ($other:ident $($item:ty)?) => { not_json };
}

macro_rules! routes {
    ($($group:literal { $(
        #[doc = $summary:literal]
        $name:ident: $method:ident $path:literal $([$query:ty])? $(($body:ty $(as $body_schema:ty)?))?
            -> $form:ident($($reply:ty $(as $reply_schema:ty)?)?)
            = $action:literal $(.$rule:ident($($argument:expr)?))*;
    )* })*) => {
        $($(
            #[doc = $summary]
            pub const $name: Route<
                reply!($form $($reply)?),
                first!($($body,)? NoBody),
                first!($($query,)? NoQuery),
                { count_params($path) },
            > = Route::new(Method::$method, Cow::Borrowed($path), decoder!($form $($reply)?));
        )*)*

        /// The specifications of the routes, in groups with a name.
        pub static GROUPS: &[(&str, &[RouteSpec])] = &[$(($group, &[$(
            RouteSpec::new(Method::$method, $path, $action, $summary, answer!($form))
                $(.with_body(stringify!($body)))? $(.$rule($($argument)?))*
        ),*])),*];

        /// The schemas of the routes, in the order of [`GROUPS`].
        #[cfg(test)]
        pub(super) fn schemas() -> Vec<Schemas> {
            vec![$($(
                Schemas::default()
                $(.query::<$query>())?
                $(.body::<first!($($body_schema,)? $body)>())?
                $(.item::<first!($($reply_schema,)? $reply)>())?
            ),*),*]
        }

        /// The types of all bodies and answers.
        #[cfg(test)]
        pub(super) fn message_types() -> Vec<MessageType> {
            vec![$($(
                $(MessageType::of::<first!($($body_schema,)? $body)>(),)?
                $(MessageType::of::<first!($($reply_schema,)? $reply)>(),)?
            )*)*]
        }
    };
}

routes! {
    "Nodes" {
        /// This document
        API_DESCRIBE: Get "/v1/openapi.json" -> json(Object) = "api describe" .needs(Login);
        /// Version and state of the agent
        AGENT_INFO: Get "/v1/info" -> json(Info) = "agent info" .filtered(Filter::Info);
        /// Changes of nodes, stacks and containers; `Last-Event-ID` resumes
        EVENTS: Get "/v1/events" -> events(Event) = "events" .needs(Login);
        /// Changes that a concurrent change overwrote
        LOST_LS: Get "/v1/lost" -> list(String) = "lost ls" .filtered(Filter::Nothing);
        /// Reloads the settings; returns those that changed
        AGENT_RELOAD: Post "/v1/reload" -> json(Vec<String>) = "agent reload";
        /// Stops the agent; containers keep running
        AGENT_STOP: Post "/v1/stop" -> accepted() = "agent stop";
        /// Creates a token that admits one node
        JOIN_TOKEN: Post "/v1/cluster/token" (TokenRequest) -> json(TokenReply) = "join token";
        /// Joins the cluster of a token
        JOIN: Post "/v1/cluster/join" (JoinRequest) -> json(Joined) = "join";
        /// All nodes with their reports
        NODE_LS: Get "/v1/nodes" -> list(Node) = "node ls" .filtered(Filter::Nodes);
        /// Where clients reach the nodes
        ENDPOINT_LS: Get "/v1/cluster/endpoints" -> list(crate::nodes::Endpoint) = "endpoint ls" .needs(Login);
        /// The setting in use that needs the newest version of Wharfie
        REQUIREMENT: Get "/v1/cluster/requirement" -> json(Option<Requirement> as Option<Object>) = "cluster requirement";
        /// Sets and removes labels
        NODE_LABEL: Post "/v1/nodes/{node}" (Labels) -> json(Option<Node>) = "node label";
        /// Drains a node, and removes it from the cluster
        NODE_RM: Delete "/v1/nodes/{node}" [crate::RemoveNode] -> json(()) = "node rm";
        /// Tests the path to a node
        NODE_PING: Get "/v1/nodes/{node}/ping" -> json(crate::nodes::Ping) = "node ping";
        /// Where the tasks of a node would run after a drain
        NODE_DRAIN_PLAN: Get "/v1/nodes/{node}/drain" -> list(DrainedTask) = "node drain plan";
        /// Which services would move, and which would wait, if a node were lost
        NODE_LOSS: Get "/v1/nodes/{node}/loss" -> json(crate::Loss) = "node what-if";
        /// Moves all tasks off a node, or allows tasks again
        NODE_DRAIN: Post "/v1/nodes/{node}/drain" (Drain) -> json(()) = "node drain";
        /// A stream to the `engine` or `agent` of a node
        NODE_CONNECT: Get "/v1/nodes/{node}/{service}" -> upgrade() = "node connect" .needs(NodeService);
        /// Spreads tasks evenly
        REBALANCE: Post "/v1/rebalance" (Rebalance) -> json(Vec<Moved>) = "rebalance";
        /// All desired state, encrypted with the recovery key
        BACKUP: Get "/v1/backup" -> json(String) = "backup" .audited();
        /// Warnings about the project files that a backup would leave out
        BACKUP_OMISSIONS: Get "/v1/backup/omissions" -> json(Vec<String>) = "backup omissions";
        /// Restores a backup
        RESTORE: Post "/v1/restore" (Restore) -> json(Restored) = "restore";
    }

    "Stacks and jobs" {
        /// All stacks
        STACK_LS: Get "/v1/stacks" -> list(StackInfo) = "stack ls" .filtered(Filter::ByName);
        /// One stack
        STACK_INSPECT: Get "/v1/stacks/{name}" -> json(StackInfo) = "stack inspect" .needs(See).versioned(Versioned::Stack);
        /// Changes a stack; the last line is `done` or `failed`
        STACK_CHANGE: Post "/v1/stacks/{name}" (Request) -> lines(Message)
            = "stack" .needs(Deploy(Payload::Request)).for_deploys().versioned(Versioned::Stack);
        /// What a change would do on each node
        STACK_PLAN: Post "/v1/stacks/{name}/plan" (Request) -> json(Planned)
            = "stack plan" .needs(Deploy(Payload::Request)).for_deploys().read_only();
        /// Where tasks would run, and why
        STACK_PLACEMENT: Post "/v1/stacks/{name}/placement" (Option<Stack> as Option<Object>) -> json(Vec<Explained>)
            = "stack placement" .needs(Deploy(Payload::Stack)).for_deploys().read_only();
        /// Encrypts the secrets of a project
        STACK_ENCRYPT: Post "/v1/stacks/{name}/secrets" (Definition as schema::Definition) -> json(ProtectedProject)
            = "stack encrypt" .needs(Deploy(Payload::Definition)).for_deploys().read_only();
        /// Labels of a project that have no effect, or close a route
        STACK_ROUTES: Post "/v1/stacks/{name}/routes" (Definition as schema::Definition) -> json(Vec<LabelNote>)
            = "stack routes" .needs(Deploy(Payload::Definition)).for_deploys().read_only();
        /// The node with the local data of a service
        STACK_DATA: Post "/v1/stacks/{name}/data" [DataOf] (Definition as schema::Definition) -> json(Option<wharfie_core::NodeId>)
            = "stack data" .needs(Deploy(Payload::Definition)).read_only();
        /// Versions of a stack, the latest first
        STACK_HISTORY: Get "/v1/stacks/{name}/history" -> list(Version) = "stack history" .needs(See);
        /// Exit codes and last lines of removed containers
        STACK_PREVIOUS: Get "/v1/stacks/{name}/previous" [outcomes::OfService] -> json(outcomes::Outcomes)
            = "stack previous" .needs(See);
        /// Exit codes, health checks and last lines of failing containers
        STACK_FAILURES: Get "/v1/stacks/{name}/failures" [outcomes::Within] -> json(outcomes::Outcomes)
            = "stack failures" .needs(See);
        /// The desired state, with the values of variables
        STACK_DEFINITION: Get "/v1/stacks/{name}/definition" [OfVersion] -> json(Stack as Object)
            = "stack definition" .needs(Change);
        /// The names of the variables from `wharfie env set`
        VARIABLE_NAMES: Get "/v1/stacks/{name}/variable-names" -> json(VariableNames) = "env names" .needs(Login);
        /// These variables, with their values
        VARIABLE_LS: Get "/v1/stacks/{name}/variables" -> json(Variables as Object) = "env ls" .needs(Change);
        /// Replaces them while the stack is not deployed
        VARIABLE_KEEP: Put "/v1/stacks/{name}/variables" (Variables as Object) -> json(()) = "env keep" .needs(Create);
        /// Answers the HTTP routes of a stack with 503 and a page
        MAINTENANCE_ON: Put "/v1/stacks/{name}/maintenance" (SetMaintenance) -> json(()) = "maintenance on" .needs(Change);
        /// Ends that
        MAINTENANCE_OFF: Delete "/v1/stacks/{name}/maintenance" -> json(()) = "maintenance off" .needs(Change);
        /// Which of these bundles of files a node lacks
        BUNDLE_CHECK: Post "/v1/stacks/{name}/bundles" (Vec<String>) -> json(BundleCheck) = "bundle check"
            .needs(Create).for_deploys().read_only();
        /// Uploads a part of a bundle
        BUNDLE_PUT: Put "/v1/stacks/{name}/bundles/{digest}" (BundlePart) -> json(()) = "bundle put" .needs(Create).for_deploys();
        /// Stores an operator's logins to the registries of a stack's images
        STACK_LOGINS: Put "/v1/stacks/{name}/logins" (Vec<ImageLogin>) -> json(()) = "stack logins" .needs(Create).for_deploys();
        /// Progress of rollouts
        ROLLOUT_STATUS: Get "/v1/stacks/{name}/rollout" -> list(Rollout) = "rollout status" .needs(See);
        /// Pauses, resumes or undoes rollouts
        ROLLOUT_CHANGE: Post "/v1/stacks/{name}/rollout" (RolloutChange) -> json(Vec<Rollout>)
            = "rollout" .needs(Need::Rollout).for_deploys();
        /// All jobs
        JOB_LS: Get "/v1/jobs" -> list(JobInfo) = "job ls" .filtered(Filter::ByName);
        /// Problems of jobs
        JOB_ALARMS: Get "/v1/job-alarms" -> list(String) = "job alarms" .needs(Login);
        /// Runs of a job, the latest first
        JOB_HISTORY: Get "/v1/jobs/{stack}/{name}" -> list(RunInfo) = "job history" .needs(See);
        /// Runs, pauses, resumes or cancels a job
        JOB_CHANGE: Post "/v1/jobs/{stack}/{name}" (JobRequest) -> json(Vec<String>) = "job" .needs(Change);
        /// Output of a run
        JOB_LOGS: Get "/v1/jobs/{stack}/{name}/logs" [WhichRun] -> json(Vec<TaskOutput>) = "job logs" .needs(See);
        /// Templates of DockerMod requests
        TEMPLATE_LS: Get "/v1/templates" -> list(TemplateInfo) = "template ls" .needs(Login);
        /// One template
        TEMPLATE_SHOW: Get "/v1/templates/{name}" -> json(Map<String, Value> as Object)
            = "template show" .versioned(Versioned::Template);
        /// Stores a template
        TEMPLATE_PUT: Put "/v1/templates/{name}" (Map<String, Value> as Object) -> json(TemplateInfo)
            = "template put" .versioned(Versioned::Template);
        /// Removes a template
        TEMPLATE_RM: Delete "/v1/templates/{name}" -> json(()) = "template rm" .versioned(Versioned::Template);
    }

    "Conditions and notifications" {
        /// All that is wrong; nodes connect to the tasks behind routes for it
        STATUS: Get "/v1/status" [CheckRoutes] -> json(Summary) = "status" .needs(Login);
        /// Ends the conditions that stay until a user has seen them; returns them
        ACKNOWLEDGE: Post "/v1/acknowledgements" (Acknowledge) -> json(Vec<Condition>) = "ack" .needs(Operator);
        /// Receivers of notifications: the user's own, or all for admins
        RECEIVER_LS: Get "/v1/receivers" -> list(ReceiverInfo) = "notify ls" .needs(Operator);
        /// Stores a receiver if it accepts a test message; returns warnings
        RECEIVER_ADD: Put "/v1/receivers/{name}" (AddReceiver) -> json(Vec<String>) = "notify add" .needs(Operator);
        /// Removes a receiver
        RECEIVER_RM: Delete "/v1/receivers/{name}" -> json(()) = "notify rm" .needs(Operator);
        /// Sends a test message
        RECEIVER_TEST: Post "/v1/receivers/{name}/test" (()) -> json(()) = "notify test" .needs(Operator);
        /// Keeps problems from a receiver for a while
        RECEIVER_MUTE: Post "/v1/receivers/{name}/mute" (MuteReceiver) -> json(()) = "notify mute" .needs(Operator);
    }

    "Git and updates" {
        /// Stacks that follow a repository, and their previews
        GIT_LS: Get "/v1/git" -> list(FollowedStack) = "git ls" .filtered(Filter::ByName);
        /// Follows a repository, or replaces its settings
        GIT_ADD: Put "/v1/git/{name}" (AddRepository) -> json(AddedRepository) = "git add" .needs(Create);
        /// The deploy key and the webhook of a repository, and the names of its variables
        GIT_INSPECT: Get "/v1/git/{name}/settings" -> json(RepositoryInfo) = "git inspect" .needs(Change);
        /// Changes some settings or variables of a repository
        GIT_SET: Post "/v1/git/{name}/settings" (SetRepository) -> json(AddedRepository) = "git set" .needs(Change);
        /// Pauses or resumes following, or deploys the head again
        GIT_CHANGE: Post "/v1/git/{name}" (GitChange) -> json(()) = "git change" .needs(Change);
        /// Stops following; the stack stays, and its previews are removed
        GIT_RM: Delete "/v1/git/{name}" -> json(()) = "git rm" .needs(Change);
        /// Polls now; returns the latest commit of the branch that concerns the stack
        GIT_SYNC: Post "/v1/git/{name}/sync" (()) -> json(String) = "git sync" .needs(Change);
        /// The end of the output of a stack's last deployment
        GIT_LOGS: Get "/v1/git/{name}/log" -> json(String) = "git logs" .needs(Change);
        /// The same with its position, to follow a deployment
        GIT_OUTPUT: Get "/v1/git/{name}/output" -> json(GitOutput) = "git output" .needs(Change);
        /// What the head of the branch would change
        GIT_PLAN: Post "/v1/git/{name}/plan" (PlanOrder as Map<String, Value>) -> json(GitPlan) = "git plan" .needs(Change).read_only();
        /// Triggers a poll; takes the signed webhooks of GitHub, GitLab and Gitea
        GIT_WEBHOOK: Post "/v1/git/{name}/webhook" -> accepted() = "git webhook" .needs(Need::Public).read_only();
        /// Services whose images are kept current, and what their registries have
        UPDATE_LS: Get "/v1/updates" -> list(UpdateInfo) = "image outdated" .filtered(Filter::ByStack);
        /// Asks the registries of a stack now, and deploys nothing
        UPDATE_CHECK: Post "/v1/stacks/{name}/updates" (()) -> json(()) = "image check" .needs(Change);
        /// Deploys the available updates of a stack now, with their snapshots
        UPDATE_APPLY: Post "/v1/stacks/{name}/updates/apply" (ApplyUpdates) -> json(Vec<UpdateOutcome>) = "image update" .needs(Change);
        /// The updated images that services had when they were taken down
        UPDATE_KEPT: Get "/v1/stacks/{name}/updates/kept" -> json(KeptImages as Map<String, Value>) = "image kept" .needs(See);
    }
    "Secrets, images and volumes" {
        /// Names of all objects of the kind `secret` or `config`
        SECRET_LS: Get "/v1/secrets/{kind}" -> list(SecretInfo) = "secret ls" .filtered(Filter::Secrets);
        /// Creates or changes a secret or config
        SECRET_PUT: Post "/v1/secrets/{kind}" (PutSecret) -> json(PutReply) = "secret put" .needs(Secrets);
        /// Removes secrets or configs
        SECRET_RM: Post "/v1/secrets/{kind}/remove" (RemoveSecrets) -> json(()) = "secret rm" .needs(Secrets);
        /// Versions of a secret or config
        SECRET_HISTORY: Post "/v1/secrets/{kind}/history" (String) -> json(Vec<SecretVersion>)
            = "secret history" .needs(Secrets).read_only();
        /// Restores an earlier version
        SECRET_ROLLBACK: Post "/v1/secrets/{kind}/rollback" (RollBackSecret) -> json(()) = "secret rollback" .needs(Secrets);
        /// Prepares the files for a one-off container
        SECRET_PREPARE: Post "/v1/secrets/run" [OnNode] (FilesForContainer) -> json(Vec<PreparedFile>)
            = "secret prepare" .needs(Need::OneOff);
        /// Creates the recovery key
        SECRET_RECOVERY_KEY: Post "/v1/secrets/recovery-key" (CreateRecoveryKey) -> json(RecoveryKey) = "secret recovery-key";
        /// Recovers secrets with the recovery key
        SECRET_RECOVER: Post "/v1/secrets/recover" (String) -> json(usize) = "secret recover";
        /// Encrypts secrets and configs with new keys
        SECRET_ROTATE_KEYS: Post "/v1/secrets/rotate" (RotateKeys) -> json(Rotated) = "secret rotate-keys";
        /// The secrets and configs that only the nodes with these ids can decrypt
        SECRET_ONLY_ON: Post "/v1/secrets/only-on" (Vec<wharfie_core::NodeId>) -> json(Vec<String>) = "secret only-on" .read_only();
        /// Removes stolen nodes, and replaces what they knew. Only at the agent's socket, since it revokes every login
        SECRET_ROTATE_ALL: Post "/v1/secrets/rotate-all" (RotateAll) -> json(RotatedAll) = "secret rotate-all";
        /// Copies an image from other nodes
        IMAGE_FETCH: Post "/v1/images/fetch" [OnNode] (FetchImage) -> lines(Fetching) = "image fetch" .needs(Need::Fetch).for_deploys();
        /// Makes a node report its images now
        IMAGE_REFRESH: Post "/v1/images/look" [OnNode] (()) -> json(()) = "image refresh" .needs(Operator).for_deploys().read_only();
        /// Tells a node that Wharfie has built or pulled these images there, and may remove them later
        IMAGE_CLAIM: Post "/v1/images/claim" [OnNode] (Vec<String>) -> json(()) = "image claim" .needs(Operator).for_deploys().read_only();
        /// Removes an image from a node
        IMAGE_RM: Post "/v1/images/remove" [OnNode] (RemoveImage) -> json(ImagesRemoved) = "image rm";
        /// Removes unused images from a node
        IMAGE_PRUNE: Post "/v1/images/prune" [OnNode] (PruneImages) -> json(ImagesRemoved) = "image prune";
        /// Local volumes of stacks, and their nodes
        VOLUME_LS: Get "/v1/volumes" -> list(TiedVolume) = "volume ls" .filtered(Filter::ByStack);
        /// Moves volumes and their tasks to another node
        VOLUME_MOVE: Post "/v1/volumes/move" [OnNode] (MoveVolumes) -> lines(Moving) = "volume move";
        /// What a move would do, or why it would be refused
        VOLUME_MOVE_PLAN: Post "/v1/volumes/move/plan" [OnNode] (MoveVolumes) -> json(MovePlan) = "volume move plan" .read_only();
        /// Removes a volume from a node
        VOLUME_RM: Post "/v1/volumes/remove" [OnNode] (RemoveVolume) -> json(()) = "volume rm";
        /// Forgets on which node a volume is
        VOLUME_FORGET: Post "/v1/volumes/forget" (RemoveVolume) -> json(()) = "volume forget";
        /// Standby copies and backups of volumes, and their problems
        DATA_SET_LS: Get "/v1/data-sets" [WhichDataSets] -> list(DataSetInfo) = "volume status" .filtered(Filter::ByStack);
        /// Snapshots of volumes on all nodes, the latest first
        SNAPSHOT_LS: Get "/v1/snapshots" -> list(SnapshotInfo) = "volume snapshots" .filtered(Filter::ByStack);
        /// Takes a snapshot of a volume, and of those that are used with it
        SNAPSHOT_CREATE: Post "/v1/stacks/{name}/snapshots" [OnNode] (OfDataSet) -> lines(DataProgress)
            = "volume snapshot" .needs(Need::Data);
        /// Replaces volumes with a snapshot
        SNAPSHOT_RESTORE: Post "/v1/stacks/{name}/snapshots/restore" [OnNode] (OfSnapshot) -> lines(DataProgress)
            = "volume restore" .needs(Need::Data);
        /// Removes a snapshot
        SNAPSHOT_RM: Post "/v1/stacks/{name}/snapshots/remove" [OnNode] (OfSnapshot) -> lines(DataProgress)
            = "volume snapshot rm" .needs(Need::Data);
        /// Starts the services of a volume on a node with a standby copy
        VOLUME_PROMOTE: Post "/v1/stacks/{name}/promote" [OnNode] (OfDataSet) -> lines(DataProgress)
            = "volume promote" .needs(Need::Data);
        /// Makes a backup of a volume now
        VOLUME_BACKUP: Post "/v1/stacks/{name}/backups" [OnNode] (OfDataSet) -> lines(DataProgress)
            = "volume backup" .needs(Need::Data);
        /// The backups of a volume in its repository
        VOLUME_BACKUP_LS: Post "/v1/stacks/{name}/backups/list" [OnNode] (OfDataSet) -> lines(DataProgress)
            = "volume backups" .needs(Need::Data).read_only();
        /// Replaces volumes with a backup
        VOLUME_BACKUP_RESTORE: Post "/v1/stacks/{name}/backups/restore" [OnNode] (OfSnapshot) -> lines(DataProgress)
            = "volume restore backup";
        /// Restores a file or directory of a snapshot or backup, or restores into a new volume
        VOLUME_RESTORE_PART: Post "/v1/stacks/{name}/restore-part" [OnNode] (RestorePart) -> lines(DataProgress)
            = "volume restore part";
        /// Makes a backup although another cluster has written the last one, and goes on with the stack's backups
        VOLUME_BACKUP_TAKE_OVER: Post "/v1/stacks/{name}/backups/take-over" [OnNode] (OfDataSet) -> lines(DataProgress)
            = "volume backup take-over";
        /// Restores a backup beside production, and starts its services. An empty id is the latest one.
        VOLUME_VERIFY: Post "/v1/stacks/{name}/backups/verify" [OnNode] (OfSnapshot) -> lines(DataProgress)
            = "volume verify" .needs(Need::Data);
        /// Lets a volume that is empty or another directory replace its copies
        VOLUME_ACCEPT: Post "/v1/stacks/{name}/accept-volume" [OnNode] (OfDataSet) -> lines(DataProgress)
            = "volume accept" .needs(Need::Data);
        /// Checks and creates the repositories of a stack, stores their credentials, and returns those
        BACKUP_SETUP: Post "/v1/stacks/{name}/backups/setup" (SetUpBackups) -> json(BackupSheet) = "volume setup-backups";
        /// The backups in a repository. The recovery key is not used.
        REPOSITORY_LS: Post "/v1/restore/repository/list" (RestoreRepository) -> lines(DataProgress) = "restore list" .read_only();
        /// Brings stacks back from a repository, with their data
        RESTORE_REPOSITORY: Post "/v1/restore/repository" (RestoreRepository) -> lines(DataProgress) = "restore repository";
    }

    "Networks and names" {
        /// Networks that span nodes
        NETWORK_LS: Get "/v1/networks" -> list(NetworkInfo) = "network ls" .filtered(Filter::Networks);
        /// Creates a network
        NETWORK_CREATE: Post "/v1/networks" (CreateNetwork) -> json(NetworkInfo) = "network create";
        /// Removes a network from all nodes
        NETWORK_RM: Post "/v1/networks/remove" (RemoveNetwork) -> json(NetworkRemoved) = "network rm";
        /// Removes a network from one Engine
        NETWORK_RM_LOCAL: Post "/v1/networks/drop" [OnNode] (RemoveNetwork) -> json(bool) = "network rm local";
        /// Removes unused networks from a node
        NETWORK_PRUNE: Post "/v1/networks/prune" [OnNode] (PruneNetworks) -> json(CleanupReport as Object) = "network prune";
        /// Why one service can or cannot reach another
        NETWORK_TRACE: Post "/v1/networks/trace" (TraceNetwork) -> json(Traced) = "network trace" .read_only();
        /// Starts a one-off container behind its firewall
        FIREWALL_START: Post "/v1/networks/start" [OnNode] (StartFirewalled) -> json(()) = "firewall start";
        /// Packets that matched each firewall rule
        FIREWALL_COUNTERS: Post "/v1/networks/drops" [OnNode] (FirewallLogRequest) -> json(Vec<RuleHits>)
            = "firewall counters" .read_only();
        /// Packets that firewalls drop
        FIREWALL_FOLLOW: Post "/v1/networks/drops/follow" [OnNode] (FirewallLogRequest) -> lines(DroppedPacket)
            = "firewall follow" .read_only();
        /// A stream to a port of a service
        FORWARD: Get "/v1/connect" [ConnectTo] -> upgrade() = "forward" .needs(Connect).audited();
        /// Records of the zone
        DNS_LS: Get "/v1/dns" -> json(ZoneInfo) = "dns ls";
        /// The zone as a zone file
        DNS_EXPORT: Get "/v1/dns/export" -> json(String) = "dns export";
        /// Adds records
        DNS_ADD: Post "/v1/dns/add" (AddRecord) -> json(Edited) = "dns add";
        /// Removes records
        DNS_RM: Post "/v1/dns/remove" (RemoveRecord) -> json(Edited) = "dns rm";
        /// Adds the records of a zone file
        DNS_IMPORT: Post "/v1/dns/import" (ImportRecords) -> json(Edited) = "dns import";
        /// Checks the delegation of the zone
        DNS_CHECK: Post "/v1/dns/check" (CheckZone) -> json(Checked) = "dns check" .read_only();
        /// Settings of LAN addresses and the zone
        DIRECTOR_SHOW: Get "/v1/director" -> json(DirectorSettings as Option<Object>)
            = "director show" .versioned(Versioned::DirectorSettings);
        /// Changes the director's settings; returns warnings
        DIRECTOR_INIT: Put "/v1/director" (SetDirector) -> json(Vec<String>)
            = "director init" .versioned(Versioned::DirectorSettings);
        /// Deletes the director's settings; counts released addresses
        DIRECTOR_RELEASE: Delete "/v1/director" -> json(usize) = "director release" .versioned(Versioned::DirectorSettings);
        /// LAN addresses and their services
        DIRECTOR_STATUS: Get "/v1/director/table" -> json(DirectorTable) = "director status" .filtered(Filter::Director);
        /// Services that publish no port
        DIRECTOR_UNPUBLISHED: Get "/v1/director/unpublished" -> list(String) = "director unpublished";
        /// Settings and routes of the proxy
        INGRESS_LS: Get "/v1/ingress" -> json(IngressStatus)
            = "ingress ls" .filtered(Filter::Ingress).versioned(Versioned::IngressSettings);
        /// Changes the proxy's settings
        INGRESS_INIT: Put "/v1/ingress" (SetIngress) -> json(()) = "ingress init" .versioned(Versioned::IngressSettings);
        /// Deletes the proxy's settings
        INGRESS_RELEASE: Delete "/v1/ingress" -> json(()) = "ingress release" .versioned(Versioned::IngressSettings);
        /// Connects from every node to the tasks behind routes, and checks certificates
        INGRESS_CHECK: Get "/v1/ingress/check" [CheckRoutes] -> json(Vec<RouteFinding>)
            = "ingress check" .filtered(Filter::ByStack);
        /// Which route serves a URL
        INGRESS_EXPLAIN: Get "/v1/ingress/explain" [ExplainUrl] -> json(ingress::Explained) = "ingress explain";
        /// Lets a stack use a host name of another owner, or ends that
        INGRESS_ALLOW: Post "/v1/ingress/hosts" (AllowHost) -> json(()) = "ingress allow";
        /// Root certificate of the cluster's own authority
        INGRESS_CA: Get "/v1/ingress/root" -> json(String) = "ingress ca" .needs(Login);
        /// Orders new certificates for these names
        INGRESS_RENEW: Post "/v1/ingress/renew" (Vec<String>) -> json(()) = "ingress renew";
        /// Names that have a certificate, with its expiry and issuer
        INGRESS_CERTIFICATES: Get "/v1/ingress/certificates" -> list(CertifiedName) = "ingress certificates";
        /// Stores certificates
        INGRESS_IMPORT: Post "/v1/ingress/certificates" (Vec<ImportedCertificate>) -> json(()) = "ingress import";
        /// Shows the configuration of the Traefik that was imported.
        INGRESS_TRAEFIK: Get "/v1/ingress/traefik" -> json(Option<Setup> as Option<Object>) = "ingress traefik";
        /// Stores a route
        INGRESS_ADD: Put "/v1/ingress/routes/{name}" (HttpRoute as Object) -> json(())
            = "ingress add" .versioned(Versioned::AddedRoute);
        /// Removes a route
        INGRESS_RM: Delete "/v1/ingress/routes/{name}" -> json(()) = "ingress rm" .versioned(Versioned::AddedRoute);
        /// All ambassadors, by name
        AMBASSADOR_LS: Get "/v1/ambassadors" -> json(BTreeMap<String, Ambassador> as Object) = "ambassador ls";
        /// Stores an ambassador
        AMBASSADOR_SET: Put "/v1/ambassadors/{name}" (Ambassador as Object) -> json(())
            = "ambassador set" .versioned(Versioned::Ambassador);
        /// Removes an ambassador
        AMBASSADOR_RM: Delete "/v1/ambassadors/{name}" -> json(()) = "ambassador rm" .versioned(Versioned::Ambassador);
    }

    "Access" {
        /// The authenticated user
        WHOAMI: Get "/v1/whoami" -> json(Principal) = "whoami" .needs(Login);
        /// All users
        USER_LS: Get "/v1/users" -> list(UserInfo) = "user ls";
        /// Creates a user
        USER_ADD: Post "/v1/users" (NewUser) -> json(()) = "user add";
        /// One user
        USER_INSPECT: Get "/v1/users/{name}" -> json(UserInfo) = "user inspect" .versioned(Versioned::User);
        /// Changes role and teams
        USER_SET: Post "/v1/users/{name}" (ChangeUser) -> json(()) = "user set" .versioned(Versioned::User);
        /// Removes a user with all credentials
        USER_RM: Delete "/v1/users/{name}" [RevokeQuery] -> json(Option<Revoked>) = "user rm" .versioned(Versioned::User);
        /// Sets or removes the password for the dashboard
        USER_PASSWORD: Put "/v1/users/{name}/password" (SetPassword) -> json(()) = "user password";
        /// Creates a one-time link to the dashboard
        DASHBOARD_LINK: Post "/v1/sessions" (NewLink) -> json(IssuedLink) = "dashboard link";
        /// Ends the sessions of all browsers; returns their number
        DASHBOARD_LOG_OUT_ALL: Delete "/v1/sessions" -> json(usize) = "dashboard log-out-all";
        /// Tokens and client certificates: the user's own, or all for admins
        TOKEN_LS: Get "/v1/tokens" -> list(CredentialInfo) = "token ls" .needs(Login);
        /// Creates a token or client certificate
        TOKEN_CREATE: Post "/v1/tokens" (NewCredential) -> json(IssuedCredential) = "token create";
        /// Revokes a credential: the user's own, or any for admins
        TOKEN_REVOKE: Delete "/v1/tokens/{id}" [RevokeQuery] -> json(Option<Revoked>) = "token revoke" .needs(Login);
        /// Restricted Docker sockets
        SOCKET_LS: Get "/v1/sockets" -> list(SocketInfo) = "socket ls";
        /// Creates or changes a socket on every node
        SOCKET_CREATE: Put "/v1/sockets/{name}" (Socket) -> json(SocketInfo) = "socket create" .versioned(Versioned::Socket);
        /// Removes a socket
        SOCKET_RM: Delete "/v1/sockets/{name}" -> json(()) = "socket rm" .versioned(Versioned::Socket);
        /// Owners of stacks
        OWNER_LS: Get "/v1/owners" -> list(OwnerInfo) = "owner ls" .filtered(Filter::ByStack);
        /// The owner of a stack
        OWNER_INSPECT: Get "/v1/owners/{name}" -> json(OwnerInfo) = "owner inspect" .needs(See).versioned(Versioned::Owner);
        /// Changes the owner or the visibility of a stack
        OWNER_SET: Post "/v1/owners/{name}" (ChangeOwner) -> json(()) = "owner set" .needs(Change).versioned(Versioned::Owner);
        /// Public keys for the tokens of tasks (RFC 7517)
        IDENTITY_KEYS: Get "/v1/identity/keys" -> json(Object) = "identity keys" .needs(Need::Public);
        /// OpenID Connect discovery document
        IDENTITY_CONFIGURATION: Get "/.well-known/openid-configuration" -> json(Object)
            = "identity configuration" .needs(Need::Public);
        /// The audit trail of all nodes
        AUDIT: Get "/v1/audit" [AuditQuery] -> json(AuditTrail) = "audit";
        /// Records a command that a client of the node's own socket runs in a container
        AUDIT_EXEC: Post "/v1/audit/exec" (ExecNote) -> json(()) = "audit exec" .needs(Operator).read_only();
    }

    "Metrics" {
        /// Metrics of a node, for Prometheus
        METRICS: Get "/metrics" [usage::OfNode] -> text() = "metrics" .needs(Login);
        /// Targets for Prometheus' HTTP discovery
        DISCOVER: Get "/sd" [usage::Discover] -> json(Vec<Object>) = "discover" .needs(Login);
        /// Usage of all nodes and their containers
        USAGE: Get "/v1/usage" [usage::OfNode] -> list(usage::NodeUsage) = "usage" .needs(Login);
        /// Requests, errors and durations of routes, on each node
        INGRESS_TRAFFIC: Get "/v1/ingress/traffic" -> list(traffic::NodeTraffic) = "ingress traffic" .needs(Login);
        /// Usage of hosts or containers in the last hour
        USAGE_HISTORY: Get "/v1/usage/history" [usage::HistoryQuery] -> list(usage::NodeHistory)
            = "usage history" .needs(Login);
    }

    "Between nodes" {
        /// Performs a node's part of a change
        STACK_SHARE: Post "/v1/stacks/{name}/share" -> private() = "node request" .needs(Need::Node);
        /// The archive of a bundle
        BUNDLE_READ: Get "/v1/stacks/{name}/bundles/{digest}" -> private() = "node request" .needs(Need::Node);
        /// Fetches a bundle
        BUNDLE_COPY: Post "/v1/stacks/{name}/bundles/{digest}" -> private() = "node request" .needs(Need::Node);
        /// Packs the files that containers of this node mount themselves, if they have changed
        BUNDLE_REPACK: Post "/v1/stacks/{name}/repack" -> private() = "node request" .needs(Need::Node);
        /// Waits until this node's proxy follows the maintenance of a stack
        MAINTENANCE_AWAIT: Post "/v1/stacks/{name}/maintenance-state" -> private() = "node request" .needs(Need::Node);
        /// The TCP ports that a container of this node has opened
        OPEN_PORTS: Post "/v1/open-ports" -> private() = "node request" .needs(Need::Node);
        /// Polls a repository soon
        GIT_TRIGGER: Post "/v1/git/{name}/trigger" -> private() = "node request" .needs(Need::Node);
        /// Encrypts the key of a content for more nodes
        SECRET_SHARE: Post "/v1/secrets/share" -> private() = "node request" .needs(Need::Node);
        /// Compares a content that the caller cannot decrypt
        SECRET_COMPARE: Post "/v1/secrets/compare" -> private() = "node request" .needs(Need::Node);
        /// Revokes the join tokens that this node has issued
        JOIN_TOKENS_REVOKE: Post "/v1/join-tokens/revoke" -> private() = "node request" .needs(Need::Node);
        /// Votes on a run
        JOB_BALLOT: Post "/v1/job-ballots" -> private() = "node request" .needs(Need::Node);
        /// Votes on which node may write to a volume
        DATA_VOTE: Post "/v1/data-votes" -> private() = "node request" .needs(Need::Node);
        /// Lets one node at a time create a repository
        REPOSITORY_TURN: Post "/v1/repositories/turn" -> private() = "node request" .needs(Need::Node);
        /// Whether this node has restic, and opens a repository
        REPOSITORY_CHECK: Post "/v1/repositories/check" -> private() = "node request" .needs(Need::Node);
        /// Snapshots on this node
        SNAPSHOT_LS_OWN: Post "/v1/snapshots/own" -> private() = "node request" .needs(Need::Node);
        /// Output of a task on this node
        JOB_OUTPUT: Post "/v1/job-output" -> private() = "node request" .needs(Need::Node);
        /// Failed and removed containers of this node
        OUTCOMES: Post "/v1/outcomes" -> private() = "node request" .needs(Need::Node);
        /// Connects to the tasks behind routes from this node
        INGRESS_PROBE: Post "/v1/ingress/probe" -> private() = "node request" .needs(Need::Node);
        /// Who has a port on this node
        INGRESS_PORTS: Post "/v1/ingress/ports" -> private() = "node request" .needs(Need::Node);
        /// Whether services that may sleep are in use
        INGRESS_USAGE: Post "/v1/ingress/usage" -> private() = "node request" .needs(Need::Node);
        /// The ports at which a container listens
        NETWORK_LISTENERS: Post "/v1/networks/listeners" -> private() = "node request" .needs(Need::Node);
        /// Tests the way to another node
        NETWORK_PROBE: Post "/v1/networks/probe" -> private() = "node request" .needs(Need::Node);
        /// Copies a build to this node, for the other nodes of its site
        IMAGE_SUPPLY: Post "/v1/images/supply" -> private() = "node request" .needs(Need::Node);
        /// The audit trail of this node
        AUDIT_LOCAL: Post "/v1/audit/local" -> private() = "node request" .needs(Need::Node);
    }
}
