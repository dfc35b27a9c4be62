# A primary, a replica in another zone, one in another region, and a fence in each region.
# README.md beside this file says how to run it, and what to do after a failover.

terraform {
  required_version = ">= 1.11" # write-only arguments keep the password out of plan and state
  required_providers {
    aws = { source = "hashicorp/aws", version = "~> 6.0" }
  }
}

variable "regions" {
  description = "Where the primary is, and where the far replica is."
  type        = object({ home = string, far = string })
  default     = { home = "us-east-1", far = "us-west-2" }
}

variable "instance_class" {
  description = "The same for all three: each may become the primary."
  type        = string
  default     = "db.t4g.medium"
}

variable "clients_cidr" {
  description = "The addresses of observers and proxies."
  type        = string
}

variable "master_password" {
  description = "Not managed by RDS, which refuses read replicas of a source with a managed password."
  type        = string
  sensitive   = true
  ephemeral   = true
}

provider "aws" {
  region = var.regions.home
}

data "aws_availability_zones" "home" {
  filter {
    name   = "zone-type"
    values = ["availability-zone"]
  }
}

resource "aws_security_group" "clients" {
  for_each    = var.regions
  region      = each.value
  name        = "shop-clients"
  description = "PostgreSQL for observers and proxies"
  ingress {
    protocol    = "tcp"
    from_port   = 5432
    to_port     = 5432
    cidr_blocks = [var.clients_cidr]
  }
}

resource "aws_security_group" "fence" {
  for_each    = var.regions
  region      = each.value
  name        = "shop-fence"
  description = "No rules: replaces the groups of a former primary"
  ingress     = []
  egress      = []
}

resource "aws_db_instance" "primary" {
  identifier                          = "shop"
  engine                              = "postgres"
  instance_class                      = var.instance_class
  availability_zone                   = data.aws_availability_zones.home.names[0]
  allocated_storage                   = 20
  storage_type                        = "gp3"
  storage_encrypted                   = true
  backup_retention_period             = 7 # no replicas without backups
  db_name                             = "shop"
  username                            = "master"
  password_wo                         = var.master_password
  password_wo_version                 = 1
  iam_database_authentication_enabled = true
  vpc_security_group_ids              = [aws_security_group.clients["home"].id]
  final_snapshot_identifier           = "shop-final"

  # An apply after a failover must not lift the fence.
  lifecycle {
    ignore_changes = [identifier, vpc_security_group_ids, availability_zone]
  }
}

# A key is of one region, so the far replica needs its own.
data "aws_kms_key" "far" {
  region = var.regions.far
  key_id = "alias/aws/rds"
}

resource "aws_db_instance" "replica" {
  for_each                            = { home = "shop-near", far = "shop-far" }
  region                              = var.regions[each.key]
  identifier                          = each.value
  replicate_source_db                 = each.key == "far" ? aws_db_instance.primary.arn : aws_db_instance.primary.identifier
  instance_class                      = var.instance_class
  availability_zone                   = each.key == "far" ? null : data.aws_availability_zones.home.names[1]
  storage_encrypted                   = true
  kms_key_id                          = each.key == "far" ? data.aws_kms_key.far.arn : null
  iam_database_authentication_enabled = true
  vpc_security_group_ids              = [aws_security_group.clients[each.key].id]
  skip_final_snapshot                 = true

  # Once promoted, it holds the only current data.
  lifecycle {
    prevent_destroy = true
    ignore_changes  = [identifier, vpc_security_group_ids, availability_zone, replicate_source_db]
  }
}

output "instances" {
  value = concat([aws_db_instance.primary.arn], values(aws_db_instance.replica)[*].arn)
}

output "fences" {
  value = { for group in aws_security_group.fence : group.region => group.id }
}
