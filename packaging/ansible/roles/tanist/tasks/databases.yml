- name: Apply the roles and databases through one member
  run_once: true
  any_errors_fatal: true
  block:
    # The declaration contains passwords, so it is not passed as an argument.
    - name: Apply the roles and databases
      ansible.builtin.command:
        cmd: tanist databases apply /dev/stdin --json {{ '--dry-run' if ansible_check_mode else '' }}
        stdin: "{{ tanist_roles | tanist_databases_file(tanist_databases) }}"
      register: _tanist_apply
      check_mode: false
      # These codes mean that the primary is changing or busy. The next task reports the last attempt.
      until: _tanist_apply.stderr | default('') is not search('TAN0201|TAN0472') or _tanist_apply.attempts == 5
      retries: 5
      delay: 5
      changed_when:
        - _tanist_apply.rc == 0
        - _tanist_applied.changes | length > 0
      failed_when: false
      no_log: true

    - name: Report rejected roles and databases
      ansible.builtin.fail:
        msg: "Could not apply tanist_roles and tanist_databases: {{ _tanist_apply.stderr }}{{ _tanist_apply.stdout }}"
      when: _tanist_apply.rc != 0

    - name: Show the changes to roles and databases
      ansible.builtin.debug:
        var: _tanist_applied
      when: (_tanist_applied.changes + _tanist_applied.warnings) | length > 0 or _tanist_applied.skipped is string
