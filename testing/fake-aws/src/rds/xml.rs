//! Renders instances, clusters and events as RDS XML.

use crate::world::{Event, Fleet, Instance, InstanceKey, InstanceSettings, PendingChanges, arn};

pub fn element(name: &str, children: impl IntoIterator<Item = String>) -> String {
    format!("<{name}>{}</{name}>", String::from_iter(children))
}

pub fn text(name: &str, value: impl ToString) -> String {
    element(name, [value.to_string().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")])
}

pub fn optional(name: &str, value: Option<impl ToString>) -> String {
    value.map(|value| text(name, value)).unwrap_or_default()
}

pub fn resource_id(key: InstanceKey) -> String {
    format!("db-FAKE{key:022}")
}

pub fn instance(fleet: &Fleet, key: InstanceKey, version: &str) -> String {
    let instance @ Instance { settings, endpoint, .. } = &fleet[key];
    let name = |other: InstanceKey| {
        if fleet[other].region == instance.region { fleet[other].id.clone() } else { fleet[other].arn() }
    };
    let replicas = fleet.replicas(key).map(|replica| text("ReadReplicaDBInstanceIdentifier", name(replica)));
    let parameters =
        [text("DBParameterGroupName", &settings.parameter_group), text("ParameterApplyStatus", "in-sync")];
    let subnets = [
        text("DBSubnetGroupName", &settings.subnet_group),
        text("VpcId", format!("vpc-{}", instance.region)),
    ];
    let mut fields = vec![
        text("DBInstanceIdentifier", &instance.id),
        text("DBInstanceArn", instance.arn()),
        text("DbiResourceId", resource_id(key)),
        text("DBInstanceStatus", fleet.status(key)),
        text("DBInstanceClass", &settings.class),
        text("DBName", &settings.database),
        text("AvailabilityZone", &settings.zone),
        optional("SecondaryAvailabilityZone", settings.secondary_zone.as_ref()),
        text("MultiAZ", settings.secondary_zone.is_some()),
        optional("DBClusterIdentifier", instance.cluster.map(|at| &fleet.clusters[at].id)),
        optional("ReadReplicaSourceDBInstanceIdentifier", instance.source.map(name)),
        element("ReadReplicaDBInstanceIdentifiers", replicas),
        element("DBParameterGroups", [element("DBParameterGroup", parameters)]),
        element("DBSubnetGroup", subnets),
        pending(&instance.pending),
        groups(instance),
        common(settings, version),
    ];
    if settings.managed_password {
        fields.push(element("MasterUserSecret", [text("SecretStatus", "active")]));
    }
    if instance.status != "creating" {
        fields.push(text("InstanceCreateTime", format!("{:.3}", instance.created)));
        fields.push(element(
            "Endpoint",
            [text("Address", crate::names::host(fleet, instance)), text("Port", endpoint.port())],
        ));
        fields.extend(instance.source.map(|source| replication(instance, &fleet[source])));
    }
    element("DBInstance", fields)
}

pub fn cluster_status(fleet: &Fleet, at: usize) -> &'static str {
    match &fleet.clusters[at] {
        cluster if cluster.failing_over => "failing-over",
        cluster if cluster.members.iter().any(|&key| fleet[key].status == "creating") => "creating",
        _ => "available",
    }
}

pub fn cluster(fleet: &Fleet, at: usize, version: &str) -> String {
    let cluster = &fleet.clusters[at];
    let writer = &fleet[cluster.writer];
    let member = |&key: &InstanceKey| {
        let fields =
            [text("DBInstanceIdentifier", &fleet[key].id), text("IsClusterWriter", key == cluster.writer)];
        element("DBClusterMember", fields)
    };
    let zones = cluster.members.iter().map(|&key| text("AvailabilityZone", &fleet[key].settings.zone));
    let fields = [
        text("DBClusterIdentifier", &cluster.id),
        text("DBClusterArn", arn(&cluster.region, "cluster", &cluster.id)),
        text("DBClusterInstanceClass", &writer.settings.class),
        text("DatabaseName", &writer.settings.database),
        text("Status", cluster_status(fleet, at)),
        text("MultiAZ", true),
        text("Endpoint", cluster.endpoint.ip()),
        text("ReaderEndpoint", cluster.reader_endpoint.ip()),
        text("Port", cluster.endpoint.port()),
        element("AvailabilityZones", zones),
        element("DBClusterMembers", cluster.members.iter().map(member)),
        groups(writer),
        common(&writer.settings, version),
    ];
    element("DBCluster", fields)
}

pub fn source_type(event: &Event) -> &'static str {
    if event.of_cluster { "db-cluster" } else { "db-instance" }
}

pub fn event(event: &Event) -> String {
    let fields = [
        text("SourceIdentifier", &event.id),
        text("SourceType", source_type(event)),
        text("SourceArn", arn(&event.region, if event.of_cluster { "cluster" } else { "db" }, &event.id)),
        text("Message", &event.message),
        text("Date", format!("{:.3}", event.at)),
        element(
            "EventCategories",
            (!event.category.is_empty()).then(|| text("EventCategory", event.category)),
        ),
    ];
    element("Event", fields)
}

fn common(settings: &InstanceSettings, version: &str) -> String {
    let tags =
        settings.tags.iter().map(|(key, value)| element("Tag", [text("Key", key), text("Value", value)]));
    String::from_iter([
        text("Engine", "postgres"),
        text("EngineVersion", settings.version.as_deref().unwrap_or(version)),
        text("MasterUsername", &settings.master),
        text("AllocatedStorage", settings.storage_gib),
        text("StorageType", &settings.volume.kind),
        optional("Iops", settings.volume.iops),
        optional("StorageThroughput", settings.volume.throughput),
        optional("MaxAllocatedStorage", settings.volume.limit_gib),
        text("BackupRetentionPeriod", settings.backup_days),
        text("StorageEncrypted", settings.kms_key.is_some()),
        optional("KmsKeyId", settings.kms_key.as_ref()),
        text("DeletionProtection", settings.protected),
        text("PubliclyAccessible", settings.public),
        text("IAMDatabaseAuthenticationEnabled", settings.iam),
        element("TagList", tags),
    ])
}

fn pending(pending: &PendingChanges) -> String {
    let fields = [
        optional("DBInstanceIdentifier", pending.id.as_ref()),
        optional("DBInstanceClass", pending.class.as_ref()),
        optional("MultiAZ", pending.multi_az),
        optional("BackupRetentionPeriod", pending.backup_days),
        optional("IAMDatabaseAuthenticationEnabled", pending.iam),
    ];
    element("PendingModifiedValues", fields)
}

fn groups(instance: &Instance) -> String {
    let now = &instance.settings.groups;
    let next = instance.condition.next_groups.as_ref().unwrap_or(now);
    let old = now.iter().map(|id| (id, if next.contains(id) { "active" } else { "removing" }));
    let new = next.iter().filter(|id| !now.contains(id)).map(|id| (id, "adding"));
    let membership = |(id, status)| {
        element("VpcSecurityGroupMembership", [text("VpcSecurityGroupId", id), text("Status", status)])
    };
    element("VpcSecurityGroups", old.chain(new).map(membership))
}

fn replication(replica: &Instance, source: &Instance) -> String {
    let status = match (source.is_deleted(), replica.condition.streaming) {
        (true, _) => "terminated",
        (false, true) => "replicating",
        (false, false) => "error",
    };
    let fields = [
        text("StatusType", "read replication"),
        text("Normal", status == "replicating"),
        text("Status", status),
        optional("Message", (status == "error").then_some("Replication has stopped.")),
    ];
    element("StatusInfos", [element("DBInstanceStatusInfo", fields)])
}
