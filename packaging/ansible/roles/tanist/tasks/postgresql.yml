- name: Prepare apt
  when: ansible_facts.pkg_mgr == 'apt'
  block:
    - name: Create the directory for pg_createcluster options
      ansible.builtin.file:
        path: /etc/postgresql-common/createcluster.d
        state: directory
        mode: "0755"

    - name: Keep the PostgreSQL package from starting its own server
      ansible.builtin.copy:
        content: "create_main_cluster = false\n"
        dest: /etc/postgresql-common/createcluster.d/tanist.conf
        mode: "0644"

    - name: Look for missing packages
      ansible.builtin.command:
        argv: "{{ ['dpkg', '--status', 'dpkg'] + tanist_postgresql_packages + ([] if tanist_package_file else ['tanist']) }}"
      register: _tanist_installed
      check_mode: false
      changed_when: false
      failed_when: false

    - name: Update the package lists
      ansible.builtin.apt:
        update_cache: true
      when: _tanist_installed.rc != 0

- name: Install PostgreSQL
  ansible.builtin.package:
    name: "{{ tanist_postgresql_packages }}"
  when: tanist_postgresql_packages | length > 0
