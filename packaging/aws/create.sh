#!/usr/bin/env bash
# A primary, a replica in another zone, one in another region, and a fence in each region.
# May be run again: it makes what is missing, and changes no instance that exists.
set -euo pipefail
shopt -s inherit_errexit

fail() { echo "$*" >&2; exit 2; }

[[ $# == 2 ]] || fail "usage: [REGION=..] [FAR_REGION=..] [CLASS=..] $0 CLIENTS_CIDR PASSWORD_FILE"
cidr=$1 password_file=$2
home=${REGION:-us-east-1} far=${FAR_REGION:-us-west-2} class=${CLASS:-db.t4g.medium}
export AWS_PAGER='' AWS_DEFAULT_OUTPUT=text

command -v aws >/dev/null || fail "The AWS CLI was not found. Install it."
[[ $cidr =~ ^([0-9]+\.){3}[0-9]+/[0-9]+$ ]] || fail "$cidr is no range of addresses. Give one like 10.0.0.0/16."
[[ $home != "$far" ]] || fail "Both regions are $home. Set FAR_REGION to another."
[[ -r $password_file ]] || fail "$password_file cannot be read. Put the master's password there, with mode 0600."
password=$(<"$password_file")
((${#password} >= 8)) || fail "The password is too short. RDS wants 8 characters or more."

# Runs a command, and takes the error code $1 for "done before".
unless() {
    local said
    said=$("${@:2}" 2>&1) || [[ $said == *"($1)"* ]] || { echo "$said" >&2; return 1; }
}

# REGION NAME DESCRIPTION: prints the id of that group in the default VPC.
group() {
    unless InvalidGroup.Duplicate aws ec2 create-security-group --region "$1" --group-name "$2" --description "$3"
    aws ec2 wait security-group-exists --region "$1" --group-names "$2"
    aws ec2 describe-security-groups --region "$1" --group-names "$2" --query 'SecurityGroups[0].GroupId'
}

# REGION NAME: prints the ARN of that instance, or nothing.
arn() {
    aws rds describe-db-instances --region "$1" --filters "Name=db-instance-id,Values=$2" \
        --query 'DBInstances[].DBInstanceArn'
}

# REGION NAME VERB OPTION...: creates the instance if it is missing, and waits up to 30 minutes.
instance() {
    local found
    found=$(arn "$1" "$2")
    if [[ -z $found ]]; then
        aws rds "${@:3}" --region "$1" --db-instance-identifier "$2" --db-instance-class "$class" \
            --vpc-security-group-ids "${clients[$1]}" --no-publicly-accessible \
            --enable-iam-database-authentication >/dev/null
    fi
    echo "waiting for $2 in $1" >&2
    aws rds wait db-instance-available --region "$1" --db-instance-identifier "$2"
    arn "$1" "$2"
}

declare -A clients
for region in "$home" "$far"; do
    clients[$region]=$(group "$region" shop-clients "PostgreSQL for observers and proxies")
    unless InvalidPermission.Duplicate aws ec2 authorize-security-group-ingress --region "$region" \
        --group-id "${clients[$region]}" --protocol tcp --port 5432 --cidr "$cidr"
    fence=$(group "$region" shop-fence "No rules: replaces the groups of a former primary")
    unless InvalidPermission.NotFound aws ec2 revoke-security-group-egress --region "$region" \
        --group-id "$fence" --ip-permissions 'IpProtocol=-1,IpRanges=[{CidrIp=0.0.0.0/0}]'
    echo "fence in $region: $fence"
done

zones=$(aws ec2 describe-availability-zones --region "$home" \
    --filters Name=zone-type,Values=availability-zone --query 'AvailabilityZones[].ZoneName')
read -r first_zone second_zone _ <<<"$zones"

# Through a pipe, the password is in no argument. RDS may not manage it: it would refuse the replicas.
instance "$home" shop create-db-instance --engine postgres --availability-zone "$first_zone" \
    --allocated-storage 20 --storage-type gp3 --storage-encrypted --backup-retention-period 7 \
    --db-name shop --master-username master --master-user-password file://<(printf %s "$password")
instance "$home" shop-near create-db-instance-read-replica \
    --source-db-instance-identifier shop --availability-zone "$second_zone"
primary=$(arn "$home" shop)
instance "$far" shop-far create-db-instance-read-replica \
    --source-db-instance-identifier "$primary" --kms-key-id alias/aws/rds
