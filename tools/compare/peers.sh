#!/bin/sh
# Installs the brokers that `compare` measures Quorate against into a separate root directory: Debian's nats-server and
# rabbitmq-server, with Erlang. The rest of the system is unchanged; delete the directory to uninstall them.
#
#     sudo tools/compare/peers.sh DIRECTORY
#     sudo compare --peers-root DIRECTORY
#
# Needs root and mmdebstrap (Debian, Ubuntu: `apt-get install mmdebstrap`), which downloads the packages from its default
# mirror (260 MB). Uses Debian sid, the only suite with current versions of both brokers.
set -eu

if [ $# -ne 1 ]; then
    echo "usage: $0 DIRECTORY" >&2
    exit 2
fi

# Check-Valid-Until is off because a mirror's Release file may have expired. The variant `apt` installs a minimal system.
exec mmdebstrap \
    --aptopt='Acquire::Check-Valid-Until "false"' \
    --variant=apt \
    --include=nats-server,rabbitmq-server \
    sid "$1"
