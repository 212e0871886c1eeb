#!/bin/sh
# engine.sh DIRECTORY: unpacks Docker and Compose there. Installing the packages would start an engine on the host.
set -eu
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | head -n 1)
: "${mirror:?apt has no package lists of Debian: add a Debian source, and run apt-get update}"
command -v micromamba >/dev/null || { echo "Docker Compose needs micromamba: see https://mamba.readthedocs.io" >&2; exit 1; }
mkdir -p "$1/apt/lists/partial"
cd "$1/apt"
: >status
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
trixie() {
    apt-get -q -o Dir::State="$PWD" -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" -o Dir::Etc::SourceParts=- \
        -o Dir::Etc::SourceList="$PWD/sources.list" -o Acquire::Languages=none -o APT::Sandbox::User=root "$@"
}
trixie update
trixie download docker.io docker-cli
# These need the host's own C library.
apt-get -q -o APT::Sandbox::User=root download containerd runc tini
for package in *.deb; do dpkg-deb --extract "$package" ..; done
cd ..
rm -r apt
micromamba create --quiet --yes --no-rc --override-channels --channel conda-forge --prefix "$PWD/compose" docker-compose
