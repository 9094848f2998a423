"""Root file systems of Debian without Python, made once by debootstrap and then cached."""

import fcntl
import hashlib
import shlex
import shutil
import subprocess
import tempfile

from support.processes import peers

CACHE = peers() / "debian"
SUITES = {11: "bullseye", 12: "bookworm", 13: "trixie"}
PACKAGES = (
    "systemd-sysv,dbus,libnss-resolve,ca-certificates,iproute2,procps,curl,sudo,perl,busybox,"
    "nftables"
)
"""What a small server has. libnss-resolve brings systemd-resolved in each version."""
KEPT = "systemd-resolved"
"""Its file stays in apt's cache, so that a host can remove it and install it again."""


def mirrors():
    """Debian's mirror from this machine's apt settings. Without one, debootstrap has a default."""
    command = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    return subprocess.check_output(command, text=True).split()[:1]


def root_of(version):
    """The folder with that version of Debian. Callers must not change it."""
    suite = SUITES[version]
    root = CACHE / f"{suite}-{hashlib.sha256((PACKAGES + KEPT).encode()).hexdigest()[:8]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with root.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            draft = root.with_suffix(".draft")
            if draft.exists():
                shutil.rmtree(draft)
            # In a mount namespace, an interrupted run leaves no /proc mounted in the draft.
            command = ["unshare", "--mount", "debootstrap", "--variant=minbase"]
            subprocess.run(
                [*command, f"--include={PACKAGES}", suite, draft, *mirrors()], check=True
            )
            for package in draft.glob("var/cache/apt/archives/*.deb"):
                if not package.name.startswith(KEPT):
                    package.unlink()
            draft.rename(root)
    return root


def root_with(version, *packages):
    """As ``root_of``, with the files of more packages. None of their units is enabled."""
    base = root_of(version)
    root = CACHE / "+".join((base.name, *packages))
    if root.exists():
        return root
    with tempfile.TemporaryDirectory(dir=CACHE) as folder:
        settings = {
            "Etc::sourcelist": base / "etc/apt/sources.list",
            "Etc::sourceparts": "-",
            "Etc::trustedparts": base / "etc/apt/trusted.gpg.d",
            "State::status": base / "var/lib/dpkg/status",
            "State::lists": folder,
            "Cache": folder,
        }
        apt = shlex.join(["apt-get", "-qq", *(f"-oDir::{k}={v}" for k, v in settings.items())])
        script = f"""
            {apt} update
            {apt} install --download-only --no-install-recommends {shlex.join(packages)}
            cp -al "$0" root
            for package in archives/*.deb; do
                dpkg-deb --fsys-tarfile "$package" | tar -xC root --keep-directory-symlink
            done
            mv -T root "$1"
        """
        subprocess.run(
            ["bash", "-eo", "pipefail", "-c", script, base, root], cwd=folder, check=True
        )
    return root
