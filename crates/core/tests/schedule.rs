//! Placement: each rule with the reason that it gives, then properties that hold for any cluster.

mod any;
mod host_needs;
mod local_data;
mod rules;
mod test_cluster;
