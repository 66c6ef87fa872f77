//! Removes BuildKit's cache of single builds. It has a second copy of their layers.

use std::collections::HashMap;

use bollard::query_parameters::PruneBuildOptionsBuilder;
use serde_json::Value;

use crate::{ApiVersion, Engine, Error, compiled_here};

/// Most seconds between the naming of an image and the last use of its cache by that build.
const TOLERANCE_SECONDS: u64 = 5;

fn time(record: &Value, key: &str) -> Option<jiff::Timestamp> {
    record[key].as_str()?.parse().ok()
}

impl Engine {
    /// Removes the cache that was last used by the builds which ended at these times, in seconds since 1970. Records name
    /// no image. The Engine keeps those that an image or another record still needs.
    ///
    /// # Errors
    /// The Engine fails.
    #[compiled_here]
    pub async fn remove_build_cache(&self, ends: &[i64]) -> Result<(), Error> {
        // Older Engines list their cache only together with the size of every volume.
        if ends.is_empty() || self.api() < ApiVersion(1, 42) {
            return Ok(());
        }
        let context = "cannot remove the cache of builds";
        // API 1.52 has moved the list.
        let ApiVersion(major, minor) = self.api().min(ApiVersion(1, 51));
        let usage = self
            .get_json(
                &format!("/v{major}.{minor}/system/df?type=build-cache"),
                context,
            )
            .await?;
        let records = usage["BuildCache"].as_array();
        let is_of_build = |record: &&Value| {
            let used = time(record, "LastUsedAt").map(|used| used.as_second());
            record["Type"] == "regular"
                && record["Shared"] != true
                && ends
                    .iter()
                    .any(|end| used.is_some_and(|used| used.abs_diff(*end) <= TOLERANCE_SECONDS))
        };
        let mut records = Vec::from_iter(records.into_iter().flatten().filter(is_of_build));
        // Later steps hold the earlier ones.
        records.sort_by_key(|record| std::cmp::Reverse(time(record, "CreatedAt")));
        for id in records.iter().filter_map(|record| record["ID"].as_str()) {
            let filters = HashMap::from([("id", vec![id])]);
            let options = PruneBuildOptionsBuilder::default()
                .filters(&filters)
                .build();
            self.docker
                .prune_build(Some(options))
                .await
                .map_err(|e| Error::from_engine(context, e))?;
        }
        Ok(())
    }
}
