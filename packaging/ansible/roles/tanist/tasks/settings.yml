- name: Apply the cluster settings through one member
  run_once: true
  any_errors_fatal: true
  block:
    # Settings can contain passwords, so they are not passed as arguments.
    - name: Apply the cluster settings
      ansible.builtin.command:
        cmd: tanist settings edit /dev/stdin --json {{ '--dry-run' if ansible_check_mode else '' }}
        stdin: >-
          {{ tanist_config | tanist_initial_settings(tanist_settings)
             | combine(tanist_settings, recursive=true) | tanist_toml }}
      register: _tanist_edit
      check_mode: false
      # A dry run lists its changes, but always reports `changed: false`.
      changed_when:
        - _tanist_edit.rc == 0
        - _tanist_outcome.changed or _tanist_outcome.changes | length > 0
      failed_when: false
      no_log: true

    - name: Report rejected settings
      ansible.builtin.fail:
        msg: "Could not apply tanist_settings: {{ _tanist_edit.stderr }}{{ _tanist_edit.stdout }}"
      when: _tanist_edit.rc != 0

- name: Restart for the new settings
  any_errors_fatal: true
  when: not ansible_check_mode
  block:
    - name: Record that the proxy needs a restart
      ansible.builtin.file:
        path: /etc/tanist/tanist.toml.applied
        state: absent
      when: _tanist_outcome.proxy_restart | length > 0

    - name: Find parameters that an earlier run left pending
      ansible.builtin.command: tanist settings show --json
      register: _tanist_shown
      run_once: true
      changed_when: false
      no_log: true

    # Raised and lowered limits need opposite orders, and so one rolling restart each.
    - name: Restart PostgreSQL on one member at a time
      ansible.builtin.command: tanist restart {{ '--yes' if tanist_allow_downtime | bool else '' }}
      loop: "{{ _tanist_outcome.restart | map(attribute='leader_first') | reject('none') | unique or [false] }}"
      run_once: true
      changed_when: true
      when: _tanist_outcome.restart | length > 0 or (_tanist_shown.stdout | from_json).waiting | length > 0

    - name: Restart the proxies
      ansible.builtin.include_tasks: rolling.yml
      vars:
        _tanist_restart_proxies: true
      when: _tanist_outcome.proxy_restart | length > 0

    - name: Wait for the cluster
      ansible.builtin.import_tasks: wait.yml
