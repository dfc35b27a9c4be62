- name: Look for pgBackRest
  ansible.builtin.command: pgbackrest version
  register: _tanist_pgbackrest
  check_mode: false
  changed_when: false
  failed_when: false

- name: Install the packages for backups
  ansible.builtin.package:
    name: "{{ tanist_backup_packages }}"
    update_cache: "{{ true if ansible_facts.pkg_mgr == 'apt' else omit }}"
  when: _tanist_pgbackrest.rc != 0
