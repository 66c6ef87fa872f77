//! All routes of the REST API. A route is for admins unless it says otherwise.

use std::sync::LazyLock;

use axum::http::Method;
use schemars::JsonSchema;
use serde_json::Value;
use wharfie_access::Principal;
use wharfie_access::directory::{OWNER, SOCKET, Socket, USER};
use wharfie_api::access::*;
use wharfie_api::director::{DirectorTable, SetDirector};
use wharfie_api::dns::*;
use wharfie_api::ingress::{
    AllowHost, CertifiedName, CheckRoutes, ConnectTo, ExplainUrl, ImportedCertificate,
    IngressStatus, LabelNote, RouteFinding, SetIngress,
};
use wharfie_api::jobs::*;
use wharfie_api::network::*;
use wharfie_api::schema::{Definition, Object};
use wharfie_api::secrets::*;
use wharfie_api::*;
use wharfie_core::director::{self};
use wharfie_core::ingress::ambassador::AMBASSADOR;
use wharfie_core::ingress::{self};

use super::route::Need::{Change, Connect, Deploy, Login, NodeService, Operator, Secrets, See};
use super::route::{Answer, Need, Payload, Route};
use super::visible;
use crate::kinds::{ACCESS, DIRECTOR, INGRESS, STACK, TEMPLATE};

/// The routes, in groups with a name.
pub(super) static GROUPS: LazyLock<Vec<(&str, Vec<Route>)>> = LazyLock::new(|| {
    vec![
        ("Nodes", of_nodes()),
        ("Stacks and jobs", of_stacks()),
        ("Secrets, images and volumes", of_data()),
        ("Networks and names", of_networks()),
        ("Access", of_access()),
        ("Metrics", of_metrics()),
        ("Between nodes", between_nodes()),
    ]
});

/// All routes.
pub(super) fn routes() -> impl Iterator<Item = &'static Route> {
    GROUPS.iter().flat_map(|(_, routes)| routes)
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct OnNode {
    /// Name or id of the node; by default the one that answers.
    on: Option<String>,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct WhichRun {
    /// The planned instant of a run; by default the last one.
    run: Option<String>,
}

fn get(path: &'static str, action: &'static str, summary: &'static str) -> Route {
    Route::new(Method::GET, path, action, summary)
}

fn post(path: &'static str, action: &'static str, summary: &'static str) -> Route {
    Route::new(Method::POST, path, action, summary)
}

fn put(path: &'static str, action: &'static str, summary: &'static str) -> Route {
    Route::new(Method::PUT, path, action, summary)
}

fn delete(path: &'static str, action: &'static str, summary: &'static str) -> Route {
    Route::new(Method::DELETE, path, action, summary)
}

fn between_nodes() -> Vec<Route> {
    let paths = [
        "/v1/stacks/{name}/share",
        "/v1/secrets/share",
        "/v1/secrets/compare",
        "/v1/job-ballots",
        "/v1/job-output",
        "/v1/outcomes",
        "/v1/ingress/probe",
        "/v1/ingress/ports",
        "/v1/ingress/usage",
        "/v1/networks/listeners",
        "/v1/networks/probe",
        "/v1/audit/local",
    ];
    paths
        .map(|path| post(path, "node request", "").needs(Need::Node))
        .into()
}

#[rustfmt::skip]
fn of_nodes() -> Vec<Route> {
    vec![
        get("/v1/openapi.json", "api describe", "This document")
            .needs(Login).answers::<Object>(),
        get("/v1/info", "agent info", "Version and state of the agent")
            .filtered(visible::info).answers::<Info>(),
        get("/v1/events", "events", "Changes of nodes, stacks and containers; `Last-Event-ID` resumes")
            .needs(Login).streams::<Event>("text/event-stream"),
        get("/v1/lost", "lost ls", "Changes made on this node that a concurrent change overwrote")
            .filtered(visible::nothing).lists::<String>(),
        post("/v1/reload", "agent reload", "Reloads the settings; returns those that changed")
            .answers::<Vec<String>>(),
        post("/v1/stop", "agent stop", "Stops the agent; containers keep running")
            .answer(Answer::Accepted),
        post("/v1/cluster/token", "join token", "Creates a token that admits one node")
            .body::<TokenRequest>().answers::<TokenReply>(),
        post("/v1/cluster/join", "join", "Joins the cluster of a token")
            .body::<JoinRequest>().answers::<Joined>(),
        get("/v1/nodes", "node ls", "All nodes with their reports")
            .filtered(visible::nodes).lists::<Node>(),
        post("/v1/nodes/{node}", "node label", "Sets and removes labels")
            .body::<Labels>().answers::<Option<Node>>(),
        delete("/v1/nodes/{node}", "node rm", "Removes a node from the cluster"),
        get("/v1/nodes/{node}/drain", "node drain plan", "Where the tasks of a node would run after a drain")
            .lists::<DrainedTask>(),
        post("/v1/nodes/{node}/drain", "node drain", "Moves all tasks off a node, or allows tasks again")
            .body::<Drain>().answers::<Value>(),
        get("/v1/nodes/{node}/{service}", "node connect", "A stream to the `engine` or `agent` of a node")
            .needs(NodeService).answer(Answer::Upgrade),
        post("/v1/rebalance", "rebalance", "Spreads tasks evenly")
            .body::<Rebalance>().answers::<Vec<Moved>>(),
        get("/v1/backup", "backup", "All desired state, encrypted with the recovery key")
            .audited().answers::<String>(),
        post("/v1/restore", "restore", "Restores a backup")
            .body::<Restore>().answers::<Restored>(),
    ]
}

#[rustfmt::skip]
fn of_metrics() -> Vec<Route> {
    vec![
        get("/metrics", "metrics", "Metrics of a node, for Prometheus")
            .needs(Login).query::<usage::OfNode>().streams::<String>("text/plain"),
        get("/sd", "discover", "Targets for Prometheus' HTTP discovery")
            .needs(Login).query::<usage::Discover>().answers::<Vec<Object>>(),
        get("/v1/usage", "usage", "Usage of all nodes and their containers")
            .needs(Login).query::<usage::OfNode>().lists::<usage::NodeUsage>(),
        get("/v1/usage/history", "usage history", "Usage of hosts or containers in the last hour")
            .needs(Login).query::<usage::HistoryQuery>().lists::<usage::NodeHistory>(),
    ]
}

#[rustfmt::skip]
fn of_stacks() -> Vec<Route> {
    vec![
        get("/v1/stacks", "stack ls", "All stacks")
            .filtered(visible::by_name).lists::<StackInfo>(),
        get("/v1/stacks/{name}", "stack inspect", "One stack")
            .needs(See).answers::<StackInfo>().versioned(STACK.name, ""),
        post("/v1/stacks/{name}", "stack", "Changes a stack; the last line is `done` or `failed`")
            .needs(Deploy(Payload::Request)).body::<Request>().lines::<Message>().versioned(STACK.name, ""),
        post("/v1/stacks/{name}/plan", "stack plan", "What a change would do on each node")
            .needs(Deploy(Payload::Request)).read_only().body::<Request>().answers::<Planned>(),
        post("/v1/stacks/{name}/placement", "stack placement", "Where tasks would run, and why")
            .needs(Deploy(Payload::Stack)).read_only().body::<Option<Object>>().answers::<Vec<Explained>>(),
        post("/v1/stacks/{name}/secrets", "stack encrypt", "Encrypts the secrets of a project")
            .needs(Deploy(Payload::Definition)).read_only().body::<Definition>().answers::<ProtectedProject>(),
        post("/v1/stacks/{name}/routes", "stack routes", "Labels of a project that have no effect, or close a route")
            .needs(Deploy(Payload::Definition)).read_only().body::<Definition>().answers::<Vec<LabelNote>>(),
        post("/v1/stacks/{name}/data", "stack data", "The node with the local data of a service")
            .needs(Deploy(Payload::Definition)).read_only().query::<DataOf>().body::<Definition>().answers::<Option<String>>(),
        get("/v1/stacks/{name}/history", "stack history", "Versions of a stack, the latest first")
            .needs(See).lists::<Version>(),
        get("/v1/stacks/{name}/previous", "stack previous", "Exit codes and last lines of removed containers")
            .needs(See).query::<outcomes::OfService>().answers::<outcomes::Outcomes>(),
        get("/v1/stacks/{name}/failures", "stack failures", "Exit codes, health checks and last lines of failing containers")
            .needs(See).query::<outcomes::Within>().answers::<outcomes::Outcomes>(),
        get("/v1/stacks/{name}/definition", "stack definition", "The desired state, with the values of variables")
            .needs(Change).query::<OfVersion>().answers::<Object>(),
        get("/v1/stacks/{name}/rollout", "rollout status", "Progress of rollouts")
            .needs(See).lists::<wharfie_api::Rollout>(),
        post("/v1/stacks/{name}/rollout", "rollout", "Pauses, resumes or undoes rollouts")
            .needs(Need::Rollout).body::<RolloutChange>().answers::<Value>(),
        get("/v1/jobs", "job ls", "All jobs")
            .filtered(visible::by_name).lists::<JobInfo>(),
        get("/v1/job-alarms", "job alarms", "Problems of jobs")
            .filtered(visible::job_alarms).lists::<String>(),
        get("/v1/jobs/{stack}/{name}", "job history", "Runs of a job, the latest first")
            .needs(See).lists::<RunInfo>(),
        post("/v1/jobs/{stack}/{name}", "job", "Runs, pauses, resumes or cancels a job")
            .needs(Change).body::<JobRequest>().answers::<Value>(),
        get("/v1/jobs/{stack}/{name}/logs", "job logs", "Output of a run")
            .needs(See).query::<WhichRun>().answers::<Vec<TaskOutput>>(),
        get("/v1/templates", "template ls", "Templates of DockerMod requests")
            .needs(Login).lists::<TemplateInfo>(),
        get("/v1/templates/{name}", "template show", "One template")
            .answers::<Object>().versioned(TEMPLATE.name, ""),
        put("/v1/templates/{name}", "template put", "Stores a template")
            .body::<Object>().answers::<TemplateInfo>().versioned(TEMPLATE.name, ""),
        delete("/v1/templates/{name}", "template rm", "Removes a template")
            .versioned(TEMPLATE.name, ""),
    ]
}

#[rustfmt::skip]
fn of_data() -> Vec<Route> {
    vec![
        get("/v1/secrets/{kind}", "secret ls", "Names of all objects of the kind `secret` or `config`")
            .filtered(visible::secrets).lists::<SecretInfo>(),
        post("/v1/secrets/{kind}", "secret put", "Creates or changes a secret or config")
            .needs(Secrets).body::<PutSecret>().answers::<PutReply>(),
        post("/v1/secrets/{kind}/remove", "secret rm", "Removes secrets or configs")
            .needs(Secrets).body::<RemoveSecrets>(),
        post("/v1/secrets/{kind}/history", "secret history", "Versions of a secret or config")
            .needs(Secrets).read_only().body::<String>().answers::<Vec<SecretVersion>>(),
        post("/v1/secrets/{kind}/rollback", "secret rollback", "Restores an earlier version")
            .needs(Secrets).body::<RollBackSecret>().answers::<Value>(),
        post("/v1/secrets/run", "secret prepare", "Prepares the files for a one-off container")
            .needs(Need::OneOff).query::<OnNode>().body::<FilesForContainer>().answers::<Vec<PreparedFile>>(),
        post("/v1/secrets/recovery-key", "secret recovery-key", "Creates the recovery key")
            .body::<CreateRecoveryKey>().answers::<RecoveryKey>(),
        post("/v1/secrets/recover", "secret recover", "Recovers secrets with the recovery key")
            .body::<String>().answers::<usize>(),
        post("/v1/secrets/rotate", "secret rotate-keys", "Encrypts secrets and configs with new keys")
            .body::<RotateKeys>().answers::<Rotated>(),
        post("/v1/images/fetch", "image fetch", "Copies an image from other nodes")
            .needs(Need::Fetch).query::<OnNode>().body::<FetchImage>().lines::<Fetching>(),
        post("/v1/images/look", "image refresh", "Makes a node report its images now")
            .needs(Operator).read_only().query::<OnNode>().body::<()>(),
        post("/v1/images/remove", "image rm", "Removes an image from a node")
            .query::<OnNode>().body::<RemoveImage>().answers::<ImagesRemoved>(),
        post("/v1/images/prune", "image prune", "Removes unused images from a node")
            .query::<OnNode>().body::<PruneImages>().answers::<ImagesRemoved>(),
        get("/v1/volumes", "volume ls", "Local volumes of stacks, and their nodes")
            .filtered(visible::by_stack).lists::<TiedVolume>(),
        post("/v1/volumes/move", "volume move", "Moves volumes and their tasks to another node")
            .query::<OnNode>().body::<MoveVolumes>().lines::<Moving>(),
        post("/v1/volumes/remove", "volume rm", "Removes a volume from a node")
            .query::<OnNode>().body::<RemoveVolume>().answers::<Value>(),
        post("/v1/volumes/forget", "volume forget", "Forgets on which node a volume is")
            .body::<RemoveVolume>().answers::<Value>(),
    ]
}

#[rustfmt::skip]
fn of_networks() -> Vec<Route> {
    vec![
        get("/v1/networks", "network ls", "Networks that span nodes")
            .filtered(visible::networks).lists::<NetworkInfo>(),
        post("/v1/networks", "network create", "Creates a network")
            .body::<CreateNetwork>().answers::<NetworkInfo>(),
        post("/v1/networks/remove", "network rm", "Removes a network from all nodes")
            .body::<RemoveNetwork>().answers::<NetworkRemoved>(),
        post("/v1/networks/drop", "network rm local", "Removes a network from one Engine")
            .query::<OnNode>().body::<RemoveNetwork>().answers::<Value>(),
        post("/v1/networks/prune", "network prune", "Removes unused networks from a node")
            .query::<OnNode>().body::<PruneNetworks>().answers::<Value>(),
        post("/v1/networks/trace", "network trace", "Why one service can or cannot reach another")
            .read_only().body::<TraceNetwork>().answers::<Traced>(),
        post("/v1/networks/start", "firewall start", "Starts a one-off container behind its firewall")
            .query::<OnNode>().body::<StartFirewalled>(),
        post("/v1/networks/drops", "firewall counters", "Packets that matched each firewall rule")
            .read_only().query::<OnNode>().body::<FirewallLogRequest>().answers::<Vec<RuleHits>>(),
        post("/v1/networks/drops/follow", "firewall follow", "Packets that firewalls drop")
            .read_only().query::<OnNode>().body::<FirewallLogRequest>().lines::<DroppedPacket>(),
        get("/v1/connect", "forward", "A stream to a port of a service")
            .needs(Connect).audited().query::<ConnectTo>().answer(Answer::Upgrade),
        get("/v1/dns", "dns ls", "Records of the zone")
            .answers::<ZoneInfo>(),
        get("/v1/dns/export", "dns export", "The zone as a zone file")
            .answers::<String>(),
        post("/v1/dns/add", "dns add", "Adds records")
            .body::<AddRecord>().answers::<Edited>(),
        post("/v1/dns/remove", "dns rm", "Removes records")
            .body::<RemoveRecord>().answers::<Edited>(),
        post("/v1/dns/import", "dns import", "Adds the records of a zone file")
            .body::<ImportRecords>().answers::<Edited>(),
        post("/v1/dns/check", "dns check", "Checks the delegation of the zone")
            .read_only().body::<CheckZone>().answers::<Checked>(),
        get("/v1/director", "director show", "Settings of LAN addresses and the zone")
            .answers::<Option<Object>>().versioned(DIRECTOR.name, director::SETTINGS),
        put("/v1/director", "director init", "Changes the director's settings; returns warnings")
            .body::<SetDirector>().answers::<Vec<String>>().versioned(DIRECTOR.name, director::SETTINGS),
        delete("/v1/director", "director release", "Deletes the director's settings; counts released addresses")
            .answers::<usize>().versioned(DIRECTOR.name, director::SETTINGS),
        get("/v1/director/table", "director status", "LAN addresses and their services")
            .filtered(visible::director).answers::<DirectorTable>(),
        get("/v1/director/unpublished", "director unpublished", "Services that publish no port")
            .lists::<String>(),
        get("/v1/ingress", "ingress ls", "Settings and routes of the proxy")
            .filtered(visible::ingress).answers::<IngressStatus>().versioned(INGRESS.name, ingress::SETTINGS),
        put("/v1/ingress", "ingress init", "Changes the proxy's settings")
            .body::<SetIngress>().versioned(INGRESS.name, ingress::SETTINGS),
        delete("/v1/ingress", "ingress release", "Deletes the proxy's settings")
            .versioned(INGRESS.name, ingress::SETTINGS),
        get("/v1/ingress/check", "ingress check", "Connects from every node to the tasks behind routes, and checks certificates")
            .filtered(visible::by_stack).query::<CheckRoutes>().answers::<Vec<RouteFinding>>(),
        get("/v1/ingress/explain", "ingress explain", "Which route serves a URL")
            .query::<ExplainUrl>().answers::<wharfie_api::ingress::Explained>(),
        post("/v1/ingress/hosts", "ingress allow", "Lets a stack use a host name of another owner, or ends that")
            .body::<AllowHost>(),
        get("/v1/ingress/root", "ingress ca", "Root certificate of the cluster's own authority")
            .needs(Login).answers::<String>(),
        post("/v1/ingress/renew", "ingress renew", "Orders new certificates for these names")
            .body::<Vec<String>>(),
        get("/v1/ingress/certificates", "ingress certificates", "Names that have a certificate, and its expiry")
            .lists::<CertifiedName>(),
        post("/v1/ingress/certificates", "ingress import", "Stores certificates")
            .body::<Vec<ImportedCertificate>>(),
        put("/v1/ingress/routes/{name}", "ingress add", "Stores a route")
            .body::<Object>().versioned(INGRESS.name, ingress::ADDED),
        delete("/v1/ingress/routes/{name}", "ingress rm", "Removes a route")
            .versioned(INGRESS.name, ingress::ADDED),
        get("/v1/ambassadors", "ambassador ls", "All ambassadors, by name")
            .answers::<Object>(),
        put("/v1/ambassadors/{name}", "ambassador set", "Stores an ambassador")
            .body::<Object>().versioned(INGRESS.name, AMBASSADOR),
        delete("/v1/ambassadors/{name}", "ambassador rm", "Removes an ambassador")
            .versioned(INGRESS.name, AMBASSADOR),
    ]
}

#[rustfmt::skip]
fn of_access() -> Vec<Route> {
    vec![
        get("/v1/whoami", "whoami", "The authenticated user")
            .needs(Login).answers::<Principal>(),
        get("/v1/users", "user ls", "All users")
            .lists::<UserInfo>(),
        post("/v1/users", "user add", "Creates a user")
            .body::<NewUser>(),
        get("/v1/users/{name}", "user inspect", "One user")
            .answers::<UserInfo>().versioned(ACCESS.name, USER),
        post("/v1/users/{name}", "user set", "Changes role and teams")
            .body::<ChangeUser>().versioned(ACCESS.name, USER),
        delete("/v1/users/{name}", "user rm", "Removes a user with all credentials")
            .query::<RevokeQuery>().answers::<Option<Revoked>>().versioned(ACCESS.name, USER),
        put("/v1/users/{name}/password", "user password", "Sets or removes the password for the dashboard")
            .body::<SetPassword>(),
        post("/v1/sessions", "dashboard link", "Creates a one-time link to the dashboard")
            .body::<NewLink>().answers::<IssuedLink>(),
        delete("/v1/sessions", "dashboard log-out-all", "Ends the sessions of all browsers; returns their number")
            .answers::<usize>(),
        get("/v1/tokens", "token ls", "Tokens and client certificates: the user's own, or all for admins")
            .needs(Login).lists::<CredentialInfo>(),
        post("/v1/tokens", "token create", "Creates a token or client certificate")
            .body::<NewCredential>().answers::<IssuedCredential>(),
        delete("/v1/tokens/{id}", "token revoke", "Revokes a credential: the user's own, or any for admins")
            .needs(Login).query::<RevokeQuery>().answers::<Option<Revoked>>(),
        get("/v1/sockets", "socket ls", "Restricted Docker sockets")
            .lists::<SocketInfo>(),
        put("/v1/sockets/{name}", "socket create", "Creates or changes a socket on every node")
            .body::<Socket>().answers::<SocketInfo>().versioned(ACCESS.name, SOCKET),
        delete("/v1/sockets/{name}", "socket rm", "Removes a socket")
            .versioned(ACCESS.name, SOCKET),
        get("/v1/owners", "owner ls", "Owners of stacks")
            .filtered(visible::by_stack).lists::<OwnerInfo>(),
        get("/v1/owners/{name}", "owner inspect", "The owner of a stack")
            .needs(See).answers::<OwnerInfo>().versioned(ACCESS.name, OWNER),
        post("/v1/owners/{name}", "owner set", "Changes the owner or the visibility of a stack")
            .needs(Change).body::<ChangeOwner>().versioned(ACCESS.name, OWNER),
        get("/v1/identity/keys", "identity keys", "Public keys for the tokens of tasks (RFC 7517)")
            .needs(Need::Public).answers::<Object>(),
        get("/.well-known/openid-configuration", "identity configuration", "OpenID Connect discovery document")
            .needs(Need::Public).answers::<Object>(),
        get("/v1/audit", "audit", "The audit trail of all nodes")
            .query::<AuditQuery>().answers::<AuditTrail>(),
    ]
}
