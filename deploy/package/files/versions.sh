#!/bin/sh
# Every script of the Debian package and of the rpm. It starts and stops nothing, and touches no configuration or data.
#
# An upgrade replaces the files in package/ while running processes import modules and start workers. So nothing runs
# from there: each installation gets hard links to them in a new folder of versions/, and `current` leads to the latest.
set -eu
umask 022

home=${DPKG_ROOT:-}/opt/lictor
at_boot=${DPKG_ROOT:-}/etc/tmpfiles.d/lictor-old-versions.conf

activate() {
  mkdir -p "$home/versions"
  new=$(mktemp -d "$home/versions/@VERSION@-XXXXXX")
  cp -alT "$home/package" "$new" 2>/dev/null || cp -aT --remove-destination "$home/package" "$new"
  sync -f "$new"
  ln -sfT "versions/${new##*/}" "$home/current.new"
  mv -T "$home/current.new" "$home/current"
  sync "$home"
}

# A starting process has bin/lictor open, and a running one has its executable there. Command lines are readable even
# where those links are not, as in a container. Errors come from processes that have just exited.
is_in_use() {
  for _ in 1 2; do # the first pass can miss a process that forks and exits
    find /proc/[0-9]*/fd /proc/[0-9]*/exe -maxdepth 1 -lname "$1/*" -print -quit 2>/dev/null | grep -q . && return
    echo "$1/" | grep -qsFf - /proc/[0-9]*/cmdline && return
  done
  return 1
}

# Removes the versions that are neither current nor in use, and has the next boot remove those in use.
remove_old_versions() {
  rm -f "$at_boot"
  for old in "$home"/versions/*; do
    if [ ! -d "$old" ] || [ "$old" -ef "$home/current" ]; then
      continue
    elif is_in_use "$(readlink -f "$old")"; then
      echo "Running processes keep using $old until you restart or stop them."
      mkdir -p "${at_boot%/*}"
      [ -e "$at_boot" ] || echo "r! ${at_boot#"${DPKG_ROOT:-}"}" >"$at_boot"
      echo "R! ${old#"${DPKG_ROOT:-}"}" >>"$at_boot"
    else
      rm -rf "$old"
    fi
  done
}

remove_if_empty() {
  [ ! -d "$1" ] || [ -L "$1" ] || mountpoint -q "$1" || rmdir --ignore-fail-on-non-empty "$1"
}

deactivate() {
  rm -f "$home/current" "$home/current.new"
  remove_old_versions
  remove_if_empty "$home/versions"
  remove_if_empty "$home"
}

report_units() {
  [ -e "${DPKG_ROOT:-}/etc/systemd/system/lictor.service" ] || return 0
  echo "Lictor's units are still installed: they keep running, and fail at their next start."
  echo "To stop and remove them, install the package again, run 'lictor install -uninstall', and remove the package."
}

report_data() {
  kept=
  for folder in "${DPKG_ROOT:-}"/etc/lictor* "${DPKG_ROOT:-}"/var/lib/lictor*; do
    [ ! -d "$folder" ] || kept="$kept $folder"
  done
  [ -z "$kept" ] || echo "Lictor's keys, tokens and data are kept. If this host is retired, delete them:$kept"
}

# rpm passes the number of versions that remain. Only at posttrans has it removed the files of the old one.
case @SCRIPT@:${1:-} in
  postinst:configure | postinst:abort-remove | posttrans:*)
    activate
    remove_old_versions
    other=${DPKG_ROOT:-}/usr/local/bin/lictor
    if [ -e "$other" ] && [ ! "$other" -ef "$home/current/bin/lictor" ]; then
      echo "Another installation hides this one. To switch, run: ln -sf /usr/bin/lictor /usr/local/bin/lictor"
    fi
    ;;
  prerm:remove | preun:0)
    deactivate
    report_units
    ;;
  postrm:purge | postun:0)
    deactivate
    report_data
    ;;
esac
