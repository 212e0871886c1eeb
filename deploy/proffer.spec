# `cargo xtask dist` defines proffer_version, proffer_glibc, proffer_tree (the installed files) and _sourcedir (this directory).

# The programs are stripped already, and may be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _buildhost localhost
%global _binary_filedigest_algorithm 8
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: proffer
Version: %{proffer_version}
Release: 1
Summary: Two-level resource scheduler for Linux clusters
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{proffer_glibc}, ca-certificates
Requires(post,preun): systemd
Recommends: haproxy >= 2.4
Recommends: restic >= 0.18

%description
Masters pool the resources of many nodes and offer them to frameworks, which
decide what to run. Agents run the tasks in containers. Nothing is started
before it has a file in /etc/proffer.

%install
mkdir -p '%{buildroot}'
cp -a '%{proffer_tree}/usr' '%{buildroot}'
mv '%{buildroot}/usr/share/zsh/vendor-completions' '%{buildroot}/usr/share/zsh/site-functions'

%post
if [ "$1" = 1 ]; then
    systemctl --quiet --no-reload enable proffer-master.service proffer-agent.service || true
fi
/usr/lib/proffer/activate

%preun
# The argument is the number of versions that remain.
[ "$1" = 0 ] || exit 0
systemctl --quiet --no-reload disable proffer-master.service proffer-agent.service || true
set -- remove
%include %{_sourcedir}/debian/prerm

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%files
%defattr(-,root,root,-)
/usr/bin/*
/usr/lib/proffer
/usr/lib/systemd/*/*
/usr/lib/*.d/*
/usr/share/bash-completion/completions/*
/usr/share/doc/proffer
/usr/share/fish/vendor_completions.d/*
/usr/share/man/*/*
/usr/share/zsh/site-functions/*
