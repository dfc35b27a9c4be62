- name: Wait until the member is healthy and the cluster is writable
  ansible.builtin.command: tanist status --json
  register: _tanist_status
  until: _tanist_status | tanist_is_ready(tanist_name)
  retries: "{{ _tanist_retries }}"
  delay: 2
  changed_when: false
  ignore_errors: true
  when: not ansible_check_mode

- name: Fail with the log of a member that is not ready
  ansible.builtin.command: journalctl --unit tanist --lines 20 --output cat
  changed_when: false
  failed_when: true
  when: _tanist_status is failed
