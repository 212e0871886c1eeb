#cloud-config
# User data for a Debian or Ubuntu machine that joins a cluster as an agent. A provider fills in the variables:
#   NAME, MASTERS (separated by commas) and TOKEN from its request; PACKAGE_URL and PACKAGE_SHA256 for your proffer package.
#
# The token stays readable through the cloud's metadata service, but it is valid only once.

# The masters recognize the machine's agent by this name.
hostname: ${NAME}
prefer_fqdn_over_hostname: false

write_files:
  - path: /run/proffer-join-token
    permissions: "0600"
    content: ${TOKEN}

runcmd:
  - |
    set -e
    curl --fail --silent --show-error --location --retry 5 --output /run/proffer.deb '${PACKAGE_URL}'
    echo '${PACKAGE_SHA256}  /run/proffer.deb' | sha256sum --check
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install --yes /run/proffer.deb
    proffer join '${MASTERS}' --token-file /run/proffer-join-token
    rm /run/proffer.deb /run/proffer-join-token
