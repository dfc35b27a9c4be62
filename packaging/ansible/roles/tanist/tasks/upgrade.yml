- name: Upgrade the cluster through one member
  run_once: true
  any_errors_fatal: true
  block:
    - name: Run tanist upgrade
      ansible.builtin.command: tanist upgrade --to {{ tanist_postgresql_version | int }} {{ tanist_upgrade_flags }}
      register: _tanist_upgrade
      changed_when: "'--dry-run' not in tanist_upgrade_flags"

    - name: Show the result and the warnings
      ansible.builtin.debug:
        var: _tanist_upgrade.stdout_lines

- name: Wait for the cluster
  ansible.builtin.import_tasks: wait.yml
