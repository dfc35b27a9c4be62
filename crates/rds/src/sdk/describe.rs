//! The RDS `Describe*` calls. Any field of a response may be missing.

use std::time::Duration;

use aws_sdk_rds::types::{DbInstance, PendingModifiedValues, SourceType};
use cluster::rds::observation::{EXCLUDE_TAG, InstanceDescription};
use cluster::rds::{InstanceId, InstanceMembership, InstanceSpec, RdsInstance, StorageSpec};

use super::{Aws, PAGES_MAX, failed, too_many_pages, unix_ms};
use crate::{DbCluster, Error, RdsEvent};

const INSTANCES: &str = "rds:DescribeDBInstances";
const CLUSTERS: &str = "rds:DescribeDBClusters";
const EVENTS: &str = "rds:DescribeEvents";

impl Aws {
    /// Lists all instances in `region`, of any engine.
    pub async fn instances(&self, region: &str) -> Result<Vec<InstanceDescription>, Error> {
        let mut pages = self.rds(region).await?.describe_db_instances().into_paginator().send();
        let mut all = Vec::new();
        for _ in 0..PAGES_MAX {
            let Some(page) = pages.try_next().await.map_err(failed(INSTANCES, region))? else {
                return Ok(all);
            };
            all.extend(page.db_instances().iter().map(|one| description(one, region)));
        }
        Err(too_many_pages(INSTANCES, region))
    }

    /// Describes one instance. `Error::is_not_found` identifies a missing instance.
    pub async fn instance(&self, id: &InstanceId) -> Result<InstanceDescription, Error> {
        let request = self.rds(&id.region).await?.describe_db_instances().db_instance_identifier(&id.name);
        let page = Box::pin(request.send()).await.map_err(failed(INSTANCES, &id.region))?;
        let mut all = page.db_instances().iter().map(|one| description(one, &id.region));
        // Match the ID, because an empty identifier makes RDS list all instances.
        all.find(|one| one.instance.id == *id).ok_or_else(|| unlisted(INSTANCES, "DBInstanceNotFound", id))
    }

    pub async fn cluster(&self, id: &InstanceId) -> Result<DbCluster, Error> {
        let request = self.rds(&id.region).await?.describe_db_clusters().db_cluster_identifier(&id.name);
        let page = Box::pin(request.send()).await.map_err(failed(CLUSTERS, &id.region))?;
        let found = page.db_clusters().iter().find(|c| c.db_cluster_identifier() == Some(&id.name));
        let found = found.ok_or_else(|| unlisted(CLUSTERS, "DBClusterNotFoundFault", id))?;
        let members = |writes: bool| {
            let all = found.db_cluster_members().iter();
            let such = all.filter(move |m| m.is_cluster_writer.unwrap_or(false) == writes);
            such.filter_map(|m| m.db_instance_identifier.clone())
        };
        let status = found.status().unwrap_or("unknown").to_string();
        Ok(DbCluster {
            arn: found.db_cluster_arn().unwrap_or_default().into(),
            status,
            writer: members(true).next(),
            readers: members(false).collect(),
        })
    }

    /// Lists the events of one instance or of the whole region, oldest first, going back `last` (at most 14
    /// days).
    pub async fn events(
        &self,
        region: &str,
        instance: Option<&str>,
        last: Duration,
    ) -> Result<Vec<RdsEvent>, Error> {
        let minutes = i32::try_from(last.as_secs().div_ceil(60)).unwrap_or(i32::MAX);
        let request = self.rds(region).await?.describe_events().duration(minutes);
        let request = request
            .set_source_identifier(instance.map(Into::into))
            .set_source_type(instance.map(|_| SourceType::DbInstance));
        let (mut pages, mut all) = (request.into_paginator().send(), Vec::<RdsEvent>::new());
        for _ in 0..PAGES_MAX {
            let Some(page) = pages.try_next().await.map_err(failed(EVENTS, region))? else {
                all.sort_by_key(|event| event.at_ms);
                return Ok(all);
            };
            all.extend(page.events().iter().map(|event| RdsEvent {
                at_ms: event.date().map_or(0, unix_ms),
                source: event.source_identifier().unwrap_or_default().into(),
                message: event.message().unwrap_or_default().into(),
                categories: event.event_categories().into(),
            }));
        }
        Err(too_many_pages(EVENTS, region))
    }
}

fn unlisted(call: &'static str, code: &str, id: &InstanceId) -> Error {
    let message = format!("the response does not list '{}'", id.name);
    Error::Refused { call, region: id.region.clone(), code: code.into(), message }
}

fn description(one: &DbInstance, region: &str) -> InstanceDescription {
    let text = |field: Option<&str>| field.unwrap_or_default().to_string();
    let endpoint = one.endpoint().and_then(|e| Some(format!("{}:{}", e.address()?, e.port()?)));
    let nothing = PendingModifiedValues::builder().build();
    let mut pending = one.pending_modified_values().unwrap_or(&nothing).clone();
    let replicas = one.read_replica_db_instance_identifiers();
    let trouble = one.status_infos().iter().find(|info| info.normal() == Some(false));
    InstanceDescription {
        instance: RdsInstance {
            id: InstanceId::parse(&text(one.db_instance_identifier()), region),
            resource: text(one.dbi_resource_id()),
            address: endpoint.unwrap_or_default(),
            standing: InstanceMembership::Serving,
            was_tried: false,
            was_accepted: false,
            is_unconfirmed: false,
            shape: shape(one),
        },
        arn: text(one.db_instance_arn()),
        status: one.db_instance_status().unwrap_or("unknown").into(),
        engine: text(one.engine()),
        version: text(one.engine_version()),
        standby_zone: non_empty(one.secondary_availability_zone()),
        pending_multi_az: pending.multi_az.take(),
        pending_other: pending != nothing,
        source: non_empty(one.read_replica_source_db_instance_identifier())
            .map(|id| InstanceId::parse(&id, region)),
        replicas: replicas.iter().map(|id| InstanceId::parse(id, region)).collect(),
        replication_trouble: trouble.and_then(|info| non_empty(info.message()).or(non_empty(info.status()))),
        cluster: non_empty(one.db_cluster_identifier()),
        source_cluster: non_empty(one.read_replica_source_db_cluster_identifier()),
        has_managed_password: one.master_user_secret().is_some(),
        excluded: one.tag_list().iter().any(|tag| {
            tag.key() == Some(EXCLUDE_TAG) && !tag.value().unwrap_or_default().eq_ignore_ascii_case("false")
        }),
    }
}

fn shape(one: &DbInstance) -> InstanceSpec {
    let groups = one.vpc_security_groups().iter().filter(|group| group.status() != Some("removing"));
    let mut security_groups: Vec<String> =
        groups.filter_map(|group| non_empty(group.vpc_security_group_id())).collect();
    security_groups.sort();
    let parameter_groups = one.db_parameter_groups();
    InstanceSpec {
        class: non_empty(one.db_instance_class()),
        zone: non_empty(one.availability_zone()),
        multi_az: one.multi_az().unwrap_or(false),
        subnet_group: non_empty(one.db_subnet_group().and_then(|group| group.db_subnet_group_name())),
        security_groups,
        kms_key: non_empty(one.kms_key_id()),
        publicly_accessible: one.publicly_accessible().unwrap_or(false),
        iam_authentication: one.iam_database_authentication_enabled().unwrap_or(false),
        backup_days: one.backup_retention_period().unwrap_or(0),
        deletion_protection: one.deletion_protection().unwrap_or(false),
        storage: StorageSpec {
            kind: non_empty(one.storage_type()),
            size_gib: one.allocated_storage().unwrap_or(0),
            limit_gib: one.max_allocated_storage().unwrap_or(0),
            iops: one.iops().unwrap_or(0),
            throughput: one.storage_throughput().unwrap_or(0),
        },
        parameter_group: parameter_groups.iter().find_map(|group| non_empty(group.db_parameter_group_name())),
    }
}

fn non_empty(field: Option<&str>) -> Option<String> {
    field.filter(|text| !text.is_empty()).map(Into::into)
}
