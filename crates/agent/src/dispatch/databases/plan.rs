//! Compares a declaration with the catalog, and lists the statements that remove the differences.

use api::databases::{DatabasesBody, DeclaredDatabase, DeclaredRole, invalid};
use cluster::CodedError;
use postgres::quote::{identifier, literal};
use postgres::secrets::application;

use super::catalog::{Catalog, Database, Role};

#[derive(Default)]
pub(super) struct Plan {
    pub roles: Vec<Step>,
    /// CREATE DATABASE cannot run in a transaction.
    pub new_databases: Vec<Step>,
    pub databases: Vec<Step>,
    /// Each step with the database in which it runs.
    pub extensions: Vec<(String, Step)>,
    pub warnings: Vec<String>,
}

pub(super) struct Step {
    /// Completes "could not ...".
    pub description: String,
    /// May hold a password verifier.
    pub statement: String,
}

impl Plan {
    /// Hashes the passwords, and so must not run on an event loop.
    pub fn new(declared: &DatabasesBody, catalog: &Catalog) -> Result<Self, CodedError> {
        check_names(declared, catalog)?;
        let mut plan = Self::default();
        // All roles come first, because they may be granted to each other.
        for name in declared.roles.keys().filter(|name| !catalog.roles.contains_key(*name)) {
            plan.roles.push(Step {
                description: format!("create role \"{name}\""),
                statement: format!("CREATE ROLE {}", identifier(name)),
            });
        }
        for (name, wanted) in &declared.roles {
            plan.update_role(name, wanted, catalog.roles.get(name).unwrap_or(&Role::default()));
        }
        for (name, wanted) in &declared.databases {
            if let Some(found) = catalog.databases.get(name) {
                plan.update_database(name, wanted, found);
            } else {
                let created = plan.create_database(name, wanted);
                plan.update_database(name, wanted, &created);
            }
        }
        Ok(plan)
    }

    /// The descriptions of all steps, in the order in which they run.
    pub fn changes(&self) -> Vec<String> {
        let extensions = self.extensions.iter().map(|(_, step)| step);
        let steps = self.roles.iter().chain(&self.new_databases).chain(&self.databases).chain(extensions);
        steps.map(|step| step.description.clone()).collect()
    }

    fn update_role(&mut self, name: &str, wanted: &DeclaredRole, found: &Role) {
        let role = identifier(name);
        if let Some(password) = &wanted.password
            && !application::is_stored(name, password, &found.verifier)
        {
            self.roles.push(Step {
                description: format!("set the password of role \"{name}\""),
                statement: format!(
                    "ALTER ROLE {role} PASSWORD {}",
                    literal(&application::verifier(password))
                ),
            });
        }
        if wanted.can_log_in() == Some(!found.can_log_in) {
            let attribute = if found.can_log_in { "NOLOGIN" } else { "LOGIN" };
            self.roles.push(Step {
                description: format!("set {attribute} for role \"{name}\""),
                statement: format!("ALTER ROLE {role} {attribute}"),
            });
        }
        let Some(groups) = &wanted.member_of else { return };
        for group in groups.difference(&found.member_of) {
            self.roles.push(Step {
                description: format!("grant role \"{group}\" to \"{name}\""),
                statement: format!("GRANT {} TO {role}", identifier(group)),
            });
        }
        for group in found.member_of.difference(groups) {
            self.warnings.push(format!(
                "role \"{name}\" remains a member of \"{group}\", which is not declared. To remove it, run: \
                 REVOKE {} FROM {role}",
                identifier(group)
            ));
        }
    }

    /// Returns the database as the new step leaves it.
    fn create_database(&mut self, name: &str, wanted: &DeclaredDatabase) -> Database {
        let owner = wanted.owner.as_deref().map(|owner| format!(" OWNER {}", identifier(owner)));
        self.new_databases.push(Step {
            description: format!("create database \"{name}\""),
            statement: format!("CREATE DATABASE {}{}", identifier(name), owner.unwrap_or_default()),
        });
        Database { owner: wanted.owner.clone().unwrap_or_default(), is_public: true, ..Database::default() }
    }

    fn update_database(&mut self, name: &str, wanted: &DeclaredDatabase, found: &Database) {
        let database = identifier(name);
        let owner = wanted.owner.as_ref().unwrap_or(&found.owner);
        if *owner != found.owner {
            self.databases.push(Step {
                description: format!("make \"{owner}\" the owner of database \"{name}\""),
                statement: format!("ALTER DATABASE {database} OWNER TO {}", identifier(owner)),
            });
        }
        for extension in wanted.extensions.difference(&found.extensions) {
            let step = Step {
                description: format!("create extension \"{extension}\" in database \"{name}\""),
                // The template, or an earlier CASCADE, may have provided it.
                statement: format!("CREATE EXTENSION IF NOT EXISTS {} CASCADE", identifier(extension)),
            };
            self.extensions.push((name.to_string(), step));
        }
        let Some(roles) = &wanted.connect else { return };
        for role in roles.difference(&found.grantees).filter(|role| *role != owner) {
            self.databases.push(Step {
                description: format!("grant CONNECT on database \"{name}\" to \"{role}\""),
                statement: format!("GRANT CONNECT ON DATABASE {database} TO {}", identifier(role)),
            });
        }
        if *owner != found.owner && !roles.contains(&found.owner) {
            self.warnings.push(format!(
                "role \"{}\" loses CONNECT on database \"{name}\" with its ownership, unless a membership \
                 provides it. To keep it, add the role to connect",
                found.owner
            ));
        }
        if found.is_public {
            self.databases.push(Step {
                description: format!("revoke CONNECT on database \"{name}\" from PUBLIC"),
                statement: format!("REVOKE CONNECT ON DATABASE {database} FROM PUBLIC"),
            });
        }
        for role in found.grantees.difference(roles).filter(|role| *role != owner) {
            self.warnings.push(format!(
                "role \"{role}\" may still connect to database \"{name}\", which is not declared. To prevent it, \
                 run: REVOKE CONNECT ON DATABASE {database} FROM {}",
                identifier(role)
            ));
        }
    }
}

fn check_names(declared: &DatabasesBody, catalog: &Catalog) -> Result<(), CodedError> {
    for name in declared.role_names() {
        if !declared.roles.contains_key(name) && !catalog.roles.contains_key(name) {
            return Err(invalid(
                format!("role \"{name}\" does not exist"),
                "Declare it, or correct its name",
            ));
        }
    }
    for (name, wanted) in &declared.roles {
        for group in wanted.member_of.iter().flatten() {
            let is_member = catalog.roles.get(name).is_some_and(|role| role.member_of.contains(group));
            if !is_member && catalog.roles.get(group).is_some_and(|group| group.is_privileged) {
                let fact = format!("membership in \"{group}\" would let role \"{name}\" become a superuser");
                return Err(invalid(fact, "Remove it from the declaration"));
            }
        }
    }
    for name in declared.databases.values().flat_map(|database| &database.extensions) {
        if !catalog.available_extensions.contains(name) {
            let fact = format!("extension \"{name}\" is not available on the primary");
            return Err(invalid(fact, "Install it on every data member, or correct its name"));
        }
    }
    // PostgreSQL does not convert the names in a connection request.
    let mut names = declared.roles.keys().chain(declared.databases.keys());
    if let Some(name) = names.find(|name| !catalog.is_utf8 && !name.is_ascii()) {
        let fact = format!("the name \"{name}\" requires a cluster with the encoding UTF8");
        return Err(invalid(fact, "Use only ASCII characters"));
    }
    Ok(())
}
