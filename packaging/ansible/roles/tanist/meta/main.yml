galaxy_info:
  role_name: tanist
  author: Tanist
  description: Install and configure the members of a Tanist PostgreSQL cluster
  license: MIT OR Apache-2.0
  min_ansible_version: "2.14"
dependencies: []
