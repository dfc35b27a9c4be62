# Sets up a host that serves no clients.

- name: Install PostgreSQL
  ansible.builtin.import_tasks: postgresql.yml

- name: Check the version of a new cluster
  any_errors_fatal: true
  when: tanist_postgresql_version | int > 0 and _tanist_majors | length == 0 and tanist_config.postgres.bin_dir is undefined
  block:
    - name: Find the installed versions
      ansible.builtin.find:
        paths: /usr/lib/postgresql
        patterns: initdb
        recurse: true
        depth: 3
      register: _tanist_initdb

    - name: Check that no newer version would be chosen
      ansible.builtin.assert:
        that: >-
          _tanist_initdb.files | map(attribute='path') | map('regex_search', '[0-9]+') | map('int')
          | select('gt', tanist_postgresql_version | int) | list | length == 0
        fail_msg: >-
          A newer PostgreSQL than {{ tanist_postgresql_version }} is installed, and a new cluster would use it. Remove it,
          or set postgres.bin_dir in tanist_config to /usr/lib/postgresql/{{ tanist_postgresql_version }}/bin.
        quiet: true

- name: Install Tanist
  ansible.builtin.import_tasks: package.yml

- name: Apply the declaration
  ansible.builtin.import_tasks: declare.yml
