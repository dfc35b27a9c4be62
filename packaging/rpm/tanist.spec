# Built by tools/rpm from files that are already stripped and compressed. The scriptlets match packaging/deb.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global _binary_filedigest_algorithm 8

Name: tanist
Version: %{tanist_version}
Release: 1
Summary: High-availability manager for PostgreSQL
License: MIT OR Apache-2.0
Suggests: postgresql-server
Suggests: pgbackrest

%description
Runs a primary and its standbys, fails over between them, and routes clients
to the current primary.

%install
mkdir -p "%{buildroot}"
cp -a "%{_sourcedir}/etc" "%{_sourcedir}/usr" "%{buildroot}/"

%files
%defattr(-,root,root,-)
%config(noreplace) /etc/needrestart/conf.d/tanist.conf
/usr/bin/tanist
/usr/lib/systemd/system/*.service
/usr/share/bash-completion/completions/tanist
/usr/share/doc/tanist
/usr/share/fish/vendor_completions.d/tanist.fish
/usr/share/man/man1/*
/usr/share/tanist
/usr/share/zsh/site-functions/_tanist

%post
# Nothing is started or enabled, because a new host has no configuration.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  # An upgrade replaces the guard and the agent while PostgreSQL keeps running.
  if [ "$1" -gt 1 ] && systemctl --quiet is-active tanist.service; then
    systemctl reload tanist.service || echo "tanist: could not reload tanist.service, so the previous version is still running; see 'journalctl -u tanist'" >&2
  fi
fi

%preun
# The guard cannot restart the agent once the binary is gone. An upgrade stops nothing.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl stop tanist.service tanist-proxy.service tanist-steer.service || true
fi

%postun
# Removal never deletes a database or the keys of its cluster.
if [ "$1" = 0 ]; then
  for unit in tanist tanist-proxy tanist-steer; do
    link=/etc/systemd/system/multi-user.target.wants/$unit.service
    # A link that still has a target belongs to a unit that the operator wrote.
    [ -e "$link" ] || rm -f "$link"
  done
  for dir in /etc/tanist /var/lib/tanist; do
    [ ! -d $dir ] || echo "tanist: directory $dir was not removed; delete it manually if its contents are no longer needed"
  done
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
