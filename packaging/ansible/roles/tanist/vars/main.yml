# Values that the role derives from its variables.

_tanist_header: "# Managed by the Ansible role tanist."
_tanist_package_copy: "/var/cache/tanist/{{ tanist_package_file | basename }}"
_tanist_retries: "{{ tanist_wait_seconds | int // 2 + 1 }}"

_tanist_secrets:
  secret: "{{ tanist_secret | string }}"
  proxy-secret: "{{ tanist_proxy_secret | string }}"
  app.password: "{{ tanist_app_password | string }}"
  backup-credentials: "{{ tanist_backup_credentials | string }}"

_tanist_repositories:
  - "{{ tanist_settings.backup.repository | default('') }}"
  - "{{ tanist_config.first_start.backup.repository | default('') }}"
  - "{{ tanist_config.restore.repository | default('') }}"

# A member keeps its address. A seed uses its entry, and another host the same kind of name as the seeds.
_tanist_seed_hosts: "{{ tanist_seeds | map('tanist_seed_host') | list }}"
_tanist_connection_host: "{{ ansible_host | default(inventory_hostname) }}"
_tanist_own_addresses: >-
  {{ [inventory_hostname, _tanist_connection_host]
     + ansible_facts.all_ipv4_addresses | default([]) + ansible_facts.all_ipv6_addresses | default([]) }}
_tanist_default_address: >-
  {{ _tanist_old_keys.address if _tanist_has_state and _tanist_old_keys
     else _tanist_own_addresses | select('in', _tanist_seed_hosts) | first
       | default(inventory_hostname if _tanist_seed_hosts | intersect(groups.all) else _tanist_connection_host) }}

_tanist_data_dir: "{{ tanist_config.data_dir | default('/var/lib/tanist') }}"
_tanist_majors: >-
  {{ ansible_play_batch | map('extract', hostvars, '_tanist_pg_version') | selectattr('content', 'defined')
     | map(attribute='content') | map('b64decode') | map('int') | list }}
# A member that missed a major upgrade still has the old version, so the highest one is the cluster's.
_tanist_changes_major: "{{ _tanist_majors | length > 0 and tanist_postgresql_version | int not in [0, _tanist_majors | max] }}"
_tanist_apt_postgresql: "postgresql{{ '-' ~ tanist_postgresql_version if tanist_postgresql_version else '' }}"
_tanist_rpm_postgresql: [postgresql-server, postgresql-contrib]

_tanist_key_layers:
  - kind: data
    data_dir: /var/lib/tanist
  - "{{ tanist_config }}"
  - cluster: "{{ tanist_cluster }}"
    seeds: "{{ tanist_seeds }}"
    name: "{{ tanist_name }}"
    address: "{{ tanist_address }}"
    secret_file: /etc/tanist/secret
  - "{{ {'proxy_secret_file': '/etc/tanist/proxy-secret'} if tanist_proxy_secret else {} }}"
  - "{{ {'first_start': {'password_file': '/etc/tanist/app.password'}} if tanist_app_password else {} }}"

_tanist_declaration: |
  {{ _tanist_header }}
  {{ _tanist_key_layers | combine(recursive=true) | tanist_toml }}

_tanist_old_declaration: "{{ _tanist_old_file.content | default('') | b64decode }}"
_tanist_old_keys: "{{ _tanist_old_declaration | tanist_fixed_keys }}"

_tanist_ignored_keys: "{{ _tanist_declaration | tanist_ignored_edits(_tanist_old_declaration, tanist_config, tanist_settings) }}"

# A host that still waits for its seeds has no state. It can be restarted at any time.
_tanist_has_state: "{{ _tanist_state.stat.exists }}"
_tanist_is_running: "{{ _tanist_has_state and _tanist_unit.status.ActiveState in ['active', 'reloading'] }}"

_tanist_outcome: "{{ _tanist_edit.stdout | from_json }}"
_tanist_applied: "{{ _tanist_apply.stdout | from_json }}"
