# Packs the finished folder `root` as it is: rpmbuild strips, compiles and rewrites nothing.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w@LEVEL@.gzdio

Name: lictor
Version: @VERSION@
Release: 1
Summary: Consul-compatible service registry, key-value store and service mesh
License: MIT
Packager: @MAINTAINER@
AutoReqProv: no
Requires: glibc >= 2.@GLIBC@, libgcc_s.so.1()(64bit), libstdc++.so.6()(64bit)
Requires: bash, coreutils, findutils, grep, /usr/bin/mountpoint
Recommends: ca-certificates, libnftables.so.1()(64bit)

%description
Includes its own Python and Envoy. Installing it starts and restarts nothing:
`lictor install` makes this host a member of a cluster.

%install
cp -alT "%{_topdir}/root" "%{buildroot}"

%files
%dir /opt/lictor
/opt/lictor/package
/usr/bin/lictor
/usr/share/bash-completion/completions/lictor
/usr/share/doc/lictor
/usr/share/zsh/site-functions/_lictor

%posttrans
@POSTTRANS@

%preun
@PREUN@

%postun
@POSTUN@

%changelog
* @DATE@ @MAINTAINER@ - @VERSION@-1
- The changes and required actions of every release are in /usr/share/doc/lictor/CHANGES.md.
