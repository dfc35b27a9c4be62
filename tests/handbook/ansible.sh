# shellcheck shell=bash
# Sourced on the workstation of a guide that runs Ansible.

export LC_ALL=C.UTF-8 ANSIBLE_HOME=$STAGE/ansible ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3 ANSIBLE_REMOTE_USER=root
export ANSIBLE_TRANSPORT=ssh ANSIBLE_SSH_EXECUTABLE=$CHECKOUT/tests/handbook/ssh ANSIBLE_SSH_ARGS=-C
export ANSIBLE_SSH_TRANSFER_METHOD=piped ANSIBLE_PIPELINING=true ANSIBLE_DISPLAY_SKIPPED_HOSTS=false
export ANSIBLE_LOG_PATH=$STAGE/ansible.log

# refused PATTERN [OPTION...]: the playbook must fail and print the pattern. Its output stays in the file `refusal`.
refused() {
  if ansible-playbook -i inventory site.yml "${@:2}" >refusal; then return 1; fi
  cat refusal
  grep -q "$1" refusal
}
