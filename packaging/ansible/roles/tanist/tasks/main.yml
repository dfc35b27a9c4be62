- name: Deploy Tanist
  any_errors_fatal: true
  block:
    - name: Check the variables and the host
      ansible.builtin.import_tasks: check.yml

    - name: Create the configuration directory
      ansible.builtin.file:
        path: /etc/tanist
        state: directory
        mode: "0755"

    # The agent reads a secret at each use, so a new one needs no restart.
    - name: Write the secrets
      ansible.builtin.copy:
        content: "{{ item.value }}\n"
        dest: /etc/tanist/{{ item.key }}
        owner: root
        mode: "0600"
      loop: "{{ _tanist_secrets | dict2items | selectattr('value') | list }}"
      no_log: true
      diff: false

    - name: Start the service after its volumes
      ansible.builtin.include_tasks: mounts.yml
      when: _tanist_data_dir != '/var/lib/tanist'

    - name: Upload the package
      ansible.builtin.copy:
        src: "{{ tanist_package_file }}"
        dest: "{{ _tanist_package_copy | dirname }}/"
        mode: "0644"
      when: tanist_package_file | length > 0
      register: _tanist_upload
      diff: false

    - name: Install pgBackRest
      ansible.builtin.include_tasks: pgbackrest.yml
      when:
        - _tanist_repositories | select | list | length > 0
        - tanist_backup_packages | length > 0
        - tanist_config.kind | default('data') == 'data'

    - name: Start new and stopped members together
      ansible.builtin.include_tasks: start.yml
      when: not _tanist_is_running

    - name: Install the next major version on running members
      ansible.builtin.include_tasks: postgresql.yml
      when:
        - _tanist_is_running
        - tanist_config.kind | default('data') == 'data'
        - tanist_postgresql_version | int > _tanist_pg_version.content | default('') | b64decode | int

    - name: Update running members
      ansible.builtin.import_tasks: rolling.yml

    - name: Wait for the cluster
      ansible.builtin.import_tasks: wait.yml

    - name: Manage the cluster settings
      ansible.builtin.include_tasks: settings.yml
      when: tanist_settings | length > 0 and (_tanist_is_running or not ansible_check_mode)

    # It follows the settings, so that the same run can remove a parameter that the new version rejects.
    - name: Upgrade to the major version
      ansible.builtin.include_tasks: upgrade.yml
      when: _tanist_changes_major and not ansible_check_mode

    # An extension may need a setting, or the new major version.
    - name: Manage the roles and databases
      ansible.builtin.include_tasks: databases.yml
      when:
        - tanist_roles | length > 0 or tanist_databases | length > 0
        - _tanist_is_running or not ansible_check_mode
        # Check mode does not install the new package, and the old one may lack the command.
        - not (ansible_check_mode and (_tanist_upload is changed or _tanist_plan.upgrade))
