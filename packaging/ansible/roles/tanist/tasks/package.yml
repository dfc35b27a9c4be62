# In check mode, a new package file has not been uploaded and cannot be examined.

- name: Install the package file with apt
  ansible.builtin.apt:
    deb: "{{ _tanist_package_copy }}"
  register: _tanist_deb
  when:
    - tanist_package_file.endswith('.deb')
    - not (ansible_check_mode and _tanist_upload is changed)

- name: Install the package with the system's package manager
  ansible.builtin.package:
    name: "{{ _tanist_package_copy if tanist_package_file else tanist_package }}"
    # The files of `make dist` are not signed. Packages from a repository are still verified.
    disable_gpg_check: "{{ true if tanist_package_file else omit }}"
  register: _tanist_other_package
  when:
    - not tanist_package_file.endswith('.deb')
    - not (ansible_check_mode and _tanist_upload is changed)
