# Changes nothing.

- name: Check the required variables
  ansible.builtin.assert:
    that:
      - tanist_cluster | default('') | length > 0
      - tanist_seeds | default([]) | length > 0 and tanist_seeds is not string
      - tanist_secret | default('') | string | trim | length >= 16
      - tanist_secret != tanist_proxy_secret
    fail_msg: >-
      Set tanist_cluster, the list tanist_seeds, and a tanist_secret that has at least 16 characters
      and differs from tanist_proxy_secret.
    quiet: true

- name: Check that the roles and databases are mappings
  ansible.builtin.assert:
    that: tanist_roles is mapping and tanist_databases is mapping
    fail_msg: tanist_roles and tanist_databases must be mappings whose keys are the names. Nothing was changed.
    quiet: true

- name: Check that the play has one cluster
  ansible.builtin.assert:
    that: ansible_play_batch | map('extract', hostvars) | map(attribute='tanist_cluster', default='') | unique | length == 1
    fail_msg: The hosts have different values of tanist_cluster. Use one play for each cluster.
    quiet: true
  run_once: true

- name: Gather missing facts
  ansible.builtin.setup:
    gather_subset: [min, network]
  when: ansible_facts.pkg_mgr is undefined or ansible_facts.hostname is undefined or ansible_facts.all_ipv4_addresses is undefined

- name: Read the existing declaration
  ansible.builtin.slurp:
    src: /etc/tanist/tanist.toml
  register: _tanist_old_file
  failed_when: _tanist_old_file.content is undefined and 'not found' not in _tanist_old_file.msg

- name: Check that this role wrote it
  ansible.builtin.assert:
    that: _tanist_old_file.content is undefined or _tanist_old_declaration.startswith(_tanist_header)
    fail_msg: >-
      /etc/tanist/tanist.toml was not written by this role. Nothing was changed; remove the host from the play.
    quiet: true

- name: Look for the state of a member
  ansible.builtin.stat:
    path: "{{ _tanist_old_keys.data_dir | default(tanist_config.data_dir) | default('/var/lib/tanist') }}/store"
  register: _tanist_state

- name: Check that missing state is not on an unmounted volume
  ansible.builtin.command: tanist run --check
  register: _tanist_volumes
  check_mode: false
  changed_when: false
  failed_when: "'TAN0634' in _tanist_volumes.stderr | default('')"
  when: not _tanist_has_state and _tanist_old_file.content is defined

- name: Check that the member keeps its identity
  ansible.builtin.assert:
    that: not (_tanist_has_state and _tanist_old_keys) or _tanist_old_keys == _tanist_declaration | tanist_fixed_keys
    fail_msg: "An existing member must keep these values: {{ _tanist_old_keys | to_json }}. Nothing was changed."
    quiet: true

- name: Check that every change can take effect
  ansible.builtin.assert:
    that: _tanist_ignored_keys | length == 0
    fail_msg: >-
      The cluster already exists, so a change of {{ _tanist_ignored_keys | join(', ') }} would have no effect.
      Nothing was changed; revert it, and use tanist_settings or SQL instead.
    quiet: true
  when: _tanist_has_state and _tanist_old_file.content is defined

- name: Resolve the addresses on a new host
  ansible.builtin.command:
    argv: [getent, ahosts, "{{ item }}"]
  loop: "{{ ([tanist_address] + _tanist_seed_hosts) | unique }}"
  register: _tanist_lookups
  check_mode: false
  changed_when: false
  failed_when: false
  when: not _tanist_has_state

# One seed suffices to join an existing cluster.
- name: Check the addresses
  ansible.builtin.assert:
    that:
      - tanist_address not in _tanist_unresolved
      - _tanist_seed_hosts | difference(_tanist_unresolved) | length > 0
    fail_msg: >-
      This host cannot resolve {{ _tanist_unresolved | join(', ') }}. Nothing was changed; use names from DNS or
      IP addresses in tanist_seeds and tanist_address.
    quiet: true
  vars:
    _tanist_unresolved: "{{ _tanist_lookups.results | selectattr('rc') | map(attribute='item') | list }}"
  when: not _tanist_has_state

- name: Read the major version of the database
  ansible.builtin.slurp:
    src: "{{ _tanist_data_dir }}/pgdata/PG_VERSION"
  register: _tanist_pg_version
  failed_when: false

- name: Check that the major version is not lower than the cluster's
  ansible.builtin.assert:
    that: tanist_postgresql_version | int > _tanist_majors | max
    fail_msg: >-
      The cluster runs PostgreSQL {{ _tanist_majors | max }}, and cannot return to {{ tanist_postgresql_version }}.
      Nothing was changed; correct tanist_postgresql_version.
    quiet: true
  when: _tanist_changes_major

# A new host would get only the new version, and so could not join.
- name: Check that a major upgrade is intended
  ansible.builtin.assert:
    that:
      - tanist_upgrade_flags.split() | intersect(['--dry-run', '--yes']) | length > 0
      - _tanist_has_state
    fail_msg: >-
      The cluster runs PostgreSQL {{ _tanist_majors | max }}, and an upgrade to {{ tanist_postgresql_version }} cannot be
      undone. Nothing was changed; set tanist_upgrade_flags to --dry-run or --yes, in a run that adds no host.
    quiet: true
  when: _tanist_changes_major

- name: Read the state of the service
  ansible.builtin.systemd:
    name: tanist
  register: _tanist_unit
  when: _tanist_has_state
