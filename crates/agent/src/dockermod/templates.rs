//! Stores the templates in the replicated state, so that every node has them.

use std::sync::Arc;

use serde_json::{Map, Value};
use wharfie_api::TemplateInfo;
use wharfie_api::template;
use wharfie_cluster::{Record, Replica, now_millis};

use crate::context::with_replica;
use crate::error::AgentError;
use crate::kinds::TEMPLATE;
use crate::nodes::Nodes;

/// The templates.
#[derive(Clone)]
pub(crate) struct Templates {
    replica: Arc<Replica>,
    nodes: Arc<Nodes>,
}

impl Templates {
    /// Templates in this replica. Changes are sent to the other nodes.
    pub(crate) fn new(replica: Arc<Replica>, nodes: Arc<Nodes>) -> Self {
        Self { replica, nodes }
    }

    /// All templates, by name.
    ///
    /// # Errors
    /// The store cannot be read.
    pub(crate) async fn list(&self) -> Result<Vec<TemplateInfo>, AgentError> {
        let list = with_replica(&self.replica, |replica| replica.list(TEMPLATE.name)).await?;
        Ok(list.into_iter().map(|record| info(&record)).collect())
    }

    /// The template with a name.
    ///
    /// # Errors
    /// The store cannot be read.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Map<String, Value>>, AgentError> {
        let name = name.to_owned();
        with_replica(&self.replica, move |replica| TEMPLATE.get(replica, &name)).await
    }

    /// Writes a template and returns its description.
    ///
    /// # Errors
    /// The name or the template is invalid, or the store cannot be written.
    pub(crate) async fn put(
        &self,
        name: &str,
        body: Map<String, Value>,
    ) -> Result<TemplateInfo, AgentError> {
        if let Some(fault) = template::name_fault(name) {
            return Err(AgentError::invalid(fault));
        }
        template::check(&body)
            .map_err(|f| AgentError::invalid(f.of(&format!("template {name}"))))?;
        let name = name.to_owned();
        let written = with_replica(&self.replica, move |replica| {
            let value = Some(Value::Object(body));
            let of = ("template put", now_millis());
            replica.put((TEMPLATE.name, &name), value, of, None)
        });
        let record = written.await?;
        let shown = info(&record);
        self.nodes.send_records(vec![record]);
        Ok(shown)
    }

    /// Removes a template. Returns false if there is none with this name.
    ///
    /// # Errors
    /// The store cannot be written.
    pub(crate) async fn remove(&self, name: &str) -> Result<bool, AgentError> {
        let name = name.to_owned();
        let removed = with_replica(&self.replica, move |replica| {
            let current = replica.get(TEMPLATE.name, &name)?;
            if current.is_none_or(|o| o.value.is_none()) {
                return Ok(None);
            }
            let of = ("template rm", now_millis());
            replica
                .put((TEMPLATE.name, &name), None, of, None)
                .map(Some)
        });
        let removed = removed.await?;
        let existed = removed.is_some();
        self.nodes.send_records(removed.into_iter().collect());
        Ok(existed)
    }
}

fn info(record: &Record) -> TemplateInfo {
    let image = record.value.as_ref().and_then(|v| v["Image"].as_str());
    TemplateInfo {
        name: record.name.clone(),
        image: image.unwrap_or_default().to_owned(),
        revision: record.revision,
        time: record.time(),
    }
}
