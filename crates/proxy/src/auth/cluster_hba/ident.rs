//! Compares the name in a client's certificate with its user, through the cluster's `pg_ident.conf`.

use std::collections::BTreeSet;

use api::hba::{CommaStyle, HbaCondition, HbaRule, HbaRules, fields};

use crate::net::origin::Origin;

/// # Errors
/// The lines with patterns, groups or keywords, if the answer depends on them. Only a server can evaluate those.
pub fn names_user(
    rule: Option<&HbaRule>,
    rules: &HbaRules,
    origin: &Origin,
    user: &str,
) -> Result<bool, BTreeSet<HbaCondition>> {
    let name = origin.certificate.as_deref().unwrap_or_default();
    if name.is_empty() {
        return Ok(false);
    }
    let Some(map) = rule.and_then(|rule| rule.map.as_ref()) else { return Ok(name == user) };
    let mut undecided = BTreeSet::new();
    for line in &rules.ident {
        let tokens = fields(line, CommaStyle::PostgreSql).unwrap_or_default().concat();
        let [its_map, system, role] = tokens.as_slice() else { continue };
        let is_pattern = system.text.starts_with('/');
        if its_map.text != *map || !is_pattern && system.text != name {
            continue;
        }
        if is_pattern || role.text.starts_with(['/', '+']) || role.text == "all" {
            undecided.insert(HbaCondition::Mapping {
                system: system.text.clone(),
                role: role.text.clone(),
                is_role_quoted: role.quoted,
                name: name.into(),
                user: user.into(),
            });
        } else if role.text == user {
            return Ok(true);
        }
    }
    if undecided.is_empty() { Ok(false) } else { Err(undecided) }
}
