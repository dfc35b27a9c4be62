//! Checks that inject no fault and change no setting share one cluster, and its final restart.

use crate::harness::{TestCluster, end_without_client_errors, run_test};
use crate::{access, archive, databases, integrations, proxy, refusals};

#[test]
fn checks_without_a_fault_pass_and_disturb_no_client() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("shared").await;
        proxy::readers_go_to_standbys_and_wrong_passwords_are_rejected(&cluster).await;
        integrations::haproxy_and_libpq_accept_the_exported_configuration(&cluster);
        access::api_requires_a_token_for_changes_and_hides_secrets(&cluster).await;
        archive::dry_runs_list_nonempty_unlogged_tables_and_adopt_command_refuses_them(&cluster).await;
        databases::declared_roles_and_databases_are_applied_once_and_never_dropped(&cluster).await;
        refusals::second_agent_with_the_same_name_is_refused(&cluster).await;
        end_without_client_errors(cluster).await;
    });
}
