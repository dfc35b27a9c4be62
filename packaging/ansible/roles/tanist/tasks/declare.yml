- name: Validate and write the declaration
  ansible.builtin.copy:
    content: "{{ _tanist_declaration }}"
    dest: /etc/tanist/tanist.toml
    owner: root
    mode: "0600"
    validate: tanist run --check --config %s

- name: Start or restart the service
  ansible.builtin.systemd:
    name: tanist
    state: restarted
    enabled: true
  when: not ansible_check_mode

# Unlike a handler, this copy lets the next run find a restart that an interrupted run left undone.
- name: Record the declaration in use
  ansible.builtin.copy:
    content: "{{ _tanist_declaration }}"
    dest: /etc/tanist/tanist.toml.applied
    owner: root
    mode: "0600"
  diff: false
