//! Deploys an update: pulls it by its digest, takes snapshots of the service's volumes, and asks for a rollout. The
//! stack's coordinator watches that, and rolls it back, also if this node is lost.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use tracing::{info, warn};
use wharfie_access::{Caller, Principal, Role};
use wharfie_api::data::{DataProgress, OfDataSet};
use wharfie_api::{Request, StackInfo, What, routes};
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_core::desired::service_of;
use wharfie_core::report::DELIVERY_LEVEL;
use wharfie_core::updates::{self, Offer, UpdateState};
use wharfie_core::{Stack, data};

use super::{UpdateManager, Watched};
use crate::data_status;
use crate::error::AgentError;
use crate::kinds::UPDATE;
use crate::nodes::proxy::client_as;

/// Time for a pull, and for a rollout. Other updates wait meanwhile.
const STEP_TIMEOUT: Duration = Duration::from_secs(3_600);

/// An update whose image and snapshots are there.
struct Ready {
    request: Request,
    /// Ids of the snapshots.
    snapshots: Vec<String>,
}

fn from_client(failure: Failure) -> AgentError {
    AgentError::failed(failure.text())
}

async fn within<T>(
    what: &str,
    work: impl Future<Output = Result<T, AgentError>>,
) -> Result<T, AgentError> {
    let late = |_| {
        Err(AgentError::failed(format!(
            "{what} has not finished within an hour"
        )))
    };
    tokio::time::timeout(STEP_TIMEOUT, work)
        .await
        .unwrap_or_else(late)
}

impl UpdateManager {
    pub(super) async fn deploy(
        &self,
        api: &Router,
        service: &Watched<'_>,
        offer: &Offer,
    ) -> Result<(), AgentError> {
        // `up` would start a service that a user has stopped.
        if service
            .stack
            .halted
            .iter()
            .any(|task| service_of(task) == service.service)
        {
            return Ok(());
        }
        let caller = Caller {
            principal: Arc::new(Principal::new("updates:", Role::Admin)),
            source: "x-wharfie.updates".into(),
        };
        let (client, stack) = (client_as(api, &caller), &service.stack.project.name);
        let ready = match self.prepare(&client, service, offer).await {
            Ok(ready) => ready,
            Err(failure) => {
                warn!(
                    service = service.key(),
                    "its update cannot begin: {}",
                    failure.text()
                );
                return self
                    .amend(service, |state| state.error = Some(failure.text()))
                    .await;
            }
        };
        let Some(Ready { request, snapshots }) = ready else {
            // Another manifest for the same content, such as an index with one more platform.
            return self
                .amend(service, |state| {
                    (state.same_content, state.offer) = (offer.digest.clone(), None)
                })
                .await;
        };
        // Noted first: after a rollback, the node that takes over must not try the image again.
        self.amend(service, |state| state.was_tried = true).await?;
        let mut has_begun = false;
        let changed = async {
            client
                .change_stack(stack, &request, |_| has_begun = true)
                .await
                .map_err(AgentError::all)
        };
        let name = format!("{}@{}", offer.image, offer.digest);
        match within("the rollout", changed).await {
            Ok(_) => {
                info!(service = service.key(), image = name, "updated");
                self.notify(service, "updated", &format!("it was updated to {name}"));
                Ok(())
            }
            Err(failure) => {
                let kept = snapshots
                    .iter()
                    .map(|id| format!("; snapshot {id} has the data from before the update"));
                let why = failure.what + &kept.collect::<String>();
                warn!(
                    service = service.key(),
                    image = name,
                    "the update has failed: {why}"
                );
                self.amend(service, |state| state.note_failure(why.clone(), has_begun))
                    .await?;
                self.notify(
                    service,
                    "update-failed",
                    &format!("the update to {name} has failed: {why}"),
                );
                Ok(())
            }
        }
    }

    async fn amend(
        &self,
        service: &Watched<'_>,
        change: impl FnOnce(&mut UpdateState),
    ) -> Result<(), AgentError> {
        let _checking = self.checking.lock().await;
        let mut state = service.state(&self.context);
        change(&mut state);
        self.context
            .put_everywhere(UPDATE.put(service.key(), &state), "update")
            .await
    }

    /// Does all that leaves the stack as it is. `None` if the service runs the same content already.
    async fn prepare(
        &self,
        client: &Client,
        service: &Watched<'_>,
        offer: &Offer,
    ) -> Result<Option<Ready>, AgentError> {
        self.context
            .check_level(DELIVERY_LEVEL, "automatic updates", false)?;
        let (project, engine) = (&service.stack.project, self.context.engine()?);
        let takes_snapshot = service.policy.takes_snapshot;
        if let Some(data) =
            updates::uncovered_data(service.stack, service.service).filter(|_| takes_snapshot)
        {
            return Err(AgentError::failed(format!("no snapshot of {data} can be taken before the update")).help(
                "for a path, give the service `x-wharfie.snapshots`; or do without: `updates: {snapshot: false}`",
            ));
        }
        let reference = format!("{}@{}", updates::without_tag(&offer.image), offer.digest);
        if engine.image(&reference).await?.is_none() {
            let platform = project
                .any_service(service.service)
                .map_or("", |service| &service.platform);
            within("the pull", async {
                Ok(engine.pull(&reference, platform, &mut |_| {}).await?)
            })
            .await?;
            self.images.claim(&reference, &offer.image).await;
        }
        let image = engine
            .image(&reference)
            .await?
            .ok_or_else(|| AgentError::failed(format!("{reference} is gone after its pull")))?;
        if offer.image == service.image()
            && project
                .builds
                .get(service.service)
                .is_some_and(|build| image.is(build))
        {
            return Ok(None);
        }
        let snapshots = if takes_snapshot {
            self.take_snapshots(client, service).await?
        } else {
            Vec::new()
        };
        // The revision first: a stack that is newer than it can only make the request fail.
        let info: StackInfo = client
            .call(routes::STACK_INSPECT.at([&project.name]))
            .await
            .map_err(from_client)?;
        let stack: Arc<Stack> = self.context.cache.desired(&project.name);
        let definition = |stack: &Stack| {
            (
                stack.project.any_service(service.service).cloned(),
                stack.project.builds.get(service.service).cloned(),
                stack.halted.clone(),
            )
        };
        if definition(&stack) != definition(service.stack) || !self.has_duty(&stack) {
            return Err(AgentError::failed(
                "the service or the cluster has changed since the check",
            ));
        }
        let request = Request {
            images: [(offer.image.clone(), image.id.clone())].into(),
            if_revision: Some(info.revision),
            ..Request::new(What::Intent(Box::new(updates::request(
                &stack,
                service.service,
                &offer.image,
            ))))
        };
        Ok(Some(Ready { request, snapshots }))
    }

    async fn take_snapshots(
        &self,
        client: &Client,
        service: &Watched<'_>,
    ) -> Result<Vec<String>, AgentError> {
        let (project, mut ids) = (&service.stack.project, Vec::new());
        for set in data::sets(service.stack)
            .iter()
            .filter(|set| set.services.contains(service.service))
        {
            let node = data_status::holder(&self.context, set).unwrap_or_default();
            let (route, of) = (
                routes::SNAPSHOT_CREATE.at([&project.name]).on(&node),
                OfDataSet {
                    volume: set.name().to_owned(),
                    is_for_update: true,
                },
            );
            let taken = client.lines(route, &of, |progress| match progress {
                DataProgress::Done { snapshots } => Some(Ok(snapshots)),
                DataProgress::Failed { fault } => Some(Err(Failure::from(fault))),
                _ => None,
            });
            let snapshots = taken.await.and_then(|taken| taken).map_err(|failure| {
                AgentError::failed(format!(
                    "no snapshot of {} can be taken before the update: {}",
                    set.name(),
                    failure.text()
                ))
            })?;
            ids.extend(snapshots.into_iter().map(|snapshot| snapshot.id));
        }
        Ok(ids)
    }
}
