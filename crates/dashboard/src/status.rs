//! The objects and conditions that pages show, as one user sees them.

use wharfie_api::data::{DataSetInfo, WhichDataSets};
use wharfie_api::git::FollowedStack;
use wharfie_api::ingress::{CheckRoutes, IngressLine};
use wharfie_api::{Node, StackInfo, UpdateInfo, routes};
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_core::model::condition::{Code, Condition};

/// Open pages make nodes connect to the tasks behind working routes at most this often.
const MAX_ROUTE_CHECK_AGE_MS: u32 = 30_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    /// With their reports.
    pub(crate) nodes: Vec<Node>,
    pub(crate) stacks: Vec<StackInfo>,
    pub(crate) routes: Vec<IngressLine>,
    /// The volumes and paths with standby copies or backups.
    pub(crate) data_sets: Vec<DataSetInfo>,
    /// The stacks that follow a repository.
    pub(crate) followed: Vec<FollowedStack>,
    /// The services whose images are kept current.
    pub(crate) updates: Vec<UpdateInfo>,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) notes: Vec<String>,
    pub(crate) nodes_up: usize,
    /// Number of running containers.
    pub(crate) running: usize,
}

impl Status {
    pub(crate) async fn fetch(api: &Client) -> Result<Self, Failure> {
        // The check of routes takes seconds if a node fails meanwhile, so the objects are read afterwards.
        let query = CheckRoutes {
            max_age_ms: MAX_ROUTE_CHECK_AGE_MS,
            all: false,
        };
        let summary = api.call(routes::STATUS.query(&query)).await?;
        let data_sets = routes::DATA_SET_LS.query(&WhichDataSets::default());
        Ok(Self {
            nodes: api.call(routes::NODE_LS).await?,
            stacks: api.call(routes::STACK_LS).await?,
            routes: api.call(routes::INGRESS_LS).await?.routes,
            data_sets: api.call(data_sets).await?,
            followed: api.call(routes::GIT_LS).await?,
            updates: api.call(routes::UPDATE_LS).await?,
            conditions: summary.conditions,
            notes: summary.notes,
            nodes_up: summary.nodes_up,
            running: summary.running,
        })
    }

    /// Whether any route or certificate has a problem.
    pub(crate) fn has_failing_routes(&self) -> bool {
        let mut codes = self.conditions.iter().map(|condition| condition.code);
        codes.any(|code| {
            matches!(
                code,
                Code::RouteFailing | Code::RouteClosed | Code::CertificateFailed
            )
        })
    }
}
