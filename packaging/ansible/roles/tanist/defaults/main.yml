# docs/handbook/ansible.md describes these variables.
# tanist_cluster, tanist_seeds and tanist_secret are required.

tanist_name: "{{ ansible_facts.hostname | lower }}"
tanist_address: "{{ _tanist_default_address }}"
tanist_config: {}
tanist_settings: {}
tanist_roles: {}
tanist_databases: {}

tanist_proxy_secret: ""
tanist_app_password: ""
tanist_backup_credentials: ""

tanist_package: tanist
tanist_package_file: ""
tanist_postgresql_version: "{{ _tanist_majors | max | default('') }}"
tanist_postgresql_packages: "{{ [_tanist_apt_postgresql] if ansible_facts.pkg_mgr == 'apt' else _tanist_rpm_postgresql }}"
tanist_upgrade_flags: ""
tanist_backup_packages: [pgbackrest]

tanist_allow_downtime: false
tanist_wait_seconds: 600
